import { Network as NetworkIcon, Plus, Trash2 } from "lucide-preact";
import { action } from "../../actions/action";
import { actionColumn } from "../../actions/column";
import { clusterctl, option } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { Network } from "../../api/schema";
import { editDocument } from "../../components/editor";
import { Advanced, Fieldset, NameField, numberOrAbsent } from "../../components/fields";
import { CheckField, NumberField, SelectField, TextField, type Form } from "../../components/form";
import { Card, PageHeader } from "../../components/layout";
import { Empty, Loaded } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { useNetworks, useNodes } from "../../live/lists";
import { editOverlay, isOverlay, OverlayFields, type Settings } from "./overlay";

interface Values extends Settings {
  name: string;
  kind: string;
  bridge: string;
  uplink: string;
  uplinks: Record<string, string>;
  vlan: number;
  force: boolean;
}

function BridgeFields({ form }: { form: Form<Values> }) {
  const nodes = useNodes().data?.nodes ?? [];
  const { uplink, uplinks } = form.values;
  return (
    <>
      <div class="grid pairs">
        <TextField label="Bridge" required hint="Created on each node if it is missing." {...form.bind("bridge")} />
        <TextField
          label="Uplink"
          placeholder="None"
          hint="A NIC, such as eth1. Its IP addresses stop working."
          {...form.bind("uplink")}
        />
        <NumberField label="VLAN" min={1} max={4094} placeholder="Untagged" {...form.bind("vlan")} />
        <NumberField label="MTU" min={576} max={65520} placeholder="The bridge's" {...form.bind("mtu")} />
      </div>
      <Advanced>
        <Fieldset label="Uplinks that differ">
          <div class="grid triples">
            {nodes.map(({ name }) => (
              <TextField
                key={name}
                label={`On ${name}`}
                placeholder={uplink}
                value={uplinks[name] ?? ""}
                onChange={(nic) => form.set({ uplinks: { ...uplinks, [name]: nic } })}
              />
            ))}
          </div>
        </Fieldset>
        <CheckField
          label="Create it even if a node lacks the uplink, or has addresses on it"
          hint="VMs on this network cannot start on a node without the uplink."
          {...form.bind("force")}
        />
      </Advanced>
    </>
  );
}

const KINDS = [
  { value: "bridge", label: "Bridge: attached to your own switch" },
  { value: "overlay", label: "Overlay: across all nodes, with DHCP, DNS and NAT" },
];

function NetworkFields({ form }: { form: Form<Values> }) {
  const taken = useNetworks().data?.networks.map((network) => network.name);
  return (
    <>
      <NameField taken={taken} {...form.bind("name")} />
      <SelectField label="Kind" options={KINDS} {...form.bind("kind")} />
      {form.values.kind === "overlay" ? <OverlayFields form={form} /> : <BridgeFields form={form} />}
    </>
  );
}

const differing = (uplinks: Record<string, string>) => Object.entries(uplinks).filter(([, nic]) => nic);

const overlayWords = ({ subnet, subnet6, domain, nat, reach_storage, encrypt }: Values) => [
  ["--kind", "overlay", option("--subnet", subnet), option("--subnet6", subnet6), option("--domain", domain)],
  [!nat && "--nat=false", reach_storage && "--reach-storage", encrypt && "--encrypt"],
];

const bridgeWords = ({ bridge, uplink, uplinks, vlan }: Values) => [
  [option("--bridge", bridge), option("--uplink", uplink)],
  differing(uplinks).map(([node, nic]) => ["--node-uplink", `${node}=${nic}`]),
  option("--vlan", vlan),
];

function requestOf({ name, kind, mtu, subnet, subnet6, domain, nat, encrypt, bridge, uplink, ...more }: Values) {
  const common = { name, mtu: numberOrAbsent(mtu) };
  const overlay = { subnet, subnet6, domain, nat, reach_storage: more.reach_storage, encrypt };
  if (kind === "overlay") return { network: { ...common, kind, ...overlay } };
  const uplinks = Object.fromEntries(differing(more.uplinks));
  return { network: { ...common, bridge, uplink, uplinks, vlan: numberOrAbsent(more.vlan) }, force: more.force };
}

