import { CircleX } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { Command } from "../../actions/dialog";
import { api, url } from "../../api/client";
import type { Task } from "../../api/schema";
import { CodeBlock } from "../../components/code";
import { Card, Facts, PageHeader } from "../../components/layout";
import { Loaded } from "../../components/states";
import { Status } from "../../components/status";
import { TaskDuration, TaskLog, taskTitle } from "../../components/task";
import { dateTime } from "../../format";
import { useResource } from "../../live/resource";

export const cancel = (task: Task) =>
  action({
    label: "Cancel task",
    title: `Cancel task ${task.task_id}`,
    icon: CircleX,
    needs: "Tasks.Cancel",
    vm: "any",
    when: task.state === "running",
    confirm: `“${taskTitle(task)}” stops as soon as it safely can. Changes that it has committed are not undone.`,
    command: () => clusterctl("task", "cancel", task.task_id),
    // The answer is the cancelled task, which must not be followed as this action's own.
    run: () => api.post(url`/tasks/${task.task_id}/cancel`).then(() => undefined),
  });

function Subject({ task: { kind, subject } }: { task: Task }) {
  if (kind.startsWith("vm.") && kind !== "vm.delete") return <a href={url`/vms/${subject}`}>{subject}</a>;
  return /^(node|ha)\./.test(kind) ? <a href={url`/nodes/${subject}`}>{subject}</a> : <>{subject}</>;
}

function indented(json: string) {
  try {
    return JSON.stringify(JSON.parse(json), null, 2);
  } catch {
    return json;
  }
}

export function TaskPage({ id }: { id: string }) {
  const resource = useResource<Task>(url`/tasks/${id}`);
  const known = resource.data;
  return (
    <>
      <PageHeader
        title={known ? taskTitle(known) : `Task ${id}`}
        back={{ label: "Tasks", href: "/tasks" }}
        badges={known && <Status state={known.state} />}
      >
        {known && <ActionBar actions={[cancel(known)]} />}
      </PageHeader>
      <Loaded from={resource}>
        {(task) => (
          <div class="split">
            <Card title="Log">
              <TaskLog id={id} />
            </Card>
            <div class="stack">
              <Card title="Details">
                <Facts
                  items={[
                    ["ID", <code>{task.task_id}</code>],
                    ["Kind", <code>{task.kind}</code>],
                    ["Subject", <Subject task={task} />],
                    ["Node", task.node],
                    ["User", task.user],
                    ["Started", dateTime(task.started_unix_ms)],
                    ["Duration", <TaskDuration task={task} />],
                    ["Reason code", task.reason && <code>{task.reason}</code>],
                  ]}
                />
                <Command text={clusterctl("task", "log", id)} />
              </Card>
              {task.result && (
                <Card title="Result">
                  <CodeBlock text={indented(task.result)} />
                </Card>
              )}
            </div>
          </div>
        )}
      </Loaded>
    </>
  );
}
