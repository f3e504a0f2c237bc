import { Cpu, MemoryStick, Monitor, PieChart } from "lucide-preact";
import { ActionBar, ActionButton } from "../../actions/controls";
import { url } from "../../api/client";
import type { Node } from "../../api/schema";
import { Card, Facts, PageHeader, Stat, Tabs } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge, Meter, Status, Tags } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { UsageGraphs } from "../../components/usage";
import { bytes, capitalize, duration, percent, plural } from "../../format";
import { useDocument } from "../../live/documents";
import {
  isDown,
  offeredMemory,
  totalMemory,
  USAGE_MS,
  useHa,
  useMarkedVms,
  useVms,
  type VmSummary,
} from "../../live/lists";
import { useResource } from "../../live/resource";
import { can } from "../../session";
import { FirewallTab } from "../firewall/rules";
import { HaEvents } from "../ha/events";
import { stateOf } from "../vms/parts";
import { nodeActions, testFencing } from "./actions";
import { Checks } from "./checks";
import { Disks } from "./disks";
import { Links } from "./links";
import { NodeNetwork } from "./network";
import { LeaderBadge, NodeState, OutageNotice } from "./state";

const VM_COLUMNS: Column<VmSummary>[] = [
  {
    title: "VM",
    sort: (vm) => vm.name,
    cell: (vm) => (
      <span class="row">
        <a class="name" href={url`/vms/${vm.name}`}>
          {vm.name}
        </a>
        {vm.ha && <Badge>HA</Badge>}
      </span>
    ),
  },
  { title: "State", sort: (vm) => vm.phase, cell: (vm) => <Status state={stateOf(vm)} /> },
  { title: "Tags", wideOnly: true, cell: (vm) => <Tags tags={vm.tags.slice(0, 3)} /> },
  {
    title: "CPU",
    width: "20%",
    wideOnly: true,
    sort: (vm) => (vm.usage?.cpu_milli ?? -1) / vm.cpus,
    cell: ({ name, usage, cpus }) =>
      usage ? <Meter label={`CPU of ${name}`} value={usage.cpu_milli} max={1000 * cpus} /> : "–",
  },
  { title: "vCPUs", right: true, wideOnly: true, sort: (vm) => vm.cpus, cell: (vm) => vm.cpus },
  { title: "Memory", right: true, sort: (vm) => vm.memory_bytes, cell: (vm) => bytes(vm.memory_bytes) },
];

