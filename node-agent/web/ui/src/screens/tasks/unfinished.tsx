import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionMenu } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { ListUnfinishedResponse, UnfinishedTask } from "../../api/schema";
import { Card } from "../../components/layout";
import { Table, type Column } from "../../components/table";
import { capitalize } from "../../format";
import { useResource } from "../../live/resource";
import { can } from "../../session";

function resolve(task: UnfinishedTask, forget: boolean) {
  const label = forget ? "Forget" : "Resolve";
  const cleanup = task.pending.join(", ") || "nothing";
  const off = task.state === "waiting" ? ` Node ${task.node} must be powered off.` : "";
  return action({
    label,
    title: `${label} task ${task.task_id}`,
    needs: "Tasks.Resolve",
    confirm: `This cleanup ${forget ? "is dropped" : "runs now"}: ${cleanup}.${off}`,
    confirmName: task.vm,
    command: () => clusterctl("task", "resolve", task.id, forget ? "--forget" : undefined),
    run: () => api.post(url`/operations/${task.id}/resolve`, { forget }),
  });
}

const COLUMNS: Column<UnfinishedTask>[] = [
  { title: "Task", sort: (task) => task.task_id, cell: (task) => `${task.task_id} (${task.kind} ${task.vm})` },
  { title: "State", cell: (task) => capitalize(task.state) },
  { title: "Cleanup", wideOnly: true, cell: (task) => task.pending.join(", ") },
  { title: "Note", wideOnly: true, cell: (task) => task.note },
  {
    title: "Actions",
    right: true,
    cell: (task) => (
      <ActionMenu label={`Actions for task ${task.task_id}`} actions={[resolve(task, false), resolve(task, true)]} />
    ),
  },
];

/** The operations whose cleanup waits or has failed. Absent if there are none. */
export function Unfinished() {
  const path = can("Tasks.ListUnfinished") && "/operations";
  const { data } = useResource<ListUnfinishedResponse>(path, { everyMs: 5000 });
  const rows = data?.operations.filter((task) => task.note) ?? [];
  if (rows.length === 0) return null;
  return (
    <Card title="Unfinished operations" flush>
      <Table label="Unfinished operations" rows={rows} columns={COLUMNS} rowKey={(task) => task.id} sortBy="Task" />
    </Card>
  );
}
