import { ContainerIcon, Lock, Monitor, Plus, SearchX, ShieldCheck, X } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { ActionBar, menuItems } from "../../actions/controls";
import { url } from "../../api/client";
import { Button } from "../../components/button";
import { SearchBox } from "../../components/form";
import { Card, PageHeader } from "../../components/layout";
import { Menu } from "../../components/menu";
import { Empty, Loaded } from "../../components/states";
import { Meter } from "../../components/status";
import { sorted, Table, type Column } from "../../components/table";
import { bytes, capitalize, duration, grouped, plural } from "../../format";
import { USAGE_MS, useMarkedVms, useVms, type VmSummary } from "../../live/lists";
import { navigate, query, setQuery, typeQuery } from "../../router";
import { can, readOnly } from "../../session";
import { bulkActions } from "./bulk";
import { mayClone, vmActions } from "./lifecycle";
import { CREATE_PAGE, MemoryMeter, stateOf, VmStatus } from "./parts";

const SHOWN_TAGS = 2;

// Preact does not render an element again that is the same object as before.
const HA_ICON = <ShieldCheck class="muted" role="img" aria-label="High availability" />;
const CONTAINER_ICON = <ContainerIcon class="muted" role="img" aria-label="Container" />;
const PROTECTED_ICON = <Lock class="muted" role="img" aria-label="Protected" />;

const typeOf = (vm: VmSummary) => (vm.container ? "container" : "VM");

const cpuShare = ({ usage, cpus }: VmSummary) => (usage ? usage.cpu_milli / (1000 * cpus) : -1);

const COLUMNS: Column<VmSummary>[] = [
  {
    title: "Name",
    sort: (vm) => vm.name,
    cell: (vm) => (
      <div class="row">
        <a class="name truncate" href={url`/vms/${vm.name}`}>
          {vm.name}
        </a>
        {vm.container && CONTAINER_ICON}
        {vm.ha && HA_ICON}
        {vm.protected && PROTECTED_ICON}
      </div>
    ),
  },
  { title: "State", width: "124px", sort: stateOf, cell: (vm) => <VmStatus vm={vm} /> },
  {
    title: "ID",
    width: "68px",
    wideOnly: true,
    sort: (vm) => vm.vmid ?? 0,
    cell: (vm) => <span class="muted number">{vm.vmid}</span>,
  },
  { title: "Node", width: "8%", wideOnly: true, sort: (vm) => vm.node, cell: (vm) => vm.node },
  {
    title: "Tags",
    width: "16%",
    wideOnly: true,
    cell: ({ tags }) => (
      <div class="row vm-tags">
        {tags.slice(0, SHOWN_TAGS).map((tag, at) => (
          <button
            key={at}
            type="button"
            class="tag truncate"
            title={`Show the VMs tagged ${tag}`}
            onClick={() => setQuery("tag", tag)}
          >
            {tag}
          </button>
        ))}
        {tags.length > SHOWN_TAGS && (
          <span class="muted" title={tags.join(", ")}>
            +{tags.length - SHOWN_TAGS}
          </span>
        )}
      </div>
    ),
  },
  {
    title: "CPU",
    width: "12%",
    wideOnly: true,
    sort: cpuShare,
    cell: (vm) =>
      vm.usage ? (
        <div class="vm-cpu">
          <Meter label="CPU" value={cpuShare(vm)} max={1} text={`${Math.round(100 * cpuShare(vm))}% of ${vm.cpus}`} />
        </div>
      ) : (
        <span class="muted">{plural(vm.cpus, "vCPU")}</span>
      ),
  },
  {
    title: "Memory",
    width: "17%",
    wideOnly: true,
    sort: (vm) => vm.usage?.memory_used_bytes ?? -1 / vm.memory_bytes,
    cell: ({ usage, memory_bytes }) =>
      usage ? (
        <MemoryMeter used={usage.memory_used_bytes} all={memory_bytes} />
      ) : (
        <span class="muted">{bytes(memory_bytes)}</span>
      ),
  },
  {
    title: "Uptime",
    width: "104px",
    right: true,
    wideOnly: true,
    sort: (vm) => vm.usage?.uptime_s ?? -1,
    cell: ({ usage }) => usage && duration(1000 * Math.max(1, usage.uptime_s)),
  },
  {
    title: "Actions",
    hideTitle: true,
    width: "56px",
    right: true,
    // The actions are made when the menu opens, not for each row.
    cell: (vm) =>
      (can("Vms.Start", vm) || mayClone(vm)) && (
        <Menu label={`Actions for ${vm.name}`} items={() => menuItems(vmActions(vm))} />
      ),
  },
];

/** Chooses one of the values that occur, for the query parameter `name`. */
function Filter({ name, counts }: { name: "type" | "state" | "node" | "tag"; counts: Map<string, number> }) {
  const chosen = query(name);
  return useMemo(() => filterSelect(name, counts, chosen), [name, counts, chosen]);
}

