import {
  ApiError,
  openSocket,
  url
} from "./chunk-3DFO5BMW.js";

// src/screens/vms/viewer.ts
import RFB from "./lib-novnc-730b394b.js";
var CONTROL_KEYS = { ControlLeft: 65507, ControlRight: 65508 };
var Viewer = class {
  constructor(host, vm, on) {
    this.host = host;
    this.vm = vm;
    this.on = on;
    this.connect();
  }
  host;
  vm;
  on;
  rfb;
  session = new AbortController();
  retry;
  failures = 0;
  scaled = true;
  takesFocus = true;
  node;
  /** The connection is newer than the last reading of the VM. */
  fresh = true;
  connect() {
    const { signal } = this.session = new AbortController();
    const socket = openSocket(url`/vms/${this.vm}/display`);
    const rfb = this.rfb = new RFB(this.host, socket);
    this.fresh = true;
    rfb.background = "none";
    rfb.scaleViewport = this.scaled;
    rfb.showDotCursor = true;
    const canvas = this.host.querySelector("canvas");
    if (canvas) canvas.tabIndex = 0;
    let problem;
    const received = ({ data }) => {
      if (typeof data !== "string") return;
      problem = ApiError.from(JSON.parse(data).problem).message;
    };
    const connected = () => {
      this.failures = 0;
      this.on.state({ link: "connected" });
      if (this.takesFocus || document.activeElement === document.body) this.focus();
      this.takesFocus = false;
    };
    const disconnected = () => {
      this.rfb = void 0;
      this.session.abort();
      this.on.state({ link: "reconnecting", problem: this.failures > 1 ? problem : void 0 });
      this.retry = setTimeout(() => this.connect(), Math.min(5e3, 250 * 2 ** this.failures++));
    };
    socket.addEventListener("message", received, { signal });
    rfb.addEventListener("connect", connected, { signal });
    rfb.addEventListener("disconnect", disconnected, { signal });
    this.host.addEventListener("keydown", (event) => this.leaveOn(event), { signal, capture: true });
  }
  /** The guest gets Tab, so Ctrl-] is the keyboard's way out. */
  leaveOn(event) {
    if (!event.ctrlKey || event.altKey || event.key !== "]") return;
    event.preventDefault();
    event.stopPropagation();
    for (const [code, keysym] of Object.entries(CONTROL_KEYS)) this.rfb?.sendKey(keysym, code, false);
    this.on.leave();
  }
  /** Call it for each reading of the VM. The connection to a node that has failed can stay open and silent. */
  follow(node) {
    const moved = this.node !== void 0 && node !== this.node;
    if (moved && !this.fresh) {
      this.close();
      this.on.state({ link: "reconnecting" });
      this.connect();
    }
    this.node = node;
    this.fresh = false;
  }
  scale(scaled) {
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
    this.rfb = void 0;
  }
};
export {
  Viewer
};
