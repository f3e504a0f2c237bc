import { HardDrive, Layers, Trash2 } from "lucide-preact";
import { action } from "../../actions/action";
import { actionColumn } from "../../actions/column";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { ListReplicatedResponse, Pool, PoolNode, PoolStatus, ReplicatedDisk } from "../../api/schema";
import { editDocument } from "../../components/editor";
import { listOf } from "../../components/fields";
import { Card, Facts, PageHeader } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge, Meter, Status } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes, capitalize, percent, plural } from "../../format";
import { useHa, usePools } from "../../live/lists";
import { useResource } from "../../live/resource";
import { navigate } from "../../router";
import { session } from "../../session";
import { limitToGrants } from "../users/limit";
import { Copies } from "./copies";
import { createPool, KINDS } from "./create";
import { Images } from "./images";
import { importActions } from "./import";
import { FULL_PERCENT, saysFull } from "./space";

const editPools = () => editDocument("storage.toml", { needs: "admin" });

const limitPool = ({ name, settings }: PoolStatus) => limitToGrants("pools", name, listOf(settings.grant_tags ?? ""));

const deletePool = (name: string) =>
  action({
    label: "Delete pool",
    title: `Delete pool ${name}`,
    icon: Trash2,
    needs: "Storage.DeletePool",
    description: "A pool that a VM uses cannot be deleted, and a replicated pool must be empty.",
    confirm: "The cluster stops using the pool. Its files stay where they are.",
    command: () => clusterctl("storage", "delete", name),
    run: () => api.delete(url`/pools/${name}`),
    done: () => navigate("/storage", { replace: true }),
  });

const convertPool = ({ name, kind, settings, disks }: PoolStatus) =>
  action({
    label: "Convert to thin",
    title: `Convert pool ${name} to thin disks`,
    icon: Layers,
    needs: "Volumes.ConvertPool",
    when: kind === "replicated" && (settings.thin !== "true" || disks.some((disk) => !disk.thin)),
    description: "Thin disks have instant snapshots and linked clones. The VMs keep running.",
    confirm: "Each disk is copied, so its nodes need room for its data a second time.",
    follow: true,
    command: () => clusterctl("storage", "convert", name),
    run: () => api.post(url`/pools/${name}/convert`, {}),
  });

/** One notice for a pool, however many nodes warn. */
function SpaceWarnings({ of }: { of: (Pool | PoolNode)[] }) {
  const warnings = [...new Set(of.flatMap((it) => it.space_warnings))];
  if (warnings.length === 0) return null;
  return (
    <Notice tone={warnings.some(saysFull) ? "danger" : "warn"}>
      {warnings.map((warning) => (
        <p key={warning}>
          <Prose text={capitalize(warning)} />
        </p>
      ))}
    </Notice>
  );
}

function Space({ label, of }: { label: string; of: Pool | PoolNode }) {
  const { capacity_bytes: capacity, free_bytes: free = 0, promised_bytes: promised } = of;
  if (!capacity) return <>–</>;
  const used = capacity - free;
  return (
    <>
      <Meter label={label} value={used} max={capacity} text={`${bytes(used)} of ${bytes(capacity)}`} />
      <div class="hint">
        {promised !== undefined && `${bytes(promised)} promised (${percent(promised, capacity)})`}
        {of.metadata_used_percent !== undefined && ` · metadata ${of.metadata_used_percent}% used`}
      </div>
    </>
  );
}

function disksIn(state: string, disks: ReplicatedDisk[]) {
  const count = disks.filter((disk) => disk.state === state).length;
  return count > 0 && <Status state={state} label={`${plural(count, "disk")} ${state}`} />;
}

function Availability(props: { of: Pool | PoolNode; disks?: ReplicatedDisk[]; fullOnANode?: boolean }) {
  const { of, disks = [], fullOnANode } = props;
  const { unavailable, capacity_bytes: capacity = 0, free_bytes: free = 0 } = of;
  if (unavailable) {
    return (
      <span title={unavailable}>
        <Status state="unavailable" />
      </span>
    );
  }
  const fullHere = 100 * free < (100 - FULL_PERCENT) * capacity;
  const label = fullHere ? "Full" : "Full on a node";
  const full = (fullHere || fullOnANode) && <Status state="full" tone="danger" label={label} />;
  return disksIn("unavailable", disks) || full || disksIn("degraded", disks) || <Status state="available" />;
}

function PoolState({ pool }: { pool: Pool }) {
  const listed = useResource<ListReplicatedResponse>(pool.kind === "replicated" && "/disks", { everyMs: 15_000 });
  // The list has only this node's figures. The leader knows those of the others.
  const findings = useHa().data?.findings ?? [];
  const full = findings.some((it) => it.kind === "pool-full" && it.subject === pool.name && saysFull(it.text));
  if (pool.kind === "replicated" && !listed.data && !listed.error) return <>–</>;
  const disks = listed.data?.disks.filter(({ image }) => image.startsWith(`${pool.name}/`));
  return <Availability of={pool} disks={disks} fullOnANode={full} />;
}

