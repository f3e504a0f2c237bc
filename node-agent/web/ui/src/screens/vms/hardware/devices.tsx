// NICs and CD-ROM drives.

import { ArrowUpFromLine, Disc3, Plus, Unplug } from "lucide-preact";
import { ActionBar, ActionMenu } from "../../../actions/controls";
import type { Network } from "../../../api/schema";
import { CheckField, NumberField, SelectField, TextField, type Bound } from "../../../components/form";
import { Card } from "../../../components/layout";
import { Table, type Column } from "../../../components/table";
import { rate } from "../../../format";
import { useNetworks } from "../../../live/lists";
import { can } from "../../../session";
import { isOverlay } from "../../networks/overlay";
import { Columns, imageOptions, SizeField, useImages } from "../parts";
import { listOf, parseSize, type Nic } from "../spec";
import { edit, type Subject } from "./edit";
import { isPc, MODELS } from "./machine";
import { sizeText } from "./settings";

/** Adds a NIC if `at` is the number of NICs. */
function editNic(subject: Subject, at: number, all: Network[]) {
  const networks = all.map(({ name }) => name);
  const onOverlay = ({ network }: { network: string }) => all.some((it) => it.name === network && isOverlay(it));
  const nic = subject.spec.nics?.[at];
  const key = `nics[${at}]`;
  return edit(subject, {
    ...(nic
      ? { label: "Edit", title: `NIC ${at} of ${subject.vm.name}` }
      : { label: "Add NIC", title: `Add a NIC to ${subject.vm.name}`, submit: "Add", icon: Plus }),
    when: networks.length > 0,
    initial: {
      network: nic?.network ?? networks[0] ?? "",
      mac: nic?.mac ?? "",
      ip: nic?.ip ?? "",
      ip6: nic?.ip6 ?? "",
      guard: nic?.guard ?? true,
      linkDown: nic?.link_down ?? false,
      model: nic?.model ?? "",
      vlan: nic?.vlan ?? NaN,
      trunks: nic?.trunks?.join(", ") ?? "",
      bandwidth: sizeText(nic?.bandwidth),
    },
    form: (form) => (
      <>
        <SelectField
          label="Network"
          options={networks}
          value={form.values.network}
          onChange={(network) => form.set({ network, ip: "", ip6: "" })}
        />
        {isPc(subject.spec) && <SelectField label="Model" options={MODELS} {...form.bind("model")} />}
        <Columns>
          <TextField label="MAC address" placeholder="Automatic" {...form.bind("mac")} />
          <SizeField label="Bytes per second" placeholder="No limit" {...form.bind("bandwidth")} />
        </Columns>
        <CheckField label="Disconnected" hint="The guest sees an unplugged cable." {...form.bind("linkDown")} />
        {onOverlay(form.values) && (
          <Columns>
            <TextField label="IPv4 address" placeholder="Automatic" {...form.bind("ip")} />
            <TextField label="IPv6 address" placeholder="Automatic" {...form.bind("ip6")} />
          </Columns>
        )}
        {can("operator") && onOverlay(form.values) && (
          <CheckField label="Drop spoofed packets" hint="Turn this off for a router." {...form.bind("guard")} />
        )}
        {can("operator") && !onOverlay(form.values) && (
          <Columns>
            <NumberField label="VLAN" min={1} max={4094} placeholder="The network's" {...form.bind("vlan")} />
            <TextField label="Tagged VLANs" hint="Such as 10, 20-29." {...form.bind("trunks")} />
          </Columns>
        )}
      </>
    ),
    edits: (values) => ({
      [`${key}.network`]: values.network,
      [`${key}.mac`]: values.mac.trim(),
      [`${key}.model`]: values.model,
      [`${key}.ip`]: values.ip.trim(),
      [`${key}.ip6`]: values.ip6.trim(),
      [`${key}.guard`]: onOverlay(values) && !values.guard ? false : undefined,
      [`${key}.vlan`]: onOverlay(values) ? undefined : values.vlan,
      [`${key}.trunks`]: listOf(onOverlay(values) ? "" : values.trunks).map((id) =>
        /^\d+$/.test(id) ? Number(id) : id,
      ),
      [`${key}.bandwidth`]: values.bandwidth,
      [`${key}.link_down`]: values.linkDown || undefined,
    }),
  });
}

export const unplug = (subject: Subject, key: string, what: string, confirm: string) =>
  edit(subject, {
    label: "Remove",
    title: `Remove ${what} of ${subject.vm.name}`,
    submit: "Remove",
    icon: Unplug,
    confirm,
    initial: {},
    edits: () => ({ [key]: undefined }),
  });

