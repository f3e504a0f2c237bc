import { Camera, Clock, Trash2, Undo2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { ActionBar, ActionMenu } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { ListSnapshotsResponse, Vm, VmSnapshot } from "../../api/schema";
import { CheckField, NumberField, TextField } from "../../components/form";
import { Card } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge, Time } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes, dateTime, sum } from "../../format";
import { useResource } from "../../live/resource";
import { edit, type Subject } from "./hardware/edit";
import { isStopped } from "./lifecycle";
import { NAME_HINT, NAME_PATTERN, useDocument } from "./spec";

const take = (vm: Vm) =>
  action({
    label: "Take snapshot",
    title: `Take a snapshot of ${vm.name}`,
    icon: Camera,
    needs: "Vms.CreateSnapshot",
    vm,
    initial: { snapshot: "", description: "", memory: false },
    form: (form) => (
      <>
        <TextField label="Name" required pattern={NAME_PATTERN} hint={NAME_HINT} {...form.bind("snapshot")} />
        <TextField label="Description" rows={2} {...form.bind("description")} />
        {vm.phase === "started" && (
          <CheckField
            label="Include memory"
            hint="A restored VM then resumes where it was, instead of booting."
            {...form.bind("memory")}
          />
        )}
      </>
    ),
    command: ({ snapshot, description, memory }) =>
      clusterctl(
        ["vm", "snapshot", "create", vm.name, snapshot || "NAME"],
        [memory && "--memory", option("--description", description)],
      ),
    run: (values) => api.post(url`/vms/${vm.name}/snapshots`, values),
  });

function schedule(subject: Subject) {
  const stored = subject.spec.snapshots;
  return edit(subject, {
    label: "Schedule",
    title: `Schedule snapshots of ${subject.vm.name}`,
    icon: Clock,
    initial: {
      schedule: stored?.schedule ?? "",
      timezone: stored?.timezone ?? "",
      keep: stored?.keep ?? NaN,
      keep_daily: stored?.keep_daily ?? NaN,
      keep_weekly: stored?.keep_weekly ?? NaN,
      keep_monthly: stored?.keep_monthly ?? NaN,
    },
    form: (form) => (
      <>
        <TextField label="When" hint="Such as hourly or 02:30. Empty: never." {...form.bind("schedule")} />
        <TextField label="Time zone" placeholder="UTC" {...form.bind("timezone")} />
        <NumberField label="Keep newest" min={1} max={64} placeholder="7" {...form.bind("keep")} />
        <NumberField label="Keep daily" min={0} max={64} placeholder="0" {...form.bind("keep_daily")} />
        <NumberField label="Keep weekly" min={0} max={64} placeholder="0" {...form.bind("keep_weekly")} />
        <NumberField label="Keep monthly" min={0} max={64} placeholder="0" {...form.bind("keep_monthly")} />
      </>
    ),
    edits: (values) => {
      if (!values.schedule) return { snapshots: undefined };
      const keys = ["schedule", "timezone", "keep", "keep_daily", "keep_weekly", "keep_monthly"] as const;
      return Object.fromEntries(keys.map((key) => [`snapshots.${key}`, values[key]]));
    },
  });
}

function restore(vm: Vm, { name, complete, unattributed, restores, leaves, memory_bytes, taken_unix_ms }: VmSnapshot) {
  const restoring = action({
    label: "Restore",
    title: `Restore ${vm.name} to ${name}`,
    icon: Undo2,
    needs: "Vms.RestoreSnapshot",
    vm,
    when: complete && !unattributed,
    confirm: `Everything that was written to the disks since ${dateTime(taken_unix_ms)} is lost.`,
    initial: { hardware: true, memory: true },
    form: (form) => (
      <>
        {restores.length > 0 && (
          <CheckField label="Restore the hardware settings" hint={restores.join(", ")} {...form.bind("hardware")} />
        )}
        {memory_bytes > 0 && form.values.hardware && (
          <CheckField label="Resume from the saved memory at the next start" {...form.bind("memory")} />
        )}
        <Notice>
          Attached disks and networks, tags, grants, firewall rules, cloud-init data and HA settings do not change.
          {leaves.length > 0 && ` These settings will still differ from the snapshot: ${leaves.join(", ")}.`}
        </Notice>
      </>
    ),
    command: ({ hardware, memory }) =>
      clusterctl("vm", "snapshot", "restore", vm.name, name, hardware ? !memory && "--no-memory" : "--disks-only"),
    run: ({ hardware, memory }) =>
      api.post(url`/vms/${vm.name}/snapshots/${name}/restore`, {
        memory: memory && hardware,
        keep_hardware: !hardware,
      }),
  });
  return isStopped(vm) ? restoring : { ...restoring, blocked: "Shut the VM down first." };
}

