// The steps for nodes, storage, the first VM and backups.

import { Plus } from "lucide-preact";
import { ActionButton } from "../../actions/controls";
import { withQuery } from "../../api/client";
import type { BackupJob, BackupRepo, Member, Network, Pool } from "../../api/schema";
import { Button } from "../../components/button";
import { plural, someOf } from "../../format";
import type { VmSummary } from "../../live/lists";
import { readOnly } from "../../session";
import { KEEP_ALL } from "../backups/fields";
import { setJob } from "../backups/jobs";
import { createRepo } from "../backups/repos";
import { joinNode } from "../nodes/actions";
import { createPool, KINDS } from "../storage/create";
import { CREATE_PAGE } from "../vms/parts";
import type { Step } from "./step";

/** The fewest voters that keep a quorum when one fails. */
export const VOTERS = 3;

/** The first pool that can hold the disks of HA VMs. */
export const sharedPool = (pools: Pool[]) =>
  pools.find((pool) => {
    const kind = KINDS[pool.kind];
    return kind?.shared && !("unfenced" in kind);
  });

export function nodesStep(members: Member[]): Step {
  const done = members.filter((member) => member.voter).length >= VOTERS;
  const has = `The cluster has ${plural(members.length, "node")}: ${someOf(members.map(({ name }) => name))}.`;
  const advice =
    members.length < VOTERS
      ? "Failover needs three, of which one can be a witness. Each new node needs its own token."
      : "Fewer than three of them vote so far.";
  return {
    title: "Add nodes",
    needs: "Membership.CreateToken",
    done,
    text: done ? has : `${has} ${advice}`,
    control: (style) => <ActionButton {...style} action={joinNode()} />,
  };
}

/** `hosts` counts the nodes that run VMs. A replicated pool needs two. */
export function poolStep(pools: Pool[], hosts: number): Step {
  const alone = hosts < 2;
  const pool = sharedPool(pools) ?? (alone ? pools[0] : undefined);
  const name = alone ? "local" : "data";
  const preset = {
    name: pools.some((it) => it.name === name) ? "" : name,
    ...(alone && { kind: "local-dir", texts: { path: "/var/lib/holdfast/pools/local" }, create: true }),
  };
  const advice = alone
    ? "Add nodes first if you want a replicated pool. VMs in a local pool cannot fail over."
    : "A replicated pool keeps each disk on two nodes, so that VMs can fail over. NFS, Ceph or a shared LUN also work.";
  return {
    title: "Create a pool",
    needs: "Storage.CreatePool",
    done: !!pool,
    text: pool ? `VMs can keep their disks in \`${pool.name}\` (${KINDS[pool.kind]?.label ?? pool.kind}).` : advice,
    control: (style) => <ActionButton {...style} action={createPool({ preset, stay: true })} />,
  };
}

/** With `ha`, the cluster is able to fail a VM over, so only an HA VM completes the step. */
export function vmStep(all: VmSummary[], pool: Pool | undefined, lan: Network | undefined, ha: boolean): Step {
  const vms = all.filter((vm) => !vm.template);
  const highlyAvailable = vms.filter((vm) => vm.ha).length;
  const done = (ha ? highlyAvailable : vms.length) > 0;
  const has = `The cluster has ${plural(vms.length, "VM")}, ${highlyAvailable} with high availability.`;
  const advice = pool ? "Start from a cloud image, an ISO or a VM of another hypervisor." : "A VM needs a pool first.";
  const href = withQuery(CREATE_PAGE, { pool: pool?.name, network: lan?.name, ha });
  return {
    title: "Create a VM",
    needs: "Vms.Create",
    done,
    text: done ? has : vms.length > 0 ? `${has} Turn it on for a VM, or create another.` : advice,
    control: (style) =>
      !!pool &&
      !readOnly.value && (
        <Button {...style} icon={Plus} href={href}>
          Create VM
        </Button>
      ),
  };
}

export function backupStep(repos: BackupRepo[], jobs: BackupJob[]): Step {
  const job = jobs.find(({ settings: it, selected_vms }) => it && !it.disabled && (it.all || selected_vms.length > 0));
  const preset = {
    name: jobs.some(({ name }) => name === "nightly") ? "" : "nightly",
    all: true,
    configuration: true,
    keep: { ...KEEP_ALL, daily: 7, weekly: 4 },
  };
  const advice =
    repos.length > 0
      ? "No job backs up VMs yet. Create one that runs every night."
      : "Add a repository outside the cluster: an S3, SFTP or REST server, or a directory that all nodes mount.";
  return {
    title: "Set up backups",
    needs: "Backups.CreateJob",
    done: !!job,
    text: job?.settings ? `The job \`${job.name}\` backs up VMs to \`${job.settings.repo}\`.` : advice,
    control: (style) => (
      <ActionButton {...style} action={repos.length > 0 ? setJob(undefined, preset) : createRepo()} />
    ),
  };
}
