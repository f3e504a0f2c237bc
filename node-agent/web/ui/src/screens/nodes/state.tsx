// A node's state, and what to do about a node that is down.

import { ActionButton } from "../../actions/controls";
import type { Node } from "../../api/schema";
import { Notice } from "../../components/states";
import { Badge, Status } from "../../components/status";
import { isActive, isDown, type VmSummary } from "../../live/lists";
import { readOnly } from "../../session";
import { confirmOff } from "./actions";

const OUTAGES: Record<string, [string, string] | undefined> = {
  unknown: ["does not answer", "Check its power and its network. Its HA VMs start elsewhere once it is fenced."],
  fencing: ["is being fenced", "Its HA VMs start elsewhere once it is known to be off."],
  fenced: ["is down", "It is fenced. Switch it on or restart its agent, and it rejoins the cluster."],
};

export function outageOf({ name, state }: Node) {
  const [words = "", advice = ""] = OUTAGES[state] ?? [];
  return { title: `Node ${name} ${words}`, advice };
}

/** Whether the VM stays on its lost node until someone confirms that the node is off. */
export const needsRelease = (vm: VmSummary) => !vm.ha && isActive(vm);

export function NodeState({ node: { state, draining } }: { node: Node }) {
  // No node is fenced without a quorum.
  if (state === "fencing" && readOnly.value) return <Status state="unknown" />;
  return <Status state={draining && state === "online" ? "draining" : state} />;
}

export function LeaderBadge({ node }: { node: Node }) {
  return node.leader && node.state !== "unknown" && !readOnly.value ? <Badge>Leader</Badge> : null;
}

/** Shows nothing while the node is up. `vms` are the node's VMs that the page is about. */
export function OutageNotice({ node, vms }: { node: Node | undefined; vms: readonly VmSummary[] }) {
  if (!node || !isDown(node)) return null;
  const { title, advice } = outageOf(node);
  return (
    <Notice tone="warn" title={title}>
      <div class="stack tight">
        <p>{advice}</p>
        {vms.some(needsRelease) && (
          <div class="row wrap">
            A VM without HA may still run there, and cannot start elsewhere yet.
            <ActionButton small action={confirmOff(node)} />
          </div>
        )}
      </div>
    </Notice>
  );
}