export const createNetwork = (preset: Partial<Values> = {}) =>
  action<Values>({
    label: "Create network",
    icon: Plus,
    needs: "Storage.CreateNetwork",
    initial: {
      ...{ name: "", kind: "bridge", mtu: NaN },
      ...{ bridge: "hfbr0", uplink: "", uplinks: {}, vlan: NaN, force: false },
      ...{ subnet: "", subnet6: "", domain: "", nat: true, reach_storage: false, encrypt: false },
      ...preset,
    },
    form: (form) => <NetworkFields form={form} />,
    command: (values) =>
      clusterctl(
        ["network", "create", values.name || "NAME"],
        values.kind === "overlay" ? overlayWords(values) : bridgeWords(values),
        [option("--mtu", values.mtu), values.kind === "bridge" && values.force && "--force"],
      ),
    run: (values) => api.post("/networks", requestOf(values)),
  });

export const editNetworks = () => editDocument("networks.toml", { needs: "admin" });

const deleteNetwork = ({ name, kind }: Network) =>
  action({
    label: "Delete",
    title: `Delete network ${name}`,
    icon: Trash2,
    needs: "Storage.DeleteNetwork",
    description: "A network that a VM uses cannot be deleted.",
    confirm: `VMs can no longer attach to this network.${kind === "overlay" ? "" : " Its bridges stay on the nodes."}`,
    command: () => clusterctl("network", "delete", name),
    run: () => api.delete(url`/networks/${name}`),
  });

const COLUMNS: Column<Network>[] = [
  {
    title: "Network",
    sort: (it) => it.name,
    cell: (it) => (
      <a class="name" href={url`/networks/${it.name}`}>
        {it.name}
      </a>
    ),
  },
  { title: "Kind", sort: (it) => it.kind, cell: (it) => (isOverlay(it) ? "Overlay" : "Bridge") },
  {
    title: "Subnets or bridge",
    wrap: true,
    cell: (it) => <span class="mono">{[it.subnet, it.subnet6].filter(Boolean).join(", ") || it.bridge}</span>,
  },
  {
    title: "Uplink",
    wrap: true,
    wideOnly: true,
    cell: ({ uplink, uplinks }) => (
      <>
        {uplink ? <span class="mono">{uplink}</span> : <span class="muted">None</span>}
        <div class="hint">
          {Object.entries(uplinks)
            .map(([node, nic]) => `${nic || "none"} on ${node}`)
            .join(", ")}
        </div>
      </>
    ),
  },
  {
    title: "VLAN",
    wideOnly: true,
    sort: (it) => it.vlan ?? 0,
    cell: (it) => it.vlan ?? <span class="muted">Untagged</span>,
  },
  { title: "MTU", wideOnly: true, cell: (it) => it.mtu ?? <span class="muted">The bridge's</span> },
  actionColumn(
    (it) => it.name,
    (it) => [editOverlay(it), editNetworks(), deleteNetwork(it)],
  ),
];

export function NetworkList() {
  const resource = useNetworks();
  return (
    <>
      <PageHeader title="Networks" description="Overlays that span the cluster, and bridges to your own network.">
        <ActionBar primary actions={[createNetwork(), editNetworks()]} />
      </PageHeader>
      <Card flush>
        <Loaded from={resource}>
          {({ networks }) => (
            <Table
              label="Networks"
              rows={networks}
              columns={COLUMNS}
              rowKey={(it) => it.name}
              href={(it) => url`/networks/${it.name}`}
              sortBy="Network"
              empty={
                <Empty icon={NetworkIcon} title="No networks yet">
                  A VM needs a network to reach anything outside itself.
                </Empty>
              }
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
