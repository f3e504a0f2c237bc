// The lists that several screens share.

import { useMemo } from "preact/hooks";
import type {
  HaStatus,
  ListNetworksResponse,
  ListNodesResponse,
  ListPoolsResponse,
  ListTasksResponse,
  Node,
  Vm,
} from "../api/schema";
import { can, readOnly } from "../session";
import { useResource } from "./resource";

/** How often the agents sample usage. */
export const USAGE_MS = 5000;

/** Leaves out the documents and events, which are most of a long list's size. */
const VM_FIELDS = [
  "name",
  "vmid",
  "node",
  "phase",
  "requested",
  "paused",
  "isolated",
  "message",
  "ha",
  "template",
  "container",
  "protected",
  "tags",
  "cpus",
  "memory_bytes",
  "usage",
] as const;

export type VmSummary = Pick<Vm, (typeof VM_FIELDS)[number]> & {
  /** It ran when its node went silent, so its phase may be outdated. Set by `useMarkedVms`. */
  unconfirmed?: boolean;
};

export const useVms = (everyMs?: number) =>
  useResource<{ vms: VmSummary[] }>(can("Vms.Select") && `/vms?fields=${VM_FIELDS.join(",")}`, { everyMs });

export const useNodes = (everyMs?: number) =>
  useResource<ListNodesResponse>(can("Nodes.List") && "/nodes", { everyMs });

/** What a node's memory use is a share of. A node that is silent or of an older release does not report its total. */
export const totalMemory = (node: Node) => node.usage?.memory_total_bytes || node.memory_bytes;

/** The memory that a node offers to VMs, before overcommit. */
export const offeredMemory = (node: Node) => Math.max(0, node.memory_bytes - node.extra_reserve_bytes);

/** Without a quorum even the node that serves this page is "unknown", so only an earlier fencing counts. */
export const isDown = ({ state }: Node) =>
  state === "fenced" || (!readOnly.value && (state === "unknown" || state === "fencing"));

/** By the cluster's record, the VM has a process on its node. */
export const isActive = ({ phase }: VmSummary) =>
  ["starting", "started", "stopping", "migrating", "relocating"].includes(phase);

/** Marks the active VMs of nodes that are down. The nodes are read only while an active VM reports no usage. */
export function useMarkedVms(vms: VmSummary[] | undefined): VmSummary[] | undefined {
  const isSilent = (vm: VmSummary) => !vm.usage && isActive(vm);
  const wanted = !!vms?.some(isSilent) && can("Nodes.List");
  const nodes = useResource<ListNodesResponse>(wanted && "/nodes", { everyMs: USAGE_MS }).data?.nodes ?? [];
  const down = nodes.filter(isDown).map(({ name }) => name);
  const mark = (vm: VmSummary) => (isSilent(vm) && down.includes(vm.node) ? { ...vm, unconfirmed: true } : vm);
  return useMemo(() => (down.length > 0 ? vms?.map(mark) : vms), [vms, down.join(" ")]);
}

export const usePools = () => useResource<ListPoolsResponse>(can("Storage.ListPools") && "/pools", { everyMs: 30_000 });

export const useNetworks = () => useResource<ListNetworksResponse>(can("Storage.ListNetworks") && "/networks");

export const useHa = () => useResource<HaStatus>(can("Ha.Status") && "/ha", { everyMs: 15_000 });

export const useTasks = (limit = 50) =>
  useResource<ListTasksResponse>(can("Tasks.List") && `/tasks?limit=${limit}`, { everyMs: 15_000 });
