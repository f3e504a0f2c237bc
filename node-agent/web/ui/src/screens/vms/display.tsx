import { ClipboardPaste, Keyboard, Maximize } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { action } from "../../actions/action";
import { clusterctl, option } from "../../actions/command";
import { ActionButton } from "../../actions/controls";
import { api, url } from "../../api/client";
import type { Vm } from "../../api/schema";
import { Button } from "../../components/button";
import { CheckField, SelectField, TextField } from "../../components/form";
import { Empty, Notice } from "../../components/states";
import { Status } from "../../components/status";
import { can } from "../../session";
import { KEYBOARDS } from "./keyboards";
import type { Viewer, ViewerState } from "./viewer";

const LABELS = { connecting: "Connecting…", connected: "Connected", reconnecting: "Reconnecting…" };

const LAYOUTS = [{ value: "", label: "As in the VM's options" }, ...KEYBOARDS];

const pasteText = (vm: Vm) =>
  action({
    label: "Paste text…",
    title: `Type text into ${vm.name}`,
    submit: "Type",
    icon: ClipboardPaste,
    needs: "Displays.SendKeys",
    vm,
    description: "The text is typed on the VM's keyboard, with up to 4096 keys.",
    initial: { text: "", keyboard: "" },
    form: (form) => (
      <>
        <TextField label="Text" rows={5} mono required {...form.bind("text")} />
        <SelectField label="Keyboard layout of the guest" options={LAYOUTS} {...form.bind("keyboard")} />
      </>
    ),
    // The text may be a password.
    command: ({ keyboard }) =>
      clusterctl("vm", "send-keys", vm.name, option("--keyboard", keyboard), "--text-file", "-"),
    run: (values, signal) => api.post(url`/vms/${vm.name}/send-keys`, values, { signal }),
  });

function Display({ vm }: { vm: Vm }) {
  const frame = useRef<HTMLDivElement>(null);
  const host = useRef<HTMLDivElement>(null);
  const [viewer, setViewer] = useState<Viewer>();
  const [{ link, problem }, setState] = useState<ViewerState>({ link: "connecting" });
  const [scaled, setScaled] = useState(true);

  const runs = ["started", "migrating", "stopping"].includes(vm.phase);
  useEffect(() => {
    if (!runs) return;
    let made: Viewer | undefined;
    let wanted = true;
    const leave = () => frame.current?.querySelector<HTMLElement>("button:enabled")?.focus();
    import("./viewer").then(
      ({ Viewer }) => {
        if (wanted && host.current) setViewer((made = new Viewer(host.current, vm.name, { state: setState, leave })));
      },
      () => setState({ link: "connecting", problem: "The viewer could not be loaded. Reload the page." }),
    );
    return () => {
      wanted = false;
      made?.close();
      setViewer(undefined);
      setState({ link: "connecting" });
    };
  }, [runs, vm.name]);
  useEffect(() => (runs ? viewer?.follow(vm.node) : undefined), [viewer, vm]);
  useEffect(() => viewer?.scale(scaled), [viewer, scaled]);

  const connected = runs && link === "connected";
  const toggleFullScreen = async () => {
    await (document.fullscreenElement ? document.exitFullscreen() : frame.current?.requestFullscreen());
    viewer?.focus();
  };
  return (
    <div ref={frame} class="stack tight vm-console vm-display">
      <div class="row wrap">
        <span class="grow nowrap vm-line" role="status">
          <Status
            state={connected ? "ok" : runs ? "starting" : "stopped"}
            label={runs ? LABELS[link] : "Not running"}
          />
        </span>
        <CheckField label="Scale to fit" value={scaled} onChange={setScaled} />
        {connected && <ActionButton action={pasteText(vm)} />}
        <Button icon={Keyboard} disabled={!connected} onClick={() => viewer?.pressCtrlAltDel()}>
          Ctrl-Alt-Del
        </Button>
        {document.fullscreenEnabled && (
          <Button icon={Maximize} onClick={() => void toggleFullScreen()}>
            Full screen
          </Button>
        )}
      </div>
      {problem && <Notice tone="warn">{problem}</Notice>}
      <div class="vm-screen">
        <div ref={host} role="group" aria-label={`Display of ${vm.name}`} />
        {!runs && <p>The display connects when the VM runs.</p>}
      </div>
      <p class="hint wide-only">
        <kbd>Ctrl-]</kbd> leaves the display. For your own VNC viewer: <code>{clusterctl("vm", "vnc", vm.name)}</code>
      </p>
    </div>
  );
}

export const showsDisplay = (vm: Vm) => vm.display && !vm.template && can("Displays.ConnectDisplay", vm);

export function DisplayTab({ vm }: { vm: Vm }) {
  if (showsDisplay(vm)) return <Display vm={vm} />;
  if (vm.display && !vm.template) return <Empty title="Your role does not allow this display" />;
  return <Empty title="This VM has no display">A display needs the Q35 machine. See the Hardware tab.</Empty>;
}
