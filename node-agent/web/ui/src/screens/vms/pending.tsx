import { Undo2 } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { ActionBar, ActionButton } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { Vm } from "../../api/schema";
import { Card } from "../../components/layout";
import { Table } from "../../components/table";

const revert = (vm: Vm, key?: string) =>
  action({
    label: key ? "Revert" : "Revert all",
    title: `Revert ${key ?? "the pending changes"} of ${vm.name}`,
    icon: Undo2,
    needs: "Vms.RevertPending",
    vm,
    command: () => clusterctl("vm", "revert", vm.name, key),
    run: () => api.post(url`/vms/${vm.name}/revert`, { keys: key ? [key] : [] }),
  });

const shown = (value: string) => (value ? <code>{value}</code> : <span class="muted">Not set</span>);

export function PendingChanges({ vm }: { vm: Vm }) {
  if (vm.pending.length === 0) return null;
  return (
    <Card
      flush
      title="Pending changes"
      description="They take effect at the VM's next start or reboot. The settings below include them."
      actions={<ActionBar actions={[revert(vm)]} />}
    >
      <Table
        label="Pending changes"
        rows={vm.pending}
        rowKey={({ key }) => key}
        columns={[
          { title: "Setting", cell: ({ key }) => key },
          { title: "Current", wrap: true, cell: ({ current }) => shown(current) },
          { title: "Pending", wrap: true, cell: ({ pending }) => shown(pending) },
          {
            title: "Actions",
            hideTitle: true,
            right: true,
            cell: ({ key }) => <ActionButton small action={revert(vm, key)} />,
          },
        ]}
      />
    </Card>
  );
}
