import { Database, Plus, Scissors, ShieldCheck, Trash2 } from "lucide-preact";
import { action } from "../../actions/action";
import { actionColumn } from "../../actions/column";
import { clusterctl, option } from "../../actions/command";
import { api, url } from "../../api/client";
import type { BackupRepo, CreateBackupRepoResponse } from "../../api/schema";
import { Advanced, NameField } from "../../components/fields";
import { CheckField, SelectField, TextField, type Form } from "../../components/form";
import { Card } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { useRepos } from "./data";
import { KEEP_ALL, KeepFields, keepOptions, keepText } from "./fields";

const KINDS = {
  directory: { label: "Directory", example: "/mnt/nas/backups" },
  sftp: { label: "SFTP", example: "sftp:backup@nas.example.org:/srv/restic" },
  s3: { label: "S3", example: "s3:https://s3.example.org/bucket" },
  rest: { label: "REST server", example: "rest:https://nas.example.org:8000/" },
};
type Kind = keyof typeof KINDS;

const NO_ACCESS = { user: "", secret: "", host_key: "", region: "", ca_file: "" };
const BLANK = { name: "", kind: "directory" as Kind, url: "", password: "", repeated: "", notes: "", ...NO_ACCESS };
type Values = typeof BLANK;

const SECRET = { type: "password", autocomplete: "new-password" } as const;

function AccessFields({ form }: { form: Form<Values> }) {
  switch (form.values.kind) {
    case "directory":
      return null;
    case "sftp":
      return (
        <>
          <TextField
            label="Private SSH key"
            required
            mono
            rows={3}
            hint="Without a passphrase."
            {...form.bind("secret")}
          />
          <TextField
            label="Server's host key"
            required
            mono
            rows={2}
            hint="The output of ssh-keyscan."
            {...form.bind("host_key")}
          />
        </>
      );
    case "s3":
      return (
        <div class="grid pairs">
          <TextField label="Access key ID" required {...form.bind("user")} />
          <TextField label="Secret access key" required {...SECRET} {...form.bind("secret")} />
          <TextField label="Region" placeholder="The server's" {...form.bind("region")} />
        </div>
      );
    case "rest":
      return (
        <div class="grid pairs">
          <TextField label="User" placeholder="None" {...form.bind("user")} />
          <TextField label="User's password" required={!!form.values.user} {...SECRET} {...form.bind("secret")} />
        </div>
      );
  }
}

function RepoFields({ form }: { form: Form<Values> }) {
  const { kind, password, repeated } = form.values;
  return (
    <>
      <NameField taken={useRepos().data?.repos.map((repo) => repo.name)} {...form.bind("name")} />
      <SelectField
        label="Type"
        options={Object.entries(KINDS).map(([value, { label }]) => ({ value: value as Kind, label }))}
        value={kind}
        onChange={(kind) => form.set({ kind, ...NO_ACCESS })}
      />
      <TextField
        label="Location"
        required
        placeholder={KINDS[kind].example}
        hint="Every node must reach it. An empty location is initialized, and an existing repository is opened."
        {...form.bind("url")}
      />
      <AccessFields form={form} />
      <div class="grid pairs">
        <TextField label="Encryption password" required {...SECRET} {...form.bind("password")} />
        <TextField
          label="Repeat the password"
          required
          error={repeated && repeated !== password ? "The passwords differ." : undefined}
          {...SECRET}
          {...form.bind("repeated")}
        />
      </div>
      <Notice tone="warn">Keep this password outside the cluster too. Without it, no backup can be read.</Notice>
      <Advanced>
        {(kind === "s3" || kind === "rest") && (
          <TextField
            label="CA file"
            placeholder="The system's CAs"
            hint="A PEM file at this path on every node."
            {...form.bind("ca_file")}
          />
        )}
        <TextField label="Notes" rows={2} {...form.bind("notes")} />
      </Advanced>
    </>
  );
}

const accessOptions = ({ kind, user, region }: Values) =>
  ({
    directory: [],
    sftp: ["--ssh-key-file", "FILE", "--known-hosts-file", "FILE"],
    s3: [option("--access-key-id", user || "ID"), "--secret-key-file", "FILE", option("--region", region)],
    rest: user ? [option("--rest-user", user), "--rest-password-file", "FILE"] : [],
  })[kind];

/** A password in the location is refused by the node, and must not be shown in a command. */
const shownLocation = (location: string) => (!location || /\/\/[^/@]*:.*@/.test(location) ? "URL" : location);

