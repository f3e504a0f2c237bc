// noVNC on a VM's display. This module is loaded on demand.

import RFB from "@novnc/novnc";
import { ApiError, url } from "../../api/client";
import { openSocket } from "../../api/streams";

const CONTROL_KEYS = { ControlLeft: 0xffe3, ControlRight: 0xffe4 };

export interface ViewerState {
  link: "connecting" | "connected" | "reconnecting";
  /** Why the last attempt to connect failed. */
  problem?: string;
}

/** Stays connected to the VM, also across a migration, until it is closed. */
export class Viewer {
  private rfb?: RFB;
  private session = new AbortController();
  private retry?: number;
  private failures = 0;
  private scaled = true;
  private takesFocus = true;
  private node?: string;
  /** The connection is newer than the last reading of the VM. */
  private fresh = true;

  constructor(
    private readonly host: HTMLElement,
    private readonly vm: string,
    private readonly on: { state: (state: ViewerState) => void; leave: () => void },
  ) {
    this.connect();
  }

  private connect() {
    const { signal } = (this.session = new AbortController());
    const socket = openSocket(url`/vms/${this.vm}/display`);
    const rfb = (this.rfb = new RFB(this.host, socket));
    this.fresh = true;
    rfb.background = "none";
    rfb.scaleViewport = this.scaled;
    rfb.showDotCursor = true;
    const canvas = this.host.querySelector("canvas");
    if (canvas) canvas.tabIndex = 0;

    let problem: string | undefined;
    const received = ({ data }: MessageEvent<unknown>) => {
      if (typeof data !== "string") return;
      problem = ApiError.from((JSON.parse(data) as { problem?: unknown }).problem).message;
    };
    const connected = () => {
      this.failures = 0;
      this.on.state({ link: "connected" });
      // The old canvas had the focus, unless the user has moved it since.
      if (this.takesFocus || document.activeElement === document.body) this.focus();
      this.takesFocus = false;
    };
    const disconnected = () => {
      this.rfb = undefined;
      this.session.abort();
      // The first attempts after a migration can come too early.
      this.on.state({ link: "reconnecting", problem: this.failures > 1 ? problem : undefined });
      this.retry = setTimeout(() => this.connect(), Math.min(5000, 250 * 2 ** this.failures++));
    };
    socket.addEventListener("message", received, { signal });
    rfb.addEventListener("connect", connected, { signal });
    rfb.addEventListener("disconnect", disconnected, { signal });
    this.host.addEventListener("keydown", (event) => this.leaveOn(event), { signal, capture: true });
  }

  /** The guest gets Tab, so Ctrl-] is the keyboard's way out. */
  private leaveOn(event: KeyboardEvent) {
    if (!event.ctrlKey || event.altKey || event.key !== "]") return;
    event.preventDefault();
    event.stopPropagation();
    for (const [code, keysym] of Object.entries(CONTROL_KEYS)) this.rfb?.sendKey(keysym, code, false);
    this.on.leave();
  }

  /** Call it for each reading of the VM. The connection to a node that has failed can stay open and silent. */
  follow(node: string) {
    const moved = this.node !== undefined && node !== this.node;
    if (moved && !this.fresh) {
      this.close();
      this.on.state({ link: "reconnecting" });
      this.connect();
    }
    this.node = node;
    this.fresh = false;
  }

  scale(scaled: boolean) {
    this.scaled = scaled;
    if (this.rfb) this.rfb.scaleViewport = scaled;
  }

  focus() {
    this.rfb?.focus({ preventScroll: true });
  }

  pressCtrlAltDel() {
    this.rfb?.sendCtrlAltDel();
    this.focus();
  }

  close() {
    clearTimeout(this.retry);
    this.session.abort();
    this.rfb?.disconnect();
    this.rfb = undefined;
  }
}
