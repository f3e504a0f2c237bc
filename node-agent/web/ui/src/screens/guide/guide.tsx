// The setup guide: from a new node to a highly available VM on the LAN, with backups.

import { clusterctl, option } from "../../actions/command";
import type { ClusterStatus } from "../../api/schema";
import { Button } from "../../components/button";
import { CodeBlock } from "../../components/code";
import { Card, PageHeader } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Loaded, Loading } from "../../components/states";
import { Status } from "../../components/status";
import { useNetworks, usePools, useVms } from "../../live/lists";
import { useResource, type Resource } from "../../live/resource";
import { can } from "../../session";
import { useJobs, useRepos } from "../backups/data";
import { lanOf, lanStep, useHosts } from "./lan";
import type { Step } from "./step";
import { backupStep, nodesStep, poolStep, sharedPool, vmStep, VOTERS } from "./steps";
import { setPinned, usePinned } from "./visibility";

function StepRow({ step, isNext }: { step: Step; isNext: boolean }) {
  const { title, done, text, details, control } = step;
  return (
    <li class="centered" aria-label={title} aria-current={isNext ? "step" : undefined}>
      <span class="status-slot">
        {done !== undefined && <Status state={done ? "done" : ""} label={done ? "Done" : "To do"} />}
      </span>
      <div class="grow stack tight">
        <strong>{title}</strong>
        <p class="hint">{done === undefined ? "Checking…" : <Prose text={text} />}</p>
        {done === false && details}
      </div>
      {done === false && control({ variant: isNext ? "primary" : undefined })}
    </li>
  );
}

/** The cluster keeps no result of a self-test, so this row has no state. */
function SelfTest({ pool }: { pool: string | undefined }) {
  return (
    <li class="centered" aria-label="Test the cluster">
      <span class="status-slot">
        <Status state="" label="Optional" />
      </span>
      <div class="grow stack tight">
        <strong>Test the cluster</strong>
        <p class="hint">
          This command boots test VMs, checks and migrates them, and removes them. Run it as root on a node that has the
          package <code>holdfast-guest</code>.
        </p>
        <CodeBlock text={clusterctl("node", "selftest", option("--pool", pool))} copyLabel="Copy self-test command" />
      </div>
    </li>
  );
}

function Steps() {
  const status = useResource<ClusterStatus>("/cluster", { everyMs: 5000 });
  const [pools, networks, vms, repos, jobs] = [usePools(), useNetworks(), useVms(), useRepos(), useJobs()];
  const members = status.data?.members.flatMap(({ member }) => (member ? [member] : [])) ?? [];
  const hosts = useHosts(members.filter((member) => !member.witness));
  if (!status.data || !pools.data || !networks.data || !vms.data || !repos.data || !jobs.data) {
    const sources: Resource<unknown>[] = [status, pools, networks, vms, repos, jobs];
    const failed = sources.find((source) => !source.data && source.error);
    return <div class="card-body">{failed ? <Loaded from={failed}>{() => null}</Loaded> : <Loading />}</div>;
  }

  const shared = sharedPool(pools.data.pools);
  const pool = shared ?? pools.data.pools[0];
  const ha = !!shared && hosts.length > 1 && members.length >= VOTERS;
  const steps = [
    nodesStep(members),
    poolStep(pools.data.pools, hosts.length),
    lanStep(networks.data.networks, hosts),
    vmStep(vms.data.vms, pool, lanOf(networks.data.networks, hosts), ha),
    backupStep(repos.data.repos, jobs.data.jobs),
  ].filter((step) => can(step.needs));
  const next = steps.find((step) => !step.done);
  return (
    <ol class="list" aria-label="Setup steps">
      {steps.map((step) => (
        <StepRow key={step.title} step={step} isNext={step === next} />
      ))}
      {can("admin") && <SelfTest pool={pool?.name} />}
    </ol>
  );
}

/** On the overview. */
export function PinnedGuide() {
  if (!usePinned()) return null;
  return (
    <Card
      title="Set up the cluster"
      description="If you dismiss this, you find it under Setup guide."
      flush
      actions={
        <Button small onClick={() => setPinned(false)}>
          Dismiss guide
        </Button>
      }
    >
      <Steps />
    </Card>
  );
}

export function GuidePage() {
  const pinned = usePinned();
  return (
    <>
      <PageHeader title="Setup guide" description="From a new node to a highly available VM with backups.">
        <Button onClick={() => setPinned(!pinned)}>{pinned ? "Hide from the overview" : "Show on the overview"}</Button>
      </PageHeader>
      <Card flush>
        <Steps />
      </Card>
    </>
  );
}
