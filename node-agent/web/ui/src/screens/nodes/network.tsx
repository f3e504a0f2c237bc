// A node's own interfaces, and the change that awaits confirmation.

import { Check, Network, Pencil, Undo2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, withInput } from "../../actions/command";
import { ActionBar, ActionButton } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { HostInterface, HostNetwork } from "../../api/schema";
import { TomlEditor } from "../../components/editor";
import { TextField } from "../../components/form";
import { Card } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { useResource } from "../../live/resource";

const POLL_MS = 2000;
const TRIAL =
  "The node is offline for a few seconds. The change is rolled back unless you confirm it within 2 minutes.";

const command = (node: string, ...words: string[]) => clusterctl("node", "network", words, "--node", node);
export const isOpen = ({ change }: HostNetwork) => ["applying", "pending", "finishing"].includes(change);

export const bridge = (network: HostNetwork, port: HostInterface) =>
  action({
    label: "Bridge",
    title: `Put ${port.name} into a bridge`,
    icon: Network,
    needs: "HostNetworks.Bridge",
    when: !isOpen(network) && !port.master && ["ethernet", "bond"].includes(port.kind),
    description: `The bridge takes over the addresses of ${port.name}. ${TRIAL}`,
    initial: { name: "br0" },
    form: (form) => <TextField label="Bridge name" required mono {...form.bind("name")} />,
    command: ({ name }) => command(network.node, "bridge", port.name, "--name", name),
    run: ({ name }) => api.post(url`/nodes/${network.node}/network/bridge`, { interface: port.name, name }),
  });

const edit = (network: HostNetwork) =>
  action({
    label: "Edit",
    title: `Edit the network of ${network.node}`,
    submit: "Apply",
    icon: Pencil,
    needs: "HostNetworks.Apply",
    when: !isOpen(network),
    description: TRIAL,
    wide: true,
    initial: { document: network.document },
    form: (form) => <TomlEditor label="Network document" {...form.bind("document")} />,
    command: ({ document }) => withInput(command(network.node, "apply", "-f", "-"), document),
    run: ({ document }) => api.put(url`/nodes/${network.node}/network`, { document }),
  });

export const decide = ({ node }: HostNetwork) => [
  action({
    label: "Confirm",
    title: `Confirm the network of ${node}`,
    icon: Check,
    needs: "HostNetworks.Confirm",
    command: () => command(node, "confirm"),
    run: () => api.post(url`/nodes/${node}/network/confirm`),
  }),
  action({
    label: "Roll back",
    title: `Roll back the network of ${node}`,
    icon: Undo2,
    needs: "HostNetworks.Rollback",
    command: () => command(node, "rollback"),
    run: () => api.post(url`/nodes/${node}/network/rollback`),
  }),
];

const columns = (network: HostNetwork): Column<HostInterface>[] => [
  { title: "Interface", sort: (it) => it.name, cell: (it) => <span class="mono">{it.name}</span> },
  { title: "Kind", cell: (it) => it.kind },
  { title: "State", cell: (it) => it.state },
  { title: "Port of", wideOnly: true, cell: (it) => it.master || "–" },
  { title: "MTU", right: true, wideOnly: true, cell: (it) => it.mtu },
  { title: "Addresses", cell: (it) => <span class="mono">{it.addresses.join(", ") || "–"}</span> },
  { title: "Actions", right: true, cell: (it) => <ActionButton small action={bridge(network, it)} /> },
];

export function NodeNetwork({ name }: { name: string }) {
  const resource = useResource<HostNetwork>(url`/nodes/${name}/network`, { everyMs: POLL_MS });
  return (
    <Loaded from={resource}>
      {(network) => (
        <>
          {network.change === "applying" && <Notice>A network change is being applied.</Notice>}
          {network.change === "pending" && (
            <Notice tone="warn" title="A network change awaits confirmation">
              <div class="stack tight">
                <p>It is rolled back in {network.seconds_left} s. Check that you can still log in to the node.</p>
                <div class="row wrap">
                  <ActionBar actions={decide(network)} />
                </div>
              </div>
            </Notice>
          )}
          {network.change === "rolled-back" && (
            <Notice tone="warn" title="The last network change was rolled back">
              {network.log}
            </Notice>
          )}
          <Card title="Interfaces" flush actions={<ActionButton small action={edit(network)} />}>
            <Table
              label={`Interfaces of ${name}`}
              rows={network.interfaces}
              columns={columns(network)}
              rowKey={(it) => it.name}
              sortBy="Interface"
              empty={<Empty icon={Network} title="No interfaces" />}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}