function NodeVms({ name }: { name: string }) {
  const resource = useVms(USAGE_MS);
  const vms = useMarkedVms(resource.data?.vms) ?? [];
  return (
    <Card flush>
      <Loaded from={resource}>
        {() => (
          <Table
            label={`VMs on ${name}`}
            rows={vms.filter((vm) => vm.node === name)}
            columns={VM_COLUMNS}
            rowKey={(vm) => vm.name}
            href={(vm) => url`/vms/${vm.name}`}
            sortBy="VM"
            empty={<Empty icon={Monitor} title={`No VM is on ${name}`} />}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Outage({ node }: { node: Node }) {
  const vms = useVms().data?.vms ?? [];
  return <OutageNotice node={node} vms={vms.filter((vm) => vm.node === node.name)} />;
}

interface FencingLevel {
  agents?: { program?: string }[];
}

const KVM: Record<string, string | undefined> = { svm: "AMD-V", vmx: "Intel VT-x", pvm: "PVM", none: "None" };

function Summary({ node }: { node: Node }) {
  const { name, usage, cpus } = node;
  const memory = totalMemory(node);
  const protection = useHa().data?.nodes.find((it) => it.name === name)?.protection;
  const levels = (useDocument(`nodes/${name}.toml`).data?.value?.fencing ?? []) as FencingLevel[];
  const assignable = (offeredMemory(node) * (node.memory_overcommit || 100)) / 100;
  const labels = Object.entries(node.labels).map(([key, value]) => `${key}=${value}`);
  return (
    <>
      <div class="grid small">
        <Stat
          label="CPU"
          icon={Cpu}
          value={usage ? percent(usage.cpu_milli, 1000 * cpus) : "–"}
          unit={`of ${plural(cpus, "CPU")}`}
        >
          {usage && <Meter label="CPU" value={usage.cpu_milli} max={1000 * cpus} text="" />}
        </Stat>
        <Stat
          label="Memory in use"
          icon={MemoryStick}
          value={usage ? bytes(usage.memory_used_bytes) : "–"}
          unit={`of ${bytes(memory)}`}
        >
          {usage && <Meter label="Memory in use" value={usage.memory_used_bytes} max={memory} />}
        </Stat>
        <Stat label="Reserved by VMs" icon={PieChart} value={bytes(node.memory_reserved_bytes)}>
          <Meter label="Reserved by VMs" value={node.memory_reserved_bytes} max={assignable} />
        </Stat>
        <Stat label="VMs" icon={Monitor} value={node.vms.length} href={url`/nodes/${name}/vms`} />
      </div>
      {(usage || node.state !== "online") && (
        <UsageGraphs path={url`/nodes/${name}/usage`} cpus={cpus} memoryBytes={memory} live={!!usage} />
      )}
      <div class="grid">
        <Card title="Details">
          <Facts
            items={[
              ["Address", <span class="mono">{node.api_address}</span>],
              ["Version", node.version],
              ["Uptime", usage && duration(1000 * usage.uptime_s)],
              ["Virtualization", KVM[node.kvm] ?? node.kvm],
              ["Saved by KSM", !!usage?.ksm_saved_bytes && bytes(usage.ksm_saved_bytes)],
              ["Labels", labels.length > 0 && <Tags tags={labels} />],
              ["Notes", node.notes],
            ]}
          />
        </Card>
        <Card title="Fencing" actions={levels.length > 0 && <ActionButton small action={testFencing(node)} />}>
          <Facts
            items={[
              ["Protection", capitalize(protection ?? "")],
              ["Last heartbeat", node.lease_age_ms !== undefined && `${duration(node.lease_age_ms)} ago`],
              ["Watchdog", node.watchdog || "None"],
              [
                "Power fencing",
                levels.map(({ agents = [] }) => agents.map(({ program }) => program).join(" and ")).join(", then ") ||
                  "Not configured",
              ],
            ]}
          />
        </Card>
      </div>
      {node.links.length > 0 && <Links links={node.links} />}
    </>
  );
}

export function NodePage({ name, tab = "" }: { name: string; tab?: string }) {
  const resource = useResource<Node>(url`/nodes/${name}`, { everyMs: USAGE_MS });
  const node = resource.data;
  const tabs = [
    { id: "", label: "Summary" },
    { id: "vms", label: "VMs", count: node?.vms.length },
    { id: "disks", label: "Disks" },
    ...(can("Nodes.Check") ? [{ id: "checks", label: "Checks" }] : []),
    { id: "firewall", label: "Firewall" },
    ...(can("HostNetworks.Show") ? [{ id: "network", label: "Network" }] : []),
    { id: "events", label: "Events" },
  ].map((it) => ({ ...it, href: url`/nodes/${name}` + (it.id && `/${it.id}`) }));
  const current = tabs.some(({ id }) => id === tab) ? tab : "";
  return (
    <>
      <PageHeader
        title={name}
        back={{ label: "Nodes", href: "/nodes" }}
        badges={
          node && (
            <>
              <NodeState node={node} />
              <LeaderBadge node={node} />
            </>
          )
        }
      >
        {node && <ActionBar actions={nodeActions(node)} />}
      </PageHeader>
      <Loaded from={resource}>
        {(node) => (
          <>
            {isDown(node) && <Outage node={node} />}
            {node.troubles.map((trouble) => (
              <Notice key={trouble} tone="warn">
                {capitalize(trouble)}
              </Notice>
            ))}
            <Tabs current={current} tabs={tabs} />
            {current === "" && <Summary node={node} />}
            {current === "vms" && <NodeVms name={node.name} />}
            {current === "disks" && <Disks name={node.name} />}
            {current === "checks" && <Checks name={node.name} />}
            {current === "firewall" && <FirewallTab id={`node/${node.name}`} />}
            {current === "network" && <NodeNetwork name={node.name} />}
            {current === "events" && <HaEvents subject={node.name} />}
          </>
        )}
      </Loaded>
    </>
  );
}
