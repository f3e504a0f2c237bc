// The settings of an overlay network, and its port forwards.

import { Pencil, Plus, Trash2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { api, url, withQuery } from "../../api/client";
import type { Network, NetworkNic, PortForward } from "../../api/schema";
import { CheckField, NumberField, SelectField, TextField, type Form } from "../../components/form";

export interface Settings {
  subnet: string;
  subnet6: string;
  domain: string;
  mtu: number;
  nat: boolean;
  reach_storage: boolean;
  encrypt: boolean;
}

export const isOverlay = (network: Network) => network.kind === "overlay";

export function OverlayFields({ form }: { form: Pick<Form<Settings>, "values" | "bind"> }) {
  return (
    <>
      <div class="grid pairs">
        <TextField
          label="IPv4 subnet"
          required={!form.values.subnet6}
          hint="Such as 10.10.0.0/24."
          {...form.bind("subnet")}
        />
        <TextField label="IPv6 subnet" placeholder="None" hint="Such as fd10::/64." {...form.bind("subnet6")} />
        <TextField label="DNS domain" placeholder="NAME.internal" {...form.bind("domain")} />
        <NumberField label="MTU" min={576} max={65520} placeholder="Automatic" {...form.bind("mtu")} />
      </div>
      <CheckField label="Let VMs reach the outside through NAT" {...form.bind("nat")} />
      <CheckField
        label="Let VMs reach the storage servers"
        hint="A server that checks only the node's address then gives them the disks of all VMs."
        {...form.bind("reach_storage")}
      />
      <CheckField label="Encrypt traffic between nodes" {...form.bind("encrypt")} />
    </>
  );
}

export function editOverlay(network: Network) {
  const { name, subnet, subnet6, domain, reach_storage, encrypt, mtu = NaN, nat = true } = network;
  const initial: Settings = { subnet, subnet6, domain, mtu, nat, reach_storage, encrypt };
  // An MTU of 0 restores the default.
  const changes = (values: Settings) =>
    (Object.keys(initial) as (keyof Settings)[])
      .filter((key) => !Object.is(values[key], initial[key]))
      .map((key) => [key, Number.isNaN(values[key]) ? 0 : values[key]] as const);
  return action<Settings>({
    label: "Edit",
    title: `Edit network ${name}`,
    submit: "Save",
    icon: Pencil,
    needs: "Networks.Update",
    when: isOverlay(network),
    initial,
    form: (form) => <OverlayFields form={form} />,
    valid: (values) => changes(values).length > 0,
    command: (values) =>
      clusterctl(
        ["network", "set", name],
        changes(values).map(([key, value]) => `--${key.replaceAll("_", "-")}=${value}`),
      ),
    run: (values) => api.patch(url`/networks/${name}`, Object.fromEntries(changes(values))),
  });
}

export function addForward({ name }: Network, nics: NetworkNic[]) {
  const vms = [...new Set(nics.map((nic) => nic.vm))];
  return action({
    label: "Add forward",
    title: `Forward a port to ${name}`,
    submit: "Add",
    icon: Plus,
    needs: "Networks.AddForward",
    when: vms.length > 0,
    description: "The port leads to the VM on every node, wherever the VM runs.",
    initial: { protocol: "tcp", port: NaN, vm: vms[0] ?? "", to_port: NaN },
    form: (form) => (
      <div class="grid pairs">
        <NumberField label="Node port" required min={1} max={65535} {...form.bind("port")} />
        <SelectField label="Protocol" options={["tcp", "udp"]} {...form.bind("protocol")} />
        <SelectField label="VM" options={vms} {...form.bind("vm")} />
        <NumberField label="VM port" min={1} max={65535} placeholder="The same" {...form.bind("to_port")} />
      </div>
    ),
    command: ({ protocol, port, vm, to_port }) =>
      clusterctl(
        ["network", "forward", "add", name, port || "PORT", to_port ? `${vm}:${to_port}` : vm],
        option("--protocol", protocol !== "tcp" && protocol),
      ),
    run: (values) => api.post(url`/networks/${name}/forwards`, { ...values, to_port: values.to_port || 0 }),
  });
}

export const removeForward = ({ name }: Network, { protocol, port, vm }: PortForward) =>
  action({
    label: "Remove",
    title: `Remove the forward of ${port}/${protocol}`,
    icon: Trash2,
    needs: "Networks.RemoveForward",
    confirm: `New connections to this port no longer reach ${vm}.`,
    command: () =>
      clusterctl("network", "forward", "remove", name, port, option("--protocol", protocol !== "tcp" && protocol)),
    run: () => api.delete(withQuery(url`/networks/${name}/forwards/${port}`, { protocol })),
  });
