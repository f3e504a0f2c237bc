import { url } from "../../api/client";
import type { BackupJob, HaFinding, HaStatus, Node, Pool, ReplicatedDisk, Task } from "../../api/schema";
import { taskTitle } from "../../components/task";
import { plural, someOf } from "../../format";
import { isDown, type VmSummary } from "../../live/lists";
import { readOnly, session } from "../../session";
import { runJob } from "../backups/jobs";
import { resumeNode } from "../nodes/actions";
import { ofCauses } from "./causes";
import type { Finding } from "./finding";
import { hasCopyOn, NO_QUORUM, ofDownNode, staleCopyRemedies, waitsForNode } from "./outages";

/** How long a failed task stays on the list. */
const FAILED_TASK_MS = 3600_000;
/** How long a missed run of a backup job stays on the list. */
const MISSED_RUN_MS = 86_400_000;
/** More VMs or disks than this with the same problem become one finding. */
const MOST_SINGLE = 3;

const VM_PHASES: [string, Finding["tone"], string][] = [
  ["error", "danger", "failed"],
  ["unplaceable", "danger", "cannot be placed on any node"],
  ["recovering", "warn", "must be recovered on another node"],
];

/** The troubles of a node that the HA status has as findings too. */
const HA_TROUBLES = /^(storage pool|the uplink|it overheat|link )/;

function* ofNodes(nodes: Node[], hasFindings: boolean): Generator<Finding> {
  for (const node of nodes) {
    const href = url`/nodes/${node.name}`;
    if (node.state === "maintenance") {
      const details = ["It runs no VMs until it is resumed."];
      yield { tone: "warn", title: `Node ${node.name} is in maintenance`, details, href, actions: [resumeNode(node)] };
    }
    const details = node.troubles.filter((trouble) => !hasFindings || !HA_TROUBLES.test(trouble));
    if (details.length > 0)
      yield { tone: "warn", title: `Node ${node.name} reports a problem`, details, href, link: "Show the node" };
  }
}

function* ofVms(vms: VmSummary[]): Generator<Finding> {
  for (const [phase, tone, words] of VM_PHASES) {
    const affected = vms.filter((vm) => vm.phase === phase);
    if (affected.length > MOST_SINGLE) {
      const names = affected.map((vm) => vm.name);
      const title = `${plural(affected.length, "VM")} ${words}`;
      yield { tone, title, details: [someOf(names, 6)], href: url`/vms?state=${phase}`, link: "Show the VMs" };
    } else {
      for (const { name, message } of affected)
        yield { tone, title: `VM ${name} ${words}`, details: [message], href: url`/vms/${name}`, link: "Show the VM" };
    }
  }
}

function* ofDisks(disks: ReplicatedDisk[]): Generator<Finding> {
  const troubled = disks.filter(({ state }) => state === "unavailable" || state === "degraded");
  for (const [key, group] of Map.groupBy(troubled, ({ state, image }) => `${state}/${image.split("/")[0] ?? ""}`)) {
    const [state = "", pool = ""] = key.split("/");
    yield {
      tone: state === "unavailable" ? "danger" : "warn",
      title: `${plural(group.length, "disk")} in pool ${pool} ${group.length === 1 ? "is" : "are"} ${state}`,
      details: group.map(({ image, risk }) => `${image}: ${risk}`),
      href: url`/storage/${pool}`,
      link: "Show the pool",
      actions: group.slice(0, MOST_SINGLE).flatMap(staleCopyRemedies),
    };
  }
}

/** The leader's findings, and the pools that only this node knows to be unavailable. */
function reportedIn(ha: HaStatus | undefined, pools: Pool[]): HaFinding[] {
  const finding = (kind: string, text: string, subject = "", node = "") => ({ kind, text, subject, node });
  // An older leader sends only the texts.
  const fromLeader = ha?.findings.length ? ha.findings : (ha?.degraded.map((text) => finding("", text)) ?? []);
  const here = session.value?.node ?? "";
  return [
    ...fromLeader.filter(({ kind }) => kind !== "disarmed"),
    ...(ha?.disarmed
      ? [finding("disarmed", `No VM is recovered until HA is armed again. Disarmed by ${ha.disarmed_by}.`)]
      : []),
    ...pools.flatMap(({ name, unavailable, space_warnings }) => [
      ...(unavailable ? [finding("pool-unavailable", unavailable, name, here)] : []),
      ...(readOnly.value ? space_warnings.map((text) => finding("pool-full", text, name)) : []),
    ]),
  ];
}

function* ofBackupJobs(jobs: BackupJob[]): Generator<Finding> {
  for (const job of jobs) {
    for (const [what, runs] of [
      ["run", job.backups],
      ["verification", job.verifications],
    ] as const) {
      const common = { tone: "warn" as const, href: "/backups/jobs", actions: [runJob(job, what === "verification")] };
      if (runs?.state === "failed")
        yield { ...common, title: `The last ${what} of backup job ${job.name} failed`, details: [runs.error] };
      else if (Date.now() - (runs?.last_missed_unix_ms ?? 0) < MISSED_RUN_MS)
        yield { ...common, title: `Backup job ${job.name} missed a ${what} in the last day`, details: [] };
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
    const details = [someOf(failed.map(taskTitle))];
    yield { tone: "warn", title, details, href: "/tasks?state=failed", link: "Show the tasks" };
  } else if (first) {
    const title = `Task failed: ${taskTitle(first)}`;
    yield { tone: "warn", title, details: [first.error], href: url`/tasks/${first.task_id}`, link: "Show the log" };
  }
}

/** What needs attention: one entry for each cause, the most serious first. */
export function findings(known: {
  nodes?: Node[];
  vms?: VmSummary[];
  ha?: HaStatus;
  pools?: Pool[];
  jobs?: BackupJob[];
  tasks?: Task[];
}): Finding[] {
  const { nodes = [], vms = [], ha, pools = [] } = known;
  const reported = reportedIn(ha, pools);
  // Without a quorum even the node that serves this page is "unknown", and the disks' nodes do not answer.
  const down = readOnly.value ? [] : nodes.filter(isDown);
  const disks = readOnly.value ? [] : (ha?.replicated_disks ?? []);
  const follows = ({ name }: Node, it: HaFinding) =>
    it.node === name || it.kind === "quorum-at-risk" || it.kind === "reserve";
  // The list of nodes and the HA status are read apart, so one can still have a node that is back.
  const others = reported.filter(
    (it) => !["node-down", "node-unconfirmed"].includes(it.kind) && !down.some((node) => follows(node, it)),
  );
  return [
    ...(readOnly.value ? [NO_QUORUM] : []),
    ...down.map((node) =>
      ofDownNode(
        node,
        reported.filter((it) => follows(node, it)),
        vms,
        disks,
      ),
    ),
    ...ofDisks(disks.filter((disk) => !down.some(({ name }) => hasCopyOn(disk, name)))),
    ...ofVms(vms.filter((vm) => !waitsForNode(vm) || !down.some(({ name }) => name === vm.node))),
    ...(ha?.unreadable ?? []).map(({ key, error, effect }): Finding => {
      const details = [`${error}; ${effect}`];
      return { tone: "danger", title: `${key} cannot be read`, details, href: "/history", link: "Show the history" };
    }),
    ...ofBackupJobs(known.jobs ?? []),
    ...ofTasks(known.tasks ?? []),
    ...ofNodes(nodes, !!ha?.findings.length),
    ...ofCauses(others),
  ].sort((a, b) => Number(b.tone === "danger") - Number(a.tone === "danger"));
}
