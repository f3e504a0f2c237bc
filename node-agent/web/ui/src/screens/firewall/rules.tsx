import { BrickWall } from "lucide-preact";
import type { Action } from "../../actions/action";
import { actionColumn } from "../../actions/column";
import { ActionBar } from "../../actions/controls";
import { withQuery } from "../../api/client";
import type { CountedFirewallRule, FirewallRule, FirewallRuleList, FirewallView } from "../../api/schema";
import { editDocument } from "../../components/editor";
import { Card } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes } from "../../format";
import { USAGE_MS } from "../../live/lists";
import { useResource } from "../../live/resource";
import type { VmRef } from "../../session";
import { addRule, deleteGroup, includeGroup, removeRule, setDefaults } from "./actions";
import { explain } from "./explain";
import { Pending } from "./pending";
import { scopeOf } from "./scope";

/** Polls, because no event reports a counter. */
export const useFirewall = (scope = "") =>
  useResource<FirewallView>(withQuery("/firewall", { scope }), { everyMs: USAGE_MS });

export const groupsOf = ({ lists }: FirewallView) =>
  lists.map(({ scope }) => scopeOf(scope)).flatMap(({ kind, name }) => (kind === "group" ? [name] : []));

function describe(rule: FirewallRule): string {
  const part = (word: string, items: string[]) => items.length > 0 && `${word} ${items.join(", ")}`;
  return [
    rule.group
      ? `Group ${rule.group}`
      : `${rule.direction === "out" ? "Outgoing" : "Incoming"} ${rule.protocol}`.trim(),
    part("port", rule.ports),
    part("from", rule.source),
    part("source port", rule.source_ports),
    part("to", rule.destination),
    part("for VMs tagged", rule.tags),
    rule.network && `on ${rule.network}`,
  ]
    .filter(Boolean)
    .join(" ");
}

function Verdict({ rule }: { rule: FirewallRule }) {
  if (rule.disabled) return <Badge>disabled</Badge>;
  if (rule.group) return <Badge tone="info">include</Badge>;
  return <Badge tone={rule.action === "accept" ? "ok" : "danger"}>{rule.action}</Badge>;
}

const COLUMNS: Column<CountedFirewallRule>[] = [
  { title: "No.", width: "56px", cell: (it) => it.position },
  { title: "Action", width: "96px", cell: ({ rule }) => rule && <Verdict rule={rule} /> },
  {
    title: "Connections",
    wrap: true,
    cell: ({ rule }) =>
      rule && (
        <>
          {describe(rule)}
          <div class="hint">{rule.comment}</div>
        </>
      ),
  },
  { title: "Packets", right: true, wideOnly: true, cell: (it) => it.packets },
  { title: "Bytes", right: true, wideOnly: true, cell: (it) => bytes(it.bytes) },
];

/** The rules of one scope, also if the view has none. `more` are further actions for the card. */
export function Rules(props: { view: FirewallView; id: string; vm?: VmRef; more?: Action[] }) {
  const { view, id, more = [] } = props;
  const scope = scopeOf(id, props.vm);
  const empty: FirewallRuleList = { scope: id, default_in: "", default_out: "", rules: [], revision: 0 };
  const list = view.lists.find((it) => it.scope === id) ?? empty;
  const unset = scope.name ? "as the cluster" : "accept";
  const title = scope.kind === "group" ? `Group ${scope.name}` : `Rules for ${scope.title}`;
  const actions = [
    addRule(scope),
    ...more,
    setDefaults(scope, list),
    includeGroup(scope, groupsOf(view)),
    editDocument(scope.document, scope.rights),
    deleteGroup(scope),
  ];
  const menu = actionColumn<CountedFirewallRule>(
    (it) => `rule ${it.position} of ${scope.title}`,
    (it) => [removeRule(scope, it.position, list.revision)],
  );
  return (
    <Card
      title={title}
      description={
        scope.kind !== "group" &&
        `Default: incoming ${list.default_in || unset}, outgoing ${list.default_out || unset}.`
      }
      actions={<ActionBar actions={actions} buttons={2 + more.length} />}
      flush
    >
      <Table
        label={title}
        rows={list.rules}
        columns={[...COLUMNS, menu]}
        rowKey={(it) => String(it.position)}
        empty={<Empty icon={BrickWall} title="No rules" />}
      />
    </Card>
  );
}

export function Notices({ view }: { view: FirewallView }) {
  return (
    <>
      {view.pending && <Pending pending={view.pending} />}
      {view.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
    </>
  );
}

/** The firewall of a VM or a node, in the order of matching. */
export function FirewallTab({ id, vm }: { id: string; vm?: VmRef }) {
  const shared = vm ? "vms" : "nodes";
  return (
    <Loaded from={useFirewall(id)}>
      {(view) => (
        <>
          <Notices view={view} />
          {view.lists.some((it) => it.scope === shared && (it.rules.length > 0 || it.default_in || it.default_out)) && (
            <Rules view={view} id={shared} />
          )}
          <Rules view={view} id={id} vm={vm} more={[explain(scopeOf(id, vm))]} />
          {groupsOf(view).map((name) => (
            <Rules key={name} view={view} id={`group/${name}`} />
          ))}
        </>
      )}
    </Loaded>
  );
}
