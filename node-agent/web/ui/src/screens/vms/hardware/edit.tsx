// Dialogs that change keys of a VM's document.

import { Pencil } from "lucide-preact";
import { action, type Action, type ActionSpec } from "../../../actions/action";
import { clusterctl, type Word } from "../../../actions/command";
import { api, ApiError, withQuery } from "../../../api/client";
import type { CommitResponse, Vm } from "../../../api/schema";
import { useDryRun } from "../../../components/editor";
import { ErrorNotice, Notice } from "../../../components/states";
import { isRefusal, Lines, useReport } from "../parts";
import { changesOf, mergePatch, nextDocumentUrl, setArguments, type Edits, type Spec } from "../spec";

/** A VM with the version of its document that is on the screen. A change fails if there is a newer one. */
export interface Subject {
  vm: Vm;
  spec: Spec;
  revision: number;
}

/** What a dry run says about a change: why it is refused, or when it takes effect. */
function Preview(props: {
  change: string | false;
  check: (signal: AbortSignal) => Promise<CommitResponse>;
  onRefused: (refused: boolean) => void;
}) {
  const { answer, error } = useDryRun(props.change, props.check);
  useReport(isRefusal(error), props.onRefused);
  const { effects = [], pending = "" } = answer ?? {};
  if (error instanceof ApiError && error.status === 412)
    return <Notice tone="danger">The VM has been changed meanwhile. Close this dialog and open it again.</Notice>;
  if (error instanceof ApiError && error.refusals.length > 0)
    return (
      <Notice tone="danger">
        <Lines lines={error.refusals.map(({ reason }) => reason)} />
      </Notice>
    );
  if (effects.length === 0 && !pending) return <ErrorNotice error={error} />;
  return (
    <Notice>
      <Lines lines={[...effects, pending]} />
    </Notice>
  );
}

type Shared = "label" | "title" | "submit" | "icon" | "when" | "description" | "confirm" | "wide" | "form" | "valid";

interface Editing<V extends object> extends Pick<ActionSpec<V, unknown>, Shared> {
  initial: V;
  edits: (values: V) => Edits;
  /** Edits that must not be in a command line, with the flag that asks for them instead. */
  secret?: (values: V) => false | { flag: Word; edits: () => Promise<Edits> };
}

export function edit<V extends object>({ vm, spec, revision }: Subject, editing: Editing<V>): Action {
  const write = (edits: Edits, dry_run: boolean, signal?: AbortSignal) =>
    api.patch<CommitResponse>(withQuery(nextDocumentUrl(vm.name), { dry_run }), mergePatch(spec, edits), {
      revision,
      signal,
    });
  const ready = (values: V) =>
    (editing.valid?.(values) ?? true) &&
    (changesOf(spec, editing.edits(values)).length > 0 || !!editing.secret?.(values));

  return action<V & { refused?: boolean }>({
    submit: "Save",
    icon: Pencil,
    ...editing,
    needs: "Config.Commit",
    vm,
    form: (form) => {
      const edits = editing.edits(form.values);
      return (
        <>
          {editing.form?.(form)}
          <Preview
            change={ready(form.values) && JSON.stringify(edits)}
            check={(signal) => write(edits, true, signal)}
            onRefused={(refused) => form.set({ refused } as Partial<V & { refused?: boolean }>)}
          />
        </>
      );
    },
    valid: (values) => ready(values) && !values.refused,
    command: (values) => {
      const secret = editing.secret?.(values);
      const flags = [secret && secret.flag, (vm.phase !== "stopped" || vm.pending.length > 0) && "--pending"];
      return clusterctl("vm", "set", vm.name, setArguments(spec, editing.edits(values)), flags);
    },
    run: async (values) => {
      const secret = editing.secret?.(values);
      return write({ ...editing.edits(values), ...(secret && (await secret.edits())) }, false);
    },
  });
}
