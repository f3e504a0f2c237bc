import { Power } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { api } from "../../api/client";
import type { ClusterShutdownPlan } from "../../api/schema";
import { SelectField } from "../../components/form";
import { someOf } from "../../format";
import { useResource } from "../../live/resource";

const LIMITS_MS = { "2min": 120_000, "5min": 300_000, "15min": 900_000 };

function Steps() {
  const plan = useResource<ClusterShutdownPlan>("/cluster/shutdown").data;
  if (!plan) return null;
  return (
    <ol class="steps">
      {plan.stages.map(({ vms }) => (
        <li key={vms[0]}>Shut down {someOf(vms, 6)}.</li>
      ))}
      <li>Power off {someOf(plan.nodes, 6)}.</li>
    </ol>
  );
}

export const shutDownCluster = (cluster: string) =>
  action<{ limit: keyof typeof LIMITS_MS }>({
    label: "Shut down cluster",
    icon: Power,
    needs: "ClusterShutdown.Start",
    when: cluster !== "",
    description: "The VMs that run now start again at power-on.",
    confirm: "This cannot be cancelled, and you cannot switch the nodes on from here.",
    confirmName: cluster,
    initial: { limit: "5min" },
    form: (form) => (
      <>
        <Steps />
        <SelectField
          label="Power off at the latest after"
          options={[
            { value: "2min", label: "2 minutes" },
            { value: "5min", label: "5 minutes" },
            { value: "15min", label: "15 minutes" },
          ]}
          {...form.bind("limit")}
        />
      </>
    ),
    follow: true,
    command: ({ limit }) => clusterctl("cluster", "shutdown", "--limit", limit),
    run: ({ limit }) => api.post("/cluster/shutdown", { cluster, limit_ms: LIMITS_MS[limit] }),
  });
