import { clusterctl, option, withInput } from "../../../actions/command";
import { api, ApiError } from "../../../api/client";
import type { CreateVmResponse } from "../../../api/schema";
import { TomlEditor, useDryRun } from "../../../components/editor";
import { CheckField, useForm } from "../../../components/form";
import { Card } from "../../../components/layout";
import { NodeField } from "../migrate";
import { Columns } from "../parts";
import { CreateForm, FileField } from "./form";

const EXAMPLE = `name = "example"
cpus = 2
memory = "2GiB"

# [[disks]]
# image = "POOL/example.raw"
# size = "20GiB"

# [[nics]]
# network = "NETWORK"
`;

export function FromDocument() {
  const form = useForm({ document: EXAMPLE, node: "", start: false });
  const { document, node, start } = form.values;
  const missing = (!document.trim() || document === EXAMPLE) && "Edit the example, or open a file.";
  const { answer, error } = useDryRun(!missing && JSON.stringify([document, node]), (signal) =>
    api.post<CreateVmResponse>("/vms", { document, node, dry_run: true }, { signal }),
  );
  return (
    <CreateForm
      missing={missing}
      check={{ answer: answer && "", error }}
      amounts={answer?.vm}
      command={withInput(clusterctl("vm", "create", "-", option("--node", node), start && "--start"), document)}
      options={<CheckField label="Start the VM" {...form.bind("start")} />}
      create={async ({ signal }) => {
        const created = await api.post<CreateVmResponse>("/vms", form.values, { signal });
        return { name: created.vm?.name ?? "", startTask: created.task_id, warnings: created.warnings };
      }}
    >
      <Card title="Document" description="“clusterctl config explain vm” lists all keys.">
        <TomlEditor
          label="VM document"
          wrongLines={error instanceof ApiError ? error.refusals.map(({ line }) => line) : []}
          {...form.bind("document")}
        />
        <Columns>
          <FileField
            label="Open a file"
            onChange={([file]) => void file?.text().then(form.bind("document").onChange)}
          />
          <NodeField label="Node" {...form.bind("node")} />
        </Columns>
      </Card>
    </CreateForm>
  );
}
