// A lost node or quorum, with everything that follows from it.

import { url } from "../../api/client";
import type { HaFinding, Node, ReplicatedDisk } from "../../api/schema";
import { plural, someOf } from "../../format";
import type { VmSummary } from "../../live/lists";
import { confirmOff } from "../nodes/actions";
import { needsRelease, outageOf } from "../nodes/state";
import { staleCopyActions } from "../storage/copies";
import type { Finding } from "./finding";

export const hasCopyOn = (disk: ReplicatedDisk, node: string) => disk.copies.some((copy) => copy.node === node);

export const waitsForNode = (vm: VmSummary) => vm.phase === "recovering" || vm.phase === "unplaceable";

const listed = (one: string, many: string, names: string[]) =>
  names.length > 0 ? [`${plural(names.length, one, many)}: ${someOf(names, 6)}.`] : [];

/** Its buttons name the disk, because they are not in the disk's row. */
export const staleCopyRemedies = (disk: ReplicatedDisk) =>
  staleCopyActions(disk).map((action) => ({ ...action, label: `${action.label} for ${disk.image}` }));

/** `reported` has the findings that this node's loss explains. */
export function ofDownNode(node: Node, reported: HaFinding[], vms: VmSummary[], disks: ReplicatedDisk[]): Finding {
  const { title, advice } = outageOf(node);
  const has = (kind: string) => reported.some((it) => it.kind === kind);
  const own = vms.filter((vm) => vm.node === node.name);
  const names = (wanted: (vm: VmSummary) => boolean) => own.filter(wanted).map((vm) => vm.name);
  const inState = (state: string) => disks.filter((disk) => disk.state === state && hasCopyOn(disk, node.name));
  const images = (state: string) => inState(state).map((disk) => disk.image);
  const unplaceable = own.filter((vm) => vm.phase === "unplaceable");
  const withoutHa = names(needsRelease);
  return {
    tone: "danger",
    title,
    details: [
      reported.find((it) => it.kind === "node-unconfirmed")?.text ?? advice,
      ...(has("quorum-at-risk") ? ["If one more voter fails, the quorum is lost and all HA VMs stop or pause."] : []),
      ...listed("disk is unavailable", "disks are unavailable", images("unavailable")),
      ...(unplaceable.length === 1
        ? unplaceable.map((vm) => `VM ${vm.name} cannot start: ${vm.message}`)
        : listed(
            "VM cannot start",
            "VMs cannot start",
            unplaceable.map((vm) => vm.name),
          )),
      ...listed(
        "VM is being recovered",
        "VMs are being recovered",
        names((vm) => vm.phase === "recovering"),
      ),
      ...listed("VM without HA stays on it", "VMs without HA stay on it", withoutHa),
      ...listed("disk has only one copy", "disks have only one copy", images("degraded")),
      ...(has("reserve") ? ["The other nodes lack the capacity for a further failover."] : []),
    ],
    href: url`/nodes/${node.name}`,
    link: "Show the node",
    actions: [
      ...(withoutHa.length > 0 || has("node-unconfirmed") ? [confirmOff(node)] : []),
      ...inState("unavailable").flatMap(staleCopyRemedies),
    ],
  };
}

export const NO_QUORUM: Finding = {
  tone: "danger",
  title: "This node does not reach a majority of the voters",
  details: [
    "Start the nodes that are down, or repair the network between them. Until then, no VM fails over.",
    "If most nodes are lost for good, see `clusterctl cluster recover --help`.",
  ],
  href: "/nodes",
  link: "Show the nodes",
};
