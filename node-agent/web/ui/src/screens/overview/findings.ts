import { url } from "../../api/client";
import type { BackupJob, HaStatus, Node, Pool, Task } from "../../api/schema";
import { taskTitle } from "../../components/task";
import { plural, someOf } from "../../format";
import type { VmSummary } from "../../live/lists";
import { readOnly } from "../../session";

export interface Finding {
  tone: "danger" | "warn";
  title: string;
  detail?: string;
  href: string;
}

/** How long a failed task stays on the list. */
const FAILED_TASK_MS = 3600_000;
/** How long a missed run of a backup job stays on the list. */
const MISSED_RUN_MS = 86_400_000;
/** More VMs than this with the same problem become one finding. */
const SINGLE_VMS = 3;

const NODE_STATES: Record<string, [Finding["tone"], string, string] | undefined> = {
  unknown: ["danger", "does not answer", "Its HA VMs start elsewhere once it is fenced."],
  fencing: ["danger", "is being fenced", "Its HA VMs start elsewhere once it is known to be off."],
  fenced: ["danger", "is fenced", "It rejoins the cluster when its agent runs again."],
  maintenance: ["warn", "is in maintenance", "It runs no VMs until it is resumed."],
};

const VM_PHASES: [string, Finding["tone"], string][] = [
  ["error", "danger", "failed"],
  ["unplaceable", "danger", "cannot be placed on any node"],
  ["recovering", "warn", "must be recovered on another node"],
];

function* ofNodes(nodes: Node[]): Generator<Finding> {
  // Without a quorum even the node that serves this page is "unknown", and nothing is fenced.
  if (readOnly.value) {
    const detail = "Start the nodes that are down, or repair the network between them.";
    yield { tone: "danger", title: "This node does not reach a majority of the voters", detail, href: "/nodes" };
  }
  for (const node of nodes) {
    const href = url`/nodes/${node.name}`;
    const state = readOnly.value && node.state === "unknown" ? undefined : NODE_STATES[node.state];
    if (state) yield { tone: state[0], title: `Node ${node.name} ${state[1]}`, detail: state[2], href };
    if (node.troubles.length > 0) {
      yield { tone: "warn", title: `Node ${node.name} reports a problem`, detail: node.troubles.join("; "), href };
    }
  }
}

function* ofVms(vms: VmSummary[]): Generator<Finding> {
  for (const [phase, tone, words] of VM_PHASES) {
    const affected = vms.filter((vm) => vm.phase === phase);
    if (affected.length > SINGLE_VMS) {
      const detail = someOf(
        affected.map((vm) => vm.name),
        6,
      );
      yield { tone, title: `${plural(affected.length, "VM")} ${words}`, detail, href: url`/vms?state=${phase}` };
    } else {
      for (const vm of affected)
        yield { tone, title: `VM ${vm.name} ${words}`, detail: vm.message, href: url`/vms/${vm.name}` };
    }
  }
}

/** The lines of `degraded`. Those that differ only in the node that they begin with become one. */
export function degradations({ degraded, nodes }: HaStatus): string[] {
  const merged = new Map<string, { line: string; others: string[] }>();
  for (const line of degraded) {
    const name = nodes.find((node) => line.startsWith(`${node.name} `))?.name ?? "";
    const first = merged.get(line.slice(name.length));
    if (first) first.others.push(name);
    else merged.set(line.slice(name.length), { line, others: [] });
  }
  return [...merged.values()].map(({ line, others }) =>
    others.length > 0 ? `${line}. The same for ${someOf(others, 8)}.` : line,
  );
}

function* ofHa(ha: HaStatus): Generator<Finding> {
  if (ha.disarmed) {
    const detail = `No VM is recovered until HA is armed again. Disarmed by ${ha.disarmed_by}.`;
    yield { tone: "warn", title: "High availability is disarmed", detail, href: "/ha" };
  }
  for (const { key, error, effect } of ha.unreadable) {
    yield { tone: "danger", title: `${key} cannot be read`, detail: `${error}; ${effect}`, href: "/ha" };
  }
  for (const detail of degradations(ha)) {
    if (ha.space_warnings.includes(detail)) yield { tone: "warn", title: "Space is short", detail, href: "/storage" };
    else yield { tone: "warn", title: "Protection is degraded", detail, href: "/ha" };
  }
}

function* ofPools(pools: Pool[]): Generator<Finding> {
  for (const { name, unavailable } of pools) {
    const href = url`/storage/${name}`;
    if (unavailable)
      yield { tone: "warn", title: `Pool ${name} is unavailable on this node`, detail: unavailable, href };
  }
}

function* ofBackupJobs(jobs: BackupJob[]): Generator<Finding> {
  for (const { name, backups, verifications } of jobs) {
    for (const [what, runs] of [
      ["run", backups],
      ["verification", verifications],
    ] as const) {
      const href = "/backups/jobs";
      if (runs?.state === "failed")
        yield { tone: "warn", title: `The last ${what} of backup job ${name} failed`, detail: runs.error, href };
      if (Date.now() - (runs?.last_missed_unix_ms ?? 0) < MISSED_RUN_MS)
        yield { tone: "warn", title: `Backup job ${name} missed a ${what} in the last day`, href };
    }
  }
}

function* ofTasks(tasks: Task[]): Generator<Finding> {
  const failed = tasks.filter(
    (task) => task.state === "failed" && Date.now() - (task.ended_unix_ms ?? 0) < FAILED_TASK_MS,
  );
  const [first] = failed;
  if (failed.length > 1) {
    const title = `${plural(failed.length, "task")} failed in the last hour`;
    yield { tone: "warn", title, detail: someOf(failed.map(taskTitle)), href: "/tasks?state=failed" };
  } else if (first) {
    yield {
      tone: "warn",
      title: `Task failed: ${taskTitle(first)}`,
      detail: first.error,
      href: url`/tasks/${first.task_id}`,
    };
  }
}

/** What needs attention, the most serious first. */
export function findings(known: {
  nodes?: Node[];
  vms?: VmSummary[];
  ha?: HaStatus;
  pools?: Pool[];
  jobs?: BackupJob[];
  tasks?: Task[];
}): Finding[] {
  return [
    ...ofNodes(known.nodes ?? []),
    ...ofVms(known.vms ?? []),
    ...(known.ha ? ofHa(known.ha) : []),
    ...ofPools(known.pools ?? []),
    ...ofBackupJobs(known.jobs ?? []),
    ...ofTasks(known.tasks ?? []),
  ].sort((a, b) => Number(b.tone === "danger") - Number(a.tone === "danger"));
}
