// Why a VM is where it is, and where else it could run.

import { Eye, EyeOff } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { Command } from "../../actions/dialog";
import { url } from "../../api/client";
import type { Explanation, Place, Vm } from "../../api/schema";
import { Card, Facts } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Loaded, Notice } from "../../components/states";
import { Badge, Time } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { capitalize, plural } from "../../format";
import { useResource } from "../../live/resource";
import { editHa } from "./hardware/settings";
import { post } from "./lifecycle";
import { EventList, Lines, MemoryMeter, NodeLink } from "./parts";
import { useDocument } from "./spec";

const MOBILITY: Record<string, string | undefined> = {
  live: "It can move while it runs",
  cold: "It has to be stopped to move",
  bound: "It has files that only its node has",
};

function verdict(place: Place, best: boolean) {
  const notes = [
    place.denied,
    place.weight > 0 && `a rule prefers it, with weight ${place.weight}`,
    place.together > 0 && `has ${plural(place.together, "VM")} to stay with`,
    place.apart > 0 && `has ${plural(place.apart, "VM")} to stay away from`,
  ].filter(Boolean);
  const other = place.denied ? <Badge tone="warn">Excluded</Badge> : <Badge>{best ? "Next choice" : "Possible"}</Badge>;
  return (
    <div class="row wrap">
      {place.here ? <Badge tone={place.denied ? "warn" : "ok"}>Current node</Badge> : other}
      <span class="muted">
        <Prose text={capitalize(notes.join("; "))} />
      </span>
    </div>
  );
}

function columns(places: Place[]): Column<Place>[] {
  const best = places.find((place) => !place.here && !place.denied);
  const load: Column<Place>[] = [
    { title: "VMs", right: true, wideOnly: true, cell: (place) => place.vms },
    { title: "vCPUs", right: true, wideOnly: true, cell: (place) => place.cpus },
    { title: "CPUs", right: true, wideOnly: true, cell: (place) => place.cpus_total },
    {
      title: "Memory reserved",
      width: "26%",
      wideOnly: true,
      cell: ({ memory_bytes: used, memory_total_bytes: all }) => <MemoryMeter used={used} all={all} />,
    },
  ];
  return [
    { title: "Node", cell: (place) => <NodeLink node={place.node} /> },
    { title: "Verdict", wrap: true, cell: (place) => verdict(place, place === best) },
    ...(places.some((place) => place.cpus_total > 0) ? load : []),
  ];
}

const attention = (vm: Vm, ignored: boolean) =>
  action({
    label: ignored ? "Manage again" : "Ignore",
    title: ignored ? `Let HA manage ${vm.name} again` : `Make HA ignore ${vm.name}`,
    icon: ignored ? Eye : EyeOff,
    needs: ignored ? "Ha.Manage" : "Ha.Ignore",
    vm,
    when: vm.ha,
    description: ignored
      ? "HA adopts the VM's current state: a running VM is kept running."
      : "HA does not start, move or stop the VM. If it exits or its node fails, it stays off.",
    command: () => clusterctl("ha", ignored ? "manage" : "ignore", vm.name),
    run: () => post(vm.name, ignored ? "manage" : "ignore"),
  });

function Outlook({ vm, why }: { vm: Vm; why: Explanation }) {
  const next = why.places.find((place) => !place.here && !place.denied)?.node;
  const ignoredBy = why.resource?.ignored_by;
  if (!why.ha)
    return <Notice tone="neutral">HA is off. If its node fails, the VM stays down until the node is back.</Notice>;
  if (ignoredBy) return <Notice tone="warn">HA ignores this VM, at the request of {ignoredBy}.</Notice>;
  if (vm.phase !== "started") return null;
  return next ? (
    <Notice tone="ok">
      If {vm.node} fails, the best node for a restart is now {next}.
    </Notice>
  ) : (
    <Notice tone="warn">If {vm.node} fails, no other node can take this VM.</Notice>
  );
}

export function Placement({ vm }: { vm: Vm }) {
  const stored = useDocument(vm.name).data;
  const settings = stored?.value ? [editHa({ vm, spec: stored.value, revision: stored.revision }, "Settings")] : [];
  return (
    <Loaded from={useResource<Explanation>(url`/vms/${vm.name}/explain`, { everyMs: 10_000 })}>
      {(why) => (
        <>
          <Outlook vm={vm} why={why} />
          <Card title="Where it can run" description="The best nodes come first." flush>
            <Table label="Nodes" rows={why.places} columns={columns(why.places)} rowKey={(place) => place.node} />
          </Card>
          <div class="split">
            <Card title="What happened, and why" flush>
              <EventList events={why.events} />
            </Card>
            <Card
              title="Placement"
              actions={<ActionBar actions={[...settings, attention(vm, !!why.resource?.ignored_by)]} />}
            >
              <Facts
                items={[
                  ["Should be", capitalize(why.resource?.requested ?? "")],
                  ["Reason", why.resource?.reason && <Prose text={why.resource.reason} />],
                  ["Mobility", MOBILITY[why.mobility] ?? why.mobility],
                  ["Rules", why.rules.length > 0 ? <Lines lines={why.rules} /> : "None"],
                  ["Returns to", why.home],
                  ["Priority", why.ha && why.priority],
                  ["Starts after", why.after.join(", ")],
                  [
                    "Retries",
                    why.ha && `${why.max_restarts} here, then on ${plural(why.max_relocations, "other node")}`,
                  ],
                  ["Failed starts", why.start_failures > 0 && why.start_failures],
                  ["Next try", why.retry_at_unix_ms && <Time unixMs={why.retry_at_unix_ms} />],
                ]}
              />
              <Command text={clusterctl("ha", "explain", vm.name)} />
            </Card>
          </div>
        </>
      )}
    </Loaded>
  );
}
