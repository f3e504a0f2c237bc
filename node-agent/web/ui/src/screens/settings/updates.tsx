// The nodes' pending package updates, and the update that installs them.

import { CircleArrowUp, RefreshCw, X } from "lucide-preact";
import { useState } from "preact/hooks";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { api } from "../../api/client";
import type { ClusterUpdate, ClusterUpdatePlan, NodeUpdateProgress, NodeUpdates } from "../../api/schema";
import { CheckField, SelectField } from "../../components/form";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Empty, Loaded, Notice } from "../../components/states";
import { Status, Time, toneOf } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { capitalize } from "../../format";
import { useResource } from "../../live/resource";

const POLL_MS = 2000;
const REBOOTS = [
  { value: "if-needed", label: "If needed" },
  { value: "always", label: "Always" },
  { value: "never", label: "Never, and do not drain" },
];

/** A plan, and the choice that it was made with. */
interface Checked {
  plan: ClusterUpdatePlan;
  reboot: string;
}

const rebootOption = (reboot: string) => reboot !== "if-needed" && ["--reboot", reboot];

const check = (done: (checked: Checked) => void) =>
  action<{ reboot: string }, ClusterUpdatePlan>({
    label: "Check for updates",
    submit: "Check",
    icon: RefreshCw,
    needs: "Updates.Check",
    description: "Refreshes the package lists of all nodes. Nothing is installed.",
    initial: { reboot: "if-needed" },
    form: (form) => <SelectField label="Reboot" options={REBOOTS} {...form.bind("reboot")} />,
    command: ({ reboot }) => clusterctl("cluster", "update", "--dry-run", rebootOption(reboot)),
    run: ({ reboot }) => api.post("/cluster/update/check", { reboot }),
    done: (plan, { reboot }) => done({ plan, reboot }),
  });

function start({ plan, reboot }: Checked, done: () => void) {
  const vms = plan.vms.map((it) => it.vm);
  const nodes = plan.nodes.filter((it) => it.included).map((it) => it.node);
  return action({
    label: "Update the nodes",
    submit: "Update",
    icon: CircleArrowUp,
    needs: "Updates.Start",
    when: nodes.length > 0 && plan.obstacles.length === 0,
    description: `Updates ${nodes.join(", ")}, one at a time, and halts at the first failure.`,
    initial: { stop: false },
    form: (form) => vms.length > 0 && <CheckField label={`Stop ${vms.join(", ")}`} required {...form.bind("stop")} />,
    command: () =>
      clusterctl("cluster", "update", "--no-refresh", rebootOption(reboot), vms.length > 0 && "--stop-vms"),
    run: () => api.post("/cluster/update", { reboot, stop_vms: vms }),
    done,
  });
}

const cancel = (done: () => void) =>
  action({
    label: "Cancel the update",
    icon: X,
    needs: "Updates.Cancel",
    description: "An installation or a reboot that has begun is completed. A drained node stays drained.",
    command: () => clusterctl("cluster", "update", "cancel"),
    run: () => api.post("/cluster/update/cancel"),
    done,
  });

function Packages({ node: { packages, error } }: { node: NodeUpdates }) {
  if (packages.length === 0) return <>{error ? "Unknown" : "None"}</>;
  return (
    <details>
      <summary>{packages.length} pending</summary>
      {packages.map(({ name, installed, available }) => (
        <p key={name} class="mono">
          {name} {installed || "(new)"} → {available}
        </p>
      ))}
    </details>
  );
}

const PENDING: Column<NodeUpdates>[] = [
  { title: "Node", cell: (it) => <span class="name">{it.node}</span> },
  { title: "Packages", cell: (it) => <Packages node={it} /> },
  { title: "Reboots", cell: (it) => (it.reboots ? "Yes" : "No") },
  { title: "Needs a reboot for", wideOnly: true, cell: (it) => it.reboot_reason || "–" },
];

const PROGRESS: Column<NodeUpdateProgress>[] = [
  { title: "Node", cell: (it) => <span class="name">{it.node}</span> },
  { title: "Step", cell: (it) => <Status state={it.step} /> },
  { title: "Drained", cell: (it) => (it.drained ? "Yes" : "No") },
  { title: "Rebooted", wideOnly: true, cell: (it) => (it.rebooted ? "Yes" : "No") },
];

function Findings({ tone, title, lines }: { tone: "warn" | "danger"; title: string; lines: string[] }) {
  if (lines.length === 0) return null;
  return (
    <Notice tone={tone} title={title}>
      {lines.map((line) => (
        <p key={line}>
          <Prose text={line} />
        </p>
      ))}
    </Notice>
  );
}

function Pending({ onStart }: { onStart: () => void }) {
  const [checked, setChecked] = useState<Checked>();
  const plan = checked?.plan;
  const stops = (plan?.vms ?? []).map(({ vm, node, effect, cause }) =>
    effect === "stop" ? `${vm} is off while ${node} reboots: ${cause}` : `${vm} restarts on another node: ${cause}`,
  );
  const actions = [check(setChecked), ...(checked ? [start(checked, onStart)] : [])];
  return (
    <>
      <Findings tone="danger" title="The update cannot start" lines={plan?.obstacles ?? []} />
      <Findings tone="warn" title="These VMs would stop" lines={stops} />
      <Findings tone="warn" title="Warnings" lines={plan?.warnings ?? []} />
      <Card title="Pending updates" flush actions={<ActionBar actions={actions} />}>
        <Table
          label="Pending updates"
          rows={plan?.nodes ?? []}
          columns={PENDING}
          rowKey={(it) => it.node}
          empty={<Empty icon={RefreshCw} title="Not checked yet" />}
        />
      </Card>
    </>
  );
}

export function Updates() {
  const resource = useResource<ClusterUpdate>("/cluster/update", { everyMs: POLL_MS });
  return (
    <Loaded from={resource}>
      {(update) => (
        <>
          {update.state !== "running" && <Pending key={update.started_unix_ms} onStart={resource.reload} />}
          {update.state !== "none" && (
            <>
              <Notice tone={toneOf(update.state)} title={`Update: ${update.state}`}>
                <p>
                  Started <Time unixMs={update.started_unix_ms} /> by {update.user}.
                  {update.waiting_for && ` Waiting for ${update.waiting_for}.`}
                </p>
                {update.error && <Prose text={capitalize(update.error)} />}
              </Notice>
              <Card
                title="Progress"
                flush
                actions={<ActionBar actions={update.state === "running" ? [cancel(resource.reload)] : []} />}
              >
                <Table label="Progress" rows={update.nodes} columns={PROGRESS} rowKey={(it) => it.node} />
              </Card>
            </>
          )}
        </>
      )}
    </Loaded>
  );
}
