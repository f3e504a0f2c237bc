import { ListPlus, Pencil, Plus, Settings2, Trash2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { api, url, withQuery } from "../../api/client";
import type { FirewallRuleList, FirewallSet } from "../../api/schema";
import { Advanced, listOf, NameField } from "../../components/fields";
import { NumberField, SelectField, TextField, type Form } from "../../components/form";
import { scopeOf, type Scope } from "./scope";

export const PROTOCOLS = ["tcp", "udp", "icmp", "sctp", "gre", "esp", "ah", "vrrp"];
export const hasPorts = (protocol: string) => ["tcp", "udp", "sctp"].includes(protocol);

export const DIRECTIONS = [
  { value: "in", label: "Incoming" },
  { value: "out", label: "Outgoing" },
];

const ACTIONS = ["accept", "drop", "reject"];

const BLANK = {
  name: "",
  group: "",
  direction: "in",
  action: "accept",
  protocol: "tcp",
  ports: "",
  source_ports: "",
  source: "",
  destination: "",
  tags: "",
  network: "",
  comment: "",
  position: NaN,
};
type Values = typeof BLANK;

const listOption = (name: string, items: string[]) => option(name, items.join(","));

const noteFor = ({ kind }: Scope) =>
  kind.startsWith("node") ? "The change is rolled back unless you confirm it afterwards." : undefined;

function MatchFields({ form }: { form: Form<Values> }) {
  const peers = "Addresses, subnets, ranges, set:NAME, tag:TAG or network:NAME.";
  return (
    <div class="grid pairs">
      <SelectField label="Direction" options={DIRECTIONS} {...form.bind("direction")} />
      <SelectField label="Action" options={ACTIONS} {...form.bind("action")} />
      <SelectField label="Protocol" options={[{ value: "", label: "Any" }, ...PROTOCOLS]} {...form.bind("protocol")} />
      <TextField
        label="Ports"
        placeholder="Any"
        hint="Such as 22, 8000-8099."
        disabled={!hasPorts(form.values.protocol)}
        {...form.bind("ports")}
      />
      <TextField label="Source" placeholder="Any" hint={peers} {...form.bind("source")} />
      <TextField label="Destination" placeholder="Any" {...form.bind("destination")} />
    </div>
  );
}

function PlacementFields({ form, scope }: { form: Form<Values>; scope: Scope }) {
  const { group, protocol } = form.values;
  return (
    <>
      {scope.kind === "vms" && <TextField label="Only VMs with a tag" placeholder="All VMs" {...form.bind("tags")} />}
      <TextField label="Comment" {...form.bind("comment")} />
      <Advanced>
        <NumberField label="Position" min={1} placeholder="Last" {...form.bind("position")} />
        {scope.kind.startsWith("vm") && (
          <TextField label="Only NICs on a network" placeholder="All NICs" {...form.bind("network")} />
        )}
        {!group && hasPorts(protocol) && (
          <TextField label="Source ports" placeholder="Any" {...form.bind("source_ports")} />
        )}
      </Advanced>
    </>
  );
}

function matchOf({ direction, action, protocol, ...lists }: Values) {
  return {
    direction,
    action,
    protocol,
    ports: hasPorts(protocol) ? listOf(lists.ports) : [],
    source_ports: hasPorts(protocol) ? listOf(lists.source_ports) : [],
    source: listOf(lists.source),
    destination: listOf(lists.destination),
  };
}

function ruleCommand(scope: Scope, values: Values): string {
  const match = matchOf(values);
  const words = values.group
    ? ["include", values.group, scope.words]
    : [
        ["add", scope.words, match.direction, match.action, option("--protocol", match.protocol)],
        [listOption("--port", match.ports), listOption("--source-port", match.source_ports)],
        [listOption("--source", match.source), listOption("--destination", match.destination)],
      ];
  return clusterctl(
    ["firewall", words, listOption("--tag", listOf(values.tags)), option("--network", values.network.trim())],
    [option("--position", values.position), option("--comment", values.comment)],
  );
}

function postRule(scope: Scope, values: Values) {
  const { group, tags, network, comment, position } = values;
  const rule = { ...(group ? { group } : matchOf(values)), tags: listOf(tags), network: network.trim(), comment };
  return api.post("/firewall/rules", { scope: scope.id, rule, position: position || 0 });
}

export const addRule = (scope: Scope) =>
  action<Values>({
    label: "Add rule",
    title: `Add a rule for ${scope.title}`,
    submit: "Add",
    icon: Plus,
    ...scope.rights,
    description: noteFor(scope),
    initial: BLANK,
    form: (form) => (
      <>
        <MatchFields form={form} />
        <PlacementFields form={form} scope={scope} />
      </>
    ),
    command: (values) => ruleCommand(scope, values),
    run: (values) => postRule(scope, values),
  });

/** `groups` are suggestions: a VM's view has only the groups that apply to it already. */
export const includeGroup = (scope: Scope, groups: string[]) =>
  action<Values>({
    label: "Include group",
    title: `Include a group for ${scope.title}`,
    submit: "Include",
    icon: ListPlus,
    ...scope.rights,
    when: scope.kind !== "group",
    description: noteFor(scope),
    initial: BLANK,
    form: (form) => (
      <>
        <TextField label="Group" required placeholder={groups.slice(0, 3).join(", ")} {...form.bind("group")} />
        <PlacementFields form={form} scope={scope} />
      </>
    ),
    command: (values) => ruleCommand(scope, { ...values, group: values.group || "GROUP" }),
    run: (values) => postRule(scope, values),
  });

export const createGroup = (taken: string[]) =>
  action<Values>({
    label: "Create group",
    title: "Create a group of rules",
    icon: Plus,
    needs: "admin",
    description: "A group starts with its first rule. It applies wherever a rule includes it.",
    initial: BLANK,
    form: (form) => (
      <>
        <NameField taken={taken} {...form.bind("name")} />
        <MatchFields form={form} />
      </>
    ),
    valid: ({ name }) => !taken.includes(name),
    command: (values) => ruleCommand(scopeOf(`group/${values.name || "NAME"}`), values),
    run: (values) => postRule(scopeOf(`group/${values.name}`), values),
  });

export const deleteGroup = ({ kind, name }: Scope) =>
  action({
    label: "Delete",
    title: `Delete group ${name}`,
    icon: Trash2,
    needs: "Firewall.DeleteGroup",
    when: kind === "group",
    description: "A group that a rule includes cannot be deleted.",
    confirm: "The group's rules are deleted with it.",
    command: () => clusterctl("firewall", "group", "delete", name),
    run: () => api.delete(url`/firewall/groups/${name}`),
  });

/** With the revision, the request cannot remove a rule that has moved to this position meanwhile. */
export const removeRule = (scope: Scope, position: number, revision: number) =>
  action({
    label: "Remove",
    title: `Remove rule ${position} of ${scope.title}`,
    icon: Trash2,
    ...scope.rights,
    description: noteFor(scope),
    confirm: "Later rules or the default decide the connections that this rule matched.",
    command: () => clusterctl("firewall", "remove", scope.words, position),
    run: () => api.delete(withQuery(url`/firewall/rules/${position}`, { scope: scope.id, revision })),
  });

export function setDefaults(scope: Scope, list: FirewallRuleList) {
  const options = [{ value: "inherit", label: scope.name ? "As the cluster" : "Not set (accept)" }, ...ACTIONS];
  return action({
    label: "Defaults",
    title: `Defaults for ${scope.title}`,
    submit: "Save",
    icon: Settings2,
    ...scope.rights,
    when: scope.kind !== "group",
    description: `A default decides the new connections that no rule matches. ${noteFor(scope) ?? ""}`,
    initial: { default_in: list.default_in || "inherit", default_out: list.default_out || "inherit" },
    form: (form) => (
      <div class="grid pairs">
        <SelectField label="Incoming" options={options} {...form.bind("default_in")} />
        <SelectField label="Outgoing" options={options} {...form.bind("default_out")} />
      </div>
    ),
    command: (values) =>
      clusterctl("firewall", "policy", scope.words, "--in", values.default_in, "--out", values.default_out),
    run: (values) => api.patch("/firewall", { scope: scope.id, ...values }),
  });
}

/** Creates a set unless `set` is given. */
export const putSet = (taken: string[], set?: FirewallSet) =>
  action({
    label: set ? "Edit" : "Create set",
    title: set ? `Edit address set ${set.name}` : "Create an address set",
    submit: "Save",
    icon: set ? Pencil : Plus,
    needs: "Firewall.PutSet",
    initial: { name: set?.name ?? "", addresses: set?.addresses.join("\n") ?? "", comment: set?.comment ?? "" },
    form: (form) => (
      <>
        {!set && <NameField taken={taken} {...form.bind("name")} />}
        <TextField
          label="Addresses"
          required
          mono
          rows={6}
          hint="IPv4 and IPv6 addresses, subnets and ranges, one on each line."
          {...form.bind("addresses")}
        />
        <TextField label="Comment" {...form.bind("comment")} />
      </>
    ),
    valid: ({ name }) => !!set || !taken.includes(name),
    command: ({ name, addresses, comment }) =>
      clusterctl("firewall", "address-set", "put", name || "NAME", listOf(addresses), option("--comment", comment)),
    run: ({ name, addresses, comment }) =>
      api.put(url`/firewall/sets/${name}`, { addresses: listOf(addresses), comment }),
  });

export const deleteSet = ({ name }: FirewallSet) =>
  action({
    label: "Delete",
    title: `Delete address set ${name}`,
    icon: Trash2,
    needs: "Firewall.DeleteSet",
    description: "A set that a rule uses cannot be deleted.",
    confirm: "The set's addresses are deleted with it.",
    command: () => clusterctl("firewall", "address-set", "delete", name),
    run: () => api.delete(url`/firewall/sets/${name}`),
  });
