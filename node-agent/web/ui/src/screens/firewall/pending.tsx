// Node rules that await confirmation.

import { Check, Undo2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar } from "../../actions/controls";
import { api } from "../../api/client";
import type { FirewallPending } from "../../api/schema";
import { Notice } from "../../components/states";

/**
 * The page's open connections pass any rule, so they prove nothing. Browsers keep requests without credentials on
 * connections of their own, which makes this one open a new connection.
 */
async function connectAgain() {
  try {
    await fetch("/favicon.svg", { credentials: "omit", cache: "no-store", signal: AbortSignal.timeout(5000) });
  } catch {
    throw new Error("The rules block new connections from this browser to the node, so they were not confirmed.");
  }
}

const confirmRules = ({ revision }: FirewallPending) =>
  action({
    label: "Confirm",
    title: "Confirm the node rules",
    icon: Check,
    needs: "Firewall.Confirm",
    command: () => clusterctl("firewall", "confirm"),
    run: async () => {
      await connectAgain();
      return api.post("/firewall/confirm", { revision });
    },
  });

const rollBack = ({ revision }: FirewallPending) =>
  action({
    label: "Roll back",
    title: "Roll back the node rules",
    icon: Undo2,
    needs: "Firewall.Rollback",
    command: () => clusterctl("firewall", "rollback"),
    run: () => api.post("/firewall/rollback", { revision }),
  });

export function Pending({ pending }: { pending: FirewallPending }) {
  return (
    <Notice tone="warn" title="Node rules await confirmation">
      <div class="stack tight">
        <p>They are rolled back in {pending.seconds_left} s. Check that you can still log in to the nodes.</p>
        <div class="row wrap">
          <ActionBar actions={[confirmRules(pending), rollBack(pending)]} />
        </div>
      </div>
    </Notice>
  );
}
