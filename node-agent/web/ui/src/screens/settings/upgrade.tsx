import { CircleArrowUp } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { api } from "../../api/client";
import type { NodeRelease, UpgradeStatus } from "../../api/schema";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Loaded, Notice } from "../../components/states";
import { Status } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { capitalize } from "../../format";
import { useResource } from "../../live/resource";

const COLUMNS: Column<NodeRelease>[] = [
  { title: "Node", cell: (it) => <span class="name">{it.name}</span> },
  { title: "State", cell: (it) => <Status state={it.online ? "online" : "offline"} /> },
  { title: "Version", cell: (it) => it.version || "Unknown" },
  { title: "Highest level", right: true, cell: (it) => it.max_level },
];

const finish = ({ level, max_level }: UpgradeStatus) =>
  action({
    label: "Finish the upgrade",
    icon: CircleArrowUp,
    needs: "Upgrades.Finish",
    when: level < max_level,
    description: `Raises the feature level from ${level} to ${max_level}. Every node must be online and upgraded.`,
    confirm: "Afterwards, no node can go back to the previous release.",
    command: () => clusterctl("cluster", "upgrade", "finish"),
    run: () => api.post("/cluster/upgrade/finish"),
  });

const nextStep = ({ next_step: step }: UpgradeStatus) =>
  step.startsWith("none: ") ? capitalize(step.replace("none: ", "")) : `Next step: ${step}`;

export function Upgrade() {
  const resource = useResource<UpgradeStatus>("/cluster/upgrade", { everyMs: 15_000 });
  return (
    <Loaded from={resource}>
      {(status) => (
        <>
          <Notice
            tone={status.nodes.every((node) => node.max_level === status.level) ? "ok" : "info"}
            title={`The cluster is at feature level ${status.level}`}
          >
            <Prose text={nextStep(status)} />
          </Notice>
          <Card
            title="Releases"
            description="The tab Updates installs a new release on one node at a time."
            flush
            actions={<ActionBar actions={[finish(status)]} />}
          >
            <Table label="Releases" rows={status.nodes} columns={COLUMNS} rowKey={(it) => it.name} />
          </Card>
        </>
      )}
    </Loaded>
  );
}
