import { Cpu, HardDrive, MemoryStick, Network } from "lucide-preact";
import { url } from "../../api/client";
import type { Vm } from "../../api/schema";
import { Card, Facts, Stat } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Meter } from "../../components/status";
import { UsageGraphs } from "../../components/usage";
import { bytes, duration, percent, plural, rate } from "../../format";
import { ContainerCard } from "./container/card";
import { EventList, NodeLink } from "./parts";

function Current({ vm: { usage, cpus, memory_bytes } }: { vm: Vm }) {
  if (!usage) return null;
  return (
    <div class="grid small">
      <Stat label="CPU" icon={Cpu} value={percent(usage.cpu_milli, 1000 * cpus)} unit={`of ${plural(cpus, "vCPU")}`}>
        <Meter label="CPU" value={usage.cpu_milli} max={1000 * cpus} text="" />
      </Stat>
      <Stat label="Memory" icon={MemoryStick} value={bytes(usage.memory_used_bytes)} unit={`of ${bytes(memory_bytes)}`}>
        <Meter label="Memory" value={usage.memory_used_bytes} max={memory_bytes} text="" />
      </Stat>
      <Stat label="Disk" icon={HardDrive} value={rate(usage.disk_read_bytes_s + usage.disk_written_bytes_s)}>
        <span class="hint">
          {bytes(usage.disk_read_bytes)} read, {bytes(usage.disk_written_bytes)} written
        </span>
      </Stat>
      <Stat label="Network" icon={Network} value={rate(usage.network_received_bytes_s + usage.network_sent_bytes_s)}>
        <span class="hint">
          {bytes(usage.network_received_bytes)} in, {bytes(usage.network_sent_bytes)} out
        </span>
      </Stat>
    </div>
  );
}

function agentOf({ guest_agent: agent }: Vm) {
  if (!agent) return undefined;
  if (agent.answers) return "Answers";
  return agent.silent_ms === undefined ? "Not detected" : `Silent for ${duration(agent.silent_ms)}`;
}

/** The addresses that networks assigned, then those that the guest reports. */
const addressesOf = ({ nics, guest_agent: agent }: Vm) =>
  [...new Set([...nics.flatMap(({ ip, ip6 }) => [ip, ip6]), ...(agent?.addresses ?? [])])].filter(Boolean);

export function Summary({ vm }: { vm: Vm }) {
  const tags = vm.tags.map((tag) => (
    <a key={tag} class="tag" href={url`/vms?tag=${tag}`}>
      {tag}
    </a>
  ));
  const events = (
    <Card title="Recent events" flush>
      <EventList events={vm.events.slice(-6)} />
    </Card>
  );
  return (
    <>
      <Current vm={vm} />
      <div class="split">
        <div class="stack">
          {vm.description && (
            <Card title="Notes">
              <p class="vm-notes">{vm.description}</p>
            </Card>
          )}
          {vm.template ? (
            <Card title="Template">
              <p class="muted">A template never runs. Each clone of it is a new VM with its own copy of the disks.</p>
            </Card>
          ) : (
            <UsageGraphs
              path={url`/vms/${vm.name}/usage`}
              cpus={vm.cpus}
              memoryBytes={vm.memory_bytes}
              live={!!vm.usage}
            />
          )}
          {!vm.usage && events}
        </div>
        <div class="stack">
          {vm.container && <ContainerCard vm={vm} />}
          <Card title="Details">
            <Facts
              items={[
                ["Node", vm.node && <NodeLink node={vm.node} />],
                ["Status", vm.message && <Prose text={vm.message} />],
                ["Uptime", vm.usage && duration(1000 * Math.max(1, vm.usage.uptime_s))],
                ["Size", `${plural(vm.cpus, "vCPU")}, ${bytes(vm.memory_bytes)}`],
                ["ID", vm.vmid],
                ["Tags", tags.length > 0 && <span class="row wrap">{tags}</span>],
                ["HA", vm.ha ? "Restarts on another node if its node fails" : "Off"],
                ["Guest agent", !vm.container && agentOf(vm)],
                ["Addresses", addressesOf(vm).join(", ")],
                ["VMM", vm.old_vmm && "An older release. Choose Refresh VMM to renew it."],
              ]}
            />
          </Card>
          {vm.usage && events}
        </div>
      </div>
    </>
  );
}