export const createRepo = () =>
  action<Values, CreateBackupRepoResponse>({
    label: "Add repository",
    title: "Add a backup repository",
    icon: Plus,
    needs: "Backups.CreateRepo",
    initial: BLANK,
    form: (form) => <RepoFields form={form} />,
    valid: ({ password, repeated }) => password === repeated,
    command: (values) =>
      clusterctl(
        ["backup", "repo", "create", values.name || "NAME", option("--url", shownLocation(values.url))],
        ["--password-file", "FILE", accessOptions(values)],
        [option("--ca-file", values.ca_file), option("--notes", values.notes)],
      ),
    run: ({ name, kind, url, password, user, secret, host_key, region, ca_file, notes }) =>
      api.post("/backup-repos", {
        ...{ name, user, host_key, region, ca_file, notes },
        url: url.trim(),
        // restic drops the white space around a password in a file, and OpenSSH needs a key's last line ending.
        password: password.trim(),
        secret: kind === "sftp" ? `${secret.trim()}\n` : secret,
      }),
    result: ({ initialized, warnings }) => (
      <>
        <Notice tone="ok">
          {initialized ? "A new repository was initialized." : "The existing repository was opened."}
        </Notice>
        {warnings.map((warning) => (
          <Notice key={warning} tone="warn">
            {warning}
          </Notice>
        ))}
      </>
    ),
  });

const check = ({ name }: BackupRepo) =>
  action({
    label: "Check",
    title: `Check ${name}`,
    icon: ShieldCheck,
    needs: "Backups.CheckRepo",
    initial: { read_data: false },
    form: (form) => <CheckField label="Also download and verify all data" {...form.bind("read_data")} />,
    command: ({ read_data }) => clusterctl("backup", "repo", "check", name, read_data && "--read-data"),
    run: (values) => api.post(url`/backup-repos/${name}/check`, values),
  });

const prune = ({ name }: BackupRepo) =>
  action({
    label: "Prune",
    title: `Prune ${name}`,
    icon: Scissors,
    needs: "Backups.Prune",
    description: "Frees the space that no backup uses.",
    confirm: "If you set a rule, the backups that no rule keeps are deleted permanently.",
    follow: true,
    initial: { keep: KEEP_ALL, vm: "", dry_run: false },
    form: (form) => (
      <>
        <KeepFields {...form.bind("keep")} />
        <TextField label="Only this VM" placeholder="All VMs" {...form.bind("vm")} />
        <CheckField label="Only report what would be deleted" {...form.bind("dry_run")} />
      </>
    ),
    command: ({ keep, vm, dry_run }) =>
      clusterctl("backup", "repo", "prune", name, option("--vm", vm), keepOptions(keep), dry_run && "--dry-run"),
    run: ({ keep, ...rest }) =>
      api.post(url`/backup-repos/${name}/prune`, { ...rest, keep: keepText(keep) ? keep : undefined }),
  });

const remove = ({ name }: BackupRepo) =>
  action({
    label: "Remove",
    title: `Remove repository ${name}`,
    icon: Trash2,
    needs: "Backups.DeleteRepo",
    confirm:
      "The cluster forgets the repository and its password. The data stays, and needs your copy of the password.",
    confirmName: name,
    command: () => clusterctl("backup", "repo", "delete", name),
    run: () => api.delete(url`/backup-repos/${name}`),
  });

const COLUMNS: Column<BackupRepo>[] = [
  {
    title: "Repository",
    wrap: true,
    sort: (it) => it.name,
    cell: (it) => (
      <>
        <div class="name">{it.name}</div>
        <div class="muted vm-notes">{it.notes}</div>
      </>
    ),
  },
  { title: "Type", cell: ({ kind }) => (kind in KINDS ? KINDS[kind as Kind].label : kind) },
  { title: "Location", wrap: true, wideOnly: true, cell: (it) => <span class="mono">{it.url}</span> },
  { title: "Jobs", wideOnly: true, cell: (it) => it.jobs.join(", ") || <span class="muted">None</span> },
  actionColumn(
    (it) => it.name,
    (it) => [check(it), prune(it), remove(it)],
  ),
];

export function Repos() {
  return (
    <Card flush>
      <Loaded from={useRepos()}>
        {({ repos }) => (
          <Table
            label="Repositories"
            rows={repos}
            columns={COLUMNS}
            rowKey={(it) => it.name}
            sortBy="Repository"
            empty={
              <Empty icon={Database} title="No repositories yet">
                A repository holds encrypted backups in a directory, or on an SFTP, S3 or REST server.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Card>
  );
}