function filterSelect(name: string, counts: Map<string, number>, chosen: string) {
  const values = [...new Set([...counts.keys(), chosen])].filter(Boolean).sort();
  if (values.length === 0) return null;
  return (
    <select
      class="input vm-filter"
      aria-label={capitalize(name)}
      value={chosen}
      onChange={(event) => setQuery(name, event.currentTarget.value)}
    >
      <option value="">All {name}s</option>
      {values.map((value) => (
        <option key={value} value={value}>
          {["type", "state"].includes(name) ? capitalize(value) : value} ({counts.get(value) ?? 0})
        </option>
      ))}
    </select>
  );
}

function indexOf(vms: readonly VmSummary[]) {
  const counts = (values: string[]) =>
    values.reduce((found, value) => found.set(value, (found.get(value) ?? 0) + 1), new Map<string, number>());
  return {
    texts: vms.map((vm) => `${vm.name} ${vm.vmid ?? ""} ${vm.node} ${vm.tags.join(" ")}`.toLowerCase()),
    types: counts(vms.map(typeOf)),
    states: counts(vms.map(stateOf)),
    nodes: counts(vms.map((vm) => vm.node)),
    tags: counts(vms.flatMap((vm) => vm.tags)),
  };
}

function Filtered({ all }: { all: readonly VmSummary[] }) {
  // Sorted here, so that the table need not sort after each key of a search.
  const vms = useMemo(() => sorted(all, (vm) => vm.name, false), [all]);
  const [text, type, state, node, tag] = [query("q"), query("type"), query("state"), query("node"), query("tag")];
  const [keys, setKeys] = useState<ReadonlySet<string>>(new Set());
  const index = useMemo(() => indexOf(vms), [vms]);
  const shown = useMemo(() => {
    const words = text.toLowerCase().split(/\s+/);
    const hasWords = (found = "") => words.every((word) => found.includes(word));
    return vms.filter(
      (vm, at) =>
        (!type || typeOf(vm) === type) &&
        (!state || stateOf(vm) === state) &&
        (!node || vm.node === node) &&
        (!tag || vm.tags.includes(tag)) &&
        hasWords(index.texts[at]),
    );
  }, [vms, text, type, state, node, tag]);
  // An action never reaches a VM that the filter hides.
  const selected = keys.size > 0 ? shown.filter((vm) => keys.has(vm.name)) : [];

  return (
    <>
      <div class="row wrap vm-toolbar">
        <SearchBox label="Search VMs" value={text} onChange={(value) => typeQuery("q", value)} />
        {(type || index.types.has("container")) && <Filter name="type" counts={index.types} />}
        <Filter name="state" counts={index.states} />
        <Filter name="node" counts={index.nodes} />
        <Filter name="tag" counts={index.tags} />
        <span class="muted small-text" role="status">
          {shown.length < vms.length && `${grouped(shown.length)} of ${plural(vms.length, "VM")}`}
        </span>
      </div>
      <Card flush>
        <Table
          label="Virtual machines"
          rows={shown}
          columns={COLUMNS}
          rowKey={(vm) => vm.name}
          href={(vm) => url`/vms/${vm.name}`}
          sortBy="Name"
          presorted
          selection={can("Vms.Start", "any") ? { keys, onChange: setKeys } : undefined}
          empty={
            <Empty
              icon={SearchX}
              title="No VM matches"
              action={<Button onClick={() => navigate("/vms", { replace: true })}>Clear the filters</Button>}
            >
              The search covers names, IDs, nodes and tags.
            </Empty>
          }
        />
      </Card>
      {selected.length > 0 && (
        <div class="row wrap vm-selection" role="group" aria-label="Selected VMs">
          <Button variant="ghost" small icon={X} label="Clear the selection" onClick={() => setKeys(new Set())} />
          <strong>{grouped(selected.length)} selected</strong>
          <ActionBar actions={bulkActions(selected)} buttons={3} />
        </div>
      )}
    </>
  );
}

export function VmList() {
  const resource = useVms(USAGE_MS);
  const vms = useMarkedVms(resource.data?.vms) ?? [];
  const create = can("Vms.Create", "any") && (
    <Button variant="primary" icon={Plus} href={readOnly.value ? undefined : CREATE_PAGE} disabled={readOnly.value}>
      Create VM
    </Button>
  );
  const running = vms.filter((vm) => vm.phase === "started" && !vm.unconfirmed).length;
  return (
    <>
      <PageHeader
        title="Virtual machines"
        description={vms.length > 0 && `${plural(vms.length, "VM")}, ${grouped(running)} running`}
      >
        {vms.length > 0 && create}
      </PageHeader>
      <Loaded from={resource}>
        {() =>
          vms.length > 0 ? (
            <Filtered all={vms} />
          ) : (
            <Card flush>
              <Empty icon={Monitor} title="No VMs yet" action={create}>
                {create
                  ? "Begin with a cloud image, an installer ISO, a container, or a VM from another hypervisor."
                  : "The VMs that you may see appear here."}
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </>
  );
}
