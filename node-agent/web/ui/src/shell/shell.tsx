import { Bug, Compass, Lock } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { actionDialog } from "../actions/action";
import { messageOf } from "../api/client";
import { Button } from "../components/button";
import { Modal } from "../components/dialog";
import { PageHeader } from "../components/layout";
import { Empty, Notice } from "../components/states";
import { Toasts } from "../components/toast";
import { connected, followNotices } from "../live/connection";
import { currentPath, match } from "../router";
import { isAllowed, ROUTES } from "../screens";
import { readOnly, useLiveSession } from "../session";
import { Palette } from "./palette";
import { Sidebar } from "./sidebar";
import { Topbar } from "./topbar";

function Banner() {
  useLiveSession();
  if (!connected.value) {
    return (
      <Notice tone="warn" title="This node does not answer">
        You see the last known state. The page keeps trying to reconnect. Every other node serves the same UI.
      </Notice>
    );
  }
  return readOnly.value ? (
    <Notice tone="warn" title="The cluster has no quorum">
      You see what this node last knew. Nothing can be changed until most voters are back.
    </Notice>
  ) : null;
}

/** Keeps the shell usable when a screen throws. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((thrown) => reportError(thrown)) as [unknown, () => void];
  useEffect(reset, [currentPath.value]);
  if (!error) return <>{children}</>;
  return (
    <Empty
      icon={Bug}
      tone="danger"
      title="This page failed"
      action={<Button onClick={() => location.reload()}>Reload</Button>}
    >
      {messageOf(error)}
    </Empty>
  );
}

function currentScreen(): { content: ComponentChildren; bare?: boolean } {
  const home = <Button href="/">Go to the overview</Button>;
  for (const route of ROUTES) {
    const params = match(route.path, currentPath.value);
    if (!params) continue;
    if (isAllowed(route)) return { content: route.render(params), bare: route.bare };
    return {
      content: (
        <>
          <PageHeader title="No access" />
          <Empty icon={Lock} title="Your role does not allow this page" action={home} />
        </>
      ),
    };
  }
  return {
    content: (
      <>
        <PageHeader title="Page not found" />
        <Empty icon={Compass} title="There is nothing at this address" action={home} />
      </>
    ),
  };
}

const OpenDialog = () => <>{actionDialog.value}</>;

/** Ctrl-K opens the palette, and `/` focuses the page's filter. */
function useShortcuts(openPalette: () => void) {
  useLayoutEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      const within = (selector: string) => event.target instanceof Element && event.target.closest(selector);
      // In a console, Ctrl-K belongs to the guest.
      if (event.defaultPrevented || within("dialog, .xterm")) return;
      const filter = document.querySelector<HTMLElement>("main input[type=search]");
      if (event.key === "k" && (event.ctrlKey || event.metaKey)) openPalette();
      else if (event.key !== "/" || within("input, textarea, select")) return;
      else if (filter) filter.focus();
      else openPalette();
      event.preventDefault();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}

export function Shell() {
  const [overlay, setOverlay] = useState<"palette" | "navigation">();
  const main = useRef<HTMLElement>(null);
  const close = () => setOverlay(undefined);
  useEffect(followNotices, []);
  useEffect(() => () => void (actionDialog.value = undefined), []);
  // Before the paint: later, it would close a palette that was opened on the new page.
  useLayoutEffect(close, [currentPath.value]);
  useShortcuts(() => setOverlay("palette"));

  const { content, bare } = currentScreen();
  return (
    <>
      {bare ? (
        <main>
          <Banner />
          <Boundary>{content}</Boundary>
        </main>
      ) : (
        <div class="shell">
          <Button class="skip" onClick={() => main.current?.focus()}>
            Skip to content
          </Button>
          <Sidebar />
          <div>
            <Topbar onNavigation={() => setOverlay("navigation")} onSearch={() => setOverlay("palette")} />
            <main ref={main} class="page stack" tabIndex={-1}>
              <Banner />
              <Boundary>{content}</Boundary>
            </main>
          </div>
        </div>
      )}
      {overlay === "palette" && <Palette onClose={close} />}
      {overlay === "navigation" && (
        <Modal label="Navigation" class="drawer" light onClose={close}>
          <Sidebar />
        </Modal>
      )}
      <OpenDialog />
      <Toasts />
    </>
  );
}