const settingsOf = (nic: Nic) =>
  [
    nic.ip,
    nic.ip6,
    nic.guard === false && "unguarded",
    nic.model,
    nic.vlan && `VLAN ${nic.vlan}`,
    nic.trunks?.length && `tagged ${nic.trunks.join(", ")}`,
    nic.bandwidth && rate(parseSize(nic.bandwidth)),
  ].filter(Boolean);

export function Nics({ subject }: { subject: Subject }) {
  const known = useNetworks().data?.networks;
  const networks = known ?? [];
  const rows = (subject.spec.nics ?? []).map((nic, at) => ({ ...nic, at }));
  const columns: Column<Nic & { at: number }>[] = [
    {
      title: "Network",
      cell: (nic) => (
        <>
          <span class="name">{nic.network}</span>
          {nic.link_down && <span class="muted"> (disconnected)</span>}
        </>
      ),
    },
    {
      title: "MAC address",
      width: "20%",
      cell: (nic) => nic.mac ?? subject.vm.network_cards[nic.at]?.mac ?? "Automatic",
    },
    { title: "Settings", width: "35%", wideOnly: true, cell: (nic) => settingsOf(nic).join(", ") || "–" },
    {
      title: "Actions",
      hideTitle: true,
      right: true,
      width: "56px",
      cell: ({ at, network }) => (
        <ActionMenu
          label={`Actions for NIC ${at}`}
          actions={[
            editNic(subject, at, networks),
            unplug(subject, `nics[${at}]`, `NIC ${at}`, `The guest loses this connection to ${network}.`),
          ]}
        />
      ),
    },
  ];
  return (
    <Card title="Network interfaces" actions={<ActionBar actions={[editNic(subject, rows.length, networks)]} />} flush>
      <Table
        label="Network interfaces"
        rows={rows}
        columns={columns}
        rowKey={(nic) => String(nic.at)}
        empty={<p class="vm-none">The VM has no NIC{known?.length === 0 && ", and the cluster has no network"}.</p>}
      />
    </Card>
  );
}

const NO_DISC = "none";

function DiscField(field: Bound<string>) {
  const options = imageOptions(useImages(), "iso");
  const unlisted = field.value !== NO_DISC && !options.some(({ value }) => value === field.value);
  return (
    <SelectField
      label="Disc"
      hint={options.length === 0 && "No pool has an ISO image yet."}
      options={[{ value: NO_DISC, label: "No disc" }, ...(unlisted ? [field.value] : []), ...options]}
      {...field}
    />
  );
}

/** Adds a drive if `at` is the number of drives. */
function editDrive(subject: Subject, at: number) {
  const disc = subject.spec.cdroms?.[at];
  return edit(subject, {
    ...(disc
      ? { label: "Change disc", title: `Change the disc of ${subject.vm.name}`, icon: Disc3 }
      : { label: "Add drive", title: `Add a CD-ROM drive to ${subject.vm.name}`, submit: "Add", icon: Plus }),
    initial: { disc: disc ?? NO_DISC },
    form: (form) => <DiscField {...form.bind("disc")} />,
    edits: (values) => ({ [`cdroms[${at}]`]: values.disc }),
  });
}

const eject = (subject: Subject, at: number) =>
  edit(subject, {
    label: "Eject",
    title: `Eject the disc of ${subject.vm.name}`,
    submit: "Eject",
    icon: ArrowUpFromLine,
    when: subject.spec.cdroms?.[at] !== NO_DISC,
    description: "The drive stays, and is empty.",
    initial: {},
    edits: () => ({ [`cdroms[${at}]`]: NO_DISC }),
  });

export function Drives({ subject }: { subject: Subject }) {
  const discs = subject.spec.cdroms ?? [];
  return (
    <Card title="CD-ROM drives" actions={<ActionBar actions={[editDrive(subject, discs.length)]} />} flush>
      {discs.length === 0 && <p class="vm-none">The VM has no CD-ROM drive.</p>}
      {discs.map((disc, at) => (
        <div key={at} class="row vm-drive">
          <Disc3 class="muted" />
          <span class={disc === NO_DISC ? "grow muted" : "grow name"}>{disc === NO_DISC ? "No disc" : disc}</span>
          <ActionMenu
            label={`Actions for drive ${at}`}
            actions={[
              editDrive(subject, at),
              eject(subject, at),
              unplug(subject, `cdroms[${at}]`, `CD-ROM drive ${at}`, "The guest loses this drive and its disc."),
            ]}
          />
        </div>
      ))}
    </Card>
  );
}