function locationOf(pool: Pool) {
  if (pool.share) return `//${pool.server}/${pool.share}${pool.subdir}`;
  if (pool.kind === "cephfs") return `${pool.fs_name || "CephFS"}${pool.subdir}`;
  if (pool.server) return `${pool.server}:${pool.export}`;
  return pool.ceph_pool || pool.dataset || [pool.vg, pool.thin_pool].filter(Boolean).join("/") || pool.path;
}

function haOf({ kind }: { kind: string }) {
  if (KINDS[kind]?.unfenced) return "Only for CD images and other read-only files";
  return KINDS[kind]?.shared ? "Possible" : "Not possible";
}

const kindOf = ({ kind }: { kind: string }) => KINDS[kind]?.label ?? kind;

const POOLS: Column<Pool>[] = [
  {
    title: "Pool",
    sort: (pool) => pool.name,
    cell: ({ name }) => (
      <a class="name" href={url`/storage/${name}`}>
        {name}
      </a>
    ),
  },
  { title: "State", cell: (pool) => <PoolState pool={pool} /> },
  { title: "Type", wideOnly: true, sort: kindOf, cell: kindOf },
  { title: "Location", wideOnly: true, wrap: true, cell: (pool) => <span class="mono">{locationOf(pool)}</span> },
  { title: "Used", wideOnly: true, width: "28%", cell: (pool) => <Space label={`Use of ${pool.name}`} of={pool} /> },
  {
    title: "Free",
    right: true,
    sort: (pool) => pool.free_bytes ?? -1,
    cell: ({ free_bytes: free }) => (free === undefined ? "–" : bytes(free)),
  },
  actionColumn(
    (pool) => pool.name,
    (pool) => [...importActions(pool.name), deletePool(pool.name)],
  ),
];

export function PoolList() {
  const resource = usePools();
  const [only, second] = resource.data?.pools ?? [];
  return (
    <>
      <PageHeader
        title="Storage"
        description={`Pools hold disks, cloud images and ISOs. The figures are those that ${session.value?.node ?? "this node"} sees.`}
      >
        <ActionBar
          primary
          buttons={only ? 3 : 1}
          actions={[createPool(), ...(only ? importActions(second ? "" : only.name) : []), editPools()]}
        />
      </PageHeader>
      {resource.data?.pools.map((pool) => (
        <SpaceWarnings key={pool.name} of={[pool]} />
      ))}
      <Card flush>
        <Loaded from={resource}>
          {({ pools }) => (
            <Table
              label="Pools"
              rows={pools}
              columns={POOLS}
              rowKey={(pool) => pool.name}
              href={(pool) => url`/storage/${pool.name}`}
              sortBy="Pool"
              empty={
                <Empty icon={HardDrive} title="No pools yet">
                  VMs need a pool for their disks. A replicated pool needs only the nodes' own disks.
                </Empty>
              }
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

const NODES: Column<PoolNode>[] = [
  {
    title: "Node",
    cell: ({ node }) => (
      <a class="name" href={url`/nodes/${node}`}>
        {node}
      </a>
    ),
  },
  { title: "State", cell: (node) => <Availability of={node} /> },
  {
    title: "Used",
    wrap: true,
    width: "60%",
    cell: (node) =>
      node.unavailable ? (
        <Prose text={capitalize(node.unavailable)} />
      ) : (
        <Space label={`Use on ${node.node}`} of={node} />
      ),
  },
];

export function PoolPage({ name }: { name: string }) {
  const resource = useResource<PoolStatus>(url`/pools/${name}`, { everyMs: 10_000 });
  const pool = resource.data;
  return (
    <>
      <PageHeader
        title={name}
        back={{ label: "Storage", href: "/storage" }}
        badges={
          pool && (
            <>
              {disksIn("unavailable", pool.disks) || disksIn("degraded", pool.disks)}
              <Badge>{kindOf(pool)}</Badge>
            </>
          )
        }
        description={pool && KINDS[pool.kind]?.hint}
      >
        {pool && (
          <ActionBar
            primary
            actions={[...importActions(name), editPools(), convertPool(pool), limitPool(pool), deletePool(name)]}
          />
        )}
      </PageHeader>
      <Loaded from={resource}>
        {(pool) => (
          <>
            <SpaceWarnings of={pool.nodes} />
            <div class="split">
              <Card title="Nodes" flush>
                <Table label="Nodes" rows={pool.nodes} columns={NODES} rowKey={({ node }) => node} />
              </Card>
              <Card title="Settings">
                <Facts
                  items={[
                    ["Type", kindOf(pool)],
                    ["HA VMs", haOf(pool)],
                    ...Object.entries(pool.settings)
                      .filter(([key]) => key !== "kind")
                      .map(([key, value]): [string, string] => [capitalize(key.replaceAll("_", " ")), value]),
                  ]}
                />
              </Card>
            </div>
            {pool.disks.length > 0 && <Copies pool={pool} />}
            <Images pool={name} />
          </>
        )}
      </Loaded>
    </>
  );
}