const discard = (vm: Vm, { name }: VmSnapshot) =>
  action({
    label: "Delete",
    title: `Delete the snapshot ${name}`,
    icon: Trash2,
    needs: "Vms.DeleteSnapshot",
    vm,
    confirm: `${vm.name} can no longer be restored to this snapshot. Its disks do not change.`,
    command: () => clusterctl("vm", "snapshot", "delete", vm.name, name),
    run: () => api.delete(url`/vms/${vm.name}/snapshots/${name}`),
  });

function contents({ complete, running, frozen, memory_bytes }: VmSnapshot) {
  if (!complete) return <Badge tone="warn">Incomplete</Badge>;
  if (memory_bytes > 0) return "Disks and memory";
  return !running ? "Disks of the stopped VM" : frozen ? "Disks, flushed by the guest" : "Disks, as after a power cut";
}

type Row = VmSnapshot & { lines: string };

/** Depth first. An only child is not indented further than its parent, so that a long series stays narrow. */
function tree(snapshots: VmSnapshot[]): Row[] {
  const visit = (snapshot: VmSnapshot, lines: string, indent: string): Row[] => {
    const children = snapshots.filter((it) => it.parent === snapshot.name);
    const below = children.flatMap((child, index) => {
      if (children.length === 1) return visit(child, `${indent}↳ `, indent);
      if (index === children.length - 1) return visit(child, `${indent}└─ `, `${indent}   `);
      return visit(child, `${indent}├─ `, `${indent}│  `);
    });
    return [{ ...snapshot, lines }, ...below];
  };
  const names = new Set(snapshots.map((it) => it.name));
  return snapshots.filter((it) => !names.has(it.parent)).flatMap((it) => visit(it, "", ""));
}

const columns = (vm: Vm): Column<Row>[] => [
  {
    title: "Snapshot",
    wrap: true,
    cell: (it) => (
      <>
        <div class="name" title={it.parent && `Descends from ${it.parent}`}>
          <span class="mono muted vm-notes" aria-hidden="true">
            {it.lines}
          </span>
          {it.name} {it.unattributed ? <Badge tone="warn">Unattributed</Badge> : it.current && <Badge>Current</Badge>}
        </div>
        <div class="muted vm-notes">{it.description}</div>
      </>
    ),
  },
  { title: "Contents", wideOnly: true, cell: contents },
  {
    title: "Size",
    wideOnly: true,
    right: true,
    cell: (it) => bytes(it.memory_bytes + sum(it.disks, (disk) => disk.size_bytes)),
  },
  { title: "By", wideOnly: true, cell: (it) => it.by },
  { title: "Taken", cell: (it) => <Time unixMs={it.taken_unix_ms} /> },
  {
    title: "Actions",
    hideTitle: true,
    right: true,
    width: "56px",
    cell: (it) => <ActionMenu label={`Actions for ${it.name}`} actions={[restore(vm, it), discard(vm, it)]} />,
  },
];

export function Snapshots({ vm }: { vm: Vm }) {
  const { value: spec, revision = 0 } = useDocument(vm.name).data ?? {};
  const notes = [
    spec?.snapshots && `Scheduled: ${spec.snapshots.schedule}.`,
    !isStopped(vm) && "To restore a snapshot, shut the VM down first.",
  ];
  return (
    <Card
      title="Snapshots"
      description={notes.filter(Boolean).join(" ")}
      actions={<ActionBar actions={[take(vm), ...(spec ? [schedule({ vm, spec, revision })] : [])]} />}
      flush
    >
      <Loaded from={useResource<ListSnapshotsResponse>(url`/vms/${vm.name}/snapshots`)}>
        {({ snapshots }) => (
          <Table
            label="Snapshots"
            rows={tree(snapshots)}
            columns={columns(vm)}
            rowKey={(it) => it.name}
            empty={
              <Empty icon={Camera} title="No snapshots">
                A snapshot keeps the VM's disks and hardware settings, so that you can go back after a risky change.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Card>
  );
}
