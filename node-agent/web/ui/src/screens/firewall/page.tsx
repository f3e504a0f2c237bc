import { List } from "lucide-preact";
import { actionColumn } from "../../actions/column";
import { ActionBar } from "../../actions/controls";
import { url } from "../../api/client";
import type { FirewallRuleList, FirewallSet, FirewallStatus, FirewallView } from "../../api/schema";
import { Card, PageHeader } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { capitalize } from "../../format";
import { useResource } from "../../live/resource";
import { createGroup, deleteSet, putSet } from "./actions";
import { groupsOf, Notices, Rules, useFirewall } from "./rules";
import { scopeOf } from "./scope";

const SHOWN_ADDRESSES = 8;

const SET_COLUMNS: Column<FirewallSet>[] = [
  { title: "Set", sort: (it) => it.name, cell: (it) => <span class="name">{it.name}</span> },
  {
    title: "Addresses",
    wrap: true,
    cell: ({ addresses, comment }) => (
      <>
        <span class="mono">{addresses.slice(0, SHOWN_ADDRESSES).join(", ")}</span>
        {addresses.length > SHOWN_ADDRESSES && ` and ${addresses.length - SHOWN_ADDRESSES} more`}
        <div class="hint">{comment}</div>
      </>
    ),
  },
  actionColumn(
    (it) => it.name,
    (it) => [putSet([], it), deleteSet(it)],
  ),
];

function tabOf({ scope }: FirewallRuleList) {
  const { kind, name } = scopeOf(scope);
  return url`/${`${kind}s`}/${name}/firewall`;
}

const OWN_COLUMNS: Column<FirewallRuleList>[] = [
  {
    title: "Name",
    sort: (it) => it.scope,
    cell: (it) => (
      <a class="name" href={tabOf(it)}>
        {capitalize(scopeOf(it.scope).title)}
      </a>
    ),
  },
  { title: "Rules", right: true, cell: (it) => it.rules.length },
  { title: "Default incoming", wideOnly: true, cell: (it) => it.default_in || "–" },
  { title: "Default outgoing", wideOnly: true, cell: (it) => it.default_out || "–" },
];

function Failures() {
  const nodes = useResource<FirewallStatus>("/firewall/status", { everyMs: 15_000 }).data?.nodes ?? [];
  return (
    <>
      {nodes
        .filter(({ state }) => state === "failed")
        .map(({ node, problem }) => (
          <Notice key={node} tone="danger" title={`${node} could not apply the rules`}>
            {problem}
          </Notice>
        ))}
    </>
  );
}

function Content({ view }: { view: FirewallView }) {
  const own = view.lists.filter(({ scope }) => /^(vm|node)\//.test(scope));
  return (
    <>
      <Notices view={view} />
      <Failures />
      {["vms", "nodes", ...groupsOf(view).map((name) => `group/${name}`)].map((id) => (
        <Rules key={id} view={view} id={id} />
      ))}
      <Card
        title="Address sets"
        description="A rule uses a set as set:NAME."
        actions={<ActionBar actions={[putSet(view.sets.map(({ name }) => name))]} />}
        flush
      >
        <Table
          label="Address sets"
          rows={view.sets}
          columns={SET_COLUMNS}
          rowKey={(it) => it.name}
          sortBy="Set"
          empty={<Empty icon={List} title="No address sets" />}
        />
      </Card>
      {own.length > 0 && (
        <Card title="VMs and nodes with their own rules" flush>
          <Table
            label="Own rules"
            rows={own}
            columns={OWN_COLUMNS}
            rowKey={(it) => it.scope}
            href={tabOf}
            sortBy="Name"
          />
        </Card>
      )}
    </>
  );
}

export function FirewallPage() {
  const resource = useFirewall();
  return (
    <>
      <PageHeader
        title="Firewall"
        description="The first rule that matches a new connection decides. These rules come before those of a VM or node."
      >
        {resource.data && <ActionBar actions={[createGroup(groupsOf(resource.data))]} />}
      </PageHeader>
      <Loaded from={resource}>{(view) => <Content view={view} />}</Loaded>
    </>
  );
}
