// What can be done with one backup, and the backup of one VM.

import { Archive, BadgeCheck, CopyPlus, Trash2, Undo2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { api, url } from "../../api/client";
import type { Backup } from "../../api/schema";
import { Advanced, NameField, RowsField } from "../../components/fields";
import { CheckField, SelectField, TextField } from "../../components/form";
import { bytes, dateTime } from "../../format";
import type { VmSummary } from "../../live/lists";
import { bytesPerSecond, rateWord, shortId } from "./data";
import { BandwidthField, BootTimeoutField, ConsoleTextField, PoolField, RepoField } from "./fields";

export const backUp = (vm: string) =>
  action({
    label: "Back up now",
    title: `Back up ${vm}`,
    submit: "Back up",
    icon: Archive,
    needs: "Backups.Create",
    initial: { repo: "", full: false, bandwidth: NaN },
    form: (form) => (
      <>
        <RepoField {...form.bind("repo")} />
        <Advanced>
          <BandwidthField {...form.bind("bandwidth")} />
          <CheckField label="Read the whole disks, even if their changes are known" {...form.bind("full")} />
        </Advanced>
      </>
    ),
    valid: ({ repo }) => !!repo,
    command: ({ repo, full, bandwidth }) =>
      clusterctl(
        ["backup", "create", vm, "--repo", repo || "NAME"],
        [full && "--full", option("--bandwidth", rateWord(bandwidth))],
      ),
    run: ({ repo, full, bandwidth }) =>
      api.post(url`/vms/${vm}/backups`, { repo, full, bandwidth_bytes_s: bytesPerSecond(bandwidth) }),
  });

const words = (verb: string, { vm, repo, id }: Backup) => ["backup", verb, vm, "--repo", repo, "--id", shortId(id)];

const restore = ({ vm, repo, id }: Backup, request: object) =>
  api.post(url`/backups/${vm}/restore`, { repo, id, ...request });

function restoreAsNew(backup: Backup, vms: readonly VmSummary[], exists: boolean) {
  const other = (name: string) => (name === backup.vm ? "" : name);
  return action({
    label: "Restore as a new VM",
    title: `Restore ${backup.vm} as a new VM`,
    submit: "Restore",
    icon: CopyPlus,
    needs: "Backups.Restore",
    description: `From the backup of ${dateTime(backup.at_unix_ms)}.`,
    initial: { name: exists ? "" : backup.vm, pool: "", unique: false, networks: [] as { from: string; to: string }[] },
    form: (form) => (
      <>
        <NameField taken={vms.map((vm) => vm.name)} {...form.bind("name")} />
        <PoolField label="Pool" {...form.bind("pool")} />
        {!exists && (
          <CheckField
            label="New UUID and MAC addresses"
            hint="Choose this if the original VM may still run elsewhere."
            {...form.bind("unique")}
          />
        )}
        <RowsField label="Networks to replace" item="network" blank={{ from: "", to: "" }} {...form.bind("networks")}>
          {(bind) => (
            <>
              <TextField label="In the backup" required {...bind("from")} />
              <TextField label="In this cluster" required {...bind("to")} />
            </>
          )}
        </RowsField>
      </>
    ),
    valid: ({ name }) => !vms.some((vm) => vm.name === name),
    command: ({ name, pool, unique, networks }) =>
      clusterctl(
        words("restore", backup),
        [option("--as", other(name || "NAME")), option("--pool", pool), unique && "--unique"],
        networks.map(({ from, to }) => option("--network", `${from}=${to}`)),
      ),
    run: ({ name, networks, ...rest }) =>
      restore(backup, {
        ...rest,
        new_name: other(name),
        networks: Object.fromEntries(networks.map(({ from, to }) => [from, to])),
      }),
  });
}

function restoreInPlace(backup: Backup, vm: VmSummary | undefined) {
  const disks = backup.disks.map(({ index, image, size_bytes }) => ({
    value: String(index),
    label: `Only disk ${index}: ${image}, ${bytes(size_bytes)}`,
  }));
  const restoring = action({
    label: "Restore in place",
    title: `Restore ${backup.vm} in place`,
    submit: "Restore",
    icon: Undo2,
    needs: "Backups.Restore",
    when: !!vm,
    confirm: `Everything that was written to the restored disks since ${dateTime(backup.at_unix_ms)} is lost.`,
    confirmName: backup.vm,
    initial: { disk: "", pool: "" },
    form: (form) => (
      <>
        <SelectField
          label="Contents"
          options={[{ value: "", label: "The whole VM" }, ...disks]}
          {...form.bind("disk")}
        />
        <PoolField label="Pool" {...form.bind("pool")} />
      </>
    ),
    command: ({ disk, pool }) => clusterctl(words("restore", backup), option("--disk", disk), option("--pool", pool)),
    run: (values) => restore(backup, { ...values, overwrite: true }),
  });
  return vm?.phase === "started" ? { ...restoring, blocked: "Shut the VM down first." } : restoring;
}

const verify = (backup: Backup) =>
  action({
    label: "Verify",
    title: `Verify the backup of ${backup.vm}`,
    icon: BadgeCheck,
    needs: "Backups.Verify",
    description: "Restores a temporary copy, boots it with no network, and waits for a sign of life.",
    initial: { text: "", seconds: NaN, pool: "" },
    form: (form) => (
      <>
        <ConsoleTextField {...form.bind("text")} />
        <BootTimeoutField {...form.bind("seconds")} />
        <PoolField label="Pool for the copy" {...form.bind("pool")} />
      </>
    ),
    command: ({ text, seconds, pool }) =>
      clusterctl(
        words("verify", backup),
        [option("--console", text), option("--boot-timeout", seconds > 0 && `${seconds}s`)],
        option("--pool", pool),
      ),
    run: ({ text, seconds, pool }) =>
      api.post(url`/backups/${backup.vm}/verify`, {
        repo: backup.repo,
        id: backup.id,
        console_text: text,
        timeout_s: seconds || 0,
        pool,
      }),
  });

const discard = ({ repo, id, at_unix_ms }: Backup) =>
  action({
    label: "Delete",
    title: `Delete backup ${shortId(id)}`,
    icon: Trash2,
    needs: "Backups.Delete",
    confirm: `The backup of ${dateTime(at_unix_ms)} is deleted permanently. The next prune frees its space.`,
    command: () => clusterctl("backup", "delete", "--repo", repo, "--id", shortId(id)),
    run: () => api.delete(url`/backup-repos/${repo}/backups/${id}`),
  });

/** `vms` are the cluster's VMs. */
export function backupActions(backup: Backup, vms: readonly VmSummary[]) {
  if (backup.kind !== "vm") return [discard(backup)];
  const vm = vms.find(({ name }) => name === backup.vm);
  return [restoreAsNew(backup, vms, !!vm), verify(backup), restoreInPlace(backup, vm), discard(backup)];
}
