import { SearchCheck } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { api, withQuery } from "../../api/client";
import type { FirewallExplanation } from "../../api/schema";
import { NumberField, SelectField, TextField } from "../../components/form";
import { Notice } from "../../components/states";
import { DIRECTIONS, hasPorts, PROTOCOLS } from "./actions";
import type { Scope } from "./scope";

const BLANK = { direction: "in", protocol: "tcp", port: NaN, source: "", destination: "" };

const packetOf = ({ direction, protocol, port, source, destination }: typeof BLANK) => ({
  direction,
  protocol,
  port: (hasPorts(protocol) && port) || undefined,
  source: source.trim(),
  destination: destination.trim(),
});

export const explain = (scope: Scope) =>
  action<typeof BLANK, FirewallExplanation>({
    label: "Explain",
    title: `Explain a connection of ${scope.title}`,
    icon: SearchCheck,
    needs: "Firewall.Explain",
    vm: scope.rights.vm,
    readsOnly: true,
    description: "Shows whether a new connection would pass, and by which rule. No packet is sent.",
    initial: BLANK,
    form: (form) => {
      const { direction, protocol } = form.values;
      const address = (own: boolean) => ({ required: !own, placeholder: own ? `That of ${scope.name}` : "" });
      return (
        <div class="grid pairs">
          <SelectField label="Direction" options={DIRECTIONS} {...form.bind("direction")} />
          <SelectField label="Protocol" options={PROTOCOLS} {...form.bind("protocol")} />
          <TextField label="Source address" {...address(direction === "out")} {...form.bind("source")} />
          <TextField label="Destination address" {...address(direction === "in")} {...form.bind("destination")} />
          {hasPorts(protocol) && <NumberField label="Port" required min={1} max={65535} {...form.bind("port")} />}
        </div>
      );
    },
    command: (values) => {
      const { direction, ...options } = packetOf(values);
      const flags = Object.entries(options).map(([name, value]) => option(`--${name}`, value));
      return clusterctl("firewall", "explain", scope.words, direction, flags);
    },
    run: (values) => api.get(withQuery("/firewall/explain", { scope: scope.id, ...packetOf(values) })),
    result: ({ accepted, source, destination, decisions }) => (
      <Notice
        tone={accepted ? "ok" : "warn"}
        title={`${accepted ? "Accepted" : "Blocked"}: ${source} to ${destination}`}
      >
        {decisions.map(({ subject, direction, text }) => (
          <p key={`${subject} ${direction}`}>{text}</p>
        ))}
      </Notice>
    ),
  });
