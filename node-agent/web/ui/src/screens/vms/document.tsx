import { ActionBar } from "../../actions/controls";
import type { Vm } from "../../api/schema";
import { CodeBlock } from "../../components/code";
import { editDocument } from "../../components/editor";
import { Card } from "../../components/layout";
import { Loaded } from "../../components/states";
import { documentPath, useDocument } from "./spec";

export function DocumentTab({ vm }: { vm: Vm }) {
  const resource = useDocument(vm.name);
  const path = documentPath(vm.name);
  return (
    <Card
      title={path}
      description={resource.data && `Revision ${resource.data.revision}. Every setting of the VM is in this file.`}
      actions={<ActionBar actions={[editDocument(path, { needs: "Config.Commit", vm, pending: true })]} />}
    >
      <Loaded from={resource}>
        {({ text }) => (
          <div class="vm-document">
            <CodeBlock text={text} copyLabel="Copy document" />
          </div>
        )}
      </Loaded>
    </Card>
  );
}
