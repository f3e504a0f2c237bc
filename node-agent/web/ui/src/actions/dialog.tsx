import { SquareTerminal } from "lucide-preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Button } from "../components/button";
import { CodeBlock } from "../components/code";
import { Dialog } from "../components/dialog";
import { Submitting, TextField, useForm, type Form } from "../components/form";
import { ErrorNotice, Notice } from "../components/states";
import { TaskLog } from "../components/task";
import { reloadAll } from "../live/resource";
import type { ActionSpec } from "./action";
import { runInBackground, taskIdOf } from "./outcome";

/** The equivalent clusterctl command. */
export function Command({ text }: { text: string }) {
  return (
    <div class="field">
      <div class="row hint">
        <SquareTerminal />
        Equivalent command
      </div>
      <CodeBlock text={text} copyLabel="Copy command" />
    </div>
  );
}

/** The end of a long form is out of sight, so the error scrolls into view. */
function Refusal({ error }: { error: unknown }) {
  const ref = useRef<HTMLDivElement>(null);
  useEffect(() => {
    ref.current?.scrollIntoView({ block: "center" });
  }, [error]);
  return (
    <div ref={ref}>
      <ErrorNotice error={error} />
    </div>
  );
}

function Fields<V extends object, R>({ spec, form }: { spec: ActionSpec<V, R>; form: Form<V> }) {
  return <>{spec.form?.(form)}</>;
}

export function ActionDialog<V extends object, R>({
  spec,
  title,
  initial,
  onClose,
}: {
  spec: ActionSpec<V, R>;
  title: string;
  initial: V;
  onClose: () => void;
}) {
  const form = useForm(initial);
  const [typedName, setTypedName] = useState("");
  const [state, setState] = useState<{ busy?: boolean; error?: unknown; answered?: { answer: R } }>({});
  const closed = useMemo(() => new AbortController(), []);
  useEffect(() => () => closed.abort(), []);

  const command = spec.command(form.values);
  const ready = (spec.valid?.(form.values) ?? true) && (!spec.confirmName || typedName === spec.confirmName);

  const submit = async () => {
    if (!ready || state.busy || state.answered) return;
    setState({ busy: true });
    const request = spec.run(form.values, closed.signal);
    const done = (answer: R) => spec.done?.(answer, form.values);
    try {
      const answer = await request;
      if (!closed.signal.aborted) {
        if (spec.result || (spec.follow && taskIdOf(answer))) setState({ answered: { answer } });
        else onClose();
      }
      if (spec.result && !taskIdOf(answer)) {
        done(answer);
        reloadAll();
        return;
      }
    } catch (error) {
      setState({ error });
      if (!closed.signal.aborted) return;
    }
    await runInBackground(title, command, request, done);
  };

  if (state.answered) {
    const taskId = taskIdOf(state.answered.answer);
    return (
      <Dialog
        key="answer"
        title={title}
        wide={spec.wide}
        onClose={onClose}
        footer={<Button onClick={onClose}>Close</Button>}
      >
        {spec.result?.(state.answered.answer, form.values)}
        {taskId && <TaskLog id={taskId} />}
        <Command text={command} />
      </Dialog>
    );
  }
  return (
    <Dialog
      title={title}
      wide={spec.wide}
      onClose={onClose}
      onSubmit={() => void submit()}
      footer={
        <>
          <Button onClick={onClose}>{spec.label.startsWith("Cancel") ? "Go back" : "Cancel"}</Button>
          <Button submit variant={spec.confirm ? "danger" : "primary"} disabled={!ready} busy={state.busy}>
            {spec.submit ?? spec.label}
          </Button>
        </>
      }
    >
      {spec.description && <div class="muted">{spec.description}</div>}
      {spec.confirm && <Notice tone="warn">{spec.confirm}</Notice>}
      <Submitting.Provider value={!!state.busy}>
        <Fields spec={spec} form={form} />
      </Submitting.Provider>
      {spec.confirmName && (
        <TextField label={`Type ${spec.confirmName} to confirm`} value={typedName} onChange={setTypedName} />
      )}
      {!!state.error && <Refusal error={state.error} />}
      {command && <Command text={command} />}
    </Dialog>
  );
}
