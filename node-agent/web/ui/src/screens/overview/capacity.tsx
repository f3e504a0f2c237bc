import { Cpu, HardDrive, MemoryStick, Monitor } from "lucide-preact";
import { url } from "../../api/client";
import type { Node, Pool, Quota } from "../../api/schema";
import { Stat } from "../../components/layout";
import { Meter } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes, percent, plural, sum } from "../../format";
import { totalMemory, useMarkedVms, type VmSummary } from "../../live/lists";
import { LeaderBadge, NodeState } from "../nodes/state";

export function VmCount({ vms }: { vms?: VmSummary[] }) {
  const machines = useMarkedVms(vms)?.filter((vm) => !vm.template) ?? [];
  const running = machines.filter((vm) => !vm.unconfirmed && (vm.phase === "started" || vm.phase === "migrating"));
  const stopped = machines.filter((vm) => vm.phase === "stopped");
  return (
    <Stat
      label="Running VMs"
      icon={Monitor}
      href="/vms"
      value={vms ? running.length.toLocaleString("en") : "–"}
      unit={vms && `of ${machines.length.toLocaleString("en")}`}
    >
      {vms && (
        <p class="hint">
          {machines.filter((vm) => vm.ha).length} with HA · {stopped.length} stopped
        </p>
      )}
    </Stat>
  );
}

function Share(props: {
  label: string;
  icon: typeof Cpu;
  href?: string;
  used: number;
  total?: number;
  format: (value: number) => string;
}) {
  const { used, total, format } = props;
  return (
    <Stat
      {...props}
      value={total === 0 && used === 0 ? "–" : format(used)}
      unit={total === undefined ? "no limit" : total > 0 ? `of ${format(total)}` : ""}
    >
      {!!total && <Meter label={props.label} value={used} max={total} />}
    </Stat>
  );
}

/** Of the pools that share a file system, the largest. */
function distinctSpaces(pools: Pool[]): Pool[] {
  const smallestFirst = pools.toSorted((a, b) => (a.capacity_bytes ?? 0) - (b.capacity_bytes ?? 0));
  return [...new Map(smallestFirst.map((pool) => [pool.filesystem_id ?? pool.name, pool])).values()];
}

/** The use of the nodes that report it, and of the pools as this node sees them. */
export function ClusterCapacity({ nodes, pools }: { nodes: Node[]; pools: Pool[] }) {
  const reporting = nodes.filter((node) => node.usage);
  const cpus = sum(reporting, (node) => node.cpus);
  const busy = sum(reporting, (node) => node.usage?.cpu_milli ?? 0) / 1000;
  const distinct = distinctSpaces(pools);
  const space = sum(distinct, (pool) => pool.capacity_bytes ?? 0);
  return (
    <>
      <Stat
        label="CPU"
        icon={Cpu}
        href="/nodes"
        value={cpus ? percent(busy, cpus) : "–"}
        unit={cpus ? `of ${plural(cpus, "CPU")}` : ""}
      >
        {cpus > 0 && <Meter label="CPU" value={busy} max={cpus} text="" />}
      </Stat>
      <Share
        label="Memory"
        icon={MemoryStick}
        href="/nodes"
        format={bytes}
        used={sum(reporting, (node) => node.usage?.memory_used_bytes ?? 0)}
        total={sum(reporting, totalMemory)}
      />
      <Share
        label="Storage"
        icon={HardDrive}
        href="/storage"
        format={bytes}
        used={space - sum(distinct, (pool) => pool.free_bytes ?? 0)}
        total={space}
      />
    </>
  );
}

export function QuotaUse({ quota, used }: { quota: Quota; used?: Quota }) {
  return (
    <>
      <Share label="vCPU quota" icon={Cpu} format={String} used={used?.cpus ?? 0} total={quota.cpus} />
      <Share
        label="Memory quota"
        icon={MemoryStick}
        format={bytes}
        used={used?.memory_bytes ?? 0}
        total={quota.memory_bytes}
      />
      <Share label="Disk quota" icon={HardDrive} format={bytes} used={used?.disk_bytes ?? 0} total={quota.disk_bytes} />
    </>
  );
}

const COLUMNS: Column<Node>[] = [
  {
    title: "Node",
    cell: (node) => (
      <span class="row">
        <a class="name" href={url`/nodes/${node.name}`}>
          {node.name}
        </a>
        <LeaderBadge node={node} />
      </span>
    ),
  },
  { title: "State", cell: (node) => <NodeState node={node} /> },
  {
    title: "CPU",
    width: "24%",
    wideOnly: true,
    cell: ({ name, usage, cpus }) =>
      usage ? <Meter label={`CPU of ${name}`} value={usage.cpu_milli} max={1000 * cpus} /> : "–",
  },
  {
    title: "Memory",
    width: "24%",
    wideOnly: true,
    cell: (node) =>
      node.usage ? (
        <Meter label={`Memory of ${node.name}`} value={node.usage.memory_used_bytes} max={totalMemory(node)} />
      ) : (
        "–"
      ),
  },
  { title: "VMs", right: true, cell: (node) => node.vms.length },
];

export function NodeTable({ nodes }: { nodes: Node[] }) {
  return (
    <Table
      label="Nodes"
      rows={nodes}
      columns={COLUMNS}
      rowKey={(node) => node.name}
      href={(node) => url`/nodes/${node.name}`}
    />
  );
}
