import { FilePen } from "lucide-preact";
import { useContext, useEffect, useLayoutEffect, useState } from "preact/hooks";
import { action, type Action } from "../actions/action";
import { clusterctl } from "../actions/command";
import { api, ApiError, url, withQuery } from "../api/client";
import type { CommitResponse, Document, DocumentList } from "../api/schema";
import { classes } from "../format";
import { documentIn, listingOf } from "../live/documents";
import type { Need, VmRef } from "../session";
import { Diff } from "./diff";
import { Segmented, Submitting, type Bound, type Form } from "./form";
import { ErrorNotice, Loading, Notice } from "./states";

/** A text area with line numbers. `wrongLines` count from 1. */
export function TomlEditor({
  label,
  value,
  onChange,
  wrongLines = [],
}: Bound<string> & { label: string; wrongLines?: number[] }) {
  const rows = Math.max(12, value.split("\n").length + 1);
  return (
    <div class="editor">
      <div class="editor-lines" aria-hidden="true">
        {Array.from({ length: rows }, (_, index) => (
          <div key={index} class={classes(wrongLines.includes(index + 1) && "wrong")}>
            {index + 1}
          </div>
        ))}
      </div>
      <textarea
        aria-label={label}
        aria-invalid={wrongLines.length > 0}
        rows={rows}
        wrap="off"
        spellcheck={false}
        autocapitalize="off"
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </div>
  );
}

const TYPING_PAUSE_MS = 600;

/** Runs `check` when `key` has stopped changing. Gives nothing until the answer for the current key is there. */
export function useDryRun<T>(
  key: string | false,
  check: (signal: AbortSignal) => Promise<T>,
): { answer?: T; error?: unknown } {
  const [outcome, setOutcome] = useState<{ key: string; answer?: T; error?: unknown }>();
  // During the real request, a check would report a conflict with that request's own change.
  const submitting = useContext(Submitting);
  useLayoutEffect(() => {
    if (outcome?.key === key) return;
    // A key that returns later is checked again.
    setOutcome(undefined);
    if (key === false || submitting) return;
    const stop = new AbortController();
    const keep = (result: { answer?: T; error?: unknown }) => {
      if (!stop.signal.aborted) setOutcome({ key, ...result });
    };
    const timer = setTimeout(() => {
      check(stop.signal).then(
        (answer) => keep({ answer }),
        (error: unknown) => keep({ error }),
      );
    }, TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [key, submitting]);
  return outcome?.key === key ? outcome : {};
}

interface Draft {
  text: string;
  /** The version that the edit began with; revision 0 if there was no file. */
  base?: { text: string; revision: number };
}

const urlOf = (path: string, query: { pending?: boolean; dry_run?: boolean }) =>
  withQuery(url`/documents/${path}`, query);

function DraftFields(props: { path: string; template?: string; pending?: boolean; form: Form<Draft> }) {
  const { path, template, pending, form } = props;
  const { text, base } = form.values;
  const [view, setView] = useState<"Edit" | "Changes">("Edit");
  const [unread, setUnread] = useState<unknown>();
  // Not a resource: the edit must begin with the current version, and must not change under the user's hands.
  useEffect(() => {
    const read = pending
      ? api.get<Document>(urlOf(path, { pending }))
      : api.get<DocumentList>(listingOf(path)).then((list) => documentIn(list, path));
    read.then((base) => {
      form.set({ text: base.revision > 0 ? base.text : (template ?? ""), base });
    }, setUnread);
  }, [path]);

  const { answer, error } = useDryRun(!!base && text !== base.text && text, (signal) =>
    api.put<CommitResponse>(urlOf(path, { pending, dry_run: true }), { text }, { signal, revision: base?.revision }),
  );
  if (!base) return unread ? <ErrorNotice error={unread} /> : <Loading />;
  const refusals = error instanceof ApiError ? error.refusals : [];
  return (
    <>
      <Segmented label="View" options={["Edit", "Changes"]} value={view} onChange={setView} />
      {view === "Edit" ? (
        <TomlEditor
          label={path}
          {...form.bind("text")}
          wrongLines={refusals.filter((refusal) => refusal.path === path).map(({ line }) => line)}
        />
      ) : (
        <Diff before={base.text} after={text} />
      )}
      {refusals.map(({ line, reason }) => (
        <Notice key={reason} tone="danger" title={line ? `Line ${line}` : undefined}>
          {reason}
        </Notice>
      ))}
      {refusals.length === 0 && <ErrorNotice error={error} />}
      {answer && (
        <Notice tone="ok" title="The document is valid">
          {[...answer.effects, answer.pending].map((effect) => (
            <p key={effect}>{effect}</p>
          ))}
        </Notice>
      )}
    </>
  );
}

/** Edits a document as TOML, with a dry run while typing. Saving fails if somebody else has changed it since. */
export function editDocument(
  path: string,
  options: { needs: Need; vm?: VmRef; label?: string; template?: string; pending?: boolean },
): Action {
  const { pending, vm } = options;
  return action<Draft>({
    label: options.label ?? "Edit TOML",
    title: `Edit ${path}`,
    submit: "Save",
    icon: FilePen,
    needs: options.needs,
    vm,
    wide: true,
    initial: { text: "" },
    form: (form) => <DraftFields path={path} template={options.template} pending={pending} form={form} />,
    valid: ({ text, base }) => !!base && text !== base.text,
    command: () => clusterctl(pending && vm ? ["vm", "edit", vm.name, "--pending"] : ["config", "edit", path]),
    run: ({ text, base }) => api.put(urlOf(path, { pending }), { text }, { revision: base?.revision }),
  });
}
