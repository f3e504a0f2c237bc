import { useEffect } from "preact/hooks";
import { option } from "../../actions/command";
import type { BackupRetention } from "../../api/schema";
import { Fieldset } from "../../components/fields";
import { NumberField, SelectField, TextField, type Bound } from "../../components/form";
import { capitalize } from "../../format";
import { usePools } from "../../live/lists";
import { useRepos } from "./data";

/** Chooses the first repository if none is chosen. */
export function RepoField(bound: Bound<string>) {
  const names = useRepos().data?.repos.map((repo) => repo.name);
  const first = names?.[0];
  useEffect(() => {
    if (first && !bound.value) bound.onChange(first);
  }, [first]);
  const error = names?.length === 0 ? "There is none yet. An administrator adds one under Backups." : undefined;
  return <SelectField label="Repository" required options={names ?? []} error={error} {...bound} />;
}

export function PoolField(props: Bound<string> & { label: string }) {
  const names = usePools().data?.pools.map((pool) => pool.name) ?? [];
  return <SelectField options={[{ value: "", label: "Each disk's pool in the backup" }, ...names]} {...props} />;
}

export const BandwidthField = (bound: Bound<number>) => (
  <NumberField label="Bandwidth (MiB/s)" min={0} step="any" placeholder="No limit" {...bound} />
);

export const ConsoleTextField = (bound: Bound<string>) => (
  <TextField
    label="Sign of life"
    placeholder="The guest agent, or login:"
    hint="Text on the serial console that proves that the guest has booted."
    {...bound}
  />
);

export const BootTimeoutField = (bound: Bound<number>) => (
  <NumberField label="Wait for it (seconds)" min={1} max={86400} placeholder="300" {...bound} />
);

const RULES = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;

export const KEEP_ALL: BackupRetention = { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 };

const rulesOf = (keep: BackupRetention) => RULES.filter((rule) => keep[rule] > 0);

export const keepOptions = (keep: BackupRetention) => rulesOf(keep).map((rule) => option(`--keep-${rule}`, keep[rule]));

/** Such as "last 3, daily 7". It is "" if all backups stay. */
export const keepText = (keep = KEEP_ALL) =>
  rulesOf(keep)
    .map((rule) => `${rule} ${keep[rule]}`)
    .join(", ");

export function KeepFields({ value, onChange }: Bound<BackupRetention>) {
  return (
    <Fieldset label="Backups to keep of each VM" hint="A backup stays if any rule keeps it. Without a rule, all stay.">
      <div class="grid triples">
        {RULES.map((rule) => (
          <NumberField
            key={rule}
            label={capitalize(rule)}
            min={0}
            value={value[rule] || NaN}
            onChange={(count) => onChange({ ...value, [rule]: count || 0 })}
          />
        ))}
      </div>
    </Fieldset>
  );
}
