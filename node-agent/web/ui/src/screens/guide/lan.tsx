// The step that connects VMs to the LAN: a bridge on each node, and a network on that bridge.

import { ActionButton } from "../../actions/controls";
import { url } from "../../api/client";
import type { HostInterface, HostNetwork, Member, Network } from "../../api/schema";
import { Prose } from "../../components/prose";
import { useResources, type Resource } from "../../live/resource";
import { can } from "../../session";
import { isOverlay } from "../networks/overlay";
import { createNetwork } from "../networks/page";
import { bridge, decide, isOpen } from "../nodes/network";
import type { Step } from "./step";

const POLL_MS = 5000;
/** The kinds of port through which a bridge reaches a switch. */
const OUTWARD = ["ethernet", "bond", "vlan"];

/** A node that runs VMs, with its interfaces. Only administrators can read those. */
export type Host = Member & Partial<Resource<HostNetwork>>;

export function useHosts(members: Member[]): Host[] {
  const paths = can("HostNetworks.Show") ? members.map(({ name }) => url`/nodes/${name}/network`) : [];
  const answers = useResources<HostNetwork>(paths, { everyMs: POLL_MS });
  return members.map((member, index) => ({ ...member, ...answers[index] }));
}

/** The interfaces that pass `test`, beginning with the one that has the node's cluster address. */
function interfacesOf(host: Host, test: (it: HostInterface) => boolean) {
  const own = host.api_address.replace(/^\[|\]?:\d+$/g, "");
  const rank = (it: HostInterface) => Number(it.addresses.some((address) => address.startsWith(`${own}/`)));
  return (host.data?.interfaces ?? []).filter(test).sort((a, b) => rank(b) - rank(a));
}

/** The bridges that lead to a switch. While a change can still roll back, none counts. */
function bridgesOf(host: Host): string[] {
  if (!host.data || isOpen(host.data)) return [];
  const masters = host.data.interfaces.filter((it) => OUTWARD.includes(it.kind)).map((it) => it.master);
  return interfacesOf(host, (it) => it.kind === "bridge" && masters.includes(it.name)).map((it) => it.name);
}

const connects = (network: Network, host: Host) =>
  !!(network.uplinks[host.name] ?? network.uplink) || bridgesOf(host).includes(network.bridge);

/** The first bridged network that leaves every node whose interfaces are known. */
export const lanOf = (networks: Network[], hosts: Host[]) =>
  networks.find((network) => !isOverlay(network) && hosts.every((host) => !host.data || connects(network, host)));

function HostRow({ host, wanted }: { host: Host; wanted: string | undefined }) {
  const { name, data, error } = host;
  const [nic] = interfacesOf(host, (it) => it.addresses.length > 0);
  const ready = bridgesOf(host).find((it) => it === wanted);
  const state = () => {
    if (!data) return error?.message ?? "Checking…";
    if (data.change === "pending") return `The change is rolled back in ${data.seconds_left} s unless you confirm it.`;
    if (isOpen(data)) return "A network change is being applied.";
    if (ready) return `\`${ready}\` is ready.`;
    const lack = wanted ? `No NIC is in a bridge named \`${wanted}\`.` : "No NIC is in a bridge.";
    return data.change === "rolled-back" ? `${lack} The last change was rolled back.` : lack;
  };
  const actions = data?.change === "pending" ? decide(data) : data && nic && !ready ? [bridge(data, nic)] : [];
  return (
    <div class="row wrap small-text" role="group" aria-label={`Bridge of ${name}`}>
      <a class="name" href={url`/nodes/${name}/network`}>
        {name}
      </a>
      <span>
        <Prose text={state()} />
      </span>
      {actions.map((action) => (
        <ActionButton key={action.label} small action={action} />
      ))}
    </div>
  );
}

export function lanStep(networks: Network[], hosts: Host[]): Step {
  const lan = lanOf(networks, hosts);
  const overlays = networks.filter(isOverlay).map((network) => network.bridge);
  const found = hosts.flatMap(bridgesOf).filter((name) => !overlays.includes(name));
  const named = networks.find((network) => !isOverlay(network) && found.includes(network.bridge));
  const wanted = named?.bridge ?? found[0];
  const preset = { name: networks.some(({ name }) => name === "lan") ? "" : "lan", bridge: wanted ?? "br0" };
  return {
    title: "Put VMs on the LAN",
    needs: "Storage.CreateNetwork",
    done: hosts.some((host) => !host.data && !host.error) ? undefined : !!lan,
    text: lan
      ? `VMs on the network \`${lan.name}\` reach your switch through \`${lan.bridge}\`.`
      : named
        ? `The network \`${named.name}\` needs the bridge \`${named.bridge}\` on every node.`
        : "VMs share a node's NIC through a bridge. Give every node the same bridge, then create a network on it.",
    details: hosts.map((host) => <HostRow key={host.name} host={host} wanted={wanted} />),
    control: (style) => <ActionButton {...style} action={createNetwork(preset)} />,
  };
}
