import { Compass, ListChecks } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { ActionBar } from "../../actions/controls";
import { url } from "../../api/client";
import type { Node, Task, Vm } from "../../api/schema";
import { Card, PageHeader, Tabs } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge, Progress, toneOf } from "../../components/status";
import { TaskTable, taskTitle } from "../../components/task";
import { capitalize } from "../../format";
import { isActive, isDown, USAGE_MS, useTasks } from "../../live/lists";
import { useResource } from "../../live/resource";
import { can, type Need } from "../../session";
import { VmBackups } from "../backups/list";
import { FirewallTab } from "../firewall/rules";
import { Changes } from "../history/changes";
import { OutageNotice } from "../nodes/state";
import { ConsoleTab } from "./console";
import { LogsTab } from "./container/logs";
import { ShellTab } from "./container/shell";
import { DisplayTab, showsDisplay } from "./display";
import { DocumentTab } from "./document";
import { Hardware } from "./hardware/tab";
import { vmActions } from "./lifecycle";
import { useVm, VmStatus } from "./parts";
import { PendingChanges } from "./pending";
import { Placement } from "./placement";
import { Snapshots } from "./snapshots";
import { documentPath } from "./spec";
import { Summary } from "./summary";

const tasksOf = (vm: Vm, tasks: readonly Task[] = []) =>
  tasks.filter((task) => /^(vm\.|backup\.(create|restore|verify)$)/.test(task.kind) && task.subject === vm.name);

function Tasks({ vm }: { vm: Vm }) {
  return (
    <Card flush>
      <Loaded from={useTasks(1000)}>
        {({ tasks }) =>
          tasksOf(vm, tasks).length > 0 ? (
            <TaskTable tasks={tasksOf(vm, tasks)} />
          ) : (
            <Empty icon={ListChecks} title="No recent tasks">
              Starts, migrations and snapshots of this VM appear here with their logs.
            </Empty>
          )
        }
      </Loaded>
    </Card>
  );
}

/** Shows a task once it reports progress, so that short ones do not move the page. */
function RunningTask({ id }: { id: string }) {
  const task = useResource<Task>(url`/tasks/${id}`, { everyMs: 1000 }).data;
  if (task?.state !== "running" || !task.progress?.total) return null;
  return (
    <Notice title={taskTitle(task)}>
      <p>
        {capitalize(task.progress.text)} · <a href={url`/tasks/${id}`}>View task</a>
      </p>
      <Progress label={taskTitle(task)} done={task.progress.done} total={task.progress.total} />
    </Notice>
  );
}

const TABS: { id: string; label: string; Content: (props: { vm: Vm }) => ComponentChildren }[] = [
  { id: "", label: "Summary", Content: Summary },
  { id: "display", label: "Display", Content: DisplayTab },
  { id: "shell", label: "Shell", Content: ShellTab },
  { id: "logs", label: "Logs", Content: LogsTab },
  { id: "console", label: "Console", Content: ConsoleTab },
  { id: "hardware", label: "Hardware", Content: Hardware },
  { id: "firewall", label: "Firewall", Content: ({ vm }) => <FirewallTab id={`vm/${vm.name}`} vm={vm} /> },
  { id: "snapshots", label: "Snapshots", Content: Snapshots },
  { id: "backups", label: "Backups", Content: VmBackups },
  { id: "ha", label: "High availability", Content: Placement },
  { id: "history", label: "History", Content: ({ vm }) => <Changes path={documentPath(vm.name)} exact vm={vm} /> },
  { id: "document", label: "Document", Content: DocumentTab },
  { id: "tasks", label: "Tasks", Content: Tasks },
];

/** The tabs that only containers have, with the call that each one needs. */
const OF_CONTAINERS: Record<string, Need | undefined> = { shell: "Containers.Exec", logs: "Containers.Logs" };

function hasTab(vm: Vm, id: string) {
  const need = OF_CONTAINERS[id];
  return !need || (vm.container && !vm.template && can(need, vm));
}

function Body({ vm, node, name, tab }: { vm: Vm; node: Node | undefined; name: string; tab: string }) {
  const running = tasksOf(vm, useTasks().data?.tasks).filter((task) => task.state === "running");
  const all = TABS.filter(({ id }) => hasTab(vm, id));
  const Content = all.find(({ id }) => id === tab)?.Content;
  const tabs = all
    .filter(({ id }) => (id === "display" ? showsDisplay(vm) : !vm.template || !["console", "ha"].includes(id)))
    .filter(({ id }) => id !== "backups" || can("Backups.List", vm));
  const tone = toneOf(vm.phase);
  return (
    <>
      <Tabs current={tab} tabs={tabs.map((it) => ({ ...it, href: url`/vms/${name}` + (it.id && `/${it.id}`) }))} />
      <OutageNotice node={node} vms={[vm]} />
      {vm.isolated && (
        <Notice tone="warn">
          Paused because its node lost contact with the cluster. It resumes by itself, unless it has failed over.
        </Notice>
      )}
      {vm.guest_crash && <Notice tone="danger">The guest crashed and has not rebooted: {vm.guest_crash}</Notice>}
      {vm.pause_reason && !vm.isolated && (
        <Notice tone="warn">{`Paused until there is space: ${vm.pause_reason}`}</Notice>
      )}
      {vm.message && !["stopped", "started", "starting", "stopping", "migrating"].includes(vm.phase) && (
        <Notice tone={tone === "danger" ? tone : "warn"}>{vm.message}</Notice>
      )}
      {running.map(({ task_id }) => (
        <RunningTask key={task_id} id={task_id} />
      ))}
      {["hardware", "document"].includes(tab) && <PendingChanges vm={vm} />}
      {Content ? <Content key={tab} vm={vm} /> : <Empty icon={Compass} title="A VM has no such page" />}
    </>
  );
}

export function VmPage({ name, tab }: { name: string; tab: string }) {
  const resource = useVm(name);
  const vm = resource.data;
  // The node of a VM that reports its usage is up.
  const nodePath = vm?.node && !vm.usage && can("Nodes.Show") && url`/nodes/${vm.node}`;
  const node = useResource<Node>(nodePath, { everyMs: USAGE_MS }).data;
  return (
    <>
      <PageHeader
        title={vm?.name ?? name}
        back={{ label: "Virtual machines", href: "/vms" }}
        badges={
          vm && (
            <>
              <VmStatus vm={{ ...vm, unconfirmed: node && isDown(node) && isActive(vm) }} />
              {vm.container && <Badge>Container</Badge>}
              {vm.ha && <Badge>HA</Badge>}
              {vm.protected && <Badge title="It cannot be deleted">Protected</Badge>}
              {vm.pending.length > 0 && <Badge tone="warn">Changes pending</Badge>}
              {vm.node && <span class="muted">on {vm.node}</span>}
            </>
          )
        }
      >
        {vm && <ActionBar actions={vmActions(vm)} primary={vm.phase !== "started" || vm.paused} />}
      </PageHeader>
      <Loaded from={resource}>{(vm) => <Body vm={vm} node={node} name={name} tab={tab} />}</Loaded>
    </>
  );
}
