import { ListChecks, SearchX } from "lucide-preact";
import { SearchBox, Segmented } from "../../components/form";
import { Card, PageHeader } from "../../components/layout";
import { Empty, Loaded } from "../../components/states";
import { TaskTable, taskTitle } from "../../components/task";
import { capitalize } from "../../format";
import { useTasks } from "../../live/lists";
import { query, setQuery } from "../../router";
import { Unfinished } from "./unfinished";

/** The most that the API returns. */
const LIMIT = 1000;
const STATES = ["", "running", "failed", "done"].map((value) => ({ value, label: capitalize(value || "all") }));

export function TaskList() {
  const resource = useTasks(LIMIT);
  const state = query("state");
  const words = query("q").toLowerCase().split(/\s+/);
  return (
    <>
      <PageHeader title="Tasks" description="Running and recent work on all nodes." />
      <Unfinished />
      <div class="row wrap">
        <SearchBox label="Filter tasks" value={query("q")} onChange={(text) => setQuery("q", text)} />
        <Segmented label="State" options={STATES} value={state} onChange={(value) => setQuery("state", value)} />
      </div>
      <Card flush>
        <Loaded from={resource}>
          {({ tasks }) => {
            const shown = tasks.filter((task) => {
              const text = [taskTitle(task), task.task_id, task.kind, task.node, task.user, task.error]
                .join(" ")
                .toLowerCase();
              return (!state || task.state === state) && words.every((word) => text.includes(word));
            });
            if (shown.length > 0) return <TaskTable tasks={shown} />;
            if (tasks.length > 0)
              return (
                <Empty icon={SearchX} title="No task matches">
                  Change the filter or the state.
                </Empty>
              );
            return (
              <Empty icon={ListChecks} title="No tasks yet">
                Starts, migrations and other work that takes time appear here with their logs.
              </Empty>
            );
          }}
        </Loaded>
      </Card>
    </>
  );
}
