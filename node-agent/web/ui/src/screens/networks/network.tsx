import { ArrowRightLeft, Monitor } from "lucide-preact";
import { actionColumn } from "../../actions/column";
import { ActionBar } from "../../actions/controls";
import { url } from "../../api/client";
import type { Network, NetworkDetails, NetworkNic, PortForward } from "../../api/schema";
import { Card, Facts, PageHeader } from "../../components/layout";
import { Empty, Loaded } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { useResource } from "../../live/resource";
import { limitToGrants } from "../users/limit";
import { addForward, editOverlay, isOverlay, removeForward } from "./overlay";
import { editNetworks } from "./page";

const vmLink = ({ vm }: { vm: string }) => (
  <a class="name" href={url`/vms/${vm}`}>
    {vm}
  </a>
);

const mono = (text: string) => <span class="mono">{text || "–"}</span>;

const NIC_COLUMNS: Column<NetworkNic>[] = [
  { title: "VM", sort: (it) => it.vm, cell: vmLink },
  { title: "NIC", wideOnly: true, cell: (it) => it.nic },
  { title: "MAC address", wideOnly: true, cell: (it) => mono(it.mac) },
  { title: "IPv4 address", sort: (it) => it.ip, cell: (it) => mono(it.ip) },
  { title: "IPv6 address", wideOnly: true, cell: (it) => mono(it.ip6) },
];

function Forwards({ network, nics }: { network: Network; nics: NetworkNic[] }) {
  const key = ({ port, protocol }: PortForward) => `${port}/${protocol}`;
  const columns: Column<PortForward>[] = [
    { title: "Node port", sort: (it) => it.port, cell: key },
    { title: "VM", sort: (it) => it.vm, cell: vmLink },
    { title: "VM port", cell: (it) => it.to_port },
    actionColumn(key, (it) => [removeForward(network, it)]),
  ];
  return (
    <Card title="Port forwards" actions={<ActionBar actions={[addForward(network, nics)]} />} flush>
      <Table
        label="Port forwards"
        rows={network.forwards}
        columns={columns}
        rowKey={key}
        sortBy="Node port"
        empty={<Empty icon={ArrowRightLeft} title="No port is forwarded" />}
      />
    </Card>
  );
}

function Details({ network, nics }: { network: Network; nics: NetworkNic[] }) {
  const overlay = isOverlay(network);
  const both = (...values: string[]) => values.filter(Boolean).join(", ");
  return (
    <>
      <Card title="Settings">
        <Facts
          items={[
            ["Kind", overlay ? "Overlay" : "Bridge"],
            ["Subnets", both(network.subnet, network.subnet6)],
            ["Gateway and DNS", both(network.gateway, network.gateway6)],
            ["DNS domain", network.domain],
            ["NAT", overlay && (network.nat ? "On" : "Off")],
            ["Storage servers", network.reach_storage && "Reachable"],
            ["Encryption", overlay && (network.encrypt ? "WireGuard" : "Off")],
            ["VNI", network.vni],
            ["Bridge", network.bridge],
            ["Uplink", network.uplink],
            ["VLAN", network.vlan],
            ["MTU", network.mtu],
            ["Grant tags", network.grant_tags.join(", ")],
          ]}
        />
      </Card>
      {overlay && <Forwards network={network} nics={nics} />}
      <Card title="NICs" flush>
        <Table
          label="NICs"
          rows={nics}
          columns={overlay ? NIC_COLUMNS : NIC_COLUMNS.slice(0, 3)}
          rowKey={(it) => `${it.vm}/${it.nic}`}
          sortBy="VM"
          empty={<Empty icon={Monitor} title="No VM uses this network" />}
        />
      </Card>
    </>
  );
}

export function NetworkPage({ name }: { name: string }) {
  const resource = useResource<NetworkDetails>(url`/networks/${name}`);
  const network = resource.data?.network;
  return (
    <>
      <PageHeader title={name} back={{ label: "Networks", href: "/networks" }}>
        {network && (
          <ActionBar
            actions={[editOverlay(network), editNetworks(), limitToGrants("networks", name, network.grant_tags)]}
          />
        )}
      </PageHeader>
      <Loaded from={resource}>{({ nics }) => network && <Details network={network} nics={nics} />}</Loaded>
    </>
  );
}
