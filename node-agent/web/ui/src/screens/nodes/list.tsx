import { Server, ShieldCheck, Vote } from "lucide-preact";
import { actionColumn } from "../../actions/column";
import { ActionBar } from "../../actions/controls";
import { url } from "../../api/client";
import type { ClusterStatus, Node } from "../../api/schema";
import { Card, PageHeader, Stat } from "../../components/layout";
import { Loaded } from "../../components/states";
import { Badge, Meter } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes, duration } from "../../format";
import { totalMemory, USAGE_MS, useNodes } from "../../live/lists";
import { useResource } from "../../live/resource";
import { joinNode, nodeActions } from "./actions";
import { shutDownCluster } from "./shutdown";
import { LeaderBadge, NodeState } from "./state";

const COLUMNS: Column<Node>[] = [
  {
    title: "Node",
    sort: (node) => node.name,
    cell: (node) => (
      <span class="row">
        <a class="name" href={url`/nodes/${node.name}`}>
          {node.name}
        </a>
        <LeaderBadge node={node} />
        {node.troubles.length > 0 && (
          <Badge tone="warn" title={node.troubles.join("; ")}>
            Problem
          </Badge>
        )}
      </span>
    ),
  },
  { title: "State", sort: (node) => node.state, cell: (node) => <NodeState node={node} /> },
  { title: "Address", wideOnly: true, cell: (node) => <span class="mono">{node.api_address}</span> },
  {
    title: "CPU",
    width: "15%",
    wideOnly: true,
    cell: ({ name, usage, cpus }) =>
      usage ? <Meter label={`CPU of ${name}`} value={usage.cpu_milli} max={1000 * cpus} /> : "–",
  },
  {
    title: "Memory",
    width: "22%",
    wideOnly: true,
    cell: (node) =>
      node.usage ? (
        <Meter
          label={`Memory of ${node.name}`}
          value={node.usage.memory_used_bytes}
          max={totalMemory(node)}
          text={`${bytes(node.usage.memory_used_bytes)} of ${bytes(totalMemory(node))}`}
        />
      ) : (
        "–"
      ),
  },
  { title: "VMs", right: true, sort: (node) => node.vms.length, cell: (node) => node.vms.length },
  {
    title: "Uptime",
    right: true,
    wideOnly: true,
    cell: ({ usage }) => (usage ? duration(1000 * usage.uptime_s) : "–"),
  },
  { title: "Version", right: true, wideOnly: true, cell: (node) => node.version || "–" },
  actionColumn((node) => node.name, nodeActions),
];

export function NodeList() {
  const resource = useNodes(USAGE_MS);
  const nodes = resource.data?.nodes;
  const status = useResource<ClusterStatus>("/cluster").data;
  const voters = status?.members.filter(({ member }) => member?.voter).length ?? 0;
  return (
    <>
      <PageHeader title="Nodes" description="The machines that run VMs and keep the configuration.">
        <ActionBar primary actions={[joinNode(), shutDownCluster(status?.cluster_name ?? "")]} />
      </PageHeader>
      <div class="grid small">
        <Stat
          label="Online"
          icon={Server}
          value={nodes && status?.quorum ? nodes.filter((node) => node.state === "online").length : "–"}
          unit={nodes && `of ${nodes.length}`}
        />
        <Stat
          label="Quorum"
          icon={Vote}
          value={status ? (status.quorum ? "Yes" : "Lost") : "–"}
          unit={status && `needs ${Math.floor(voters / 2) + 1} of ${voters}`}
        />
        <Stat label="Failures tolerated" icon={ShieldCheck} value={status?.quorum ? status.failures_tolerated : "–"} />
      </div>
      <Card flush>
        <Loaded from={resource}>
          {({ nodes }) => (
            <Table
              label="Nodes"
              rows={nodes}
              columns={COLUMNS}
              rowKey={(node) => node.name}
              href={(node) => url`/nodes/${node.name}`}
              sortBy="Node"
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
