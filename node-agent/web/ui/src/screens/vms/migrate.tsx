import { ArrowRightLeft } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { ActionButton } from "../../actions/controls";
import { api, messageOf, url } from "../../api/client";
import type { MigrationCheck, Task, TaskRef } from "../../api/schema";
import { useDryRun } from "../../components/editor";
import { CheckField, NumberField, SelectField, type Bound, type Form } from "../../components/form";
import { Facts } from "../../components/layout";
import { Notice } from "../../components/states";
import { bytes, capitalize, duration } from "../../format";
import { offeredMemory, useNodes, type VmSummary } from "../../live/lists";
import { useResource } from "../../live/resource";
import { cancel } from "../tasks/task";
import { Columns, More, useReport } from "./parts";

const INITIAL = {
  target: "",
  withDisks: false,
  downtime: NaN,
  bandwidth: NaN,
  compress: false,
  postCopy: false,
  checked: false,
};

type Values = typeof INITIAL;

const requestOf = (values: Values) => ({
  target: values.target,
  with_disks: values.withDisks && !values.target,
  downtime_limit_ms: values.downtime || 0,
  bandwidth_limit_mib_s: values.bandwidth || 0,
  compress: values.compress,
  post_copy: values.postCopy,
});

/** A choice of node, where "" leaves it to the cluster. */
export function NodeField({ except, ...field }: Bound<string> & { label: string; except?: string }) {
  const nodes = (useNodes().data?.nodes ?? []).filter(({ name }) => name !== except);
  const options = nodes.map((node) => {
    const { name, state, memory_bytes, memory_reserved_bytes } = node;
    const freeBytes = Math.max(0, offeredMemory(node) - memory_reserved_bytes);
    const free = memory_bytes > 0 && `${bytes(freeBytes)} of memory free`;
    const note = state === "online" ? free : state;
    return { value: name, label: note ? `${name} (${note})` : name, disabled: state !== "online" };
  });
  return <SelectField {...field} options={[{ value: "", label: "Let the cluster choose" }, ...options]} />;
}

const GIGABIT_MIB_S = 112;

function Checked({ check }: { check: MigrationCheck }) {
  const limit = check.bandwidth_limit_mib_s;
  const seconds = (check.used_bytes + check.disk_bytes) / 2 ** 20 / (limit || GIGABIT_MIB_S);
  const copyRate = Math.min(check.copy_limit_bytes_s || Infinity, Math.max(limit, GIGABIT_MIB_S) * 2 ** 20);
  const time = duration(1000 * (seconds + check.copy_bytes / copyRate));
  const data = [
    !check.offline && `${bytes(check.used_bytes)} of memory`,
    (check.offline || check.disk_bytes > 0) && `${bytes(check.disk_bytes)} of disks`,
  ];
  return (
    <Notice tone="ok" title={`It can move from ${check.source} to ${check.target}`}>
      <p>
        {data.filter(Boolean).join(" and ")} to send: about {time} at {limit ? `${limit} MiB/s` : "1 Gbit/s"}.
        {check.copy_bytes > 0 &&
          ` This includes copying ${bytes(check.copy_bytes)} of replicated disks first, at ${bytes(copyRate)}/s.`}
      </p>
      <ul class="vm-bullets">
        {check.checks.map((line) => (
          <li key={line}>{capitalize(line)}</li>
        ))}
      </ul>
    </Notice>
  );
}

function Fields({ vm, form }: { vm: VmSummary; form: Form<Values> }) {
  const request = requestOf(form.values);
  const live = vm.phase === "started";
  const { answer, error } = useDryRun(JSON.stringify(request), (signal) =>
    api.post<MigrationCheck>(url`/vms/${vm.name}/check-migration`, request, { signal }),
  );
  useReport(!!answer, (checked) => form.set({ checked }));
  return (
    <>
      <NodeField label="Target node" except={vm.node} {...form.bind("target")} />
      {answer && <Checked check={answer} />}
      {!!error && (
        <Notice tone="danger" title="It cannot move">
          {messageOf(error)}
        </Notice>
      )}
      {!answer && !error && <Notice tone="neutral">Checking whether it can move…</Notice>}
      <More>
        <Columns>
          {live && (
            <NumberField label="Downtime in ms" min={1} placeholder="Cluster's setting" {...form.bind("downtime")} />
          )}
          <NumberField label="Bandwidth in MiB/s" min={1} placeholder="Cluster's setting" {...form.bind("bandwidth")} />
        </Columns>
        {!request.target && <CheckField label="Copy disks that are in local pools" {...form.bind("withDisks")} />}
        {live && <CheckField label="Compress when the network is slow" {...form.bind("compress")} />}
        {live && (
          <CheckField
            label="Switch to post-copy if the guest writes too fast"
            hint="If the source node fails during post-copy, the guest's memory is lost."
            {...form.bind("postCopy")}
          />
        )}
      </More>
    </>
  );
}

function Figures({ id }: { id: string }) {
  const task = useResource<Task>(url`/tasks/${id}`).data;
  if (task?.state === "running") {
    return (
      <div class="row spread">
        <span class="hint">The migration continues if you close this dialog.</span>
        <ActionButton small action={cancel(task)} />
      </div>
    );
  }
  if (task?.state !== "done" || !task.result) return null;
  const result = JSON.parse(task.result) as Record<"downtime_ms" | "bytes" | "rounds", number> & { offline?: boolean };
  if (result.offline) return <Facts items={[["Sent", bytes(result.bytes)]]} />;
  return (
    <Facts
      items={[
        ["Downtime", duration(result.downtime_ms)],
        ["Sent", bytes(result.bytes)],
        ["Rounds", result.rounds],
      ]}
    />
  );
}

export const canMigrate = (vm: VmSummary) => ["started", "stopped", "error"].includes(vm.phase);

export const migrate = (vm: VmSummary) =>
  action({
    label: "Migrate",
    title: `Migrate ${vm.name}`,
    icon: ArrowRightLeft,
    needs: "Vms.Migrate",
    vm,
    when: canMigrate(vm),
    description: `Moves the VM away from ${vm.node} ${vm.phase === "started" ? "while it keeps running" : "without starting it"}.`,
    initial: INITIAL,
    form: (form) => <Fields vm={vm} form={form} />,
    valid: ({ checked }) => checked,
    command: (values) =>
      clusterctl(
        ["vm", "migrate", vm.name, values.target || undefined],
        requestOf(values).with_disks && "--with-disks",
        option("--downtime", !!values.downtime && `${values.downtime}ms`),
        option("--bandwidth", !!values.bandwidth && `${values.bandwidth}MiB`),
        values.compress && "--compress",
        values.postCopy && "--post-copy",
      ),
    run: (values) => api.post<TaskRef>(url`/vms/${vm.name}/migrate`, requestOf(values)),
    follow: true,
    result: ({ task_id }) => <Figures id={task_id} />,
  });
