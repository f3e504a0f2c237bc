// The title and the remedy for each kind of `HaFinding`.

import type { Action } from "../../actions/action";
import { url } from "../../api/client";
import type { HaFinding } from "../../api/schema";
import { someOf } from "../../format";
import { arm } from "../ha/arming";
import { editNode, resumeNode, testFencing } from "../nodes/actions";
import { saysFull } from "../storage/space";
import type { Finding } from "./finding";

type Cause = Omit<Finding, "details" | "tone"> & Partial<Pick<Finding, "tone">>;

/** An action for each node. With several nodes, the labels name them. */
const forEach = (nodes: string[], make: (node: { name: string }) => Action, label?: string) =>
  nodes.map((name) => {
    const action = make({ name });
    return { ...action, label: `${label ?? action.label}${nodes.length > 1 ? ` (${name})` : ""}` };
  });

function causeOf(kind: string, subject: string, nodes: string[], texts: string[]): Cause | undefined {
  const on = someOf(nodes);
  const node = (tab = "") => url`/nodes/${nodes[0] ?? ""}` + tab;
  const pool = { href: url`/storage/${subject}`, link: "Show the pool" };
  const vm = { href: url`/vms/${subject}`, link: "Show the VM" };
  const checks = { href: node("/checks"), link: "Run the checks" };
  const nodeList = { href: "/nodes", link: "Show the nodes" };
  switch (kind) {
    case "quorum-at-risk":
      return { title: "One more failure loses the quorum", ...nodeList };
    case "node-claimed-twice":
      return { tone: "danger", title: `Two machines claim to be ${on}`, href: node(), link: "Show the node" };
    case "node-disk-full":
      return { tone: "danger", title: `The system disk of ${on} is full`, ...checks };
    case "no-kvm":
      return { title: `KVM is not usable on ${on}`, ...checks };
    case "no-watchdog":
      return { title: `No watchdog on ${on}`, href: node(), actions: forEach(nodes, editNode, "Set up fencing") };
    case "virtual-nodes":
      return { title: "Virtual nodes have no power fencing", ...nodeList };
    case "fencing-fails":
      return { title: `Power fencing of ${on} fails`, href: node(), actions: forEach(nodes, testFencing) };
    case "overheated":
      return { title: `High temperature on ${on}`, ...checks };
    case "quarantine":
      return { title: `HA avoids ${on} after repeated failures`, href: node(), actions: forEach(nodes, resumeNode) };
    case "disk-health":
      return { title: `A disk of ${on} needs replacing`, href: node("/disks"), link: "Show the disks" };
    case "https-certificate":
      return {
        title: `The HTTPS certificate of ${on} has a problem`,
        href: "/settings/certificates",
        link: "Show the certificates",
      };
    case "pool-unavailable":
      return { tone: "danger", title: `Pool ${subject} is unavailable on ${on}`, ...pool };
    case "pool-full":
      return texts.some(saysFull)
        ? { tone: "danger", title: `Pool ${subject} is full`, ...pool, link: "Free space" }
        : { title: `Pool ${subject} is running out of space`, ...pool, link: "Free space" };
    case "pool-overcommitted":
      return { title: `Pool ${subject} is overcommitted`, ...pool };
    case "disk-errors":
      return { tone: "danger", title: `Disks in pool ${subject} fail`, ...pool };
    case "uplink-down":
      return { title: `Network ${subject} has no uplink on ${on}`, ...checks };
    case "vm-waiting":
      return { title: `VM ${subject} waits to start`, ...vm };
    case "vm-unkillable":
      return { tone: "danger", title: `VM ${subject} cannot be stopped`, ...vm };
    case "rule":
      return { title: `Rule ${subject} does not hold`, href: "/ha/rules", link: "Show the rules" };
    case "disarmed":
      return { title: "High availability is disarmed", href: "/ha", actions: [arm()] };
    case "reserve":
      return { title: "Too little capacity for a failover", href: "/ha/simulate", link: "Show the forecast" };
    case "local-storage":
      return { title: "HA VMs use local storage", href: "/vms", link: "Show the VMs" };
    case "lease":
      return { title: "Leases are renewed late", ...nodeList };
    case "link":
      return { title: "A cluster link has failed", ...nodeList };
  }
}

/** Lines that differ only in the name of their node become one. */
function linesOf(group: HaFinding[]): string[] {
  const alike = Map.groupBy(group, ({ node, text }) => (node ? text.replaceAll(node, "") : text));
  return [...alike.values()].map(([first, ...rest]) => {
    const others = rest.map(({ node }) => node).filter(Boolean);
    return `${first?.text ?? ""}${others.length > 0 ? `. The same for ${someOf(others, 8)}.` : ""}`;
  });
}

/** Weaknesses of the setup. They come after what has just happened. */
const LASTING = ["no-kvm", "no-watchdog", "virtual-nodes", "local-storage"];

/** One entry for each kind and subject, whichever nodes report it. */
export function ofCauses(reported: HaFinding[]): Finding[] {
  const full = new Set(reported.filter(({ kind }) => kind === "pool-full").map(({ subject }) => subject));
  const ordered = reported
    .map((it) => (it.kind === "pool-overcommitted" && full.has(it.subject) ? { ...it, kind: "pool-full" } : it))
    .sort((a, b) => Number(LASTING.includes(a.kind)) - Number(LASTING.includes(b.kind)));
  const groups = Map.groupBy(ordered, ({ kind, subject }) => `${kind} ${subject}`);
  const unknown: HaFinding[] = [];
  const found = [...groups.values()].flatMap((group): Finding[] => {
    const nodes = [...new Set(group.map(({ node }) => node).filter(Boolean))];
    const details = linesOf(group);
    const cause = group[0] && causeOf(group[0].kind, group[0].subject, nodes, details);
    if (!cause) unknown.push(...group);
    return cause ? [{ tone: "warn", ...cause, details }] : [];
  });
  if (unknown.length === 0) return found;
  return [...found, { tone: "warn", title: "Protection is degraded", details: linesOf(unknown), href: "/ha" }];
}
