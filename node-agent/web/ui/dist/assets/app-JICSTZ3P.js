import {
  API,
  ApiError,
  api,
  events,
  fromBase64,
  messageOf,
  openSocket,
  rejections,
  send,
  toBase64,
  url,
  withQuery
} from "./chunk-3DFO5BMW.js";

// src/main.tsx
import { computed as computed3 } from "./lib-preact-3d10af82.js";
import { render } from "./lib-preact-3d10af82.js";

// src/router.ts
import { signal } from "./lib-preact-3d10af82.js";
var SECTIONS = ["", "Infrastructure", "Administration"];
var currentPath = signal(location.pathname);
var search = signal(location.search);
var unwritten;
var TYPING_MS = 400;
function writeTyped() {
  if (unwritten === void 0) return;
  history.replaceState(null, "", location.pathname + search.peek());
  readLocation();
}
function readLocation() {
  clearTimeout(unwritten);
  unwritten = void 0;
  currentPath.value = location.pathname;
  search.value = location.search;
}
function navigate(to, { replace = false } = {}) {
  writeTyped();
  if (replace) history.replaceState(null, "", to);
  else history.pushState(null, "", to);
  if (!replace && location.pathname !== currentPath.peek()) scrollTo(0, 0);
  readLocation();
}
var query = (name) => new URLSearchParams(search.value).get(name) ?? "";
function searchWith(name, value) {
  const params = new URLSearchParams(search.peek());
  if (value) params.set(name, value);
  else params.delete(name);
  return params.size ? `?${params.toString()}` : "";
}
function setQuery(name, value) {
  navigate(location.pathname + searchWith(name, value), { replace: true });
}
function typeQuery(name, value) {
  search.value = searchWith(name, value);
  clearTimeout(unwritten);
  unwritten = setTimeout(writeTyped, TYPING_MS);
}
function match(pattern, path) {
  const wanted = pattern.split("/").filter(Boolean);
  const given2 = path.split("/").filter(Boolean);
  if (given2.length > wanted.length) return void 0;
  const params = {};
  for (const [index, part] of wanted.entries()) {
    const value = given2[index];
    if (value === void 0) return part.endsWith("?") ? params : void 0;
    if (part.startsWith(":")) params[part.replace(/^:|\?$/g, "")] = decode(value);
    else if (part !== value) return void 0;
  }
  return params;
}
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}
function startRouter() {
  addEventListener("popstate", readLocation);
  addEventListener("focusout", writeTyped);
  addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    if (!link || event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    if (link.origin !== location.origin || link.target || link.hasAttribute("download")) return;
    if (/^\/(api2?\/|metrics$)/.test(link.pathname) || link.getAttribute("href")?.startsWith("#")) return;
    event.preventDefault();
    navigate(link.pathname + link.search + link.hash);
  });
}

// src/screens/login/login.tsx
import { KeyRound } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect3, useLayoutEffect as useLayoutEffect2, useRef as useRef2, useState as useState2 } from "./lib-preact-3d10af82.js";

// src/api/webauthn.ts
var TIMEOUT_MS = 24e4;
var toBytes = (base64) => Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
var toText = (bytes2) => btoa(String.fromCharCode(...new Uint8Array(bytes2)));
function passkeyObstacle() {
  if (/^(\[.*\]|[\d.]+)$/.test(location.hostname))
    return "Passkeys do not work at an IP address. Open this page by the node's DNS name.";
  return "PublicKeyCredential" in window ? "" : "This browser does not support passkeys.";
}
var CAUSES = {
  NotAllowedError: "No passkey was used. The request was cancelled or timed out, the device has no suitable passkey, or the browser does not trust this node's certificate.",
  InvalidStateError: "This device already has one of your passkeys.",
  SecurityError: "The browser refuses passkeys here. Check the certificate, and `passkeys.domain` in cluster.toml."
};
async function credentialOf(request2) {
  const credential = await request2.catch((error) => {
    const cause = error instanceof DOMException && CAUSES[error.name];
    if (cause) throw new Error(cause);
    throw error;
  });
  if (!credential) throw new Error(CAUSES.NotAllowedError);
  return credential;
}
async function createPasskey(options3, signal12) {
  const publicKey = {
    challenge: toBytes(options3.challenge),
    rp: { id: options3.rp_id, name: options3.rp_name },
    user: { id: toBytes(options3.user_handle), name: options3.user_name, displayName: options3.user_name },
    pubKeyCredParams: options3.algorithms.map((alg) => ({ type: "public-key", alg })),
    excludeCredentials: options3.exclude.map((id) => ({ type: "public-key", id: toBytes(id) })),
    authenticatorSelection: { residentKey: "required", requireResidentKey: true, userVerification: "required" },
    attestation: "none",
    timeout: TIMEOUT_MS
  };
  const credential = await credentialOf(navigator.credentials.create({ publicKey, signal: signal12 }));
  const response = credential.response;
  return { client_data: toText(response.clientDataJSON), attestation_object: toText(response.attestationObject) };
}
async function signWithPasskey({ challenge, rp_id }) {
  const publicKey = {
    challenge: toBytes(challenge),
    rpId: rp_id,
    userVerification: "required",
    timeout: TIMEOUT_MS
  };
  const credential = await credentialOf(navigator.credentials.get({ publicKey }));
  const response = credential.response;
  return {
    credential_id: toText(credential.rawId),
    user_handle: response.userHandle ? toText(response.userHandle) : "",
    client_data: toText(response.clientDataJSON),
    authenticator_data: toText(response.authenticatorData),
    signature: toText(response.signature)
  };
}

// src/components/button.tsx
import { LoaderCircle } from "./lib-lucide-04e4c0bf.js";

// src/format.ts
var UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
function bytes(count) {
  let unit = 0;
  for (; count >= 1024 && unit < UNITS.length - 1; unit++) count /= 1024;
  return `${Number(count.toFixed(count < 100 && unit > 0 ? 1 : 0))} ${UNITS[unit] ?? ""}`;
}
var rate = (bytesPerSecond2) => `${bytes(bytesPerSecond2)}/s`;
var percent = (part, whole) => `${whole > 0 ? Math.round(100 * part / whole) : 0}%`;
var YEAR_S = 365 * 86400;
function duration(ms) {
  if (ms < 1e3) return `${Math.max(0, Math.round(ms))} ms`;
  const s = Math.floor(ms / 1e3);
  const pair = (large, unit, small, smallUnit) => `${Math.floor(large)} ${unit}` + (small >= 1 ? ` ${Math.floor(small)} ${smallUnit}` : "");
  if (s < 60) return `${s} s`;
  if (s < 3600) return pair(s / 60, "min", s % 60, "s");
  if (s < 86400) return pair(s / 3600, "h", s % 3600 / 60, "min");
  if (s >= 2 * YEAR_S) return `${Math.floor(s / YEAR_S)} years`;
  return pair(s / 86400, "d", s % 86400 / 3600, "h");
}
function relative(unixMs, now2) {
  const distance = Math.abs(now2 - unixMs);
  if (distance < 6e4) return "just now";
  const text2 = duration(distance + (unixMs > now2 && distance > 864e5 ? 36e5 : 0)).split(" ", 2).join(" ");
  return unixMs < now2 ? `${text2} ago` : `in ${text2}`;
}
var dateTimeFormat;
function dateTime(unixMs) {
  dateTimeFormat ??= new Intl.DateTimeFormat(void 0, { dateStyle: "medium", timeStyle: "medium" });
  return dateTimeFormat.format(unixMs);
}
var grouped = (count) => Number.isSafeInteger(count) ? String(count).replace(/\B(?=(\d{3})+$)/g, ",") : count.toLocaleString("en");
var plural = (count, one, many = `${one}s`) => `${grouped(count)} ${count === 1 ? one : many}`;
var capitalize = (text2) => text2.charAt(0).toUpperCase() + text2.slice(1);
var someOf = (names, most = 3) => names.slice(0, most).join(", ") + (names.length > most ? ` and ${names.length - most} more` : "");
var sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
var classes = (...names) => names.filter(Boolean).join(" ");

// src/components/button.tsx
import { Fragment, jsx, jsxs } from "./lib-preact-3d10af82.js";
function Button({ icon: Icon, children, ...props }) {
  const shared = {
    class: classes("button", props.variant, props.small && "small", !children && "icon-only", props.class),
    title: props.title ?? props.label,
    "aria-label": props.label,
    onClick: props.onClick,
    children: /* @__PURE__ */ jsxs(Fragment, { children: [
      props.busy ? /* @__PURE__ */ jsx(LoaderCircle, { class: "spin" }) : Icon && /* @__PURE__ */ jsx(Icon, {}),
      children
    ] })
  };
  if (props.href) return /* @__PURE__ */ jsx("a", { href: props.href, ...shared });
  return /* @__PURE__ */ jsx("button", { type: props.submit ? "submit" : "button", disabled: props.disabled || props.busy, ...shared });
}

// src/components/form.tsx
import { Search } from "./lib-lucide-04e4c0bf.js";
import { createContext } from "./lib-preact-3d10af82.js";
import { useId, useState } from "./lib-preact-3d10af82.js";
import { jsx as jsx2, jsxs as jsxs2 } from "./lib-preact-3d10af82.js";
var Submitting = createContext(false);
function useForm(initial3) {
  const [values, setValues] = useState(initial3);
  return {
    values,
    set: (changes2) => setValues((old) => ({ ...old, ...changes2 })),
    bind: (key2) => ({ value: values[key2], onChange: (value) => setValues((old) => ({ ...old, [key2]: value })) })
  };
}
function Field({
  label,
  hint,
  error,
  required: required2,
  disabled,
  children
}) {
  const id = useId();
  const note = error || hint;
  return /* @__PURE__ */ jsxs2("div", { class: "field", children: [
    /* @__PURE__ */ jsx2("label", { for: id, children: label }),
    children({
      id,
      required: required2,
      disabled,
      "aria-invalid": !!error,
      "aria-describedby": note ? `${id}-note` : void 0
    }),
    note && /* @__PURE__ */ jsx2("div", { id: `${id}-note`, class: classes("hint", error && "error"), children: note })
  ] });
}
function TextField(props) {
  const type = props.type ?? "text";
  const shared = {
    class: classes("input", props.mono && "mono"),
    value: props.value,
    placeholder: props.placeholder,
    autocomplete: props.autocomplete ?? "off",
    autocapitalize: "off",
    spellcheck: false,
    onInput: (event) => props.onChange(event.currentTarget.value)
  };
  return /* @__PURE__ */ jsx2(Field, { ...props, children: (control) => props.rows ? /* @__PURE__ */ jsx2("textarea", { ...control, ...shared, rows: props.rows }) : /* @__PURE__ */ jsx2("input", { ...control, ...shared, type, pattern: props.pattern }) });
}
function NumberField(props) {
  const [typed, setTyped] = useState("");
  const text2 = Object.is(parseFloat(typed), props.value) ? typed : Number.isNaN(props.value) ? "" : String(props.value);
  return /* @__PURE__ */ jsx2(Field, { ...props, children: (control) => /* @__PURE__ */ jsx2(
    "input",
    {
      ...control,
      class: "input",
      type: "number",
      min: props.min,
      max: props.max,
      step: props.step,
      placeholder: props.placeholder,
      value: text2,
      onInput: ({ currentTarget }) => {
        setTyped(currentTarget.value);
        props.onChange(parseFloat(currentTarget.value));
      }
    }
  ) });
}
var expand = (option2) => typeof option2 === "string" ? { value: option2, label: option2, disabled: false } : option2;
function SelectField(props) {
  return /* @__PURE__ */ jsx2(Field, { ...props, children: (control) => /* @__PURE__ */ jsx2(
    "select",
    {
      ...control,
      class: "input",
      value: props.value,
      onChange: (event) => props.onChange(event.currentTarget.value),
      children: props.options.map(expand).map(({ value, label, disabled }) => /* @__PURE__ */ jsx2("option", { value, disabled, children: label }, value))
    }
  ) });
}
function CheckField(props) {
  return /* @__PURE__ */ jsxs2("label", { class: "check", children: [
    /* @__PURE__ */ jsx2(
      "input",
      {
        type: "checkbox",
        checked: props.value,
        required: props.required,
        disabled: props.disabled,
        onChange: (event) => props.onChange(event.currentTarget.checked)
      }
    ),
    /* @__PURE__ */ jsxs2("span", { children: [
      props.label,
      props.hint && /* @__PURE__ */ jsx2("span", { class: "hint", children: props.hint })
    ] })
  ] });
}
function Segmented(props) {
  return /* @__PURE__ */ jsx2("div", { class: "segmented", role: "group", "aria-label": props.label, children: props.options.map(expand).map(({ value, label, disabled }) => /* @__PURE__ */ jsx2(
    "button",
    {
      type: "button",
      "aria-pressed": value === props.value,
      disabled,
      onClick: () => props.onChange(value),
      children: label
    },
    value
  )) });
}
function SearchBox({ label, value, onChange }) {
  return /* @__PURE__ */ jsxs2("div", { class: "search", children: [
    /* @__PURE__ */ jsx2(Search, {}),
    /* @__PURE__ */ jsx2(
      "input",
      {
        class: "input",
        type: "search",
        "aria-label": label,
        placeholder: label,
        value,
        onInput: (event) => onChange(event.currentTarget.value)
      }
    )
  ] });
}

// src/components/layout.tsx
import { ChevronLeft } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment2 } from "./lib-preact-3d10af82.js";
import { useEffect, useRef } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment3, jsx as jsx3, jsxs as jsxs3 } from "./lib-preact-3d10af82.js";
function useTitle(title) {
  useEffect(() => {
    document.title = `${title} \xB7 Holdfast`;
  }, [title]);
}
function PageHeader(props) {
  useTitle(props.title);
  return /* @__PURE__ */ jsxs3("header", { class: "page-header", children: [
    /* @__PURE__ */ jsxs3("div", { children: [
      props.back && /* @__PURE__ */ jsxs3("a", { class: "back", href: props.back.href, children: [
        /* @__PURE__ */ jsx3(ChevronLeft, {}),
        props.back.label
      ] }),
      /* @__PURE__ */ jsxs3("div", { class: "row wrap", children: [
        /* @__PURE__ */ jsx3("h1", { children: props.title }),
        props.badges
      ] }),
      props.description && /* @__PURE__ */ jsx3("p", { children: props.description })
    ] }),
    props.children && /* @__PURE__ */ jsx3("div", { class: "row wrap", children: props.children })
  ] });
}
function Card(props) {
  return /* @__PURE__ */ jsxs3("section", { class: "card", children: [
    props.title && /* @__PURE__ */ jsxs3("header", { class: "card-header", children: [
      /* @__PURE__ */ jsxs3("div", { children: [
        /* @__PURE__ */ jsx3("h2", { children: props.title }),
        props.description && /* @__PURE__ */ jsx3("p", { class: "hint", children: props.description })
      ] }),
      props.actions && /* @__PURE__ */ jsx3("div", { class: "row wrap", children: props.actions })
    ] }),
    /* @__PURE__ */ jsx3("div", { class: classes("card-body", props.flush ? "flush" : "stack"), children: props.children })
  ] });
}
function Stat(props) {
  const content = /* @__PURE__ */ jsxs3(Fragment3, { children: [
    /* @__PURE__ */ jsxs3("div", { class: "row muted small-text", children: [
      props.icon && /* @__PURE__ */ jsx3(props.icon, {}),
      props.label
    ] }),
    /* @__PURE__ */ jsxs3("div", { class: "stat-value", children: [
      props.value,
      " ",
      /* @__PURE__ */ jsx3("small", { children: props.unit })
    ] }),
    props.children
  ] });
  return props.href ? /* @__PURE__ */ jsx3("a", { class: "card stat", href: props.href, children: content }) : /* @__PURE__ */ jsx3("div", { class: "card stat", children: content });
}
function Tabs(props) {
  const nav = useRef(null);
  useEffect(() => {
    const tab = nav.current?.querySelector("[aria-current]")?.getBoundingClientRect();
    if (tab) nav.current?.scrollBy(tab.left + (tab.width - innerWidth) / 2, 0);
  }, [props.current]);
  return /* @__PURE__ */ jsx3("nav", { ref: nav, class: "tabs", "aria-label": "Sections", children: props.tabs.map((tab) => /* @__PURE__ */ jsxs3("a", { href: tab.href, "aria-current": tab.id === props.current ? "page" : void 0, children: [
    tab.label,
    tab.count !== void 0 && /* @__PURE__ */ jsx3("span", { class: "badge tone-neutral", children: tab.count })
  ] }, tab.id)) });
}
function Facts({ items }) {
  return /* @__PURE__ */ jsx3("dl", { class: "facts", children: items.filter(([, value]) => value || value === 0).map(([key2, value]) => /* @__PURE__ */ jsxs3(Fragment2, { children: [
    /* @__PURE__ */ jsx3("dt", { children: key2 }),
    /* @__PURE__ */ jsx3("dd", { children: value })
  ] }, key2)) });
}

// src/components/states.tsx
import { CircleAlert, CircleCheck, Inbox, Info, TriangleAlert } from "./lib-lucide-04e4c0bf.js";

// src/session.ts
import { computed, signal as signal3 } from "./lib-preact-3d10af82.js";
import { useEffect as useEffect2 } from "./lib-preact-3d10af82.js";

// src/live/resource.ts
import { signal as signal2 } from "./lib-preact-3d10af82.js";
import { useLayoutEffect, useMemo } from "./lib-preact-3d10af82.js";
var KINDS = {
  vms: ["vm"],
  containers: ["vm"],
  nodes: ["node", "vm", "cluster"],
  cluster: ["cluster", "node", "ha"],
  ha: ["ha", "node", "vm", "cluster"],
  tasks: ["task"],
  operations: ["task"],
  pools: ["pool", "task"],
  images: ["pool", "task"],
  disks: ["pool", "task", "vm"],
  networks: ["network"],
  backups: [],
  "backup-jobs": ["document", "task", "vm"],
  "backup-coverage": ["document", "task", "vm"],
  session: ["cluster"]
};
function concerns(path, notice) {
  const [first = "", name] = path.replace(/\?.*/, "").split("/").slice(1).map(decodeURIComponent);
  if (notice.kind === "all") return true;
  if (first === "vms" && name && !/^\d+$/.test(name)) {
    const about = notice.kind === "task" ? notice.subject : notice.name;
    return ["vm", "task", "ha"].includes(notice.kind) && (!about || about === name);
  }
  if (first === "networks" && name && notice.kind === "vm") return true;
  if (first === "session" && notice.name.startsWith("access/")) return true;
  if (first === "documents" || first === "history") return ["document", "vm"].includes(notice.kind);
  return (KINDS[first] ?? ["document"]).includes(notice.kind);
}
var PAUSE_MS = 300;
var RETRY_MS = 5e3;
var TIMEOUT_MS2 = 3e4;
var KEEP_MS = 5 * 6e4;
async function read(path) {
  const options3 = { signal: AbortSignal.timeout(TIMEOUT_MS2) };
  const get = async (from) => (await send("GET", from, void 0, options3)).text();
  try {
    return await get(path);
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 503 && path.startsWith("/documents"))) throw error;
    return get(withQuery(path, { stale: true }));
  }
}
var Entry = class {
  constructor(path) {
    this.path = path;
  }
  path;
  state = signal2({});
  users = /* @__PURE__ */ new Set();
  lastUsed = Date.now();
  lastRead = 0;
  busy = false;
  outdated = false;
  /** Calls that come during a read cause one more read. */
  reload = () => {
    this.outdated = true;
    if (!this.busy) void this.refresh();
  };
  poll(now2) {
    const { error } = this.state.peek();
    const retry = error && (error.status === 0 || error.status >= 429) ? RETRY_MS : Infinity;
    const interval = Math.min(retry, ...[...this.users].map((user2) => user2.everyMs ?? Infinity));
    if (!this.busy && now2 - this.lastRead >= interval) this.reload();
  }
  async refresh() {
    this.busy = true;
    while (this.outdated && this.users.size > 0) {
      this.outdated = false;
      const began = Date.now();
      try {
        const text2 = await read(this.path);
        const last = this.state.peek();
        this.state.value = { text: text2, data: text2 === last.text ? last.data : JSON.parse(text2 || "{}") };
      } catch (thrown) {
        const error = thrown instanceof ApiError ? thrown : new ApiError(0, "offline", messageOf(thrown));
        this.state.value = { data: [403, 404].includes(error.status) ? void 0 : this.state.peek().data, error };
      }
      this.lastRead = Date.now();
      const pause = Math.min(2e3, Math.max(PAUSE_MS, this.lastRead - began));
      await new Promise((resume) => setTimeout(resume, pause));
    }
    this.busy = false;
  }
};
var entries = /* @__PURE__ */ new Map();
function entryOf(path) {
  const entry = entries.get(path) ?? new Entry(path);
  entry.lastUsed = Date.now();
  entries.set(path, entry);
  return entry;
}
setInterval(() => {
  const now2 = Date.now();
  for (const entry of entries.values()) {
    if (entry.users.size > 0) {
      entry.lastUsed = now2;
      if (!document.hidden) entry.poll(now2);
    } else if (now2 - entry.lastUsed > KEEP_MS) entries.delete(entry.path);
  }
}, 1e3);
function applyNotice(notice) {
  for (const entry of entries.values()) if (concerns(entry.path, notice)) entry.reload();
}
function reloadAll() {
  for (const entry of entries.values()) entry.reload();
}
function forgetAll() {
  entries.clear();
}
function useResource(path, { everyMs } = {}) {
  const entry = useMemo(() => path ? entryOf(path) : void 0, [path]);
  useLayoutEffect(() => {
    if (!entry) return;
    const user2 = { everyMs };
    entry.users.add(user2);
    if (entry.users.size === 1) entry.reload();
    return () => void entry.users.delete(user2);
  }, [entry, everyMs]);
  const state = entry?.state.value;
  return { data: state?.data, error: state?.error, reload: entry?.reload ?? (() => void 0) };
}
function useResources(paths, { everyMs } = {}) {
  const used = useMemo(() => paths.map(entryOf), [paths.join(" ")]);
  useLayoutEffect(() => {
    const user2 = { everyMs };
    for (const entry of used) {
      entry.users.add(user2);
      if (entry.users.size === 1) entry.reload();
    }
    return () => {
      for (const entry of used) entry.users.delete(user2);
    };
  }, [used, everyMs]);
  return used.map((entry) => {
    const { data, error } = entry.state.value;
    return { data, error, reload: entry.reload };
  });
}

// src/session.ts
var session = signal3();
var readOnly = computed(() => session.value?.read_only ?? false);
var endedBecause = signal3("");
var ROLES = ["viewer", "operator", "admin"];
var rightsText = computed(() => {
  const { role = "", calls = [], grants = [] } = session.value ?? {};
  return JSON.stringify({ role, calls, grants });
});
var rights = computed(() => JSON.parse(rightsText.value));
function can(need, vm) {
  const rank = (role) => ROLES.findIndex((known) => known === role);
  const allows = ({ role, calls }) => need.includes(".") ? calls.includes(need) : rank(role) >= rank(need);
  if (allows(rights.value)) return true;
  if (!vm) return false;
  return rights.value.grants.some(
    (grant) => allows(grant) && (vm === "any" || grant.vm === vm.name || vm.tags.includes(grant.tag))
  );
}
function end(because) {
  endedBecause.value = because;
  session.value = void 0;
  forgetAll();
}
rejections.subscribe(() => {
  if (session.peek()) end("Your session has ended. Log in again.");
});
async function logOut() {
  await api.delete("/session");
  location.assign("/login");
}
var RENEW_BEFORE_MS = 6 * 36e5;
function useLiveSession() {
  const { data } = useResource("/session", { everyMs: 1e4 });
  useEffect2(() => {
    const before = session.peek();
    if (!data || !before) return;
    session.value = data;
    if (before.read_only && !data.read_only) reloadAll();
  }, [data]);
  const expires = 1e3 * (data?.expires_unix_s ?? 0);
  const due = expires > 0 && expires - Date.now() < RENEW_BEFORE_MS;
  useEffect2(() => {
    if (due) api.post("/session/renew").catch(() => void 0);
  }, [due]);
}

// src/components/prose.tsx
import { Fragment as Fragment4, jsx as jsx4 } from "./lib-preact-3d10af82.js";
function Prose({ text: text2 = "" }) {
  return /* @__PURE__ */ jsx4(Fragment4, { children: text2.split(/`([^`]+)`/).map((part, index) => index % 2 ? /* @__PURE__ */ jsx4("code", { children: part }, index) : part) });
}

// src/components/states.tsx
import { Fragment as Fragment5, jsx as jsx5, jsxs as jsxs4 } from "./lib-preact-3d10af82.js";
var TONE_ICONS = {
  neutral: Info,
  info: Info,
  ok: CircleCheck,
  warn: TriangleAlert,
  danger: CircleAlert
};
function Notice({
  tone = "info",
  title,
  children
}) {
  const Icon = TONE_ICONS[tone];
  return /* @__PURE__ */ jsxs4("div", { class: `notice tone-${tone}`, role: tone === "danger" ? "alert" : "status", children: [
    /* @__PURE__ */ jsx5(Icon, {}),
    /* @__PURE__ */ jsxs4("div", { class: "grow", children: [
      title && /* @__PURE__ */ jsx5("strong", { children: title }),
      typeof children === "string" ? /* @__PURE__ */ jsx5(Prose, { text: children }) : children
    ] })
  ] });
}
function ErrorNotice({ error }) {
  return error ? /* @__PURE__ */ jsx5(Notice, { tone: "danger", children: messageOf(error) }) : null;
}
function Empty({
  icon: Icon = Inbox,
  ...props
}) {
  return /* @__PURE__ */ jsxs4("div", { class: "empty", children: [
    /* @__PURE__ */ jsx5("div", { class: `empty-icon tone-${props.tone ?? "neutral"}`, children: /* @__PURE__ */ jsx5(Icon, {}) }),
    /* @__PURE__ */ jsx5("strong", { children: props.title }),
    props.children && /* @__PURE__ */ jsx5("p", { children: typeof props.children === "string" ? /* @__PURE__ */ jsx5(Prose, { text: props.children }) : props.children }),
    props.action && /* @__PURE__ */ jsx5("div", { class: "row", children: props.action })
  ] });
}
function Loading() {
  return /* @__PURE__ */ jsxs4("div", { class: "skeleton", role: "status", "aria-label": "Loading", children: [
    /* @__PURE__ */ jsx5("div", {}),
    /* @__PURE__ */ jsx5("div", {}),
    /* @__PURE__ */ jsx5("div", {})
  ] });
}
function NoQuorum({ children }) {
  return /* @__PURE__ */ jsx5(Empty, { icon: TriangleAlert, tone: "warn", title: "Not available without a quorum", children: children ?? "This appears by itself when most voters are back." });
}
function Loaded({ from, children }) {
  if (from.data !== void 0) return /* @__PURE__ */ jsx5(Fragment5, { children: children(from.data) });
  if (!from.error) return /* @__PURE__ */ jsx5(Loading, {});
  if (from.error.status === 503 && readOnly.value) return /* @__PURE__ */ jsx5(NoQuorum, {});
  const title = { 403: "Your role does not allow this", 404: "Not found" }[from.error.status];
  return /* @__PURE__ */ jsx5(
    Empty,
    {
      icon: CircleAlert,
      tone: title ? "neutral" : "danger",
      title: title ?? "This could not be loaded",
      action: !title && /* @__PURE__ */ jsx5(Button, { onClick: from.reload, children: "Try again" }),
      children: messageOf(from.error)
    }
  );
}

// src/screens/login/login.tsx
import { Fragment as Fragment6, jsx as jsx6, jsxs as jsxs5 } from "./lib-preact-3d10af82.js";
var REALM_KEY = "holdfast-realm";
function nextPage() {
  const path = location.pathname.replace(/^\/+/, "/");
  return path === "/login" ? "/" : path + location.search;
}
function enter(begun) {
  if (nextPage() !== location.pathname + location.search + location.hash) navigate(nextPage(), { replace: true });
  endedBecause.value = "";
  session.value = begun;
}
function takeFragment() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  if (location.pathname === "/login") history.replaceState(null, "", "/login");
  return fragment;
}
async function enterWithPasskey() {
  if (passkeyObstacle()) throw new Error(passkeyObstacle());
  const options3 = await api.post("/session/passkey", { origin: location.origin });
  enter((await api.post("/session", { passkey: await signWithPasskey(options3) })).session);
}
function Login() {
  useTitle("Log in");
  const [methods, setMethods] = useState2();
  const [error, setError] = useState2();
  const [busy, setBusy] = useState2(false);
  const [challenge, setChallenge] = useState2("");
  const form = useForm({ user: "", password: "", code: "", realm: localStorage.getItem(REALM_KEY) ?? "" });
  const element = useRef2(null);
  const begin = async () => {
    const fragment = takeFragment();
    const link = fragment.get("link");
    setError(fragment.get("error"));
    if (link) {
      try {
        enter((await api.post("/session", { link })).session);
        return;
      } catch (refused) {
        setError(refused);
      }
    }
    const known = await api.get("/session/methods");
    if (known.logged_in && !link && !fragment.has("error")) enter(await api.get("/session"));
    else setMethods(known);
  };
  const start2 = () => void begin().catch(setError);
  useLayoutEffect2(() => {
    start2();
    addEventListener("hashchange", start2);
    return () => removeEventListener("hashchange", start2);
  }, []);
  useEffect3(() => element.current?.querySelector("input")?.focus(), [methods, challenge]);
  if (!methods && !error)
    return /* @__PURE__ */ jsx6("main", { class: "login", children: /* @__PURE__ */ jsx6(Loading, {}) });
  const realms = methods?.realms.filter(({ kind }) => kind !== "oidc") ?? [];
  const providers = methods?.realms.filter(({ kind }) => kind === "oidc") ?? [];
  const realm = realms.find(({ name }) => name === form.values.realm)?.name ?? "local";
  const submit = async () => {
    const name = form.values.user.trim();
    const namesRealm = realms.some((known) => name.endsWith(`@${known.name}`));
    const request2 = challenge ? { challenge, code: form.values.code.replace(/\s/g, "") } : { user: namesRealm ? name : `${name}@${realm}`, password: form.values.password };
    setBusy(true);
    setError(void 0);
    try {
      const answer = await api.post("/session", request2);
      localStorage.setItem(REALM_KEY, realm);
      form.set({ password: "", code: "" });
      if (answer.code_required) setChallenge(answer.challenge);
      else enter(answer.session);
    } catch (refused) {
      setError(refused);
    }
    setBusy(false);
  };
  return /* @__PURE__ */ jsxs5("main", { class: "login", children: [
    /* @__PURE__ */ jsxs5("header", { children: [
      /* @__PURE__ */ jsx6("img", { src: "/favicon.svg", alt: "", width: 44, height: 44 }),
      /* @__PURE__ */ jsx6("h1", { children: challenge ? "Enter your code" : "Log in to Holdfast" }),
      methods?.cluster && /* @__PURE__ */ jsxs5("p", { class: "muted", children: [
        "Cluster ",
        methods.cluster
      ] })
    ] }),
    /* @__PURE__ */ jsxs5(
      "form",
      {
        ref: element,
        class: "card stack",
        onSubmit: (event) => {
          event.preventDefault();
          void submit();
        },
        children: [
          endedBecause.value && !error && /* @__PURE__ */ jsx6(Notice, { children: endedBecause.value }),
          /* @__PURE__ */ jsx6(ErrorNotice, { error: !!error && capitalize(messageOf(error)) }),
          !methods ? /* @__PURE__ */ jsx6(Button, { onClick: start2, children: "Try again" }) : challenge ? /* @__PURE__ */ jsxs5(Fragment6, { children: [
            /* @__PURE__ */ jsx6(
              TextField,
              {
                label: "Code",
                hint: "From your authenticator app, or one of your recovery codes.",
                autocomplete: "one-time-code",
                required: true,
                ...form.bind("code")
              }
            ),
            /* @__PURE__ */ jsx6(Button, { submit: true, variant: "primary", busy, children: "Verify" }),
            /* @__PURE__ */ jsx6(Button, { variant: "ghost", onClick: () => setChallenge(""), children: "Back" })
          ] }) : /* @__PURE__ */ jsxs5(Fragment6, { children: [
            /* @__PURE__ */ jsx6(TextField, { label: "User name", autocomplete: "username", required: true, ...form.bind("user") }),
            /* @__PURE__ */ jsx6(
              TextField,
              {
                label: "Password",
                type: "password",
                autocomplete: "current-password",
                required: true,
                ...form.bind("password")
              }
            ),
            realms.length > 1 && /* @__PURE__ */ jsx6(
              SelectField,
              {
                label: "Realm",
                options: realms.map(({ name, description }) => ({ value: name, label: description || name })),
                ...form.bind("realm"),
                value: realm
              }
            ),
            /* @__PURE__ */ jsx6(Button, { submit: true, variant: "primary", busy, children: "Log in" }),
            /* @__PURE__ */ jsx6("div", { class: "divider", children: "or" }),
            /* @__PURE__ */ jsx6(Button, { icon: KeyRound, onClick: () => void enterWithPasskey().catch(setError), children: "Use a passkey" }),
            providers.map(({ name, description }) => /* @__PURE__ */ jsxs5(Button, { icon: KeyRound, href: API + url`/session/oidc/${name}?next=${nextPage()}`, children: [
              "Continue with ",
              description || name
            ] }, name))
          ] })
        ]
      }
    ),
    /* @__PURE__ */ jsxs5("p", { class: "hint", children: [
      "No account? Run ",
      /* @__PURE__ */ jsx6("code", { children: "clusterctl ui" }),
      " for a one-time link."
    ] })
  ] });
}

// src/shell/shell.tsx
import { Bug, Compass as Compass4, Lock as Lock3 } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect25, useLayoutEffect as useLayoutEffect8, useErrorBoundary, useRef as useRef13, useState as useState30 } from "./lib-preact-3d10af82.js";

// src/actions/action.tsx
import { signal as signal6 } from "./lib-preact-3d10af82.js";

// src/actions/dialog.tsx
import { SquareTerminal } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect6, useMemo as useMemo3, useRef as useRef6, useState as useState7 } from "./lib-preact-3d10af82.js";

// src/components/code.tsx
import { Check, Copy } from "./lib-lucide-04e4c0bf.js";
import { useLayoutEffect as useLayoutEffect3, useRef as useRef3, useState as useState3 } from "./lib-preact-3d10af82.js";
import { jsx as jsx7, jsxs as jsxs6 } from "./lib-preact-3d10af82.js";
function CopyButton({ text: text2, label = "Copy" }) {
  const [outcome2, setOutcome] = useState3();
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text2);
      setOutcome("Copied");
    } catch {
      setOutcome("The browser refused to copy");
    }
    setTimeout(() => setOutcome(void 0), 2e3);
  };
  return /* @__PURE__ */ jsx7(
    Button,
    {
      variant: "ghost",
      small: true,
      icon: outcome2 === "Copied" ? Check : Copy,
      label: outcome2 ?? label,
      onClick: () => void copy()
    }
  );
}
function CodeBlock({ text: text2, copyLabel }) {
  return /* @__PURE__ */ jsxs6("div", { class: "code", children: [
    /* @__PURE__ */ jsx7("pre", { tabIndex: text2.length > 120 || text2.includes("\n") ? 0 : void 0, children: text2.split(/(?<= )(--?[a-z][\w-]*)/i).map((part, index) => index % 2 ? /* @__PURE__ */ jsx7("span", { class: "nowrap", children: part }) : part) }),
    /* @__PURE__ */ jsx7(CopyButton, { text: text2, label: copyLabel })
  ] });
}
function Log({ label, text: text2 }) {
  const ref = useRef3(null);
  const atEnd = useRef3(true);
  useLayoutEffect3(() => {
    if (atEnd.current) ref.current?.scrollTo(0, ref.current.scrollHeight);
  }, [text2]);
  return /* @__PURE__ */ jsx7(
    "pre",
    {
      ref,
      class: "log",
      role: "log",
      "aria-label": label,
      tabIndex: 0,
      onScroll: ({ currentTarget: log }) => atEnd.current = log.scrollHeight - log.scrollTop - log.clientHeight < 24,
      children: text2
    }
  );
}

// src/components/dialog.tsx
import { X } from "./lib-lucide-04e4c0bf.js";
import { useLayoutEffect as useLayoutEffect4, useRef as useRef4 } from "./lib-preact-3d10af82.js";
import { jsx as jsx8, jsxs as jsxs7 } from "./lib-preact-3d10af82.js";
function Modal(props) {
  const ref = useRef4(null);
  useLayoutEffect4(() => {
    const dialog = ref.current;
    dialog?.showModal();
    dialog?.querySelector(":is(input, select, textarea, .dialog-footer button):enabled")?.focus();
    return () => dialog?.close();
  }, []);
  return /* @__PURE__ */ jsx8(
    "dialog",
    {
      ref,
      class: `dialog ${props.class ?? ""}`,
      "aria-label": props.label,
      onCancel: (event) => event.target === ref.current && props.onClose(),
      onClick: (event) => props.light && event.target === ref.current && props.onClose(),
      children: props.children
    }
  );
}
function Dialog(props) {
  return /* @__PURE__ */ jsxs7(Modal, { label: props.title, class: props.wide ? "wide" : "", onClose: props.onClose, children: [
    /* @__PURE__ */ jsxs7(
      "form",
      {
        onSubmit: (event) => {
          event.preventDefault();
          props.onSubmit?.();
        },
        children: [
          /* @__PURE__ */ jsx8("div", { class: "dialog-header", children: /* @__PURE__ */ jsx8("h2", { children: props.title }) }),
          /* @__PURE__ */ jsx8("div", { class: "dialog-body stack", children: props.children }),
          props.footer && /* @__PURE__ */ jsx8("div", { class: "dialog-footer", children: props.footer })
        ]
      }
    ),
    /* @__PURE__ */ jsx8(Button, { class: "dialog-close", variant: "ghost", small: true, icon: X, label: "Close dialog", onClick: props.onClose })
  ] });
}

// src/components/task.tsx
import { useEffect as useEffect4, useState as useState5 } from "./lib-preact-3d10af82.js";

// src/components/status.tsx
import { signal as signal4 } from "./lib-preact-3d10af82.js";
import { jsx as jsx9, jsxs as jsxs8 } from "./lib-preact-3d10af82.js";
function Badge(props) {
  return /* @__PURE__ */ jsx9("span", { class: `badge tone-${props.tone ?? "neutral"}`, title: props.title, children: props.children });
}
var STATES = [
  ["ok", ["started", "online", "done", "ok", "available", "armed", "active"]],
  ["info", ["running", "starting", "stopping", "migrating", "recovering", "draining"]],
  ["warn", ["paused", "isolated", "maintenance", "unknown", "warning", "degraded", "disarmed", "offline"]],
  ["danger", ["error", "failed", "unplaceable", "fencing", "fenced", "unavailable"]]
];
var toneOf = (state) => STATES.find(([, states]) => states.includes(state))?.[0] ?? "neutral";
function Status({ state, label, tone }) {
  return /* @__PURE__ */ jsx9("span", { class: `badge status tone-${tone ?? toneOf(state)}`, children: label ?? capitalize(state) });
}
function Tags({ tags }) {
  return /* @__PURE__ */ jsx9("span", { class: "row wrap", children: tags.map((tag) => /* @__PURE__ */ jsx9("span", { class: "tag", children: tag }, tag)) });
}
function Meter({ label, value, max, text: text2 }) {
  const share = max > 0 ? Math.min(1, value / max) : 0;
  const shown3 = text2 ?? percent(value, max);
  return /* @__PURE__ */ jsxs8("div", { class: "meter", children: [
    /* @__PURE__ */ jsx9("div", { class: "meter-track", role: "meter", "aria-label": label, "aria-valuenow": Math.round(100 * share), children: /* @__PURE__ */ jsx9(
      "div",
      {
        class: classes("meter-fill", share >= 0.92 ? "full" : share >= 0.8 && "high"),
        style: { width: `${100 * share}%` }
      }
    ) }),
    shown3 && /* @__PURE__ */ jsx9("span", { class: "meter-text", children: shown3 })
  ] });
}
function Progress({ label, done, total }) {
  const share = total > 0 ? Math.min(100, Math.round(100 * done / total)) : void 0;
  return /* @__PURE__ */ jsxs8("div", { class: "meter", children: [
    /* @__PURE__ */ jsx9("div", { class: "meter-track", role: "progressbar", "aria-label": label, "aria-valuenow": share, children: /* @__PURE__ */ jsx9("div", { class: classes("meter-fill", share === void 0 && "unknown"), style: { width: `${share ?? 100}%` } }) }),
    share !== void 0 && /* @__PURE__ */ jsxs8("span", { class: "meter-text", children: [
      share,
      "%"
    ] })
  ] });
}
var now = signal4(Date.now());
setInterval(() => now.value = Date.now(), 1e3);
function Time({ unixMs }) {
  return /* @__PURE__ */ jsx9("time", { class: "nowrap", dateTime: new Date(unixMs).toISOString(), title: dateTime(unixMs), children: relative(unixMs, now.value) });
}

// src/components/table.tsx
import { ArrowDown, ArrowUp } from "./lib-lucide-04e4c0bf.js";
import { useLayoutEffect as useLayoutEffect5, useMemo as useMemo2, useRef as useRef5, useState as useState4 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment7, jsx as jsx10, jsxs as jsxs9 } from "./lib-preact-3d10af82.js";
var ROW_HEIGHT = 44;
var LONG = 100;
var STEP = 2;
var collator;
var PLAIN = /^[a-z0-9.-]*$/;
var plainKey = (text2) => text2.replace(/0*(\d+)/g, (_, digits) => `0${String.fromCharCode(digits.length)}${digits}`);
function sorted(rows, key2, descending) {
  if (!key2) return rows;
  const entries2 = rows.map((row) => ({ row, value: key2(row) }));
  const plain = entries2.every(({ value }) => typeof value === "string" && PLAIN.test(value));
  if (plain) for (const entry of entries2) entry.value = plainKey(String(entry.value));
  const compare = (a, b) => {
    if (plain) return a < b ? -1 : a > b ? 1 : 0;
    if (typeof a === "number" && typeof b === "number") return a - b;
    collator ??= new Intl.Collator("en", { numeric: true });
    return collator.compare(String(a), String(b));
  };
  return entries2.sort((a, b) => descending ? compare(b.value, a.value) : compare(a.value, b.value)).map(({ row }) => row);
}
var rowsToRender = () => Math.ceil(innerHeight / ROW_HEIGHT) + 3 * STEP;
function useVisibleRows(count, long) {
  const body = useRef5(null);
  const [first, setFirst] = useState4(0);
  const [size, setSize] = useState4(rowsToRender);
  useLayoutEffect5(() => {
    if (!long) return;
    const measure = () => {
      const above = -(body.current?.getBoundingClientRect().top ?? 0) / ROW_HEIGHT;
      setFirst(Math.max(0, (Math.floor(above / STEP) - 1) * STEP));
      setSize(rowsToRender());
    };
    measure();
    addEventListener("scroll", measure, true);
    addEventListener("resize", measure);
    return () => {
      removeEventListener("scroll", measure, true);
      removeEventListener("resize", measure);
    };
  }, [long, count]);
  const start2 = long ? Math.max(0, Math.min(first, count - size)) : 0;
  return { body, start: start2, end: long ? Math.min(count, start2 + size) : count };
}
function Table({ columns: columns5, rowKey, href, selection, ...props }) {
  const [order, setOrder] = useState4({ by: props.sortBy, descending: props.descending ?? false });
  const rows = useMemo2(
    () => props.presorted && order.by === props.sortBy && !order.descending ? props.rows : sorted(props.rows, columns5.find((column) => column.title === order.by)?.sort, order.descending),
    [props.rows, order]
  );
  const long = rows.length > LONG && !columns5.some((column) => column.wrap);
  const { body, start: start2, end: end2 } = useVisibleRows(rows.length, long);
  if (rows.length === 0 && props.empty) return /* @__PURE__ */ jsx10(Fragment7, { children: props.empty });
  const classOf = (column) => classes(column.right && "right", column.wrap && "wrap", column.wideOnly && "wide-only");
  const selected = selection?.keys.size ? rows.filter((row) => selection.keys.has(rowKey(row))).length : 0;
  const toggle = (key2) => {
    const keys = new Set(selection?.keys);
    if (!keys.delete(key2)) keys.add(key2);
    selection?.onChange(keys);
  };
  const open2 = (event, row) => {
    const control = event.target instanceof Element && event.target.closest("a, button, input, .select, .menu");
    if (href && !control && !getSelection()?.toString()) navigate(href(row));
  };
  const spacer = (count) => count > 0 && /* @__PURE__ */ jsx10("tr", { "aria-hidden": "true", style: { height: `${count * ROW_HEIGHT}px` } });
  return /* @__PURE__ */ jsx10("div", { class: "table-scroll", role: "group", "aria-label": props.label, tabIndex: 0, children: /* @__PURE__ */ jsxs9("table", { class: classes("table", long && "fixed"), "aria-label": props.label, "aria-rowcount": rows.length + 1, children: [
    /* @__PURE__ */ jsx10("thead", { children: /* @__PURE__ */ jsxs9("tr", { "aria-rowindex": 1, children: [
      selection && /* @__PURE__ */ jsx10("th", { class: "select", children: /* @__PURE__ */ jsx10(
        "input",
        {
          type: "checkbox",
          "aria-label": "Select all",
          checked: selected > 0 && selected === rows.length,
          indeterminate: selected > 0 && selected < rows.length,
          onChange: () => selection.onChange(new Set(selected > 0 ? [] : rows.map(rowKey)))
        }
      ) }),
      columns5.map((column) => {
        const active = column.title === order.by;
        return /* @__PURE__ */ jsx10(
          "th",
          {
            scope: "col",
            class: classOf(column),
            style: { width: column.width },
            "aria-sort": active ? order.descending ? "descending" : "ascending" : void 0,
            children: column.sort ? /* @__PURE__ */ jsxs9(
              "button",
              {
                type: "button",
                onClick: () => setOrder({ by: column.title, descending: active && !order.descending }),
                children: [
                  column.title,
                  active && (order.descending ? /* @__PURE__ */ jsx10(ArrowDown, {}) : /* @__PURE__ */ jsx10(ArrowUp, {}))
                ]
              }
            ) : /* @__PURE__ */ jsx10("span", { class: classes(column.hideTitle && "visually-hidden"), children: column.title })
          },
          column.title
        );
      })
    ] }) }),
    /* @__PURE__ */ jsxs9("tbody", { ref: body, children: [
      spacer(start2),
      rows.slice(start2, end2).map((row, index) => {
        const key2 = rowKey(row);
        const checked = selection?.keys.has(key2);
        return /* @__PURE__ */ jsxs9(
          "tr",
          {
            "aria-rowindex": start2 + index + 2,
            class: classes(href && "linked", checked && "selected"),
            onClick: (event) => open2(event, row),
            children: [
              selection && /* @__PURE__ */ jsx10("td", { class: "select", children: /* @__PURE__ */ jsx10(
                "input",
                {
                  type: "checkbox",
                  "aria-label": `Select ${key2}`,
                  checked,
                  onChange: () => toggle(key2)
                }
              ) }),
              columns5.map((column) => /* @__PURE__ */ jsx10("td", { class: classOf(column), children: column.cell(row) }, column.title))
            ]
          },
          long ? start2 + index : key2
        );
      }),
      spacer(rows.length - end2)
    ] })
  ] }) });
}

// src/components/task.tsx
import { Fragment as Fragment8, jsx as jsx11, jsxs as jsxs10 } from "./lib-preact-3d10af82.js";
var KINDS2 = {
  "vm.copy": "Clone",
  "vm.shutdown": "Shut down",
  "vm.disk-move": "Move a disk of",
  "vm.disk-resize": "Resize a disk of",
  "vm.container-update": "Update container",
  "vm.snapshot-delete": "Delete a snapshot of",
  "vm.snapshot-restore": "Restore a snapshot of",
  "backup.create": "Back up",
  "backup.verify": "Verify a backup of",
  "backup.delete": "Delete a backup from",
  "backup.check": "Check repository",
  "backup.prune": "Prune repository",
  "backup.job": "Run backup job",
  "backup.verify-job": "Verify the backups of job",
  "node.shutdown": "Shut down",
  "cluster.shutdown": "Shut down cluster",
  "cluster.update": "Update node",
  "ha.rehearse": "Rehearse the failure of",
  "storage.convert": "Convert pool",
  "storage.copy-move": "Move a copy of",
  "storage.copy-verify": "Verify the copies of"
};
var taskTitle = (task) => `${KINDS2[task.kind] ?? capitalize(task.kind.replace(/^\w+\./, ""))} ${task.subject}`;
function TaskDuration({ task }) {
  return /* @__PURE__ */ jsx11(Fragment8, { children: duration((task.ended_unix_ms ?? now.value) - task.started_unix_ms) });
}
var COLUMNS = [
  {
    title: "Task",
    sort: taskTitle,
    cell: (task) => /* @__PURE__ */ jsx11("a", { class: "name", href: url`/tasks/${task.task_id}`, children: taskTitle(task) })
  },
  { title: "State", width: "116px", sort: (task) => task.state, cell: (task) => /* @__PURE__ */ jsx11(Status, { state: task.state }) },
  { title: "Details", wideOnly: true, cell: (task) => /* @__PURE__ */ jsx11(TaskDetail, { task }) },
  { title: "Node", width: "10%", wideOnly: true, sort: (task) => task.node, cell: (task) => task.node },
  { title: "User", width: "13%", wideOnly: true, sort: (task) => task.user, cell: (task) => task.user },
  { title: "Duration", width: "110px", wideOnly: true, right: true, cell: (task) => /* @__PURE__ */ jsx11(TaskDuration, { task }) },
  {
    title: "Started",
    width: "110px",
    right: true,
    sort: (task) => task.started_unix_ms,
    cell: (task) => /* @__PURE__ */ jsx11(Time, { unixMs: task.started_unix_ms })
  }
];
function TaskDetail({ task }) {
  const text2 = task.state === "running" ? task.progress?.text : task.error;
  return /* @__PURE__ */ jsx11("div", { class: "muted truncate", style: { maxWidth: "22vw" }, title: text2, children: text2 });
}
function TaskTable({ tasks, brief }) {
  const details = tasks.some((task) => task.state === "running" || task.error);
  return /* @__PURE__ */ jsx11(
    Table,
    {
      label: "Tasks",
      rows: tasks,
      columns: COLUMNS.filter((column) => brief ? !column.wideOnly : details || column.title !== "Details"),
      rowKey: (task) => task.task_id,
      href: (task) => url`/tasks/${task.task_id}`,
      sortBy: "Started",
      descending: true
    }
  );
}
function TaskLog({ id }) {
  const [{ log, progress, ended, error }, setState] = useState5({ log: "" });
  useEffect4(() => {
    const stop = new AbortController();
    let retry;
    const follow2 = async () => {
      let state = { log: "" };
      try {
        for await (const update2 of events(url`/tasks/${id}/follow`, stop.signal)) {
          state = { ...state, ...update2, log: update2.log === void 0 ? state.log : `${state.log}${update2.log}
` };
          setState(state);
        }
      } catch (error2) {
        setState((old) => ({ ...old, error: error2 }));
        if (error2 instanceof ApiError && [0, 503, 504].includes(error2.status))
          retry = setTimeout(() => void follow2(), 3e3);
      }
    };
    setState({ log: "" });
    void follow2();
    return () => {
      stop.abort();
      clearTimeout(retry);
    };
  }, [id]);
  return /* @__PURE__ */ jsxs10("div", { class: "stack", children: [
    /* @__PURE__ */ jsx11(ErrorNotice, { error }),
    ended?.state === "done" && /* @__PURE__ */ jsxs10(Notice, { tone: "ok", children: [
      "Done in ",
      /* @__PURE__ */ jsx11(TaskDuration, { task: ended }),
      "."
    ] }),
    ended?.state === "failed" && /* @__PURE__ */ jsx11(Notice, { tone: "danger", title: "The task failed", children: ended.error }),
    ended?.state === "cancelled" && /* @__PURE__ */ jsx11(Notice, { tone: "neutral", title: "The task was cancelled", children: ended.error }),
    !ended && !error && /* @__PURE__ */ jsxs10("div", { class: "field", children: [
      /* @__PURE__ */ jsx11("span", { class: "hint", children: capitalize(progress?.text || "Running") }),
      /* @__PURE__ */ jsx11(Progress, { label: "Progress", done: progress?.done ?? 0, total: progress?.total ?? 0 })
    ] }),
    /* @__PURE__ */ jsx11(Log, { label: "Task log", text: log || (ended ? "The task wrote no log." : "") })
  ] });
}

// src/components/toast.tsx
import { signal as signal5 } from "./lib-preact-3d10af82.js";
import { LoaderCircle as LoaderCircle2, X as X2 } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect5, useState as useState6 } from "./lib-preact-3d10af82.js";
import { jsx as jsx12, jsxs as jsxs11 } from "./lib-preact-3d10af82.js";
var MOST = 4;
var SHOWN_MS = 7e3;
var toasts = signal5([]);
var lastId = 0;
function toast(content, id = ++lastId) {
  const others = toasts.peek().filter((shown3) => shown3.id !== id);
  toasts.value = [...others, { ...content, id }].slice(-MOST).sort((a, b) => a.id - b.id);
  return id;
}
function ToastView({ id, title, tone, body, busy }) {
  const [held, setHeld] = useState6(false);
  const dismiss = () => {
    toasts.value = toasts.value.filter((shown3) => shown3.id !== id);
  };
  useEffect5(() => {
    if (busy || held || tone === "danger") return;
    const timer = setTimeout(dismiss, SHOWN_MS);
    return () => clearTimeout(timer);
  }, [busy, held, tone]);
  const Icon = TONE_ICONS[tone];
  return /* @__PURE__ */ jsxs11(
    "div",
    {
      class: `toast tone-${tone}`,
      onPointerEnter: () => setHeld(true),
      onPointerLeave: () => setHeld(false),
      onFocusIn: () => setHeld(true),
      onFocusOut: () => setHeld(false),
      children: [
        busy ? /* @__PURE__ */ jsx12(LoaderCircle2, { class: "spin" }) : /* @__PURE__ */ jsx12(Icon, {}),
        /* @__PURE__ */ jsxs11("div", { class: "grow stack tight", children: [
          /* @__PURE__ */ jsx12("strong", { children: title }),
          body
        ] }),
        /* @__PURE__ */ jsx12(Button, { variant: "ghost", small: true, icon: X2, label: "Dismiss", onClick: dismiss })
      ]
    }
  );
}
function Toasts() {
  useEffect5(() => () => void (toasts.value = []), []);
  return /* @__PURE__ */ jsx12("section", { class: "toasts", "aria-label": "Notifications", "aria-live": "polite", children: toasts.value.map((shown3) => /* @__PURE__ */ jsx12(ToastView, { ...shown3 }, shown3.id)) });
}

// src/actions/outcome.tsx
import { Fragment as Fragment9, jsx as jsx13, jsxs as jsxs12 } from "./lib-preact-3d10af82.js";
var taskIdOf = (answer) => answer?.task_id || void 0;
async function taskEnd(id) {
  for (let pause = 200; ; pause = Math.min(2e3, 1.5 * pause)) {
    await new Promise((resume) => setTimeout(resume, pause));
    try {
      const task = await api.get(url`/tasks/${id}`);
      if (task.state !== "running") return task;
    } catch (error) {
      const passing = error instanceof ApiError && [0, 429, 503, 504].includes(error.status);
      if (!passing || !session.peek()) throw error;
    }
  }
}
function effectsOf(answer) {
  const { effects, pending } = answer ?? {};
  return Array.isArray(effects) ? [...effects, pending].filter(Boolean).join(" \xB7 ") : "";
}
function warningsOf(answer) {
  const { warnings } = answer ?? {};
  return warnings?.join(" \xB7 ") ?? "";
}
async function runInBackground(title, command3, request2, done) {
  let taskId;
  const body = (text2 = "") => /* @__PURE__ */ jsxs12(Fragment9, { children: [
    text2 && /* @__PURE__ */ jsx13("p", { children: /* @__PURE__ */ jsx13(Prose, { text: text2 }) }),
    command3 && /* @__PURE__ */ jsx13(CodeBlock, { text: command3, copyLabel: "Copy command" }),
    taskId && /* @__PURE__ */ jsx13("a", { href: url`/tasks/${taskId}`, children: "View task" })
  ] });
  const id = toast({ title, tone: "info", busy: true, body: body() });
  try {
    const answer = await request2;
    taskId = taskIdOf(answer);
    if (taskId) {
      toast({ title, tone: "info", busy: true, body: body() }, id);
      const task = await taskEnd(taskId);
      if (task.state !== "done") {
        toast(
          {
            title: `${title}: ${task.state}`,
            tone: task.state === "failed" ? "danger" : "neutral",
            body: body(task.error)
          },
          id
        );
        return;
      }
    }
    const warnings = warningsOf(answer);
    toast({ title: `${title}: done`, tone: warnings ? "warn" : "ok", body: body(warnings || effectsOf(answer)) }, id);
    done(answer);
  } catch (error) {
    toast({ title: `${title}: failed`, tone: "danger", body: body(messageOf(error)) }, id);
  } finally {
    setTimeout(reloadAll, 150);
  }
}

// src/actions/dialog.tsx
import { Fragment as Fragment10, jsx as jsx14, jsxs as jsxs13 } from "./lib-preact-3d10af82.js";
function Command({ text: text2 }) {
  return /* @__PURE__ */ jsxs13("div", { class: "field", children: [
    /* @__PURE__ */ jsxs13("div", { class: "row hint", children: [
      /* @__PURE__ */ jsx14(SquareTerminal, {}),
      "Equivalent command"
    ] }),
    /* @__PURE__ */ jsx14(CodeBlock, { text: text2, copyLabel: "Copy command" })
  ] });
}
function Refusal({ error }) {
  const ref = useRef6(null);
  useEffect6(() => {
    ref.current?.scrollIntoView({ block: "center" });
  }, [error]);
  return /* @__PURE__ */ jsx14("div", { ref, children: /* @__PURE__ */ jsx14(ErrorNotice, { error }) });
}
function Fields({ spec, form }) {
  return /* @__PURE__ */ jsx14(Fragment10, { children: spec.form?.(form) });
}
function ActionDialog({
  spec,
  title,
  initial: initial3,
  onClose
}) {
  const form = useForm(initial3);
  const [typedName, setTypedName] = useState7("");
  const [state, setState] = useState7({});
  const closed = useMemo3(() => new AbortController(), []);
  useEffect6(() => () => closed.abort(), []);
  const command3 = spec.command(form.values);
  const ready = (spec.valid?.(form.values) ?? true) && (!spec.confirmName || typedName === spec.confirmName);
  const submit = async () => {
    if (!ready || state.busy || state.answered) return;
    setState({ busy: true });
    const request2 = spec.run(form.values, closed.signal);
    const done = (answer) => spec.done?.(answer, form.values);
    try {
      const answer = await request2;
      if (!closed.signal.aborted) {
        if (spec.result || spec.follow && taskIdOf(answer)) setState({ answered: { answer } });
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
    await runInBackground(title, command3, request2, done);
  };
  if (state.answered) {
    const taskId = taskIdOf(state.answered.answer);
    return /* @__PURE__ */ jsxs13(
      Dialog,
      {
        title,
        wide: spec.wide,
        onClose,
        footer: /* @__PURE__ */ jsx14(Button, { onClick: onClose, children: "Close" }),
        children: [
          spec.result?.(state.answered.answer, form.values),
          taskId && /* @__PURE__ */ jsx14(TaskLog, { id: taskId }),
          /* @__PURE__ */ jsx14(Command, { text: command3 })
        ]
      },
      "answer"
    );
  }
  return /* @__PURE__ */ jsxs13(
    Dialog,
    {
      title,
      wide: spec.wide,
      onClose,
      onSubmit: () => void submit(),
      footer: /* @__PURE__ */ jsxs13(Fragment10, { children: [
        /* @__PURE__ */ jsx14(Button, { onClick: onClose, children: spec.label.startsWith("Cancel") ? "Go back" : "Cancel" }),
        /* @__PURE__ */ jsx14(Button, { submit: true, variant: spec.confirm ? "danger" : "primary", disabled: !ready, busy: state.busy, children: spec.submit ?? spec.label })
      ] }),
      children: [
        spec.description && /* @__PURE__ */ jsx14("div", { class: "muted", children: spec.description }),
        spec.confirm && /* @__PURE__ */ jsx14(Notice, { tone: "warn", children: spec.confirm }),
        /* @__PURE__ */ jsx14(Submitting.Provider, { value: !!state.busy, children: /* @__PURE__ */ jsx14(Fields, { spec, form }) }),
        spec.confirmName && /* @__PURE__ */ jsx14(TextField, { label: `Type ${spec.confirmName} to confirm`, value: typedName, onChange: setTypedName }),
        !!state.error && /* @__PURE__ */ jsx14(Refusal, { error: state.error }),
        command3 && /* @__PURE__ */ jsx14(Command, { text: command3 })
      ]
    }
  );
}

// src/actions/action.tsx
import { jsx as jsx15 } from "./lib-preact-3d10af82.js";
var actionDialog = signal6();
var opened = 0;
function action(spec) {
  const title = spec.title ?? spec.label;
  const initial3 = spec.initial ?? {};
  const request2 = () => spec.run(initial3, new AbortController().signal);
  return {
    label: spec.label,
    title,
    icon: spec.icon,
    offered: spec.when !== false && can(spec.needs, spec.vm),
    blocked: readOnly.value && !spec.readsOnly ? "The cluster has no quorum, so nothing can be changed." : void 0,
    destructive: !!spec.confirm,
    command: () => spec.command(initial3),
    request: request2,
    start: () => {
      if (spec.form || spec.confirm || spec.description || spec.result || spec.follow) {
        const close = () => actionDialog.value = void 0;
        actionDialog.value = /* @__PURE__ */ jsx15(ActionDialog, { spec, title, initial: initial3, onClose: close }, ++opened);
      } else {
        void runInBackground(title, spec.command(initial3), request2(), (answer) => spec.done?.(answer, initial3));
      }
    }
  };
}

// src/live/connection.ts
import { signal as signal7 } from "./lib-preact-3d10af82.js";
var connected = signal7(true);
async function follow(stop) {
  for (let failures = 0; !stop.aborted; failures++) {
    try {
      for await (const notice of events("/events", stop)) {
        failures = 0;
        connected.value = true;
        applyNotice(notice);
      }
    } catch {
      if (failures > 0) connected.value = false;
    }
    await new Promise((resume) => setTimeout(resume, Math.min(5e3, 500 * 2 ** failures)));
  }
}
function followNotices() {
  let current;
  const update2 = () => {
    current?.abort();
    current = new AbortController();
    if (!document.hidden) void follow(current.signal);
  };
  connected.value = true;
  update2();
  document.addEventListener("visibilitychange", update2);
  return () => {
    current?.abort();
    document.removeEventListener("visibilitychange", update2);
  };
}

// src/screens/index.tsx
import { Compass as Compass3, LayoutDashboard, ListChecks as ListChecks4 } from "./lib-lucide-04e4c0bf.js";

// src/screens/backups/index.tsx
import { Archive as Archive3, Compass } from "./lib-lucide-04e4c0bf.js";

// src/actions/controls.tsx
import { useEffect as useEffect7 } from "./lib-preact-3d10af82.js";

// src/components/menu.tsx
import { Check as Check2, Ellipsis } from "./lib-lucide-04e4c0bf.js";
import { useLayoutEffect as useLayoutEffect6, useRef as useRef7, useState as useState8 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment11, jsx as jsx16, jsxs as jsxs14 } from "./lib-preact-3d10af82.js";
var DOTS = /* @__PURE__ */ jsx16(Ellipsis, {});
function Menu(props) {
  const button = useRef7(null);
  const [openFor, setOpenFor] = useState8();
  const open2 = openFor === props.label;
  const setOpen = (wanted) => setOpenFor(wanted ? props.label : void 0);
  return /* @__PURE__ */ jsxs14(Fragment11, { children: [
    /* @__PURE__ */ jsx16(
      "button",
      {
        ref: button,
        type: "button",
        class: classes("button", props.class ?? (!props.children && "ghost small icon-only")),
        "aria-label": props.named ? void 0 : props.label,
        "aria-haspopup": "menu",
        "aria-expanded": open2,
        onClick: () => setOpen(!open2),
        children: props.children ?? DOTS
      }
    ),
    open2 && button.current && /* @__PURE__ */ jsx16(Popup, { label: props.label, anchor: button.current, entries: props.items(), onClose: () => setOpen(false) })
  ] });
}
function Popup({
  label,
  anchor,
  entries: entries2,
  onClose
}) {
  const ref = useRef7(null);
  useLayoutEffect6(() => {
    const menu = ref.current;
    if (!menu) return;
    const place = () => {
      const at = anchor.getBoundingClientRect();
      const below = at.bottom + menu.offsetHeight + 12 < innerHeight;
      menu.style.top = `${below ? at.bottom + 4 : Math.max(8, at.top - menu.offsetHeight - 4)}px`;
      menu.style.left = `${Math.max(8, at.right - menu.offsetWidth)}px`;
    };
    const closeOutside = ({ target }) => {
      if (target instanceof Node && !menu.contains(target) && !anchor.contains(target)) onClose();
    };
    menu.showPopover();
    place();
    menu.querySelector("button")?.focus();
    addEventListener("pointerdown", closeOutside);
    addEventListener("scroll", place, true);
    return () => {
      removeEventListener("pointerdown", closeOutside);
      removeEventListener("scroll", place, true);
    };
  }, []);
  const close = () => {
    anchor.focus();
    onClose();
  };
  const onKeyDown = (event) => {
    const buttons = [...ref.current?.querySelectorAll("button") ?? []];
    const at = buttons.findIndex((button) => button === document.activeElement);
    const next = { ArrowDown: (at + 1) % buttons.length, ArrowUp: at - 1, Home: 0, End: -1 }[event.key];
    if (next !== void 0) buttons.at(next)?.focus();
    else if (event.key === "Escape" || event.key === "Tab") close();
    else return;
    event.preventDefault();
  };
  return /* @__PURE__ */ jsx16("div", { ref, class: "menu", popover: "manual", role: "menu", "aria-label": label, onKeyDown, children: entries2.map(
    (item, index) => item === "separator" ? /* @__PURE__ */ jsx16("hr", {}, index) : /* @__PURE__ */ jsxs14(
      "button",
      {
        type: "button",
        role: item.checked === void 0 ? "menuitem" : "menuitemradio",
        "aria-checked": item.checked,
        "aria-disabled": item.disabled,
        title: item.title,
        class: classes(item.destructive && "destructive"),
        onClick: () => {
          if (item.disabled) return;
          close();
          item.onSelect();
        },
        children: [
          item.icon && /* @__PURE__ */ jsx16(item.icon, {}),
          /* @__PURE__ */ jsx16("span", { class: "grow truncate", children: item.label }),
          item.checked && /* @__PURE__ */ jsx16(Check2, {})
        ]
      },
      item.label
    )
  ) });
}

// src/actions/controls.tsx
import { Fragment as Fragment12, jsx as jsx17, jsxs as jsxs15 } from "./lib-preact-3d10af82.js";
var pageActions = /* @__PURE__ */ new Set();
function usePaletteActions(actions2) {
  useEffect7(() => {
    pageActions.add(actions2);
    return () => void pageActions.delete(actions2);
  }, [actions2]);
}
function ActionButton({ action: action2, iconOnly, ...style }) {
  if (!action2.offered) return null;
  return /* @__PURE__ */ jsx17(
    Button,
    {
      ...style,
      icon: action2.icon,
      label: iconOnly ? action2.label : void 0,
      title: action2.blocked ?? action2.command(),
      disabled: !!action2.blocked,
      onClick: action2.start,
      children: !iconOnly && action2.label
    }
  );
}
var itemOf = (action2) => ({
  label: action2.label,
  icon: action2.icon,
  title: action2.blocked ?? action2.command(),
  destructive: action2.destructive,
  disabled: !!action2.blocked,
  onSelect: action2.start
});
function menuItems(actions2) {
  const offered = actions2.filter((action2) => action2.offered);
  const safe = offered.filter((action2) => !action2.destructive).map(itemOf);
  const destructive = offered.filter((action2) => action2.destructive).map(itemOf);
  return [...safe, ...safe.length && destructive.length ? ["separator"] : [], ...destructive];
}
function ActionMenu(props) {
  const offered = props.actions.filter((action2) => action2.offered);
  if (offered.length === 0) return null;
  return /* @__PURE__ */ jsx17(Menu, { label: props.label, class: props.class, items: () => menuItems(offered) });
}
function ActionBar({
  actions: actions2,
  buttons = 2,
  primary
}) {
  usePaletteActions(actions2);
  const offered = actions2.filter((action2) => action2.offered);
  return /* @__PURE__ */ jsxs15(Fragment12, { children: [
    offered.slice(0, buttons).map((action2, index) => /* @__PURE__ */ jsx17(
      ActionButton,
      {
        action: action2,
        variant: primary && index === 0 && !action2.destructive ? "primary" : void 0
      },
      action2.label
    )),
    /* @__PURE__ */ jsx17(ActionMenu, { label: "More actions", class: "icon-only", actions: offered.slice(buttons) })
  ] });
}

// src/components/editor.tsx
import { FilePen } from "./lib-lucide-04e4c0bf.js";
import { useContext, useEffect as useEffect8, useLayoutEffect as useLayoutEffect7, useState as useState9 } from "./lib-preact-3d10af82.js";

// src/actions/command.ts
function quote(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}
function flatten(word) {
  if (word === void 0 || word === false) return [];
  return typeof word === "object" ? word.flatMap(flatten) : [String(word)];
}
var clusterctl = (...words2) => ["clusterctl", ...flatten(words2).map(quote)].join(" ");
function option(name, value) {
  if (!value && value !== 0) return void 0;
  return String(value).startsWith("-") ? `${name}=${value}` : [name, value];
}
function withInput(command3, text2) {
  let end2 = "EOF";
  while (text2.includes(end2)) end2 += "_";
  return `${command3} <<'${end2}'
${text2.replace(/\n$/, "")}
${end2}`;
}

// src/live/documents.ts
var listingOf = (path) => url`/documents?prefix=${path}&limit=1`;
var documentIn = (list, path) => list.documents.find((document2) => document2.path === path) ?? { path, revision: 0, text: "" };
function useDocument(path) {
  const list = useResource(listingOf(path));
  return { ...list, data: list.data && documentIn(list.data, path) };
}

// src/components/diff.tsx
import { structuredPatch } from "./lib-diff-cc388a47.js";
import { useMemo as useMemo4 } from "./lib-preact-3d10af82.js";
import { jsx as jsx18, jsxs as jsxs16 } from "./lib-preact-3d10af82.js";
function Diff({ before, after }) {
  const { hunks } = useMemo4(() => structuredPatch("", "", before, after, "", "", { context: 3 }), [before, after]);
  if (hunks.length === 0) return /* @__PURE__ */ jsx18("p", { class: "muted", children: "No differences." });
  return /* @__PURE__ */ jsx18("div", { class: "diff", children: hunks.flatMap((hunk, index) => {
    let { oldStart: oldLine, newStart: newLine } = hunk;
    const lines = hunk.lines.filter((line) => !line.startsWith("\\")).map((line) => {
      const sign = line.charAt(0);
      const Line = sign === "+" ? "ins" : sign === "-" ? "del" : "div";
      return /* @__PURE__ */ jsxs16(Line, { children: [
        /* @__PURE__ */ jsx18("span", { children: sign !== "+" && oldLine++ }),
        /* @__PURE__ */ jsx18("span", { children: sign !== "-" && newLine++ }),
        /* @__PURE__ */ jsx18("span", { children: sign }),
        /* @__PURE__ */ jsx18("span", { children: line.slice(1) })
      ] });
    });
    return index > 0 ? [/* @__PURE__ */ jsx18("hr", {}), ...lines] : lines;
  }) });
}

// src/components/editor.tsx
import { Fragment as Fragment13, jsx as jsx19, jsxs as jsxs17 } from "./lib-preact-3d10af82.js";
function TomlEditor({
  label,
  value,
  onChange,
  wrongLines = []
}) {
  const rows = Math.max(12, value.split("\n").length + 1);
  return /* @__PURE__ */ jsxs17("div", { class: "editor", children: [
    /* @__PURE__ */ jsx19("div", { class: "editor-lines", "aria-hidden": "true", children: Array.from({ length: rows }, (_, index) => /* @__PURE__ */ jsx19("div", { class: classes(wrongLines.includes(index + 1) && "wrong"), children: index + 1 }, index)) }),
    /* @__PURE__ */ jsx19(
      "textarea",
      {
        "aria-label": label,
        "aria-invalid": wrongLines.length > 0,
        rows,
        wrap: "off",
        spellcheck: false,
        autocapitalize: "off",
        value,
        onInput: (event) => onChange(event.currentTarget.value)
      }
    )
  ] });
}
var TYPING_PAUSE_MS = 600;
function useDryRun(key2, check3) {
  const [outcome2, setOutcome] = useState9();
  const submitting = useContext(Submitting);
  useLayoutEffect7(() => {
    if (outcome2?.key === key2) return;
    setOutcome(void 0);
    if (key2 === false || submitting) return;
    const stop = new AbortController();
    const keep = (result) => {
      if (!stop.signal.aborted) setOutcome({ key: key2, ...result });
    };
    const timer = setTimeout(() => {
      check3(stop.signal).then(
        (answer) => keep({ answer }),
        (error) => keep({ error })
      );
    }, TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [key2, submitting]);
  return outcome2?.key === key2 ? outcome2 : {};
}
var urlOf = (path, query2) => withQuery(url`/documents/${path}`, query2);
function DraftFields(props) {
  const { path, template, pending, form } = props;
  const { text: text2, base } = form.values;
  const [view, setView] = useState9("Edit");
  const [unread, setUnread] = useState9();
  useEffect8(() => {
    const read2 = pending ? api.get(urlOf(path, { pending })) : api.get(listingOf(path)).then((list) => documentIn(list, path));
    read2.then((base2) => {
      form.set({ text: base2.revision > 0 ? base2.text : template ?? "", base: base2 });
    }, setUnread);
  }, [path]);
  const { answer, error } = useDryRun(
    !!base && text2 !== base.text && text2,
    (signal12) => api.put(urlOf(path, { pending, dry_run: true }), { text: text2 }, { signal: signal12, revision: base?.revision })
  );
  if (!base) return unread ? /* @__PURE__ */ jsx19(ErrorNotice, { error: unread }) : /* @__PURE__ */ jsx19(Loading, {});
  const refusals = error instanceof ApiError ? error.refusals : [];
  return /* @__PURE__ */ jsxs17(Fragment13, { children: [
    /* @__PURE__ */ jsx19(Segmented, { label: "View", options: ["Edit", "Changes"], value: view, onChange: setView }),
    view === "Edit" ? /* @__PURE__ */ jsx19(
      TomlEditor,
      {
        label: path,
        ...form.bind("text"),
        wrongLines: refusals.filter((refusal) => refusal.path === path).map(({ line }) => line)
      }
    ) : /* @__PURE__ */ jsx19(Diff, { before: base.text, after: text2 }),
    refusals.map(({ line, reason }) => /* @__PURE__ */ jsx19(Notice, { tone: "danger", title: line ? `Line ${line}` : void 0, children: reason }, reason)),
    refusals.length === 0 && /* @__PURE__ */ jsx19(ErrorNotice, { error }),
    answer && /* @__PURE__ */ jsx19(Notice, { tone: "ok", title: "The document is valid", children: [...answer.effects, answer.pending].map((effect2) => /* @__PURE__ */ jsx19("p", { children: effect2 }, effect2)) })
  ] });
}
function editDocument(path, options3) {
  const { pending, vm } = options3;
  return action({
    label: options3.label ?? "Edit TOML",
    title: `Edit ${path}`,
    submit: "Save",
    icon: FilePen,
    needs: options3.needs,
    vm,
    wide: true,
    initial: { text: "" },
    form: (form) => /* @__PURE__ */ jsx19(DraftFields, { path, template: options3.template, pending, form }),
    valid: ({ text: text2, base }) => !!base && text2 !== base.text,
    command: () => clusterctl(pending && vm ? ["vm", "edit", vm.name, "--pending"] : ["config", "edit", path]),
    run: ({ text: text2, base }) => api.put(urlOf(path, { pending }), { text: text2 }, { revision: base?.revision })
  });
}

// src/screens/backups/actions.tsx
import { Archive, BadgeCheck, CopyPlus, Trash2, Undo2 } from "./lib-lucide-04e4c0bf.js";

// src/components/fields.tsx
import { Plus, X as X3 } from "./lib-lucide-04e4c0bf.js";
import { useState as useState10 } from "./lib-preact-3d10af82.js";
import { jsx as jsx20, jsxs as jsxs18 } from "./lib-preact-3d10af82.js";
function NameField({ taken = [], ...bound }) {
  return /* @__PURE__ */ jsx20(
    TextField,
    {
      label: "Name",
      required: true,
      pattern: "[a-z0-9][a-z0-9\\-]*",
      hint: "Lower-case letters, digits and hyphens.",
      error: taken.includes(bound.value) ? "This name is taken." : void 0,
      ...bound
    }
  );
}
function Fieldset(props) {
  return /* @__PURE__ */ jsxs18("fieldset", { class: "fieldset", children: [
    /* @__PURE__ */ jsx20("legend", { children: props.label }),
    /* @__PURE__ */ jsxs18("div", { class: "stack tight", children: [
      props.children,
      props.hint && /* @__PURE__ */ jsx20("p", { class: "hint", children: props.hint })
    ] })
  ] });
}
var FEW = 24;
function PickField(props) {
  const { value, onChange } = props;
  const [filter, setFilter] = useState10("");
  const all = [.../* @__PURE__ */ new Set([...props.options, ...value])];
  const found = new Set(all.filter((name) => name.includes(filter.trim())).slice(0, FEW));
  return /* @__PURE__ */ jsxs18(Fieldset, { label: props.label, hint: all.length > 0 ? props.hint : props.none, children: [
    all.length > FEW && /* @__PURE__ */ jsx20(SearchBox, { label: `Filter ${all.length} choices`, value: filter, onChange: setFilter }),
    /* @__PURE__ */ jsx20("div", { class: "row wrap", hidden: all.length === 0, children: all.filter((name) => found.has(name) || value.includes(name)).map((name) => /* @__PURE__ */ jsxs18("label", { class: "chip", children: [
      /* @__PURE__ */ jsx20(
        "input",
        {
          type: "checkbox",
          checked: value.includes(name),
          onChange: () => onChange(value.includes(name) ? value.filter((it) => it !== name) : [...value, name])
        }
      ),
      name
    ] }, name)) })
  ] });
}
function RowsField(props) {
  const { value: rows, onChange } = props;
  return /* @__PURE__ */ jsxs18(Fieldset, { label: props.label, hint: props.hint, children: [
    rows.map((row, index) => /* @__PURE__ */ jsxs18("div", { class: "field-row", children: [
      props.children(
        (key2) => ({ value: row[key2], onChange: (value) => onChange(rows.with(index, { ...row, [key2]: value })) }),
        row
      ),
      /* @__PURE__ */ jsx20(
        Button,
        {
          variant: "ghost",
          icon: X3,
          label: `Remove ${props.item} ${index + 1}`,
          onClick: () => onChange(rows.toSpliced(index, 1))
        }
      )
    ] }, index)),
    /* @__PURE__ */ jsx20("div", { children: /* @__PURE__ */ jsxs18(Button, { small: true, icon: Plus, onClick: () => onChange([...rows, props.blank]), children: [
      "Add ",
      props.item
    ] }) })
  ] });
}
function Advanced({ children }) {
  return /* @__PURE__ */ jsxs18("details", { class: "advanced", children: [
    /* @__PURE__ */ jsx20("summary", { children: "Advanced" }),
    /* @__PURE__ */ jsx20("div", { class: "stack", children })
  ] });
}
var listOf = (text2) => text2.split(/[\s,]+/).filter(Boolean);
var numberOrAbsent = (value) => Number.isNaN(value) ? void 0 : value;

// src/screens/backups/data.ts
import { useEffect as useEffect9, useRef as useRef8 } from "./lib-preact-3d10af82.js";

// src/live/lists.ts
import { useMemo as useMemo5 } from "./lib-preact-3d10af82.js";
var USAGE_MS = 5e3;
var VM_FIELDS = [
  "name",
  "vmid",
  "node",
  "phase",
  "requested",
  "paused",
  "isolated",
  "message",
  "ha",
  "template",
  "container",
  "protected",
  "tags",
  "cpus",
  "memory_bytes",
  "usage"
];
var useVms = (everyMs) => useResource(can("Vms.Select") && `/vms?fields=${VM_FIELDS.join(",")}`, { everyMs });
var useNodes = (everyMs) => useResource(can("Nodes.List") && "/nodes", { everyMs });
var totalMemory = (node) => node.usage?.memory_total_bytes || node.memory_bytes;
var offeredMemory = (node) => Math.max(0, node.memory_bytes - node.extra_reserve_bytes);
var isDown = ({ state }) => state === "fenced" || !readOnly.value && (state === "unknown" || state === "fencing");
var isActive = ({ phase }) => ["starting", "started", "stopping", "migrating", "relocating"].includes(phase);
function useMarkedVms(vms2) {
  const isSilent = (vm) => !vm.usage && isActive(vm);
  const wanted = !!vms2?.some(isSilent) && can("Nodes.List");
  const nodes = useResource(wanted && "/nodes", { everyMs: USAGE_MS }).data?.nodes ?? [];
  const down = nodes.filter(isDown).map(({ name }) => name);
  const mark = (vm) => isSilent(vm) && down.includes(vm.node) ? { ...vm, unconfirmed: true } : vm;
  return useMemo5(() => down.length > 0 ? vms2?.map(mark) : vms2, [vms2, down.join(" ")]);
}
var usePools = () => useResource(can("Storage.ListPools") && "/pools", { everyMs: 3e4 });
var useNetworks = () => useResource(can("Storage.ListNetworks") && "/networks");
var useHa = () => useResource(can("Ha.Status") && "/ha", { everyMs: 15e3 });
var useTasks = (limit = 50) => useResource(can("Tasks.List") && `/tasks?limit=${limit}`, { everyMs: 15e3 });

// src/screens/backups/data.ts
var useRepos = () => useResource(can("Backups.ListRepos") && "/backup-repos");
var useJobs = () => useResource(can("Backups.ListJobs") && "/backup-jobs", { everyMs: 15e3 });
var useCoverage = () => useResource("/backup-coverage", { everyMs: 3e4 });
function useBackups(vm) {
  const resource = useResource(withQuery("/backups", { vm }));
  const tasks = useTasks().data?.tasks.filter((task) => task.kind.startsWith("backup."));
  const lastEnd = tasks && Math.max(0, ...tasks.map((task) => task.ended_unix_ms ?? 0));
  const seen = useRef8(lastEnd);
  useEffect9(() => {
    if (lastEnd !== void 0 && seen.current !== void 0 && lastEnd > seen.current) resource.reload();
    seen.current = lastEnd;
  }, [lastEnd]);
  return resource;
}
var MIB = 1 << 20;
var bytesPerSecond = (mib) => Math.round((mib || 0) * MIB);
var rateWord = (mib) => mib > 0 && (Number.isInteger(mib) ? `${mib}MiB` : `${bytesPerSecond(mib)}B`);
var shortId = (id) => id.slice(0, 8);

// src/screens/backups/fields.tsx
import { useEffect as useEffect10 } from "./lib-preact-3d10af82.js";
import { jsx as jsx21 } from "./lib-preact-3d10af82.js";
function RepoField(bound) {
  const names = useRepos().data?.repos.map((repo) => repo.name);
  const first = names?.[0];
  useEffect10(() => {
    if (first && !bound.value) bound.onChange(first);
  }, [first]);
  const error = names?.length === 0 ? "There is none yet. An administrator adds one under Backups." : void 0;
  return /* @__PURE__ */ jsx21(SelectField, { label: "Repository", required: true, options: names ?? [], error, ...bound });
}
function PoolField(props) {
  const names = usePools().data?.pools.map((pool) => pool.name) ?? [];
  return /* @__PURE__ */ jsx21(SelectField, { options: [{ value: "", label: "Each disk's pool in the backup" }, ...names], ...props });
}
var BandwidthField = (bound) => /* @__PURE__ */ jsx21(NumberField, { label: "Bandwidth (MiB/s)", min: 0, step: "any", placeholder: "No limit", ...bound });
var ConsoleTextField = (bound) => /* @__PURE__ */ jsx21(
  TextField,
  {
    label: "Sign of life",
    placeholder: "The guest agent, or login:",
    hint: "Text on the serial console that proves that the guest has booted.",
    ...bound
  }
);
var BootTimeoutField = (bound) => /* @__PURE__ */ jsx21(NumberField, { label: "Wait for it (seconds)", min: 1, max: 86400, placeholder: "300", ...bound });
var RULES = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
var KEEP_ALL = { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 };
var rulesOf = (keep) => RULES.filter((rule) => keep[rule] > 0);
var keepOptions = (keep) => rulesOf(keep).map((rule) => option(`--keep-${rule}`, keep[rule]));
var keepText = (keep = KEEP_ALL) => rulesOf(keep).map((rule) => `${rule} ${keep[rule]}`).join(", ");
function KeepFields({ value, onChange }) {
  return /* @__PURE__ */ jsx21(Fieldset, { label: "Backups to keep of each VM", hint: "A backup stays if any rule keeps it. Without a rule, all stay.", children: /* @__PURE__ */ jsx21("div", { class: "grid triples", children: RULES.map((rule) => /* @__PURE__ */ jsx21(
    NumberField,
    {
      label: capitalize(rule),
      min: 0,
      value: value[rule] || NaN,
      onChange: (count) => onChange({ ...value, [rule]: count || 0 })
    },
    rule
  )) }) });
}

// src/screens/backups/actions.tsx
import { Fragment as Fragment14, jsx as jsx22, jsxs as jsxs19 } from "./lib-preact-3d10af82.js";
var backUp = (vm) => action({
  label: "Back up now",
  title: `Back up ${vm}`,
  submit: "Back up",
  icon: Archive,
  needs: "Backups.Create",
  initial: { repo: "", full: false, bandwidth: NaN },
  form: (form) => /* @__PURE__ */ jsxs19(Fragment14, { children: [
    /* @__PURE__ */ jsx22(RepoField, { ...form.bind("repo") }),
    /* @__PURE__ */ jsxs19(Advanced, { children: [
      /* @__PURE__ */ jsx22(BandwidthField, { ...form.bind("bandwidth") }),
      /* @__PURE__ */ jsx22(CheckField, { label: "Read the whole disks, even if their changes are known", ...form.bind("full") })
    ] })
  ] }),
  valid: ({ repo }) => !!repo,
  command: ({ repo, full, bandwidth }) => clusterctl(
    ["backup", "create", vm, "--repo", repo || "NAME"],
    [full && "--full", option("--bandwidth", rateWord(bandwidth))]
  ),
  run: ({ repo, full, bandwidth }) => api.post(url`/vms/${vm}/backups`, { repo, full, bandwidth_bytes_s: bytesPerSecond(bandwidth) })
});
var words = (verb, { vm, repo, id }) => ["backup", verb, vm, "--repo", repo, "--id", shortId(id)];
var restore = ({ vm, repo, id }, request2) => api.post(url`/backups/${vm}/restore`, { repo, id, ...request2 });
function restoreAsNew(backup, vms2, exists) {
  const other = (name) => name === backup.vm ? "" : name;
  return action({
    label: "Restore as a new VM",
    title: `Restore ${backup.vm} as a new VM`,
    submit: "Restore",
    icon: CopyPlus,
    needs: "Backups.Restore",
    description: `From the backup of ${dateTime(backup.at_unix_ms)}.`,
    initial: { name: exists ? "" : backup.vm, pool: "", unique: false, networks: [] },
    form: (form) => /* @__PURE__ */ jsxs19(Fragment14, { children: [
      /* @__PURE__ */ jsx22(NameField, { taken: vms2.map((vm) => vm.name), ...form.bind("name") }),
      /* @__PURE__ */ jsx22(PoolField, { label: "Pool", ...form.bind("pool") }),
      !exists && /* @__PURE__ */ jsx22(
        CheckField,
        {
          label: "New UUID and MAC addresses",
          hint: "Choose this if the original VM may still run elsewhere.",
          ...form.bind("unique")
        }
      ),
      /* @__PURE__ */ jsx22(RowsField, { label: "Networks to replace", item: "network", blank: { from: "", to: "" }, ...form.bind("networks"), children: (bind) => /* @__PURE__ */ jsxs19(Fragment14, { children: [
        /* @__PURE__ */ jsx22(TextField, { label: "In the backup", required: true, ...bind("from") }),
        /* @__PURE__ */ jsx22(TextField, { label: "In this cluster", required: true, ...bind("to") })
      ] }) })
    ] }),
    valid: ({ name }) => !vms2.some((vm) => vm.name === name),
    command: ({ name, pool, unique, networks }) => clusterctl(
      words("restore", backup),
      [option("--as", other(name || "NAME")), option("--pool", pool), unique && "--unique"],
      networks.map(({ from, to }) => option("--network", `${from}=${to}`))
    ),
    run: ({ name, networks, ...rest }) => restore(backup, {
      ...rest,
      new_name: other(name),
      networks: Object.fromEntries(networks.map(({ from, to }) => [from, to]))
    })
  });
}
function restoreInPlace(backup, vm) {
  const disks = backup.disks.map(({ index, image, size_bytes }) => ({
    value: String(index),
    label: `Only disk ${index}: ${image}, ${bytes(size_bytes)}`
  }));
  const restoring = action({
    label: "Restore in place",
    title: `Restore ${backup.vm} in place`,
    submit: "Restore",
    icon: Undo2,
    needs: "Backups.Restore",
    when: !!vm,
    confirm: `Everything that was written to the restored disks since ${dateTime(backup.at_unix_ms)} is lost.`,
    confirmName: backup.vm,
    initial: { disk: "", pool: "" },
    form: (form) => /* @__PURE__ */ jsxs19(Fragment14, { children: [
      /* @__PURE__ */ jsx22(
        SelectField,
        {
          label: "Contents",
          options: [{ value: "", label: "The whole VM" }, ...disks],
          ...form.bind("disk")
        }
      ),
      /* @__PURE__ */ jsx22(PoolField, { label: "Pool", ...form.bind("pool") })
    ] }),
    command: ({ disk, pool }) => clusterctl(words("restore", backup), option("--disk", disk), option("--pool", pool)),
    run: (values) => restore(backup, { ...values, overwrite: true })
  });
  return vm?.phase === "started" ? { ...restoring, blocked: "Shut the VM down first." } : restoring;
}
var verify = (backup) => action({
  label: "Verify",
  title: `Verify the backup of ${backup.vm}`,
  icon: BadgeCheck,
  needs: "Backups.Verify",
  description: "Restores a temporary copy, boots it with no network, and waits for a sign of life.",
  initial: { text: "", seconds: NaN, pool: "" },
  form: (form) => /* @__PURE__ */ jsxs19(Fragment14, { children: [
    /* @__PURE__ */ jsx22(ConsoleTextField, { ...form.bind("text") }),
    /* @__PURE__ */ jsx22(BootTimeoutField, { ...form.bind("seconds") }),
    /* @__PURE__ */ jsx22(PoolField, { label: "Pool for the copy", ...form.bind("pool") })
  ] }),
  command: ({ text: text2, seconds, pool }) => clusterctl(
    words("verify", backup),
    [option("--console", text2), option("--boot-timeout", seconds > 0 && `${seconds}s`)],
    option("--pool", pool)
  ),
  run: ({ text: text2, seconds, pool }) => api.post(url`/backups/${backup.vm}/verify`, {
    repo: backup.repo,
    id: backup.id,
    console_text: text2,
    timeout_s: seconds || 0,
    pool
  })
});
var discard = ({ repo, id, at_unix_ms }) => action({
  label: "Delete",
  title: `Delete backup ${shortId(id)}`,
  icon: Trash2,
  needs: "Backups.Delete",
  confirm: `The backup of ${dateTime(at_unix_ms)} is deleted permanently. The next prune frees its space.`,
  command: () => clusterctl("backup", "delete", "--repo", repo, "--id", shortId(id)),
  run: () => api.delete(url`/backup-repos/${repo}/backups/${id}`)
});
function backupActions(backup, vms2) {
  if (backup.kind !== "vm") return [discard(backup)];
  const vm = vms2.find(({ name }) => name === backup.vm);
  return [restoreAsNew(backup, vms2, !!vm), verify(backup), restoreInPlace(backup, vm), discard(backup)];
}

// src/screens/backups/files.tsx
import { Download, FolderOpen } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment15 } from "./lib-preact-3d10af82.js";
import { useEffect as useEffect11, useState as useState11 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment16, jsx as jsx23, jsxs as jsxs20 } from "./lib-preact-3d10af82.js";
var filesPage = ({ vm, repo, id }, path, offset) => withQuery("/backups/files", { vm, repo, id, path, offset });
function useFiles(path) {
  const [state, setState] = useState11({});
  const [attempt, setAttempt] = useState11(0);
  const key2 = `${attempt} ${path}`;
  useEffect11(() => {
    const request2 = new AbortController();
    api.get(path, { signal: request2.signal }).then(
      (data) => setState({ key: key2, data }),
      (thrown) => {
        const error = thrown instanceof ApiError ? thrown : new ApiError(0, "offline", messageOf(thrown));
        if (!request2.signal.aborted) setState({ key: key2, error });
      }
    );
    return () => request2.abort();
  }, [key2]);
  const current = state.key === key2 ? state : void 0;
  return { data: current?.data, error: current?.error, reload: () => setAttempt(attempt + 1) };
}
function DownloadLink({ source: { vm, repo, id }, path, label }) {
  const href = API + withQuery(url`/backups/${vm}/download`, { repo, id, path });
  return /* @__PURE__ */ jsx23("a", { class: "button ghost small icon-only", href, download: "", title: label, "aria-label": label, children: /* @__PURE__ */ jsx23(Download, {}) });
}
function Volumes({ source, volumes }) {
  const columns5 = [
    {
      title: "Volume",
      cell: (it) => it.obstacle ? it.name : /* @__PURE__ */ jsx23("a", { class: "name", href: filesPage(source, `/${it.name}`), children: it.name })
    },
    { title: "File system", wrap: true, cell: (it) => [it.file_system, it.obstacle].filter(Boolean).join(": ") },
    { title: "Label", wideOnly: true, cell: (it) => it.label },
    { title: "Size", right: true, cell: (it) => bytes(it.size_bytes) }
  ];
  const empty = /* @__PURE__ */ jsx23(Empty, { icon: FolderOpen, title: "No volumes were found" });
  return /* @__PURE__ */ jsx23(Table, { label: "Volumes", rows: volumes, columns: columns5, rowKey: (it) => it.name, empty });
}
function Entries({ source, list }) {
  const pathOf = (file) => `${list.path}/${file.name}`;
  const name = (file) => file.kind === "directory" ? /* @__PURE__ */ jsx23("a", { class: "name", href: filesPage(source, pathOf(file)), children: `${file.name}/` }) : [file.name, file.link_target].filter(Boolean).join(" \u2192 ");
  const download2 = (file) => {
    const label = `Download ${file.name}${file.kind === "directory" ? " as a tar archive" : ""}`;
    return file.kind !== "other" && /* @__PURE__ */ jsx23(DownloadLink, { source, path: pathOf(file), label });
  };
  const columns5 = [
    { title: "Name", sort: (it) => it.name, cell: name },
    {
      title: "Size",
      right: true,
      width: "96px",
      sort: (it) => it.size_bytes,
      cell: (it) => it.kind === "file" && bytes(it.size_bytes)
    },
    {
      title: "Modified",
      wideOnly: true,
      sort: (it) => it.modified_unix_ms,
      cell: (it) => it.modified_unix_ms > 0 && dateTime(it.modified_unix_ms)
    },
    { title: "Mode", wideOnly: true, width: "80px", cell: (it) => it.mode.toString(8).padStart(4, "0") },
    { title: "Owner", wideOnly: true, width: "120px", cell: (it) => `${it.uid}:${it.gid}` },
    { title: "Download", hideTitle: true, right: true, width: "56px", cell: download2 }
  ];
  const empty = /* @__PURE__ */ jsx23(Empty, { icon: FolderOpen, title: "This directory is empty" });
  return /* @__PURE__ */ jsx23(Table, { label: "Files", rows: list.entries, columns: columns5, rowKey: (it) => it.name, empty });
}
function Breadcrumbs({ source, path }) {
  const names = path.split("/").filter(Boolean);
  return /* @__PURE__ */ jsxs20("nav", { class: "row wrap", "aria-label": "Path", children: [
    /* @__PURE__ */ jsx23("a", { href: filesPage(source), children: "Volumes" }),
    names.map((name, index) => /* @__PURE__ */ jsxs20(Fragment15, { children: [
      /* @__PURE__ */ jsx23("span", { class: "muted", children: "/" }),
      /* @__PURE__ */ jsx23("a", { href: filesPage(source, `/${names.slice(0, index + 1).join("/")}`), children: name })
    ] }, index)),
    names.length > 0 && /* @__PURE__ */ jsx23(DownloadLink, { source, path, label: "Download this directory as a tar archive" })
  ] });
}
function BackupFiles() {
  const source = { vm: query("vm"), repo: query("repo"), id: query("id") };
  const [path, offset] = [query("path"), Number(query("offset")) || 0];
  const { vm, repo, id } = source;
  const files = useFiles(withQuery(url`/backups/${vm}/files`, { repo, id, path, offset }));
  const list = files.data;
  const taken = list?.backup ? ` of ${dateTime(list.backup.at_unix_ms)}` : "";
  return /* @__PURE__ */ jsxs20(Fragment16, { children: [
    /* @__PURE__ */ jsx23(
      PageHeader,
      {
        title: `Files of ${vm}`,
        description: `Backup ${shortId(id)}${taken} in repository ${repo}.`,
        back: { label: "Backups", href: "/backups" }
      }
    ),
    /* @__PURE__ */ jsx23(Breadcrumbs, { source, path: list?.path ?? path }),
    /* @__PURE__ */ jsx23(Card, { flush: true, children: /* @__PURE__ */ jsx23(Loaded, { from: files, children: (it) => it.path ? /* @__PURE__ */ jsx23(Entries, { source, list: it }) : /* @__PURE__ */ jsx23(Volumes, { source, volumes: it.volumes }) }) }),
    list && (offset > 0 || list.next_offset !== void 0) && /* @__PURE__ */ jsxs20("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsx23("span", { children: `Entries ${grouped(offset + 1)} to ${grouped(offset + list.entries.length)}` }),
      offset > 0 && /* @__PURE__ */ jsx23(Button, { href: filesPage(source, path), children: "First page" }),
      list.next_offset !== void 0 && /* @__PURE__ */ jsx23(Button, { href: filesPage(source, path, list.next_offset), children: "Next page" })
    ] }),
    /* @__PURE__ */ jsx23("p", { class: "hint", children: list ? `${bytes(list.fetched_bytes)} fetched from the repository so far.` : !files.error && "Opening a backup starts a small VM that reads its file systems. This can take a while." })
  ] });
}

// src/screens/backups/jobs.tsx
import { BadgeCheck as BadgeCheck2, CalendarClock, Pencil, Play, Plus as Plus2, Trash2 as Trash22 } from "./lib-lucide-04e4c0bf.js";

// src/actions/column.tsx
import { jsx as jsx24 } from "./lib-preact-3d10af82.js";
var actionColumn = (name, actions2) => ({
  title: "Actions",
  hideTitle: true,
  right: true,
  width: "56px",
  cell: (row) => /* @__PURE__ */ jsx24(ActionMenu, { label: `Actions for ${name(row)}`, actions: actions2(row) })
});

// src/screens/backups/jobs.tsx
import { Fragment as Fragment17, jsx as jsx25, jsxs as jsxs21 } from "./lib-preact-3d10af82.js";
var DEFAULTS = {
  repo: "",
  schedule: "02:30",
  timezone: "",
  vms: [],
  tags: [],
  all: false,
  exclude: [],
  configuration: false,
  keep: KEEP_ALL,
  bandwidth_bytes_s: 0,
  verify: "",
  verify_timeout_s: 0,
  verify_console_text: "",
  verify_pool: "",
  disabled: false,
  notes: ""
};
function valuesOf(job) {
  const { bandwidth_bytes_s, verify_timeout_s, ...rest } = { ...DEFAULTS, ...job?.settings };
  return {
    ...rest,
    name: job?.name ?? "",
    bandwidth: bandwidth_bytes_s / MIB || NaN,
    seconds: verify_timeout_s || NaN
  };
}
function JobFields({ form, isNew }) {
  const taken = useJobs().data?.jobs.map((job) => job.name);
  const vms2 = useVms().data?.vms ?? [];
  const names = vms2.map((vm) => vm.name);
  const tags = [...new Set(vms2.flatMap((vm) => vm.tags))].sort();
  const { all } = form.values;
  return /* @__PURE__ */ jsxs21(Fragment17, { children: [
    isNew && /* @__PURE__ */ jsx25(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx25(RepoField, { ...form.bind("repo") }),
    /* @__PURE__ */ jsxs21("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx25(
        TextField,
        {
          label: "Schedule",
          required: true,
          hint: "Such as daily, 02:30, mon..fri 22:00, sat *-1..7 15:00, every 6h, or cron.",
          ...form.bind("schedule")
        }
      ),
      /* @__PURE__ */ jsx25(TextField, { label: "Time zone", placeholder: "UTC", hint: "Such as Europe/Berlin.", ...form.bind("timezone") })
    ] }),
    /* @__PURE__ */ jsx25(CheckField, { label: "All VMs", ...form.bind("all") }),
    !all && /* @__PURE__ */ jsx25(PickField, { label: "VMs", options: names, none: "There are no VMs.", ...form.bind("vms") }),
    !all && /* @__PURE__ */ jsx25(PickField, { label: "VMs with a tag", options: tags, none: "No VM has a tag.", ...form.bind("tags") }),
    /* @__PURE__ */ jsx25(CheckField, { label: "The cluster's configuration", ...form.bind("configuration") }),
    /* @__PURE__ */ jsx25(KeepFields, { ...form.bind("keep") }),
    /* @__PURE__ */ jsx25(
      TextField,
      {
        label: "Verification schedule",
        placeholder: "Never",
        hint: "When the newest backup of each VM is restored and booted, such as sun 05:00.",
        ...form.bind("verify")
      }
    ),
    /* @__PURE__ */ jsxs21(Advanced, { children: [
      /* @__PURE__ */ jsx25(PickField, { label: "Leave out", options: names, none: "There are no VMs.", ...form.bind("exclude") }),
      /* @__PURE__ */ jsx25(BandwidthField, { ...form.bind("bandwidth") }),
      /* @__PURE__ */ jsx25(ConsoleTextField, { ...form.bind("verify_console_text") }),
      /* @__PURE__ */ jsx25(BootTimeoutField, { ...form.bind("seconds") }),
      /* @__PURE__ */ jsx25(PoolField, { label: "Pool for verifications", ...form.bind("verify_pool") }),
      /* @__PURE__ */ jsx25(TextField, { label: "Notes", rows: 2, ...form.bind("notes") }),
      /* @__PURE__ */ jsx25(CheckField, { label: "Disabled", hint: "The job runs only when you start it.", ...form.bind("disabled") })
    ] })
  ] });
}
var visible = (values) => values.all ? { ...values, vms: [], tags: [] } : values;
var command = (job, replace) => clusterctl(
  ["backup", "job", "create", job.name || "NAME", "--repo", job.repo || "NAME"],
  [option("--schedule", job.schedule), option("--timezone", job.timezone), job.all && "--all"],
  [job.vms.map((vm) => option("--vm", vm)), job.tags.map((tag) => option("--tag", tag))],
  [job.exclude.map((vm) => option("--exclude", vm)), job.configuration && "--cluster-config"],
  [keepOptions(job.keep), option("--bandwidth", rateWord(job.bandwidth))],
  [option("--verify-schedule", job.verify), option("--verify-console", job.verify_console_text)],
  [option("--verify-timeout", job.seconds > 0 && `${job.seconds}s`), option("--verify-pool", job.verify_pool)],
  [option("--notes", job.notes), job.disabled && "--disabled", replace && "--replace"]
);
var setJob = (job, preset = {}) => action({
  label: job ? "Edit" : "Create job",
  title: job ? `Edit job ${job.name}` : "Create a backup job",
  submit: job && "Save",
  icon: job ? Pencil : Plus2,
  needs: "Backups.CreateJob",
  initial: { ...valuesOf(job), ...preset },
  form: (form) => /* @__PURE__ */ jsx25(JobFields, { form, isNew: !job }),
  valid: ({ repo, all, configuration, vms: vms2, tags }) => !!repo && (all || configuration || vms2.length + tags.length > 0),
  command: (values) => command(visible(values), !!job),
  run: (values) => {
    const { name, bandwidth, seconds, ...rest } = visible(values);
    const settings = { ...rest, bandwidth_bytes_s: bytesPerSecond(bandwidth), verify_timeout_s: seconds || 0 };
    return api.post("/backup-jobs", { name, settings, replace: !!job });
  }
});
var runJob = ({ name }, verify2) => action({
  label: verify2 ? "Verify now" : "Run now",
  title: verify2 ? `Verify the backups of job ${name}` : `Run job ${name}`,
  icon: verify2 ? BadgeCheck2 : Play,
  needs: "Backups.RunJob",
  command: () => clusterctl("backup", "job", "run", name, verify2 && "--verify"),
  run: () => api.post(url`/backup-jobs/${name}/run`, { verify: verify2 })
});
var remove = ({ name }) => action({
  label: "Delete",
  title: `Delete job ${name}`,
  icon: Trash22,
  needs: "Backups.DeleteJob",
  confirm: "This job makes no more backups. Those that it has made stay.",
  command: () => clusterctl("backup", "job", "delete", name),
  run: () => api.delete(url`/backup-jobs/${name}`)
});
function LastRun({ runs }) {
  if (!runs?.state) return /* @__PURE__ */ jsx25("span", { class: "muted", children: "Never" });
  const at = runs.ended_unix_ms ?? runs.started_unix_ms;
  const status2 = /* @__PURE__ */ jsx25(Status, { state: runs.state });
  return /* @__PURE__ */ jsxs21(Fragment17, { children: [
    /* @__PURE__ */ jsxs21("div", { class: "row wrap", children: [
      runs.task_id ? /* @__PURE__ */ jsx25("a", { href: url`/tasks/${runs.task_id}`, children: status2 }) : status2,
      !!at && /* @__PURE__ */ jsx25(Time, { unixMs: at })
    ] }),
    /* @__PURE__ */ jsx25("div", { class: "hint error", children: /* @__PURE__ */ jsx25(Prose, { text: runs.error }) }),
    !!runs.last_missed_unix_ms && /* @__PURE__ */ jsxs21("div", { class: "hint", children: [
      plural(runs.missed, "run"),
      " missed, the last ",
      /* @__PURE__ */ jsx25(Time, { unixMs: runs.last_missed_unix_ms })
    ] })
  ] });
}
function Schedule({ job: { settings, backups: backups2 } }) {
  if (settings?.disabled) return /* @__PURE__ */ jsx25(Badge, { tone: "warn", children: "Disabled" });
  return /* @__PURE__ */ jsxs21(Fragment17, { children: [
    settings?.schedule,
    " ",
    settings?.timezone,
    !!backups2?.next_unix_ms && /* @__PURE__ */ jsxs21("div", { class: "hint", children: [
      "Next: ",
      /* @__PURE__ */ jsx25(Time, { unixMs: backups2.next_unix_ms })
    ] })
  ] });
}
var COLUMNS2 = [
  {
    title: "Job",
    wrap: true,
    sort: (it) => it.name,
    cell: ({ name, settings, selected_vms }) => /* @__PURE__ */ jsxs21(Fragment17, { children: [
      /* @__PURE__ */ jsx25("div", { class: "name", children: name }),
      /* @__PURE__ */ jsxs21("div", { class: "hint", children: [
        plural(selected_vms.length, "VM"),
        settings?.configuration && " and the configuration",
        " to ",
        settings?.repo
      ] })
    ] })
  },
  { title: "Schedule", wrap: true, wideOnly: true, cell: (it) => /* @__PURE__ */ jsx25(Schedule, { job: it }) },
  { title: "Keeps", wrap: true, wideOnly: true, cell: (it) => keepText(it.settings?.keep) || "All" },
  { title: "Last run", wrap: true, cell: (it) => /* @__PURE__ */ jsx25(LastRun, { runs: it.backups }) },
  { title: "Last verification", wrap: true, wideOnly: true, cell: (it) => /* @__PURE__ */ jsx25(LastRun, { runs: it.verifications }) },
  actionColumn(
    (it) => it.name,
    (it) => [runJob(it, false), runJob(it, true), setJob(it), remove(it)]
  )
];
function Jobs() {
  return /* @__PURE__ */ jsx25(Card, { flush: true, children: /* @__PURE__ */ jsx25(Loaded, { from: useJobs(), children: ({ jobs }) => /* @__PURE__ */ jsx25(
    Table,
    {
      label: "Jobs",
      rows: jobs,
      columns: COLUMNS2,
      rowKey: (it) => it.name,
      sortBy: "Job",
      empty: /* @__PURE__ */ jsx25(Empty, { icon: CalendarClock, title: "No jobs yet", children: "A job backs up VMs on a schedule, deletes old backups, and proves that the newest ones boot." })
    }
  ) }) });
}

// src/screens/backups/list.tsx
import { Archive as Archive2, FolderOpen as FolderOpen2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment18, jsx as jsx26, jsxs as jsxs22 } from "./lib-preact-3d10af82.js";
var CONSISTENCY = {
  frozen: "File systems frozen",
  crash: "As after a power cut",
  stopped: "VM stopped"
};
var subjectOf = (backup) => backup.kind === "vm" ? backup.vm : "Cluster configuration";
var timeOrNever = (unixMs) => unixMs ? /* @__PURE__ */ jsx26(Time, { unixMs }) : /* @__PURE__ */ jsx26(Badge, { tone: "warn", children: "Never" });
function Unreachable({ list }) {
  return /* @__PURE__ */ jsx26(Fragment18, { children: list?.unreachable.map(({ repo, error }) => /* @__PURE__ */ jsx26(Notice, { tone: "danger", title: `Repository ${repo} cannot be read`, children: error }, repo)) });
}
var BROWSE = {
  title: "Files",
  hideTitle: true,
  right: true,
  width: "56px",
  cell: (it) => {
    const label = `Browse the files of backup ${shortId(it.id)}`;
    return it.disks.length > 0 && /* @__PURE__ */ jsx26(Button, { variant: "ghost", small: true, icon: FolderOpen2, label, href: filesPage(it) });
  }
};
function BackupTable({ backups: backups2, ofOneVm }) {
  const vms2 = useVms().data?.vms ?? [];
  const subject = {
    title: "VM",
    sort: subjectOf,
    cell: (it) => /* @__PURE__ */ jsx26("span", { class: "name", children: subjectOf(it) })
  };
  const columns5 = [
    ...ofOneVm ? [] : [subject],
    { title: "Taken", sort: (it) => it.at_unix_ms, cell: (it) => dateTime(it.at_unix_ms) },
    { title: "ID", wideOnly: true, cell: (it) => /* @__PURE__ */ jsx26("span", { class: "mono", children: shortId(it.id) }) },
    { title: "Repository", wideOnly: true, sort: (it) => it.repo, cell: (it) => it.repo },
    { title: "Job", wideOnly: true, sort: (it) => it.job, cell: (it) => it.job },
    { title: "Consistency", wideOnly: true, cell: (it) => it.kind === "vm" && CONSISTENCY[it.consistency] },
    { title: "Size", wideOnly: true, right: true, cell: (it) => it.kind === "vm" && bytes(it.size_bytes) },
    {
      title: "Proven",
      wideOnly: !ofOneVm,
      sort: (it) => it.proven_unix_ms ?? 0,
      cell: (it) => it.kind === "vm" && timeOrNever(it.proven_unix_ms)
    },
    ...can("BackupFiles.List") ? [BROWSE] : [],
    actionColumn(
      (it) => `backup ${shortId(it.id)}`,
      (it) => backupActions(it, vms2)
    )
  ];
  return /* @__PURE__ */ jsx26(
    Table,
    {
      label: "Backups",
      rows: backups2,
      columns: columns5,
      rowKey: (it) => `${it.repo} ${it.id}`,
      sortBy: "Taken",
      descending: true,
      empty: /* @__PURE__ */ jsx26(Empty, { icon: Archive2, title: "No backups", children: "Back up a VM on its own page, or create a job that does so on a schedule." })
    }
  );
}
var Filter = ({ label }) => /* @__PURE__ */ jsxs22("div", { class: "row wrap", children: [
  " ",
  /* @__PURE__ */ jsx26(SearchBox, { label, value: query("q"), onChange: (text2) => typeQuery("q", text2) })
] });
var matches = (...texts) => texts.some((text2) => text2.includes(query("q").trim().toLowerCase()));
function AllBackups() {
  const resource = useBackups();
  const without = resource.data?.vms_without_backup ?? [];
  return /* @__PURE__ */ jsxs22(Fragment18, { children: [
    /* @__PURE__ */ jsx26(Unreachable, { list: resource.data }),
    without.length > 0 && /* @__PURE__ */ jsx26(Notice, { tone: "warn", title: `${plural(without.length, "VM has", "VMs have")} no backup`, children: someOf(without, 12) }),
    /* @__PURE__ */ jsx26(Filter, { label: "Filter backups" }),
    /* @__PURE__ */ jsx26(Card, { flush: true, children: /* @__PURE__ */ jsx26(Loaded, { from: resource, children: ({ backups: backups2 }) => /* @__PURE__ */ jsx26(BackupTable, { backups: backups2.filter((it) => matches(subjectOf(it), it.repo, it.job, shortId(it.id))) }) }) })
  ] });
}
function VmBackups({ vm }) {
  const resource = useBackups(vm.name);
  return /* @__PURE__ */ jsxs22(Fragment18, { children: [
    /* @__PURE__ */ jsx26(Unreachable, { list: resource.data }),
    /* @__PURE__ */ jsx26(Card, { title: "Backups", actions: /* @__PURE__ */ jsx26(ActionBar, { actions: [backUp(vm.name)] }), flush: true, children: /* @__PURE__ */ jsx26(Loaded, { from: resource, children: ({ backups: backups2 }) => /* @__PURE__ */ jsx26(BackupTable, { backups: backups2, ofOneVm: true }) }) })
  ] });
}
var COVERAGE = [
  {
    title: "VM",
    sort: (it) => it.vm,
    cell: (it) => /* @__PURE__ */ jsx26("a", { class: "name", href: url`/vms/${it.vm}/backups`, children: it.vm })
  },
  {
    title: "Last backup",
    sort: (it) => it.last_backup_unix_ms ?? 0,
    cell: (it) => timeOrNever(it.last_backup_unix_ms)
  },
  { title: "Repository", wideOnly: true, cell: (it) => it.repo },
  {
    title: "Last proven",
    sort: (it) => it.last_proven_unix_ms ?? 0,
    cell: (it) => timeOrNever(it.last_proven_unix_ms)
  },
  { title: "Jobs", wideOnly: true, cell: (it) => it.jobs.join(", ") || /* @__PURE__ */ jsx26("span", { class: "muted", children: "None" }) },
  actionColumn(
    (it) => it.vm,
    (it) => [backUp(it.vm)]
  )
];
function Coverage() {
  return /* @__PURE__ */ jsxs22(Fragment18, { children: [
    /* @__PURE__ */ jsx26(Filter, { label: "Filter VMs" }),
    /* @__PURE__ */ jsx26(Card, { flush: true, children: /* @__PURE__ */ jsx26(Loaded, { from: useCoverage(), children: ({ vms: vms2 }) => /* @__PURE__ */ jsx26(
      Table,
      {
        label: "Last backup of each VM",
        rows: vms2.filter((it) => matches(it.vm)),
        columns: COVERAGE,
        rowKey: (it) => it.vm,
        sortBy: "Last backup",
        empty: /* @__PURE__ */ jsx26(Empty, { icon: Archive2, title: "No VMs" })
      }
    ) }) })
  ] });
}

// src/screens/backups/repos.tsx
import { Database, Plus as Plus3, Scissors, ShieldCheck, Trash2 as Trash23 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment19, jsx as jsx27, jsxs as jsxs23 } from "./lib-preact-3d10af82.js";
var KINDS3 = {
  directory: { label: "Directory", example: "/mnt/nas/backups" },
  sftp: { label: "SFTP", example: "sftp:backup@nas.example.org:/srv/restic" },
  s3: { label: "S3", example: "s3:https://s3.example.org/bucket" },
  rest: { label: "REST server", example: "rest:https://nas.example.org:8000/" }
};
var NO_ACCESS = { user: "", secret: "", host_key: "", region: "", ca_file: "" };
var BLANK = { name: "", kind: "directory", url: "", password: "", repeated: "", notes: "", ...NO_ACCESS };
var SECRET = { type: "password", autocomplete: "new-password" };
function AccessFields({ form }) {
  switch (form.values.kind) {
    case "directory":
      return null;
    case "sftp":
      return /* @__PURE__ */ jsxs23(Fragment19, { children: [
        /* @__PURE__ */ jsx27(
          TextField,
          {
            label: "Private SSH key",
            required: true,
            mono: true,
            rows: 3,
            hint: "Without a passphrase.",
            ...form.bind("secret")
          }
        ),
        /* @__PURE__ */ jsx27(
          TextField,
          {
            label: "Server's host key",
            required: true,
            mono: true,
            rows: 2,
            hint: "The output of ssh-keyscan.",
            ...form.bind("host_key")
          }
        )
      ] });
    case "s3":
      return /* @__PURE__ */ jsxs23("div", { class: "grid pairs", children: [
        /* @__PURE__ */ jsx27(TextField, { label: "Access key ID", required: true, ...form.bind("user") }),
        /* @__PURE__ */ jsx27(TextField, { label: "Secret access key", required: true, ...SECRET, ...form.bind("secret") }),
        /* @__PURE__ */ jsx27(TextField, { label: "Region", placeholder: "The server's", ...form.bind("region") })
      ] });
    case "rest":
      return /* @__PURE__ */ jsxs23("div", { class: "grid pairs", children: [
        /* @__PURE__ */ jsx27(TextField, { label: "User", placeholder: "None", ...form.bind("user") }),
        /* @__PURE__ */ jsx27(TextField, { label: "User's password", required: !!form.values.user, ...SECRET, ...form.bind("secret") })
      ] });
  }
}
function RepoFields({ form }) {
  const { kind, password, repeated } = form.values;
  return /* @__PURE__ */ jsxs23(Fragment19, { children: [
    /* @__PURE__ */ jsx27(NameField, { taken: useRepos().data?.repos.map((repo) => repo.name), ...form.bind("name") }),
    /* @__PURE__ */ jsx27(
      SelectField,
      {
        label: "Type",
        options: Object.entries(KINDS3).map(([value, { label }]) => ({ value, label })),
        value: kind,
        onChange: (kind2) => form.set({ kind: kind2, ...NO_ACCESS })
      }
    ),
    /* @__PURE__ */ jsx27(
      TextField,
      {
        label: "Location",
        required: true,
        placeholder: KINDS3[kind].example,
        hint: "Every node must reach it. An empty location is initialized, and an existing repository is opened.",
        ...form.bind("url")
      }
    ),
    /* @__PURE__ */ jsx27(AccessFields, { form }),
    /* @__PURE__ */ jsxs23("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx27(TextField, { label: "Encryption password", required: true, ...SECRET, ...form.bind("password") }),
      /* @__PURE__ */ jsx27(
        TextField,
        {
          label: "Repeat the password",
          required: true,
          error: repeated && repeated !== password ? "The passwords differ." : void 0,
          ...SECRET,
          ...form.bind("repeated")
        }
      )
    ] }),
    /* @__PURE__ */ jsx27(Notice, { tone: "warn", children: "Keep this password outside the cluster too. Without it, no backup can be read." }),
    /* @__PURE__ */ jsxs23(Advanced, { children: [
      (kind === "s3" || kind === "rest") && /* @__PURE__ */ jsx27(
        TextField,
        {
          label: "CA file",
          placeholder: "The system's CAs",
          hint: "A PEM file at this path on every node.",
          ...form.bind("ca_file")
        }
      ),
      /* @__PURE__ */ jsx27(TextField, { label: "Notes", rows: 2, ...form.bind("notes") })
    ] })
  ] });
}
var accessOptions = ({ kind, user: user2, region }) => ({
  directory: [],
  sftp: ["--ssh-key-file", "FILE", "--known-hosts-file", "FILE"],
  s3: [option("--access-key-id", user2 || "ID"), "--secret-key-file", "FILE", option("--region", region)],
  rest: user2 ? [option("--rest-user", user2), "--rest-password-file", "FILE"] : []
})[kind];
var shownLocation = (location2) => !location2 || /\/\/[^/@]*:.*@/.test(location2) ? "URL" : location2;
var createRepo = () => action({
  label: "Add repository",
  title: "Add a backup repository",
  icon: Plus3,
  needs: "Backups.CreateRepo",
  initial: BLANK,
  form: (form) => /* @__PURE__ */ jsx27(RepoFields, { form }),
  valid: ({ password, repeated }) => password === repeated,
  command: (values) => clusterctl(
    ["backup", "repo", "create", values.name || "NAME", option("--url", shownLocation(values.url))],
    ["--password-file", "FILE", accessOptions(values)],
    [option("--ca-file", values.ca_file), option("--notes", values.notes)]
  ),
  run: ({ name, kind, url: url2, password, user: user2, secret, host_key, region, ca_file, notes }) => api.post("/backup-repos", {
    ...{ name, user: user2, host_key, region, ca_file, notes },
    url: url2.trim(),
    // restic drops the white space around a password in a file, and OpenSSH needs a key's last line ending.
    password: password.trim(),
    secret: kind === "sftp" ? `${secret.trim()}
` : secret
  }),
  result: ({ initialized, warnings }) => /* @__PURE__ */ jsxs23(Fragment19, { children: [
    /* @__PURE__ */ jsx27(Notice, { tone: "ok", children: initialized ? "A new repository was initialized." : "The existing repository was opened." }),
    warnings.map((warning) => /* @__PURE__ */ jsx27(Notice, { tone: "warn", children: warning }, warning))
  ] })
});
var check = ({ name }) => action({
  label: "Check",
  title: `Check ${name}`,
  icon: ShieldCheck,
  needs: "Backups.CheckRepo",
  initial: { read_data: false },
  form: (form) => /* @__PURE__ */ jsx27(CheckField, { label: "Also download and verify all data", ...form.bind("read_data") }),
  command: ({ read_data }) => clusterctl("backup", "repo", "check", name, read_data && "--read-data"),
  run: (values) => api.post(url`/backup-repos/${name}/check`, values)
});
var prune = ({ name }) => action({
  label: "Prune",
  title: `Prune ${name}`,
  icon: Scissors,
  needs: "Backups.Prune",
  description: "Frees the space that no backup uses.",
  confirm: "If you set a rule, the backups that no rule keeps are deleted permanently.",
  follow: true,
  initial: { keep: KEEP_ALL, vm: "", dry_run: false },
  form: (form) => /* @__PURE__ */ jsxs23(Fragment19, { children: [
    /* @__PURE__ */ jsx27(KeepFields, { ...form.bind("keep") }),
    /* @__PURE__ */ jsx27(TextField, { label: "Only this VM", placeholder: "All VMs", ...form.bind("vm") }),
    /* @__PURE__ */ jsx27(CheckField, { label: "Only report what would be deleted", ...form.bind("dry_run") })
  ] }),
  command: ({ keep, vm, dry_run }) => clusterctl("backup", "repo", "prune", name, option("--vm", vm), keepOptions(keep), dry_run && "--dry-run"),
  run: ({ keep, ...rest }) => api.post(url`/backup-repos/${name}/prune`, { ...rest, keep: keepText(keep) ? keep : void 0 })
});
var remove2 = ({ name }) => action({
  label: "Remove",
  title: `Remove repository ${name}`,
  icon: Trash23,
  needs: "Backups.DeleteRepo",
  confirm: "The cluster forgets the repository and its password. The data stays, and needs your copy of the password.",
  confirmName: name,
  command: () => clusterctl("backup", "repo", "delete", name),
  run: () => api.delete(url`/backup-repos/${name}`)
});
var COLUMNS3 = [
  {
    title: "Repository",
    wrap: true,
    sort: (it) => it.name,
    cell: (it) => /* @__PURE__ */ jsxs23(Fragment19, { children: [
      /* @__PURE__ */ jsx27("div", { class: "name", children: it.name }),
      /* @__PURE__ */ jsx27("div", { class: "muted vm-notes", children: it.notes })
    ] })
  },
  { title: "Type", cell: ({ kind }) => kind in KINDS3 ? KINDS3[kind].label : kind },
  { title: "Location", wrap: true, wideOnly: true, cell: (it) => /* @__PURE__ */ jsx27("span", { class: "mono", children: it.url }) },
  { title: "Jobs", wideOnly: true, cell: (it) => it.jobs.join(", ") || /* @__PURE__ */ jsx27("span", { class: "muted", children: "None" }) },
  actionColumn(
    (it) => it.name,
    (it) => [check(it), prune(it), remove2(it)]
  )
];
function Repos() {
  return /* @__PURE__ */ jsx27(Card, { flush: true, children: /* @__PURE__ */ jsx27(Loaded, { from: useRepos(), children: ({ repos }) => /* @__PURE__ */ jsx27(
    Table,
    {
      label: "Repositories",
      rows: repos,
      columns: COLUMNS3,
      rowKey: (it) => it.name,
      sortBy: "Repository",
      empty: /* @__PURE__ */ jsx27(Empty, { icon: Database, title: "No repositories yet", children: "A repository holds encrypted backups in a directory, or on an SFTP, S3 or REST server." })
    }
  ) }) });
}

// src/screens/backups/index.tsx
import { Fragment as Fragment20, jsx as jsx28, jsxs as jsxs24 } from "./lib-preact-3d10af82.js";
var TABS = [
  { id: "", label: "Backups", href: "/backups", Content: AllBackups },
  { id: "vms", label: "VMs", href: "/backups/vms", Content: Coverage },
  { id: "jobs", label: "Jobs", href: "/backups/jobs", Content: Jobs },
  { id: "repositories", label: "Repositories", href: "/backups/repositories", Content: Repos }
];
function BackupsPage({ tab }) {
  const Content2 = TABS.find(({ id }) => id === tab)?.Content;
  const hasNoRepo = useRepos().data?.repos.length === 0;
  const create = hasNoRepo ? [createRepo()] : tab === "repositories" ? [createRepo(), setJob()] : [setJob(), createRepo()];
  return /* @__PURE__ */ jsxs24(Fragment20, { children: [
    /* @__PURE__ */ jsx28(PageHeader, { title: "Backups", description: "Encrypted, incremental copies of VMs in restic repositories.", children: /* @__PURE__ */ jsx28(ActionBar, { primary: true, actions: [...create, editDocument("backups.toml", { needs: "admin" })] }) }),
    /* @__PURE__ */ jsx28(Tabs, { current: tab, tabs: TABS }),
    Content2 ? /* @__PURE__ */ jsx28(Content2, {}, tab) : /* @__PURE__ */ jsx28(Empty, { icon: Compass, title: "There is no such page" })
  ] });
}
var backups = {
  routes: [
    { path: "/backups/files", render: () => /* @__PURE__ */ jsx28(BackupFiles, {}), allowed: () => can("BackupFiles.List") },
    {
      path: "/backups/:tab?",
      render: ({ tab = "" }) => /* @__PURE__ */ jsx28(BackupsPage, { tab }),
      allowed: () => can("Backups.ListRepos"),
      nav: { label: "Backups", icon: Archive3, section: "Infrastructure", order: 45 }
    }
  ],
  actions: ({ vms: vms2 }) => [...vms2.map((vm) => backUp(vm.name)), setJob(), createRepo()]
};

// src/screens/cluster/index.tsx
import {
  BookOpen,
  BrickWall as BrickWall2,
  HardDrive as HardDrive4,
  History as History2,
  Network as Network2,
  ScrollText as ScrollText2,
  Server as Server2,
  Settings,
  ShieldCheck as ShieldCheck6,
  Users as Users3
} from "./lib-lucide-04e4c0bf.js";

// src/screens/audit/page.tsx
import { ScrollText } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect12, useMemo as useMemo6, useState as useState12 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment21, jsx as jsx29, jsxs as jsxs25 } from "./lib-preact-3d10af82.js";
var FIRST = 100;
var MOST2 = 5e3;
var TYPING_PAUSE_MS2 = 300;
var PERIODS = [
  { value: "", label: "Any time", hours: 0 },
  { value: "1h", label: "Last hour", hours: 1 },
  { value: "24h", label: "Last 24 hours", hours: 24 },
  { value: "7d", label: "Last 7 days", hours: 7 * 24 }
];
var OUTCOMES = [
  { value: "", label: "All" },
  { value: "true", label: "Unsuccessful" }
];
var two = (main, more) => /* @__PURE__ */ jsxs25(Fragment21, { children: [
  /* @__PURE__ */ jsx29("div", { children: main }),
  /* @__PURE__ */ jsx29("div", { class: "hint", children: more })
] });
var COLUMNS4 = [
  {
    title: "Call",
    wrap: true,
    cell: ({ call, subject, task_id, user: user2, at_unix_ms }) => /* @__PURE__ */ jsxs25(Fragment21, { children: [
      task_id ? /* @__PURE__ */ jsx29("a", { class: "name", href: url`/tasks/${task_id}`, title: "Open the task", children: call }) : /* @__PURE__ */ jsx29("span", { class: "name", children: call }),
      /* @__PURE__ */ jsx29("div", { class: "hint", children: subject }),
      /* @__PURE__ */ jsxs25("div", { class: "hint narrow-only", children: [
        user2 || "Not logged in",
        ", ",
        dateTime(at_unix_ms)
      ] })
    ] })
  },
  {
    title: "Outcome",
    cell: ({ outcome: outcome2, reason }) => /* @__PURE__ */ jsxs25(Fragment21, { children: [
      /* @__PURE__ */ jsx29(
        Status,
        {
          state: outcome2,
          label: outcome2 === "ok" ? "OK" : void 0,
          tone: outcome2 === "refused" ? "warn" : void 0
        }
      ),
      /* @__PURE__ */ jsx29("div", { class: "hint", children: reason })
    ] })
  },
  { title: "User", wrap: true, wideOnly: true, cell: (entry) => two(entry.user || "Not logged in", entry.credential) },
  { title: "From", wideOnly: true, cell: (entry) => two(entry.address || "On the node", `to ${entry.node}`) },
  { title: "Time", right: true, wideOnly: true, cell: (entry) => dateTime(entry.at_unix_ms) }
];
function useSettled(value) {
  const [settled, setSettled] = useState12(value);
  useEffect12(() => {
    const timer = setTimeout(() => setSettled(value), TYPING_PAUSE_MS2);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}
function AuditPage() {
  const [limit, setLimit] = useState12(FIRST);
  const bind = (name) => ({ value: query(name), onChange: (value) => setQuery(name, value) });
  const [user2, call, subject] = ["user", "call", "subject"].map((name) => query(name).trim());
  const period = PERIODS.find(({ value }) => value === query("since"));
  const since = useMemo6(() => period?.hours ? Date.now() - period.hours * 36e5 : void 0, [period]);
  const failed = !!query("failed");
  const path = useSettled(withQuery("/audit", { limit, user: user2, call, subject, failed, since_unix_ms: since }));
  const resource = useResource(path, { everyMs: 1e4 });
  return /* @__PURE__ */ jsxs25(Fragment21, { children: [
    /* @__PURE__ */ jsx29(PageHeader, { title: "Audit log", description: "Every change and every login on all nodes, also the refused ones." }),
    /* @__PURE__ */ jsxs25("div", { class: "filters", children: [
      /* @__PURE__ */ jsx29(TextField, { label: "User", placeholder: "Any", ...bind("user") }),
      /* @__PURE__ */ jsx29(TextField, { label: "Call or service", placeholder: "Such as Vms.Start", ...bind("call") }),
      /* @__PURE__ */ jsx29(TextField, { label: "Subject", placeholder: "Such as a VM", ...bind("subject") }),
      /* @__PURE__ */ jsx29(SelectField, { label: "Period", options: PERIODS, ...bind("since") }),
      /* @__PURE__ */ jsx29(Segmented, { label: "Outcome", options: OUTCOMES, ...bind("failed") })
    ] }),
    !!resource.data?.silent_nodes.length && /* @__PURE__ */ jsxs25(Notice, { tone: "warn", title: "The log is incomplete", children: [
      "These nodes do not answer: ",
      resource.data.silent_nodes.join(", "),
      "."
    ] }),
    /* @__PURE__ */ jsx29(Card, { flush: true, children: /* @__PURE__ */ jsx29(Loaded, { from: resource, children: ({ entries: entries2 }) => /* @__PURE__ */ jsxs25(Fragment21, { children: [
      /* @__PURE__ */ jsx29(
        Table,
        {
          label: "Audit log",
          rows: entries2.map((entry, index) => ({ ...entry, index })),
          columns: COLUMNS4,
          rowKey: ({ index }) => String(entries2.length - index),
          empty: /* @__PURE__ */ jsx29(Empty, { icon: ScrollText, title: "No entry matches" })
        }
      ),
      entries2.length >= limit && limit < MOST2 && /* @__PURE__ */ jsx29("div", { class: "card-foot", children: /* @__PURE__ */ jsx29(Button, { small: true, onClick: () => setLimit(Math.min(MOST2, 3 * limit)), children: "Show older entries" }) })
    ] }) }) }),
    /* @__PURE__ */ jsx29(
      Command,
      {
        text: clusterctl(
          ["audit", "list", option("--user", user2), option("--call", call), option("--subject", subject)],
          [option("--since", period?.value), failed && "--failed", limit > FIRST && ["--limit", limit]]
        )
      }
    )
  ] });
}

// src/screens/firewall/page.tsx
import { List } from "./lib-lucide-04e4c0bf.js";

// src/screens/firewall/actions.tsx
import { ListPlus, Pencil as Pencil2, Plus as Plus4, Settings2, Trash2 as Trash24 } from "./lib-lucide-04e4c0bf.js";

// src/screens/firewall/scope.ts
function scopeOf(id, vm) {
  const [kind = "", name = ""] = id.split("/");
  return {
    id,
    kind,
    name,
    title: name ? `${kind === "vm" ? "VM" : kind} ${name}` : kind === "vms" ? "all VMs" : "all nodes",
    words: name ? [`--${kind}`, name] : `--all-${kind}`,
    document: kind === "vm" || kind === "node" ? `firewall/${kind}s/${name}.toml` : "firewall/cluster.toml",
    rights: kind === "vm" ? { needs: "Firewall.AddRule", vm } : { needs: "admin" }
  };
}

// src/screens/firewall/actions.tsx
import { Fragment as Fragment22, jsx as jsx30, jsxs as jsxs26 } from "./lib-preact-3d10af82.js";
var PROTOCOLS = ["tcp", "udp", "icmp", "sctp", "gre", "esp", "ah", "vrrp"];
var hasPorts = (protocol) => ["tcp", "udp", "sctp"].includes(protocol);
var DIRECTIONS = [
  { value: "in", label: "Incoming" },
  { value: "out", label: "Outgoing" }
];
var ACTIONS = ["accept", "drop", "reject"];
var BLANK2 = {
  name: "",
  group: "",
  direction: "in",
  action: "accept",
  protocol: "tcp",
  ports: "",
  source_ports: "",
  source: "",
  destination: "",
  tags: "",
  network: "",
  comment: "",
  position: NaN
};
var listOption = (name, items) => option(name, items.join(","));
var noteFor = ({ kind }) => kind.startsWith("node") ? "The change is rolled back unless you confirm it afterwards." : void 0;
function MatchFields({ form }) {
  const peers = "Addresses, subnets, ranges, set:NAME, tag:TAG or network:NAME.";
  return /* @__PURE__ */ jsxs26("div", { class: "grid pairs", children: [
    /* @__PURE__ */ jsx30(SelectField, { label: "Direction", options: DIRECTIONS, ...form.bind("direction") }),
    /* @__PURE__ */ jsx30(SelectField, { label: "Action", options: ACTIONS, ...form.bind("action") }),
    /* @__PURE__ */ jsx30(SelectField, { label: "Protocol", options: [{ value: "", label: "Any" }, ...PROTOCOLS], ...form.bind("protocol") }),
    /* @__PURE__ */ jsx30(
      TextField,
      {
        label: "Ports",
        placeholder: "Any",
        hint: "Such as 22, 8000-8099.",
        disabled: !hasPorts(form.values.protocol),
        ...form.bind("ports")
      }
    ),
    /* @__PURE__ */ jsx30(TextField, { label: "Source", placeholder: "Any", hint: peers, ...form.bind("source") }),
    /* @__PURE__ */ jsx30(TextField, { label: "Destination", placeholder: "Any", ...form.bind("destination") })
  ] });
}
function PlacementFields({ form, scope }) {
  const { group, protocol } = form.values;
  return /* @__PURE__ */ jsxs26(Fragment22, { children: [
    scope.kind === "vms" && /* @__PURE__ */ jsx30(TextField, { label: "Only VMs with a tag", placeholder: "All VMs", ...form.bind("tags") }),
    /* @__PURE__ */ jsx30(TextField, { label: "Comment", ...form.bind("comment") }),
    /* @__PURE__ */ jsxs26(Advanced, { children: [
      /* @__PURE__ */ jsx30(NumberField, { label: "Position", min: 1, placeholder: "Last", ...form.bind("position") }),
      scope.kind.startsWith("vm") && /* @__PURE__ */ jsx30(TextField, { label: "Only NICs on a network", placeholder: "All NICs", ...form.bind("network") }),
      !group && hasPorts(protocol) && /* @__PURE__ */ jsx30(TextField, { label: "Source ports", placeholder: "Any", ...form.bind("source_ports") })
    ] })
  ] });
}
function matchOf({ direction, action: action2, protocol, ...lists }) {
  return {
    direction,
    action: action2,
    protocol,
    ports: hasPorts(protocol) ? listOf(lists.ports) : [],
    source_ports: hasPorts(protocol) ? listOf(lists.source_ports) : [],
    source: listOf(lists.source),
    destination: listOf(lists.destination)
  };
}
function ruleCommand(scope, values) {
  const match2 = matchOf(values);
  const words2 = values.group ? ["include", values.group, scope.words] : [
    ["add", scope.words, match2.direction, match2.action, option("--protocol", match2.protocol)],
    [listOption("--port", match2.ports), listOption("--source-port", match2.source_ports)],
    [listOption("--source", match2.source), listOption("--destination", match2.destination)]
  ];
  return clusterctl(
    ["firewall", words2, listOption("--tag", listOf(values.tags)), option("--network", values.network.trim())],
    [option("--position", values.position), option("--comment", values.comment)]
  );
}
function postRule(scope, values) {
  const { group, tags, network, comment, position } = values;
  const rule = { ...group ? { group } : matchOf(values), tags: listOf(tags), network: network.trim(), comment };
  return api.post("/firewall/rules", { scope: scope.id, rule, position: position || 0 });
}
var addRule = (scope) => action({
  label: "Add rule",
  title: `Add a rule for ${scope.title}`,
  submit: "Add",
  icon: Plus4,
  ...scope.rights,
  description: noteFor(scope),
  initial: BLANK2,
  form: (form) => /* @__PURE__ */ jsxs26(Fragment22, { children: [
    /* @__PURE__ */ jsx30(MatchFields, { form }),
    /* @__PURE__ */ jsx30(PlacementFields, { form, scope })
  ] }),
  command: (values) => ruleCommand(scope, values),
  run: (values) => postRule(scope, values)
});
var includeGroup = (scope, groups) => action({
  label: "Include group",
  title: `Include a group for ${scope.title}`,
  submit: "Include",
  icon: ListPlus,
  ...scope.rights,
  when: scope.kind !== "group",
  description: noteFor(scope),
  initial: BLANK2,
  form: (form) => /* @__PURE__ */ jsxs26(Fragment22, { children: [
    /* @__PURE__ */ jsx30(TextField, { label: "Group", required: true, placeholder: groups.slice(0, 3).join(", "), ...form.bind("group") }),
    /* @__PURE__ */ jsx30(PlacementFields, { form, scope })
  ] }),
  command: (values) => ruleCommand(scope, { ...values, group: values.group || "GROUP" }),
  run: (values) => postRule(scope, values)
});
var createGroup = (taken) => action({
  label: "Create group",
  title: "Create a group of rules",
  icon: Plus4,
  needs: "admin",
  description: "A group starts with its first rule. It applies wherever a rule includes it.",
  initial: BLANK2,
  form: (form) => /* @__PURE__ */ jsxs26(Fragment22, { children: [
    /* @__PURE__ */ jsx30(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx30(MatchFields, { form })
  ] }),
  valid: ({ name }) => !taken.includes(name),
  command: (values) => ruleCommand(scopeOf(`group/${values.name || "NAME"}`), values),
  run: (values) => postRule(scopeOf(`group/${values.name}`), values)
});
var deleteGroup = ({ kind, name }) => action({
  label: "Delete",
  title: `Delete group ${name}`,
  icon: Trash24,
  needs: "Firewall.DeleteGroup",
  when: kind === "group",
  description: "A group that a rule includes cannot be deleted.",
  confirm: "The group's rules are deleted with it.",
  command: () => clusterctl("firewall", "group", "delete", name),
  run: () => api.delete(url`/firewall/groups/${name}`)
});
var removeRule = (scope, position, revision) => action({
  label: "Remove",
  title: `Remove rule ${position} of ${scope.title}`,
  icon: Trash24,
  ...scope.rights,
  description: noteFor(scope),
  confirm: "Later rules or the default decide the connections that this rule matched.",
  command: () => clusterctl("firewall", "remove", scope.words, position),
  run: () => api.delete(withQuery(url`/firewall/rules/${position}`, { scope: scope.id, revision }))
});
function setDefaults(scope, list) {
  const options3 = [{ value: "inherit", label: scope.name ? "As the cluster" : "Not set (accept)" }, ...ACTIONS];
  return action({
    label: "Defaults",
    title: `Defaults for ${scope.title}`,
    submit: "Save",
    icon: Settings2,
    ...scope.rights,
    when: scope.kind !== "group",
    description: `A default decides the new connections that no rule matches. ${noteFor(scope) ?? ""}`,
    initial: { default_in: list.default_in || "inherit", default_out: list.default_out || "inherit" },
    form: (form) => /* @__PURE__ */ jsxs26("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx30(SelectField, { label: "Incoming", options: options3, ...form.bind("default_in") }),
      /* @__PURE__ */ jsx30(SelectField, { label: "Outgoing", options: options3, ...form.bind("default_out") })
    ] }),
    command: (values) => clusterctl("firewall", "policy", scope.words, "--in", values.default_in, "--out", values.default_out),
    run: (values) => api.patch("/firewall", { scope: scope.id, ...values })
  });
}
var putSet = (taken, set2) => action({
  label: set2 ? "Edit" : "Create set",
  title: set2 ? `Edit address set ${set2.name}` : "Create an address set",
  submit: "Save",
  icon: set2 ? Pencil2 : Plus4,
  needs: "Firewall.PutSet",
  initial: { name: set2?.name ?? "", addresses: set2?.addresses.join("\n") ?? "", comment: set2?.comment ?? "" },
  form: (form) => /* @__PURE__ */ jsxs26(Fragment22, { children: [
    !set2 && /* @__PURE__ */ jsx30(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx30(
      TextField,
      {
        label: "Addresses",
        required: true,
        mono: true,
        rows: 6,
        hint: "IPv4 and IPv6 addresses, subnets and ranges, one on each line.",
        ...form.bind("addresses")
      }
    ),
    /* @__PURE__ */ jsx30(TextField, { label: "Comment", ...form.bind("comment") })
  ] }),
  valid: ({ name }) => !!set2 || !taken.includes(name),
  command: ({ name, addresses, comment }) => clusterctl("firewall", "address-set", "put", name || "NAME", listOf(addresses), option("--comment", comment)),
  run: ({ name, addresses, comment }) => api.put(url`/firewall/sets/${name}`, { addresses: listOf(addresses), comment })
});
var deleteSet = ({ name }) => action({
  label: "Delete",
  title: `Delete address set ${name}`,
  icon: Trash24,
  needs: "Firewall.DeleteSet",
  description: "A set that a rule uses cannot be deleted.",
  confirm: "The set's addresses are deleted with it.",
  command: () => clusterctl("firewall", "address-set", "delete", name),
  run: () => api.delete(url`/firewall/sets/${name}`)
});

// src/screens/firewall/rules.tsx
import { BrickWall } from "./lib-lucide-04e4c0bf.js";

// src/screens/firewall/explain.tsx
import { SearchCheck } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx31, jsxs as jsxs27 } from "./lib-preact-3d10af82.js";
var BLANK3 = { direction: "in", protocol: "tcp", port: NaN, source: "", destination: "" };
var packetOf = ({ direction, protocol, port, source, destination }) => ({
  direction,
  protocol,
  port: hasPorts(protocol) && port || void 0,
  source: source.trim(),
  destination: destination.trim()
});
var explain = (scope) => action({
  label: "Explain",
  title: `Explain a connection of ${scope.title}`,
  icon: SearchCheck,
  needs: "Firewall.Explain",
  vm: scope.rights.vm,
  readsOnly: true,
  description: "Shows whether a new connection would pass, and by which rule. No packet is sent.",
  initial: BLANK3,
  form: (form) => {
    const { direction, protocol } = form.values;
    const address = (own) => ({ required: !own, placeholder: own ? `That of ${scope.name}` : "" });
    return /* @__PURE__ */ jsxs27("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx31(SelectField, { label: "Direction", options: DIRECTIONS, ...form.bind("direction") }),
      /* @__PURE__ */ jsx31(SelectField, { label: "Protocol", options: PROTOCOLS, ...form.bind("protocol") }),
      /* @__PURE__ */ jsx31(TextField, { label: "Source address", ...address(direction === "out"), ...form.bind("source") }),
      /* @__PURE__ */ jsx31(TextField, { label: "Destination address", ...address(direction === "in"), ...form.bind("destination") }),
      hasPorts(protocol) && /* @__PURE__ */ jsx31(NumberField, { label: "Port", required: true, min: 1, max: 65535, ...form.bind("port") })
    ] });
  },
  command: (values) => {
    const { direction, ...options3 } = packetOf(values);
    const flags = Object.entries(options3).map(([name, value]) => option(`--${name}`, value));
    return clusterctl("firewall", "explain", scope.words, direction, flags);
  },
  run: (values) => api.get(withQuery("/firewall/explain", { scope: scope.id, ...packetOf(values) })),
  result: ({ accepted, source, destination, decisions }) => /* @__PURE__ */ jsx31(
    Notice,
    {
      tone: accepted ? "ok" : "warn",
      title: `${accepted ? "Accepted" : "Blocked"}: ${source} to ${destination}`,
      children: decisions.map(({ subject, direction, text: text2 }) => /* @__PURE__ */ jsx31("p", { children: text2 }, `${subject} ${direction}`))
    }
  )
});

// src/screens/firewall/pending.tsx
import { Check as Check3, Undo2 as Undo22 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx32, jsxs as jsxs28 } from "./lib-preact-3d10af82.js";
async function connectAgain() {
  try {
    await fetch("/favicon.svg", { credentials: "omit", cache: "no-store", signal: AbortSignal.timeout(5e3) });
  } catch {
    throw new Error("The rules block new connections from this browser to the node, so they were not confirmed.");
  }
}
var confirmRules = ({ revision }) => action({
  label: "Confirm",
  title: "Confirm the node rules",
  icon: Check3,
  needs: "Firewall.Confirm",
  command: () => clusterctl("firewall", "confirm"),
  run: async () => {
    await connectAgain();
    return api.post("/firewall/confirm", { revision });
  }
});
var rollBack = ({ revision }) => action({
  label: "Roll back",
  title: "Roll back the node rules",
  icon: Undo22,
  needs: "Firewall.Rollback",
  command: () => clusterctl("firewall", "rollback"),
  run: () => api.post("/firewall/rollback", { revision })
});
function Pending({ pending }) {
  return /* @__PURE__ */ jsx32(Notice, { tone: "warn", title: "Node rules await confirmation", children: /* @__PURE__ */ jsxs28("div", { class: "stack tight", children: [
    /* @__PURE__ */ jsxs28("p", { children: [
      "They are rolled back in ",
      pending.seconds_left,
      " s. Check that you can still log in to the nodes."
    ] }),
    /* @__PURE__ */ jsx32("div", { class: "row wrap", children: /* @__PURE__ */ jsx32(ActionBar, { actions: [confirmRules(pending), rollBack(pending)] }) })
  ] }) });
}

// src/screens/firewall/rules.tsx
import { Fragment as Fragment23, jsx as jsx33, jsxs as jsxs29 } from "./lib-preact-3d10af82.js";
var useFirewall = (scope = "") => useResource(withQuery("/firewall", { scope }), { everyMs: USAGE_MS });
var groupsOf = ({ lists }) => lists.map(({ scope }) => scopeOf(scope)).flatMap(({ kind, name }) => kind === "group" ? [name] : []);
function describe(rule) {
  const part = (word, items) => items.length > 0 && `${word} ${items.join(", ")}`;
  return [
    rule.group ? `Group ${rule.group}` : `${rule.direction === "out" ? "Outgoing" : "Incoming"} ${rule.protocol}`.trim(),
    part("port", rule.ports),
    part("from", rule.source),
    part("source port", rule.source_ports),
    part("to", rule.destination),
    part("for VMs tagged", rule.tags),
    rule.network && `on ${rule.network}`
  ].filter(Boolean).join(" ");
}
function Verdict({ rule }) {
  if (rule.disabled) return /* @__PURE__ */ jsx33(Badge, { children: "disabled" });
  if (rule.group) return /* @__PURE__ */ jsx33(Badge, { tone: "info", children: "include" });
  return /* @__PURE__ */ jsx33(Badge, { tone: rule.action === "accept" ? "ok" : "danger", children: rule.action });
}
var COLUMNS5 = [
  { title: "No.", width: "56px", cell: (it) => it.position },
  { title: "Action", width: "96px", cell: ({ rule }) => rule && /* @__PURE__ */ jsx33(Verdict, { rule }) },
  {
    title: "Connections",
    wrap: true,
    cell: ({ rule }) => rule && /* @__PURE__ */ jsxs29(Fragment23, { children: [
      describe(rule),
      /* @__PURE__ */ jsx33("div", { class: "hint", children: rule.comment })
    ] })
  },
  { title: "Packets", right: true, wideOnly: true, cell: (it) => it.packets },
  { title: "Bytes", right: true, wideOnly: true, cell: (it) => bytes(it.bytes) }
];
function Rules(props) {
  const { view, id, more = [] } = props;
  const scope = scopeOf(id, props.vm);
  const empty = { scope: id, default_in: "", default_out: "", rules: [], revision: 0 };
  const list = view.lists.find((it) => it.scope === id) ?? empty;
  const unset = scope.name ? "as the cluster" : "accept";
  const title = scope.kind === "group" ? `Group ${scope.name}` : `Rules for ${scope.title}`;
  const actions2 = [
    addRule(scope),
    ...more,
    setDefaults(scope, list),
    includeGroup(scope, groupsOf(view)),
    editDocument(scope.document, scope.rights),
    deleteGroup(scope)
  ];
  const menu = actionColumn(
    (it) => `rule ${it.position} of ${scope.title}`,
    (it) => [removeRule(scope, it.position, list.revision)]
  );
  return /* @__PURE__ */ jsx33(
    Card,
    {
      title,
      description: scope.kind !== "group" && `Default: incoming ${list.default_in || unset}, outgoing ${list.default_out || unset}.`,
      actions: /* @__PURE__ */ jsx33(ActionBar, { actions: actions2, buttons: 2 + more.length }),
      flush: true,
      children: /* @__PURE__ */ jsx33(
        Table,
        {
          label: title,
          rows: list.rules,
          columns: [...COLUMNS5, menu],
          rowKey: (it) => String(it.position),
          empty: /* @__PURE__ */ jsx33(Empty, { icon: BrickWall, title: "No rules" })
        }
      )
    }
  );
}
function Notices({ view }) {
  return /* @__PURE__ */ jsxs29(Fragment23, { children: [
    view.pending && /* @__PURE__ */ jsx33(Pending, { pending: view.pending }),
    view.warnings.map((warning) => /* @__PURE__ */ jsx33(Notice, { tone: "warn", children: warning }, warning))
  ] });
}
function FirewallTab({ id, vm }) {
  const shared = vm ? "vms" : "nodes";
  return /* @__PURE__ */ jsx33(Loaded, { from: useFirewall(id), children: (view) => /* @__PURE__ */ jsxs29(Fragment23, { children: [
    /* @__PURE__ */ jsx33(Notices, { view }),
    view.lists.some((it) => it.scope === shared && (it.rules.length > 0 || it.default_in || it.default_out)) && /* @__PURE__ */ jsx33(Rules, { view, id: shared }),
    /* @__PURE__ */ jsx33(Rules, { view, id, vm, more: [explain(scopeOf(id, vm))] }),
    groupsOf(view).map((name) => /* @__PURE__ */ jsx33(Rules, { view, id: `group/${name}` }, name))
  ] }) });
}

// src/screens/firewall/page.tsx
import { Fragment as Fragment24, jsx as jsx34, jsxs as jsxs30 } from "./lib-preact-3d10af82.js";
var SHOWN_ADDRESSES = 8;
var SET_COLUMNS = [
  { title: "Set", sort: (it) => it.name, cell: (it) => /* @__PURE__ */ jsx34("span", { class: "name", children: it.name }) },
  {
    title: "Addresses",
    wrap: true,
    cell: ({ addresses, comment }) => /* @__PURE__ */ jsxs30(Fragment24, { children: [
      /* @__PURE__ */ jsx34("span", { class: "mono", children: addresses.slice(0, SHOWN_ADDRESSES).join(", ") }),
      addresses.length > SHOWN_ADDRESSES && ` and ${addresses.length - SHOWN_ADDRESSES} more`,
      /* @__PURE__ */ jsx34("div", { class: "hint", children: comment })
    ] })
  },
  actionColumn(
    (it) => it.name,
    (it) => [putSet([], it), deleteSet(it)]
  )
];
function tabOf({ scope }) {
  const { kind, name } = scopeOf(scope);
  return url`/${`${kind}s`}/${name}/firewall`;
}
var OWN_COLUMNS = [
  {
    title: "Name",
    sort: (it) => it.scope,
    cell: (it) => /* @__PURE__ */ jsx34("a", { class: "name", href: tabOf(it), children: capitalize(scopeOf(it.scope).title) })
  },
  { title: "Rules", right: true, cell: (it) => it.rules.length },
  { title: "Default incoming", wideOnly: true, cell: (it) => it.default_in || "\u2013" },
  { title: "Default outgoing", wideOnly: true, cell: (it) => it.default_out || "\u2013" }
];
function Failures() {
  const nodes = useResource("/firewall/status", { everyMs: 15e3 }).data?.nodes ?? [];
  return /* @__PURE__ */ jsx34(Fragment24, { children: nodes.filter(({ state }) => state === "failed").map(({ node, problem }) => /* @__PURE__ */ jsx34(Notice, { tone: "danger", title: `${node} could not apply the rules`, children: problem }, node)) });
}
function Content({ view }) {
  const own = view.lists.filter(({ scope }) => /^(vm|node)\//.test(scope));
  return /* @__PURE__ */ jsxs30(Fragment24, { children: [
    /* @__PURE__ */ jsx34(Notices, { view }),
    /* @__PURE__ */ jsx34(Failures, {}),
    ["vms", "nodes", ...groupsOf(view).map((name) => `group/${name}`)].map((id) => /* @__PURE__ */ jsx34(Rules, { view, id }, id)),
    /* @__PURE__ */ jsx34(
      Card,
      {
        title: "Address sets",
        description: "A rule uses a set as set:NAME.",
        actions: /* @__PURE__ */ jsx34(ActionBar, { actions: [putSet(view.sets.map(({ name }) => name))] }),
        flush: true,
        children: /* @__PURE__ */ jsx34(
          Table,
          {
            label: "Address sets",
            rows: view.sets,
            columns: SET_COLUMNS,
            rowKey: (it) => it.name,
            sortBy: "Set",
            empty: /* @__PURE__ */ jsx34(Empty, { icon: List, title: "No address sets" })
          }
        )
      }
    ),
    own.length > 0 && /* @__PURE__ */ jsx34(Card, { title: "VMs and nodes with their own rules", flush: true, children: /* @__PURE__ */ jsx34(
      Table,
      {
        label: "Own rules",
        rows: own,
        columns: OWN_COLUMNS,
        rowKey: (it) => it.scope,
        href: tabOf,
        sortBy: "Name"
      }
    ) })
  ] });
}
function FirewallPage() {
  const resource = useFirewall();
  return /* @__PURE__ */ jsxs30(Fragment24, { children: [
    /* @__PURE__ */ jsx34(
      PageHeader,
      {
        title: "Firewall",
        description: "The first rule that matches a new connection decides. These rules come before those of a VM or node.",
        children: resource.data && /* @__PURE__ */ jsx34(ActionBar, { actions: [createGroup(groupsOf(resource.data))] })
      }
    ),
    /* @__PURE__ */ jsx34(Loaded, { from: resource, children: (view) => /* @__PURE__ */ jsx34(Content, { view }) })
  ] });
}

// src/screens/ha/page.tsx
import { ShieldOff as ShieldOff3 } from "./lib-lucide-04e4c0bf.js";

// src/screens/ha/arming.ts
import { ShieldCheck as ShieldCheck2 } from "./lib-lucide-04e4c0bf.js";
var arm = (when = true) => action({
  label: "Arm HA",
  icon: ShieldCheck2,
  needs: "Ha.Arm",
  when,
  command: () => clusterctl("ha", "arm"),
  run: () => api.post("/ha/arm")
});

// src/screens/ha/events.tsx
import { Activity } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment25, jsx as jsx35, jsxs as jsxs31 } from "./lib-preact-3d10af82.js";
var LIMIT = 200;
var COLUMNS6 = [
  { title: "Subject", cell: (event) => /* @__PURE__ */ jsx35("span", { class: "name", children: event.subject || "Cluster" }) },
  { title: "Event", wrap: true, width: "55%", cell: (event) => /* @__PURE__ */ jsx35(Prose, { text: event.event }) },
  { title: "By", wideOnly: true, cell: (event) => event.author },
  { title: "Time", right: true, cell: (event) => /* @__PURE__ */ jsx35("span", { class: "muted", children: dateTime(event.at_ms) }) }
];
function HaEvents({ subject }) {
  const resource = useResource(withQuery("/ha/events", { subject, limit: LIMIT }));
  const words2 = query("q").toLowerCase().split(/\s+/);
  const matches2 = (it) => words2.every((word) => `${it.subject} ${it.event} ${it.author}`.toLowerCase().includes(word));
  return /* @__PURE__ */ jsxs31(Fragment25, { children: [
    !subject && /* @__PURE__ */ jsx35("div", { class: "row", children: /* @__PURE__ */ jsx35(SearchBox, { label: "Filter events", value: query("q"), onChange: (text2) => setQuery("q", text2) }) }),
    /* @__PURE__ */ jsx35(Card, { flush: true, children: /* @__PURE__ */ jsx35(Loaded, { from: resource, children: ({ events: events2 }) => /* @__PURE__ */ jsxs31(Fragment25, { children: [
      /* @__PURE__ */ jsx35(
        Table,
        {
          label: "Events",
          rows: events2.filter(matches2).reverse(),
          columns: subject ? COLUMNS6.slice(1) : COLUMNS6,
          rowKey: (it) => `${it.revision} ${it.subject} ${it.event}`,
          empty: /* @__PURE__ */ jsx35(Empty, { icon: Activity, title: events2.length > 0 ? "No event matches" : "No events yet" })
        }
      ),
      events2.length >= LIMIT && /* @__PURE__ */ jsxs31("p", { class: "card-foot hint", children: [
        "Only the newest ",
        LIMIT,
        " events are read."
      ] })
    ] }) }) })
  ] });
}

// src/screens/ha/rules.tsx
import { Pencil as Pencil3, Plus as Plus5, Trash2 as Trash25, Waypoints } from "./lib-lucide-04e4c0bf.js";

// src/actions/documents.ts
var isBlank = (value) => value === void 0 || value === "" || Array.isArray(value) && !value.length;
function changedKeys(before, after) {
  const old = before;
  return Object.fromEntries(
    Object.entries(after).filter(
      ([key2, value]) => isBlank(value) ? !isBlank(old[key2]) : JSON.stringify(value) !== JSON.stringify(old[key2])
    ).map(([key2, value]) => [key2, isBlank(value) ? null : value ?? null])
  );
}
var PLAIN2 = /^(?!(true|false|inf|nan)$)([A-Za-z/][\w./:@-]*|\d+[A-Za-z]+)$/;
function assignments(patch, prefix = "") {
  return Object.entries(patch).map(([name, value]) => {
    const key2 = prefix + name;
    if (value === null) return ["--unset", key2];
    if (typeof value === "object" && !Array.isArray(value)) return assignments(value, `${key2}.`);
    return `${key2}=${typeof value === "string" && PLAIN2.test(value) ? value : JSON.stringify(value)}`;
  });
}
var configSet = (path, patch) => clusterctl("config", "set", path, assignments(patch));
async function patchEntry(seen, what, entryIn2, patch) {
  const present = documentIn(await api.get(listingOf(seen.path)), seen.path);
  if (JSON.stringify(entryIn2(present)) !== JSON.stringify(entryIn2(seen)))
    throw new Error(`${what} has been changed meanwhile. Close this dialog and open it again.`);
  return api.patch(url`/documents/${seen.path}`, patch, { revision: present.revision });
}
var storeSecret = (name, value) => api.put(url`/secrets/${name}`, { value: toBase64(value) });
var withSecret = (name, command3) => name ? `${clusterctl("node", "secret", "set", name)}
${command3}` : command3;

// src/screens/ha/rules.tsx
import { Fragment as Fragment26, jsx as jsx36, jsxs as jsxs32 } from "./lib-preact-3d10af82.js";
var PATH = "ha/rules.toml";
var KINDS4 = {
  "anti-affinity": "Keep VMs on different nodes",
  affinity: "Keep VMs on the same node",
  "node-affinity": "Keep VMs on certain nodes"
};
var BLANK4 = { name: "", kind: "anti-affinity", vms: [], nodes: {}, strict: false };
var rulesOf2 = (document2) => Object.entries(document2.value?.rules ?? {}).map(([name, rule]) => ({
  ...BLANK4,
  ...rule,
  name
}));
var weightsOf = (rule) => rule.kind === "node-affinity" ? Object.entries(rule.nodes) : [];
function RuleFields({ form, taken }) {
  const vms2 = useVms().data?.vms.filter((vm) => !vm.template) ?? [];
  const known = useNodes().data?.nodes ?? [];
  const { kind, nodes } = form.values;
  const chosen = Object.keys(nodes);
  return /* @__PURE__ */ jsxs32(Fragment26, { children: [
    taken && /* @__PURE__ */ jsx36(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx36(
      SelectField,
      {
        label: "Rule",
        options: Object.entries(KINDS4).map(([value, label]) => ({ value, label })),
        ...form.bind("kind")
      }
    ),
    /* @__PURE__ */ jsx36(
      PickField,
      {
        label: "VMs",
        options: vms2.map((vm) => vm.name),
        hint: kind === "node-affinity" ? void 0 : "Choose at least two.",
        none: "There are no VMs yet.",
        ...form.bind("vms")
      }
    ),
    kind === "node-affinity" && /* @__PURE__ */ jsx36(
      PickField,
      {
        label: "Nodes",
        options: known.map((node) => node.name),
        value: chosen,
        onChange: (names) => form.set({ nodes: Object.fromEntries(names.map((name) => [name, nodes[name] ?? 1])) })
      }
    ),
    kind === "node-affinity" && chosen.length > 1 && /* @__PURE__ */ jsx36(Fieldset, { label: "Weights", hint: "A node with a higher weight is preferred.", children: /* @__PURE__ */ jsx36("div", { class: "grid triples", children: Object.entries(nodes).map(([name, weight]) => /* @__PURE__ */ jsx36(
      NumberField,
      {
        label: `Weight of ${name}`,
        required: true,
        min: 0,
        max: 1e3,
        value: weight,
        onChange: (to) => form.set({ nodes: { ...nodes, [name]: to } })
      },
      name
    )) }) }),
    /* @__PURE__ */ jsx36(
      CheckField,
      {
        label: "Strict",
        hint: "Leave a VM stopped rather than violate the rule. Running VMs that violate it are moved.",
        ...form.bind("strict")
      }
    )
  ] });
}
function setRule(document2, old) {
  const taken = old ? void 0 : rulesOf2(document2).map((rule) => rule.name);
  return action({
    label: old ? "Edit" : "Add rule",
    title: old && `Edit rule ${old.name}`,
    submit: old && "Save",
    icon: old ? Pencil3 : Plus5,
    needs: "admin",
    initial: old ?? BLANK4,
    form: (form) => /* @__PURE__ */ jsx36(RuleFields, { form, taken }),
    valid: (rule) => !taken?.includes(rule.name) && (rule.kind === "node-affinity" ? rule.vms.length > 0 && weightsOf(rule).length > 0 : rule.vms.length > 1),
    command: (rule) => {
      const nodes = weightsOf(rule).map(([name, weight]) => `${name}=${weight}`);
      return clusterctl(
        ["ha", "rules", "set", rule.name || "NAME", "--kind", rule.kind, "--vms", rule.vms.join(",") || "VMS"],
        [nodes.length > 0 && ["--nodes", nodes.join(",")], rule.strict && "--strict"]
      );
    },
    run: (rule) => {
      const dropped = Object.keys(old?.nodes ?? {}).map((name) => [name, void 0]);
      const weights = changedKeys(old?.nodes ?? {}, Object.fromEntries([...dropped, ...weightsOf(rule)]));
      const { kind, vms: vms2, strict } = rule;
      const patch = { kind, vms: vms2, strict: strict || null, nodes: kind === "node-affinity" ? weights : null };
      const stored2 = (it) => rulesOf2(it).find(({ name }) => name === rule.name);
      return patchEntry(document2, `The rule ${rule.name}`, stored2, { rules: { [rule.name]: patch } });
    }
  });
}
var deleteRule = ({ name }) => action({
  label: "Delete",
  title: `Delete rule ${name}`,
  icon: Trash25,
  needs: "admin",
  confirm: "Its VMs are placed without this rule from now on.",
  command: () => clusterctl("ha", "rules", "delete", name),
  run: () => api.patch(url`/documents/${PATH}`, { rules: { [name]: null } })
});
var columns = (document2) => [
  { title: "Name", sort: (rule) => rule.name, cell: (rule) => /* @__PURE__ */ jsx36("span", { class: "name", children: rule.name }) },
  {
    title: "Rule",
    wrap: true,
    cell: (rule) => /* @__PURE__ */ jsxs32(Fragment26, { children: [
      KINDS4[rule.kind],
      /* @__PURE__ */ jsx36("div", { class: "hint", children: rule.notes })
    ] })
  },
  { title: "VMs", wrap: true, wideOnly: true, cell: (rule) => someOf(rule.vms, 8) },
  {
    title: "Nodes",
    wrap: true,
    wideOnly: true,
    cell: (rule) => weightsOf(rule).map(([name, weight]) => weight === 1 ? name : `${name} (weight ${weight})`).join(", ") || "\u2013"
  },
  {
    title: "Enforcement",
    wideOnly: true,
    cell: (rule) => rule.strict ? /* @__PURE__ */ jsx36(Badge, { tone: "info", children: "Strict" }) : /* @__PURE__ */ jsx36(Badge, { children: "Preferred" })
  },
  actionColumn(
    (rule) => rule.name,
    (rule) => [setRule(document2, rule), deleteRule(rule)]
  )
];
function Rules2() {
  const resource = useDocument(PATH);
  return /* @__PURE__ */ jsx36(
    Card,
    {
      title: "Placement rules",
      description: "They apply whenever a node is chosen for a VM.",
      flush: true,
      actions: resource.data && /* @__PURE__ */ jsx36(ActionBar, { primary: true, actions: [setRule(resource.data), editDocument(PATH, { needs: "admin" })] }),
      children: /* @__PURE__ */ jsx36(Loaded, { from: resource, children: (document2) => /* @__PURE__ */ jsx36(
        Table,
        {
          label: "Placement rules",
          rows: rulesOf2(document2),
          columns: columns(document2),
          rowKey: (rule) => rule.name,
          sortBy: "Name",
          empty: /* @__PURE__ */ jsx36(Empty, { icon: Waypoints, title: "No rules", children: "A rule keeps VMs apart, together, or on certain nodes." })
        }
      ) })
    }
  );
}

// src/screens/ha/simulate.tsx
import { FlaskConical } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment27, jsx as jsx37, jsxs as jsxs33 } from "./lib-preact-3d10af82.js";
var EVENTS = {
  fail: "Loses power",
  hang: "Hangs",
  isolate: "Loses its network",
  drain: "Is drained",
  resume: "Is resumed"
};
var MOVES = {
  recover: "Restart",
  live: "Live migration",
  relocate: "Stop and start",
  failback: "Return",
  rebalance: "Rebalancing"
};
var vmLink = ({ vm }) => /* @__PURE__ */ jsx37("a", { class: "name", href: url`/vms/${vm}`, children: vm });
var MOVE_COLUMNS = [
  { title: "VM", cell: vmLink },
  { title: "Move", cell: (move2) => `${move2.from} \u2192 ${move2.to}` },
  { title: "How", wideOnly: true, cell: (move2) => MOVES[move2.kind] ?? move2.kind },
  { title: "After", right: true, wideOnly: true, cell: (move2) => duration(move2.after_ms) },
  { title: "Downtime", right: true, cell: (move2) => duration(move2.down_ms) }
];
function Stuck({ title, rows }) {
  const columns5 = [
    { title: "VM", cell: vmLink },
    { title: "Why", wrap: true, width: "75%", cell: (row) => /* @__PURE__ */ jsx37(Prose, { text: capitalize(row.why) }) }
  ];
  return rows.length > 0 ? /* @__PURE__ */ jsx37(Card, { title, flush: true, children: /* @__PURE__ */ jsx37(Table, { label: title, rows, columns: columns5, rowKey: (row) => row.vm }) }) : null;
}
function Outcome({ forecast }) {
  const { moves, down, stay } = forecast;
  const verdict3 = down.length > 0 ? `${plural(down.length, "VM stays", "VMs stay")} down` : stay.length > 0 ? `${plural(stay.length, "VM")} cannot leave` : moves.length > 0 ? "All VMs run in the end" : "No VM is affected";
  return /* @__PURE__ */ jsxs33(Fragment27, { children: [
    forecast.violations.map((violation) => /* @__PURE__ */ jsx37(Notice, { tone: "danger", title: "A safety rule would be violated. Report this as a bug.", children: violation }, violation)),
    /* @__PURE__ */ jsxs33(Notice, { tone: down.length > 0 ? "danger" : stay.length > 0 ? "warn" : "ok", title: verdict3, children: [
      "Simulated: ",
      forecast.supposed,
      ".",
      forecast.fenced.length > 0 && ` Fenced: ${forecast.fenced.join(", ")}.`,
      forecast.disarmed && " HA is disarmed, so it recovers nothing."
    ] }),
    /* @__PURE__ */ jsxs33("div", { class: "grid small", children: [
      /* @__PURE__ */ jsx37(Stat, { label: "Moves", value: moves.length }),
      /* @__PURE__ */ jsx37(
        Stat,
        {
          label: "Longest downtime of a move",
          value: moves.length > 0 ? duration(Math.max(...moves.map((move2) => move2.down_ms))) : "\u2013"
        }
      ),
      /* @__PURE__ */ jsx37(Stat, { label: "Settled after", value: duration(forecast.settled_after_ms) })
    ] }),
    /* @__PURE__ */ jsx37(Stuck, { title: "VMs that stay down", rows: down }),
    /* @__PURE__ */ jsx37(Stuck, { title: "VMs that cannot leave", rows: stay }),
    moves.length > 0 && /* @__PURE__ */ jsx37(Card, { title: "Moves", flush: true, children: /* @__PURE__ */ jsx37(Table, { label: "Moves", rows: moves, columns: MOVE_COLUMNS, rowKey: (move2) => `${move2.vm} ${move2.after_ms}` }) }),
    forecast.left_out.length > 0 && /* @__PURE__ */ jsxs33("p", { class: "hint", children: [
      "Not simulated: ",
      forecast.left_out.join("; "),
      "."
    ] })
  ] });
}
function Simulation() {
  const nodes = useNodes();
  const events2 = Object.keys(EVENTS).map((event) => [event, listOf(query(event))]);
  const added = listOf(query("add"));
  const request2 = { ...Object.fromEntries(events2), add_nodes: added };
  const any = added.length > 0 || events2.some(([, names]) => names.length > 0);
  const { answer, error } = useDryRun(
    any && JSON.stringify(request2),
    (signal12) => api.post("/ha/simulate", request2, { signal: signal12 })
  );
  const choose = (node, chosen) => {
    for (const [event, names] of events2) {
      setQuery(event, [...names.filter((name) => name !== node), ...event === chosen ? [node] : []].join(","));
    }
  };
  return /* @__PURE__ */ jsxs33("div", { class: "split narrow-first", children: [
    /* @__PURE__ */ jsxs33(Card, { title: "What if\u2026", description: "Nothing in the cluster changes.", children: [
      /* @__PURE__ */ jsx37(Loaded, { from: nodes, children: (list) => list.nodes.map(({ name, state }) => /* @__PURE__ */ jsx37(
        SelectField,
        {
          label: name,
          options: [
            { value: "", label: "Stays as it is" },
            ...Object.entries(EVENTS).filter(([event]) => event !== (state === "maintenance" ? "drain" : "resume")).map(([value, label]) => ({ value, label }))
          ],
          value: events2.find(([, names]) => names.includes(name))?.[0] ?? "",
          onChange: (event) => choose(name, event)
        },
        name
      )) }),
      /* @__PURE__ */ jsx37(
        TextField,
        {
          label: "Nodes that join first",
          hint: "NAME or NAME=CPUS:MEMORY_MIB, separated by commas.",
          value: query("add"),
          onChange: (text2) => setQuery("add", text2)
        }
      )
    ] }),
    /* @__PURE__ */ jsxs33("div", { class: "stack", children: [
      answer ? /* @__PURE__ */ jsx37(Outcome, { forecast: answer }) : /* @__PURE__ */ jsx37(Card, { flush: true, children: !any ? /* @__PURE__ */ jsx37(Empty, { icon: FlaskConical, title: "Choose what happens to a node", children: "The real HA logic runs on a copy of the cluster's state, and shows which VMs move where, and how long they are down." }) : error ? /* @__PURE__ */ jsx37(Empty, { icon: TONE_ICONS.danger, tone: "danger", title: "This cannot be simulated", children: messageOf(error) }) : /* @__PURE__ */ jsx37(Loading, {}) }),
      any && /* @__PURE__ */ jsx37(
        Command,
        {
          text: clusterctl(
            ["ha", "simulate", "--live", option("--add-node", added.join(","))],
            events2.map(([event, names]) => option(`--${event}`, names.join(",")))
          )
        }
      )
    ] })
  ] });
}

// src/screens/ha/status.tsx
import { ShieldCheck as ShieldCheck3, ShieldOff as ShieldOff2 } from "./lib-lucide-04e4c0bf.js";

// src/screens/overview/finding.tsx
import { useState as useState13 } from "./lib-preact-3d10af82.js";
import { jsx as jsx38, jsxs as jsxs34 } from "./lib-preact-3d10af82.js";
var FIRST_FINDINGS = 5;
var MOST_DETAILS = 6;
var MOST_ACTIONS = 4;
function Entry2({ tone, title, details, href, actions: actions2 = [], link }) {
  const Icon = TONE_ICONS[tone];
  const offered = actions2.filter((action2) => action2.offered).slice(0, MOST_ACTIONS);
  return /* @__PURE__ */ jsxs34("li", { "aria-label": title, children: [
    /* @__PURE__ */ jsx38(Icon, { class: `toned tone-${tone}` }),
    /* @__PURE__ */ jsxs34("div", { class: "grow stack tight", children: [
      /* @__PURE__ */ jsxs34("div", { children: [
        /* @__PURE__ */ jsx38("a", { class: "name", href, children: title }),
        details.slice(0, MOST_DETAILS).map((detail) => /* @__PURE__ */ jsx38("p", { class: "hint", children: /* @__PURE__ */ jsx38(Prose, { text: detail }) }, detail)),
        details.length > MOST_DETAILS && /* @__PURE__ */ jsxs34("p", { class: "hint", children: [
          "And ",
          details.length - MOST_DETAILS,
          " more"
        ] })
      ] }),
      (offered.length > 0 || link) && /* @__PURE__ */ jsxs34("div", { class: "row wrap remedies", children: [
        offered.map((action2) => /* @__PURE__ */ jsx38(ActionButton, { small: true, action: action2 }, action2.label)),
        link && /* @__PURE__ */ jsx38(Button, { small: true, href, children: link })
      ] })
    ] })
  ] });
}
function Findings({ found }) {
  const [all, setAll] = useState13(false);
  return /* @__PURE__ */ jsxs34("ul", { class: "list", "aria-label": "Findings", children: [
    (all ? found : found.slice(0, FIRST_FINDINGS)).map((finding) => /* @__PURE__ */ jsx38(Entry2, { ...finding }, finding.title)),
    !all && found.length > FIRST_FINDINGS && /* @__PURE__ */ jsx38("li", { children: /* @__PURE__ */ jsxs34(Button, { small: true, onClick: () => setAll(true), children: [
      "Show all ",
      found.length
    ] }) })
  ] });
}

// src/screens/nodes/actions.tsx
import {
  ArrowRightFromLine,
  Crown,
  FlaskConical as FlaskConical2,
  Pencil as Pencil4,
  Play as Play2,
  PlugZap,
  Plus as Plus6,
  Power,
  RotateCw,
  ShieldOff,
  Trash2 as Trash26
} from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment28, jsx as jsx39, jsxs as jsxs35 } from "./lib-preact-3d10af82.js";
var LIFETIMES = { "10m": 600, "1h": 3600, "24h": 86400 };
var joinNode = () => action({
  label: "Add node",
  submit: "Create token",
  icon: Plus6,
  needs: "Membership.CreateToken",
  description: "A new node joins with a token, which works once.",
  initial: { ttl: "1h" },
  form: (form) => /* @__PURE__ */ jsx39(
    SelectField,
    {
      label: "The token expires after",
      options: [
        { value: "10m", label: "10 minutes" },
        { value: "1h", label: "1 hour" },
        { value: "24h", label: "1 day" }
      ],
      ...form.bind("ttl")
    }
  ),
  command: ({ ttl }) => clusterctl("cluster", "token", "create", "--ttl", ttl),
  run: ({ ttl }) => api.post("/cluster/join-tokens", { ttl_s: LIFETIMES[ttl] }),
  result: ({ token: token2, expires_unix_s }) => /* @__PURE__ */ jsxs35("ol", { class: "steps", children: [
    /* @__PURE__ */ jsxs35("li", { children: [
      "Install Holdfast on the new machine. The token is secret, and expires on ",
      dateTime(1e3 * expires_unix_s),
      "."
    ] }),
    /* @__PURE__ */ jsxs35("li", { children: [
      "Give the token to the installer: ",
      /* @__PURE__ */ jsx39(CopyButton, { text: token2, label: "Copy token" }),
      /* @__PURE__ */ jsx39("p", { children: "On a machine that is installed already, run this as root instead." }),
      /* @__PURE__ */ jsx39(CodeBlock, { text: clusterctl("cluster", "join", token2), copyLabel: "Copy join command" })
    ] }),
    /* @__PURE__ */ jsx39("li", { children: "The node appears in the list when it has joined." })
  ] })
});
function FencingAnswers({ answers, silent }) {
  return /* @__PURE__ */ jsxs35(Fragment28, { children: [
    answers.map(({ level, agent, power, error, by }) => /* @__PURE__ */ jsxs35(Notice, { tone: error ? "danger" : "ok", title: `Level ${level}: ${agent}`, children: [
      "From ",
      by,
      ": ",
      error || `the power is ${power}`
    ] }, `${level} ${agent} ${by}`)),
    silent.length > 0 && /* @__PURE__ */ jsxs35(Notice, { tone: "warn", children: [
      "Not tested from ",
      silent.join(", "),
      ", which did not answer."
    ] })
  ] });
}
var testFencing = ({ name }) => action({
  label: "Test fencing",
  title: `Test the fencing of ${name}`,
  icon: PlugZap,
  needs: "Nodes.TestFencing",
  description: "Each node that can become leader asks each fence agent for the power status. Nothing is switched.",
  command: () => clusterctl("node", "fence", name, "--test"),
  run: () => api.post(url`/nodes/${name}/test-fencing`),
  result: (answer) => /* @__PURE__ */ jsx39(FencingAnswers, { ...answer })
});
var TEMPLATE = `# notes = "Rack 4"
# labels = { zone = "east" }
# links = { spare = "10.1.0.1" }

# [[fencing]]
# [[fencing.agents]]
# program = "fence_ipmilan"
# options = { ip = "192.0.2.13", username = "admin" }
# secrets = { password = "bmc-password" }
`;
var editNode = ({ name }) => editDocument(`nodes/${name}.toml`, { needs: "admin", label: "Edit settings", template: TEMPLATE });
var isUp = (node) => node.state === "online" || node.state === "maintenance";
var powerDown = (node, reboot) => action({
  label: reboot ? "Reboot" : "Shut down",
  title: `${reboot ? "Reboot" : "Shut down"} ${node.name}`,
  icon: reboot ? RotateCw : Power,
  needs: "Nodes.Shutdown",
  when: isUp(node),
  description: node.name === session.value?.node && "This node serves this page. Use another node while it is down.",
  confirm: "HA VMs are handled as the setting ha.shutdown says. Other VMs are shut down, and start again when the node returns.",
  follow: true,
  command: () => clusterctl("node", reboot ? "reboot" : "shutdown", node.name),
  run: () => api.post(url`/nodes/${node.name}/shutdown`, { reboot })
});
var resumeNode = ({ name }, when = true) => action({
  label: "Resume",
  title: `Resume ${name}`,
  icon: Play2,
  needs: "Nodes.Resume",
  when,
  command: () => clusterctl("node", "resume", name),
  run: () => api.post(url`/nodes/${name}/resume`)
});
var confirmOff = ({ name, state }) => action({
  label: "Confirm it is off",
  title: `Confirm that ${name} is off`,
  submit: "Release its VMs",
  icon: ShieldOff,
  needs: "Nodes.Fence",
  when: !isUp({ state }),
  description: "VMs without HA stay assigned to a lost node until you confirm that it is off.",
  confirm: "Make sure that the machine is powered off. If it is only unreachable, a released VM can run twice and corrupt its disks.",
  confirmName: name,
  command: () => clusterctl("node", "fence", name, "--yes-it-is-off"),
  run: () => api.post(url`/nodes/${name}/fence`, { machine_is_off: true }),
  result: ({ vms: vms2 }) => /* @__PURE__ */ jsx39(Notice, { tone: "ok", title: `${name} is fenced`, children: vms2.map(({ vm, bound, phase }) => /* @__PURE__ */ jsxs35("p", { children: [
    vm,
    ": ",
    bound ? "its files are on this node, so it can start nowhere else" : phase
  ] }, vm)) })
});
function nodeActions(node) {
  const { name } = node;
  const path = url`/nodes/${name}`;
  const drained = node.draining || node.state === "maintenance";
  const leaveFor = (to) => {
    if (`${currentPath.peek()}/`.startsWith(`${path}/`)) navigate(to, { replace: true });
  };
  return [
    resumeNode(node, drained),
    action({
      label: "Drain",
      title: `Drain ${name}`,
      icon: ArrowRightFromLine,
      needs: "Nodes.Drain",
      when: isUp(node) && (!drained || node.vms.length > 0),
      description: /* @__PURE__ */ jsxs35(Fragment28, { children: [
        "Live-migrates the running VMs to other nodes. No VM is placed on ",
        name,
        " until you resume it.",
        " ",
        node.vms.length > 0 && `It has ${plural(node.vms.length, "VM")}: ${someOf(node.vms, 6)}.`
      ] }),
      follow: true,
      command: () => clusterctl("node", "drain", name),
      run: () => api.post(`${path}/drain`)
    }),
    editNode(node),
    testFencing(node),
    action({
      label: "Rename",
      title: `Rename ${name}`,
      icon: Pencil4,
      needs: "Nodes.Rename",
      description: "Nothing is restarted.",
      initial: { to: name },
      form: (form) => /* @__PURE__ */ jsx39(NameField, { ...form.bind("to") }),
      valid: ({ to }) => to !== name,
      command: ({ to }) => clusterctl("node", "rename", name, to),
      run: ({ to }) => api.post(`${path}/rename`, { name: to }),
      done: (_, { to }) => leaveFor(url`/nodes/${to}`)
    }),
    action({
      label: "Make leader",
      title: `Make ${name} the leader`,
      icon: Crown,
      needs: "Membership.TransferLeader",
      when: isUp(node) && !node.leader,
      command: () => clusterctl("cluster", "transfer-leader", name),
      run: () => api.post("/cluster/leader", { node: name })
    }),
    powerDown(node, true),
    powerDown(node, false),
    action({
      label: "Rehearse a failure",
      title: `Rehearse the failure of ${name}`,
      submit: "Reset the node",
      icon: FlaskConical2,
      needs: "HaOperations.Rehearse",
      when: node.state === "online" && name !== session.value?.node,
      description: "Reports how the node's HA VMs recover.",
      confirm: "This really resets the machine. Its VMs crash, and unsaved guest data is lost.",
      confirmName: name,
      initial: { with_others: false },
      form: (form) => /* @__PURE__ */ jsx39(
        CheckField,
        {
          label: "Proceed even if VMs without HA run there",
          hint: "They crash, and do not fail over.",
          ...form.bind("with_others")
        }
      ),
      follow: true,
      command: ({ with_others }) => clusterctl("ha", "rehearse", name, with_others && "--with-others"),
      run: (values) => api.post(`${path}/rehearse`, values)
    }),
    confirmOff(node),
    action({
      label: "Remove",
      title: `Remove ${name} from the cluster`,
      icon: Trash26,
      needs: "Membership.RemoveNode",
      description: "The node must own no VMs. Drain it first.",
      confirm: "The node stops serving, and its certificate is revoked.",
      confirmName: name,
      command: () => clusterctl("cluster", "remove", name),
      run: () => api.delete(path),
      done: () => leaveFor("/nodes")
    })
  ];
}

// src/screens/storage/space.ts
var FULL_PERCENT = 99;
function saysFull(warning) {
  const used = /(\d+) % full/.exec(warning)?.[1];
  return used ? Number(used) >= FULL_PERCENT : !warning.includes("is overcommitted");
}

// src/screens/overview/causes.ts
var forEach = (nodes, make, label) => nodes.map((name) => {
  const action2 = make({ name });
  return { ...action2, label: `${label ?? action2.label}${nodes.length > 1 ? ` (${name})` : ""}` };
});
function causeOf(kind, subject, nodes, texts) {
  const on = someOf(nodes);
  const node = (tab = "") => url`/nodes/${nodes[0] ?? ""}` + tab;
  const pool = { href: url`/storage/${subject}`, link: "Show the pool" };
  const vm = { href: url`/vms/${subject}`, link: "Show the VM" };
  const checks = { href: node("/checks"), link: "Run the checks" };
  const nodeList = { href: "/nodes", link: "Show the nodes" };
  switch (kind) {
    case "quorum-at-risk":
      return { title: "One more failure loses the quorum", ...nodeList };
    case "node-claimed-twice":
      return { tone: "danger", title: `Two machines claim to be ${on}`, href: node(), link: "Show the node" };
    case "node-disk-full":
      return { tone: "danger", title: `The system disk of ${on} is full`, ...checks };
    case "no-kvm":
      return { title: `KVM is not usable on ${on}`, ...checks };
    case "no-watchdog":
      return { title: `No watchdog on ${on}`, href: node(), actions: forEach(nodes, editNode, "Set up fencing") };
    case "virtual-nodes":
      return { title: "Virtual nodes have no power fencing", ...nodeList };
    case "fencing-fails":
      return { title: `Power fencing of ${on} fails`, href: node(), actions: forEach(nodes, testFencing) };
    case "overheated":
      return { title: `High temperature on ${on}`, ...checks };
    case "quarantine":
      return { title: `HA avoids ${on} after repeated failures`, href: node(), actions: forEach(nodes, resumeNode) };
    case "disk-health":
      return { title: `A disk of ${on} needs replacing`, href: node("/disks"), link: "Show the disks" };
    case "https-certificate":
      return {
        title: `The HTTPS certificate of ${on} has a problem`,
        href: "/settings/certificates",
        link: "Show the certificates"
      };
    case "pool-unavailable":
      return { tone: "danger", title: `Pool ${subject} is unavailable on ${on}`, ...pool };
    case "pool-full":
      return texts.some(saysFull) ? { tone: "danger", title: `Pool ${subject} is full`, ...pool, link: "Free space" } : { title: `Pool ${subject} is running out of space`, ...pool, link: "Free space" };
    case "pool-overcommitted":
      return { title: `Pool ${subject} is overcommitted`, ...pool };
    case "disk-errors":
      return { tone: "danger", title: `Disks in pool ${subject} fail`, ...pool };
    case "uplink-down":
      return { title: `Network ${subject} has no uplink on ${on}`, ...checks };
    case "vm-waiting":
      return { title: `VM ${subject} waits to start`, ...vm };
    case "vm-unkillable":
      return { tone: "danger", title: `VM ${subject} cannot be stopped`, ...vm };
    case "rule":
      return { title: `Rule ${subject} does not hold`, href: "/ha/rules", link: "Show the rules" };
    case "disarmed":
      return { title: "High availability is disarmed", href: "/ha", actions: [arm()] };
    case "reserve":
      return { title: "Too little capacity for a failover", href: "/ha/simulate", link: "Show the forecast" };
    case "local-storage":
      return { title: "HA VMs use local storage", href: "/vms", link: "Show the VMs" };
    case "lease":
      return { title: "Leases are renewed late", ...nodeList };
    case "link":
      return { title: "A cluster link has failed", ...nodeList };
  }
}
function linesOf(group) {
  const alike = Map.groupBy(group, ({ node, text: text2 }) => node ? text2.replaceAll(node, "") : text2);
  return [...alike.values()].map(([first, ...rest]) => {
    const others = rest.map(({ node }) => node).filter(Boolean);
    return `${first?.text ?? ""}${others.length > 0 ? `. The same for ${someOf(others, 8)}.` : ""}`;
  });
}
var LASTING = ["no-kvm", "no-watchdog", "virtual-nodes", "local-storage"];
function ofCauses(reported) {
  const full = new Set(reported.filter(({ kind }) => kind === "pool-full").map(({ subject }) => subject));
  const ordered = reported.map((it) => it.kind === "pool-overcommitted" && full.has(it.subject) ? { ...it, kind: "pool-full" } : it).sort((a, b) => Number(LASTING.includes(a.kind)) - Number(LASTING.includes(b.kind)));
  const groups = Map.groupBy(ordered, ({ kind, subject }) => `${kind} ${subject}`);
  const unknown = [];
  const found = [...groups.values()].flatMap((group) => {
    const nodes = [...new Set(group.map(({ node }) => node).filter(Boolean))];
    const details = linesOf(group);
    const cause = group[0] && causeOf(group[0].kind, group[0].subject, nodes, details);
    if (!cause) unknown.push(...group);
    return cause ? [{ tone: "warn", ...cause, details }] : [];
  });
  if (unknown.length === 0) return found;
  return [...found, { tone: "warn", title: "Protection is degraded", details: linesOf(unknown), href: "/ha" }];
}

// src/screens/nodes/state.tsx
import { jsx as jsx40, jsxs as jsxs36 } from "./lib-preact-3d10af82.js";
var OUTAGES = {
  unknown: ["does not answer", "Check its power and its network. Its HA VMs start elsewhere once it is fenced."],
  fencing: ["is being fenced", "Its HA VMs start elsewhere once it is known to be off."],
  fenced: ["is down", "It is fenced. Switch it on or restart its agent, and it rejoins the cluster."]
};
function outageOf({ name, state }) {
  const [words2 = "", advice = ""] = OUTAGES[state] ?? [];
  return { title: `Node ${name} ${words2}`, advice };
}
var needsRelease = (vm) => !vm.ha && isActive(vm);
function NodeState({ node: { state, draining } }) {
  if (state === "fencing" && readOnly.value) return /* @__PURE__ */ jsx40(Status, { state: "unknown" });
  return /* @__PURE__ */ jsx40(Status, { state: draining && state === "online" ? "draining" : state });
}
function LeaderBadge({ node }) {
  return node.leader && node.state !== "unknown" && !readOnly.value ? /* @__PURE__ */ jsx40(Badge, { children: "Leader" }) : null;
}
function OutageNotice({ node, vms: vms2 }) {
  if (!node || !isDown(node)) return null;
  const { title, advice } = outageOf(node);
  return /* @__PURE__ */ jsx40(Notice, { tone: "warn", title, children: /* @__PURE__ */ jsxs36("div", { class: "stack tight", children: [
    /* @__PURE__ */ jsx40("p", { children: advice }),
    vms2.some(needsRelease) && /* @__PURE__ */ jsxs36("div", { class: "row wrap", children: [
      "A VM without HA may still run there, and cannot start elsewhere yet.",
      /* @__PURE__ */ jsx40(ActionButton, { small: true, action: confirmOff(node) })
    ] })
  ] }) });
}

// src/screens/storage/copies.tsx
import { ArrowRightLeft, GitCompare, TriangleAlert as TriangleAlert2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment29, jsx as jsx41, jsxs as jsxs37 } from "./lib-preact-3d10af82.js";
var TONES = { "in-sync": "ok", syncing: "info" };
function Loss({ image, node }) {
  const { answer, error } = useDryRun(
    node,
    (signal12) => api.post("/disks/use-stale-copy", { image, node }, { signal: signal12 })
  );
  return answer ? /* @__PURE__ */ jsx41(Notice, { tone: "danger", children: capitalize(answer.loss) }) : /* @__PURE__ */ jsx41(ErrorNotice, { error });
}
var CONSISTENT = ["up-to-date", "verifying", "waiting"];
function staleCopyActions({ image, copies, retired, state }) {
  const outdated = state === "unavailable" ? [...copies.filter((copy) => copy.standing !== "current"), ...retired] : [];
  const stale = outdated.filter((copy) => CONSISTENT.includes(copy.state));
  return [...new Set(stale.map(({ node }) => node))].map(
    (node) => action({
      label: `Use the ${copies.some((copy) => copy.node === node) ? "stale" : "retired"} copy on ${node}`,
      icon: TriangleAlert2,
      needs: "Volumes.UseStaleCopy",
      confirm: "All writes that this copy lacks are lost for good, even if the other node returns.",
      confirmName: image,
      form: () => /* @__PURE__ */ jsx41(Loss, { image, node }),
      command: () => clusterctl("storage", "copy", "use-stale", image, node, "--accept-data-loss"),
      run: () => api.post("/disks/use-stale-copy", { image, node, accept_data_loss: true })
    })
  );
}
function diskActions(disk, nodes) {
  const { image, copies } = disk;
  const others = nodes.filter((node) => !copies.some((copy) => copy.node === node));
  return [
    action({
      label: "Compare the copies",
      title: `Compare the copies of ${image}`,
      icon: GitCompare,
      needs: "Volumes.VerifyCopies",
      command: () => clusterctl("storage", "copy", "verify", image),
      run: () => api.post("/disks/verify", { image })
    }),
    action({
      label: "Move a copy",
      title: `Move a copy of ${image}`,
      icon: ArrowRightLeft,
      needs: "Volumes.MoveCopy",
      when: others.length > 0,
      description: "The copy on the VM's node stays. The other one is kept until the new copy is complete; the task warns if that is not possible.",
      initial: { node: others[0] ?? "" },
      form: (form) => /* @__PURE__ */ jsx41(SelectField, { label: "To node", options: others, ...form.bind("node") }),
      follow: true,
      command: ({ node }) => clusterctl("storage", "copy", "move", image, node),
      run: ({ node }) => api.post("/disks/move-copy", { image, node })
    }),
    ...staleCopyActions(disk)
  ];
}
var copyText = ({ node, state, progress_percent: done, problem }) => `${node}: ${state.replaceAll("-", " ")}${done === void 0 ? "" : ` ${done}%`}${problem && ` (${problem})`}`;
function* notesOf({ copies, moving_to: target, retired }) {
  if (target) yield `A copy is moving to ${target}`;
  for (const { node, activity, activity_done_bytes: done, activity_total_bytes: total } of copies) {
    if (activity) yield `${node}: ${activity}${total ? `, ${bytes(done)} of ${bytes(total)}` : ""}`;
  }
  for (const { node } of retired) yield `${node}: retired copy`;
}
var sizeText = ({ size_bytes: size, allocated_bytes: used, thin }) => `${used === void 0 ? "" : `${bytes(used)} of `}${bytes(size)}${thin ? ", thin" : ""}`;
function Copies({ pool }) {
  const nodes = pool.nodes.filter((node) => !node.unavailable).map(({ node }) => node);
  const columns5 = [
    { title: "Disk", sort: (disk) => disk.image, cell: (disk) => /* @__PURE__ */ jsx41("span", { class: "name", children: disk.image }) },
    { title: "VM", wideOnly: true, cell: ({ vm }) => vm ? /* @__PURE__ */ jsx41("a", { href: url`/vms/${vm}`, children: vm }) : "\u2013" },
    { title: "Size", wideOnly: true, sort: (disk) => disk.size_bytes, cell: sizeText },
    {
      title: "State",
      sort: (disk) => disk.state,
      cell: ({ state }) => /* @__PURE__ */ jsx41(Status, { state, tone: TONES[state], label: capitalize(state.replace("-", " ")) })
    },
    {
      title: "Copies",
      wrap: true,
      wideOnly: true,
      cell: (disk) => /* @__PURE__ */ jsxs37(Fragment29, { children: [
        /* @__PURE__ */ jsx41(Prose, { text: disk.copies.map(copyText).join(" \xB7 ") }),
        /* @__PURE__ */ jsx41("div", { children: [...notesOf(disk)].join(" \xB7 ") }),
        /* @__PURE__ */ jsx41("div", { class: "hint", children: /* @__PURE__ */ jsx41(Prose, { text: capitalize(disk.risk) }) })
      ] })
    },
    {
      title: "Compared",
      right: true,
      wideOnly: true,
      cell: ({ verified_unix_ms: at }) => at ? /* @__PURE__ */ jsx41(Time, { unixMs: at }) : "Never"
    },
    actionColumn(
      (disk) => disk.image,
      (disk) => diskActions(disk, nodes)
    )
  ];
  return /* @__PURE__ */ jsx41(Card, { title: "Replicated disks", flush: true, children: /* @__PURE__ */ jsx41(Table, { label: "Replicated disks", rows: pool.disks, columns: columns5, rowKey: (disk) => disk.image, sortBy: "Disk" }) });
}

// src/screens/overview/outages.ts
var hasCopyOn = (disk, node) => disk.copies.some((copy) => copy.node === node);
var waitsForNode = (vm) => vm.phase === "recovering" || vm.phase === "unplaceable";
var listed = (one, many, names) => names.length > 0 ? [`${plural(names.length, one, many)}: ${someOf(names, 6)}.`] : [];
var staleCopyRemedies = (disk) => staleCopyActions(disk).map((action2) => ({ ...action2, label: `${action2.label} for ${disk.image}` }));
function ofDownNode(node, reported, vms2, disks) {
  const { title, advice } = outageOf(node);
  const has = (kind) => reported.some((it) => it.kind === kind);
  const own = vms2.filter((vm) => vm.node === node.name);
  const names = (wanted) => own.filter(wanted).map((vm) => vm.name);
  const inState = (state) => disks.filter((disk) => disk.state === state && hasCopyOn(disk, node.name));
  const images = (state) => inState(state).map((disk) => disk.image);
  const unplaceable = own.filter((vm) => vm.phase === "unplaceable");
  const withoutHa = names(needsRelease);
  return {
    tone: "danger",
    title,
    details: [
      reported.find((it) => it.kind === "node-unconfirmed")?.text ?? advice,
      ...has("quorum-at-risk") ? ["If one more voter fails, the quorum is lost and all HA VMs stop or pause."] : [],
      ...listed("disk is unavailable", "disks are unavailable", images("unavailable")),
      ...unplaceable.length === 1 ? unplaceable.map((vm) => `VM ${vm.name} cannot start: ${vm.message}`) : listed(
        "VM cannot start",
        "VMs cannot start",
        unplaceable.map((vm) => vm.name)
      ),
      ...listed(
        "VM is being recovered",
        "VMs are being recovered",
        names((vm) => vm.phase === "recovering")
      ),
      ...listed("VM without HA stays on it", "VMs without HA stay on it", withoutHa),
      ...listed("disk has only one copy", "disks have only one copy", images("degraded")),
      ...has("reserve") ? ["The other nodes lack the capacity for a further failover."] : []
    ],
    href: url`/nodes/${node.name}`,
    link: "Show the node",
    actions: [
      ...withoutHa.length > 0 || has("node-unconfirmed") ? [confirmOff(node)] : [],
      ...inState("unavailable").flatMap(staleCopyRemedies)
    ]
  };
}
var NO_QUORUM = {
  tone: "danger",
  title: "This node does not reach a majority of the voters",
  details: [
    "Start the nodes that are down, or repair the network between them. Until then, no VM fails over.",
    "If most nodes are lost for good, see `clusterctl cluster recover --help`."
  ],
  href: "/nodes",
  link: "Show the nodes"
};

// src/screens/overview/findings.ts
var FAILED_TASK_MS = 36e5;
var MISSED_RUN_MS = 864e5;
var MOST_SINGLE = 3;
var VM_PHASES = [
  ["error", "danger", "failed"],
  ["unplaceable", "danger", "cannot be placed on any node"],
  ["recovering", "warn", "must be recovered on another node"]
];
var HA_TROUBLES = /^(storage pool|the uplink|it overheat|link )/;
function* ofNodes(nodes, hasFindings) {
  for (const node of nodes) {
    const href = url`/nodes/${node.name}`;
    if (node.state === "maintenance") {
      const details2 = ["It runs no VMs until it is resumed."];
      yield { tone: "warn", title: `Node ${node.name} is in maintenance`, details: details2, href, actions: [resumeNode(node)] };
    }
    const details = node.troubles.filter((trouble) => !hasFindings || !HA_TROUBLES.test(trouble));
    if (details.length > 0)
      yield { tone: "warn", title: `Node ${node.name} reports a problem`, details, href, link: "Show the node" };
  }
}
function* ofVms(vms2) {
  for (const [phase, tone, words2] of VM_PHASES) {
    const affected = vms2.filter((vm) => vm.phase === phase);
    if (affected.length > MOST_SINGLE) {
      const names = affected.map((vm) => vm.name);
      const title = `${plural(affected.length, "VM")} ${words2}`;
      yield { tone, title, details: [someOf(names, 6)], href: url`/vms?state=${phase}`, link: "Show the VMs" };
    } else {
      for (const { name, message } of affected)
        yield { tone, title: `VM ${name} ${words2}`, details: [message], href: url`/vms/${name}`, link: "Show the VM" };
    }
  }
}
function* ofDisks(disks) {
  const troubled = disks.filter(({ state }) => state === "unavailable" || state === "degraded");
  for (const [key2, group] of Map.groupBy(troubled, ({ state, image }) => `${state}/${image.split("/")[0] ?? ""}`)) {
    const [state = "", pool = ""] = key2.split("/");
    yield {
      tone: state === "unavailable" ? "danger" : "warn",
      title: `${plural(group.length, "disk")} in pool ${pool} ${group.length === 1 ? "is" : "are"} ${state}`,
      details: group.map(({ image, risk }) => `${image}: ${risk}`),
      href: url`/storage/${pool}`,
      link: "Show the pool",
      actions: group.slice(0, MOST_SINGLE).flatMap(staleCopyRemedies)
    };
  }
}
function reportedIn(ha, pools) {
  const finding = (kind, text2, subject = "", node = "") => ({ kind, text: text2, subject, node });
  const fromLeader = ha?.findings.length ? ha.findings : ha?.degraded.map((text2) => finding("", text2)) ?? [];
  const here = session.value?.node ?? "";
  return [
    ...fromLeader.filter(({ kind }) => kind !== "disarmed"),
    ...ha?.disarmed ? [finding("disarmed", `No VM is recovered until HA is armed again. Disarmed by ${ha.disarmed_by}.`)] : [],
    ...pools.flatMap(({ name, unavailable, space_warnings }) => [
      ...unavailable ? [finding("pool-unavailable", unavailable, name, here)] : [],
      ...readOnly.value ? space_warnings.map((text2) => finding("pool-full", text2, name)) : []
    ])
  ];
}
function* ofBackupJobs(jobs) {
  for (const job of jobs) {
    for (const [what, runs] of [
      ["run", job.backups],
      ["verification", job.verifications]
    ]) {
      const common = { tone: "warn", href: "/backups/jobs", actions: [runJob(job, what === "verification")] };
      if (runs?.state === "failed")
        yield { ...common, title: `The last ${what} of backup job ${job.name} failed`, details: [runs.error] };
      else if (Date.now() - (runs?.last_missed_unix_ms ?? 0) < MISSED_RUN_MS)
        yield { ...common, title: `Backup job ${job.name} missed a ${what} in the last day`, details: [] };
    }
  }
}
function* ofTasks(tasks) {
  const failed = tasks.filter(
    (task) => task.state === "failed" && Date.now() - (task.ended_unix_ms ?? 0) < FAILED_TASK_MS
  );
  const [first] = failed;
  if (failed.length > 1) {
    const title = `${plural(failed.length, "task")} failed in the last hour`;
    const details = [someOf(failed.map(taskTitle))];
    yield { tone: "warn", title, details, href: "/tasks?state=failed", link: "Show the tasks" };
  } else if (first) {
    const title = `Task failed: ${taskTitle(first)}`;
    yield { tone: "warn", title, details: [first.error], href: url`/tasks/${first.task_id}`, link: "Show the log" };
  }
}
function findings(known) {
  const { nodes = [], vms: vms2 = [], ha, pools = [] } = known;
  const reported = reportedIn(ha, pools);
  const down = readOnly.value ? [] : nodes.filter(isDown);
  const disks = readOnly.value ? [] : ha?.replicated_disks ?? [];
  const follows = ({ name }, it) => it.node === name || it.kind === "quorum-at-risk" || it.kind === "reserve";
  const others = reported.filter(
    (it) => !["node-down", "node-unconfirmed"].includes(it.kind) && !down.some((node) => follows(node, it))
  );
  return [
    ...readOnly.value ? [NO_QUORUM] : [],
    ...down.map(
      (node) => ofDownNode(
        node,
        reported.filter((it) => follows(node, it)),
        vms2,
        disks
      )
    ),
    ...ofDisks(disks.filter((disk) => !down.some(({ name }) => hasCopyOn(disk, name)))),
    ...ofVms(vms2.filter((vm) => !waitsForNode(vm) || !down.some(({ name }) => name === vm.node))),
    ...(ha?.unreadable ?? []).map(({ key: key2, error, effect: effect2 }) => {
      const details = [`${error}; ${effect2}`];
      return { tone: "danger", title: `${key2} cannot be read`, details, href: "/history", link: "Show the history" };
    }),
    ...ofBackupJobs(known.jobs ?? []),
    ...ofTasks(known.tasks ?? []),
    ...ofNodes(nodes, !!ha?.findings.length),
    ...ofCauses(others)
  ].sort((a, b) => Number(b.tone === "danger") - Number(a.tone === "danger"));
}

// src/screens/overview/losses.tsx
import { ShieldQuestionMark } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx42, jsxs as jsxs38 } from "./lib-preact-3d10af82.js";
function Verdict2({ loss }) {
  if (!loss.quorum) return /* @__PURE__ */ jsx42(Badge, { tone: "danger", children: "Would lose the quorum" });
  const down = loss.unplaceable.length + loss.wait.length;
  if (down > 0)
    return /* @__PURE__ */ jsxs38(Badge, { tone: loss.unplaceable.length > 0 ? "danger" : "warn", children: [
      plural(down, "VM stays", "VMs stay"),
      " down"
    ] });
  return /* @__PURE__ */ jsx42(Badge, { tone: "ok", children: loss.restart.length > 0 ? "All VMs recover" : "No VM is affected" });
}
function Loss2({ loss }) {
  const groups = [
    ["Restart elsewhere", loss.restart],
    ["No other node can take", loss.unplaceable],
    ["Not covered by HA", loss.wait]
  ];
  return /* @__PURE__ */ jsx42("li", { children: /* @__PURE__ */ jsxs38("div", { class: "grow", children: [
    /* @__PURE__ */ jsxs38("div", { class: "row spread", children: [
      /* @__PURE__ */ jsx42("a", { class: "name", href: url`/nodes/${loss.node}`, children: loss.node }),
      /* @__PURE__ */ jsx42(Verdict2, { loss })
    ] }),
    /* @__PURE__ */ jsxs38("p", { class: "hint", children: [
      loss.voters_left,
      " of ",
      plural(loss.voters, "voter"),
      " would be left",
      !loss.quorum && ": nothing could be changed or recovered"
    ] }),
    groups.map(
      ([label, vms2]) => vms2.length > 0 && /* @__PURE__ */ jsxs38("p", { class: "small-text", children: [
        /* @__PURE__ */ jsxs38("span", { class: "muted", children: [
          label,
          ":"
        ] }),
        " ",
        someOf(vms2)
      ] }, label)
    )
  ] }) });
}
function Losses() {
  const resource = useResource("/ha/losses");
  return /* @__PURE__ */ jsx42(
    Card,
    {
      title: "If a node fails",
      flush: true,
      actions: /* @__PURE__ */ jsx42(Button, { small: true, href: "/ha/simulate", children: "Simulate" }),
      children: /* @__PURE__ */ jsx42(Loaded, { from: resource, children: ({ quorum, losses }) => quorum ? /* @__PURE__ */ jsx42("ul", { class: "list", children: losses.map((loss) => /* @__PURE__ */ jsx42(Loss2, { loss }, loss.node)) }) : /* @__PURE__ */ jsx42(Empty, { icon: ShieldQuestionMark, title: "No forecast without a quorum", children: "HA recovers nothing until most voters are back." }) })
    }
  );
}

// src/screens/ha/status.tsx
import { Fragment as Fragment30, jsx as jsx43, jsxs as jsxs39 } from "./lib-preact-3d10af82.js";
var problemsOf = (node) => [
  ...node.pools_lost.map((pool) => `Pool ${pool} is lost`),
  ...node.uplinks_down.map((network) => `No link on ${network}`),
  ...node.hot ? ["Overheated"] : [],
  ...node.unarmed ? ["Not armed"] : []
];
var NODES = [
  {
    title: "Node",
    cell: ({ name }) => /* @__PURE__ */ jsx43("a", { class: "name", href: url`/nodes/${name}`, children: name })
  },
  { title: "State", cell: (node) => /* @__PURE__ */ jsx43(Status, { state: node.state }) },
  {
    title: "Protection",
    wrap: true,
    cell: (node) => /* @__PURE__ */ jsxs39("span", { class: "row wrap", children: [
      capitalize(node.protection),
      problemsOf(node).map((problem) => /* @__PURE__ */ jsx43(Badge, { tone: "warn", children: problem }, problem))
    ] })
  },
  {
    title: "Last heartbeat",
    right: true,
    wideOnly: true,
    cell: ({ lease_age_ms: age }) => age === void 0 ? "\u2013" : `${duration(age)} ago`
  }
];
var VMS = [
  {
    title: "VM",
    sort: (it) => it.vm,
    cell: (it) => /* @__PURE__ */ jsxs39("span", { class: "row", children: [
      /* @__PURE__ */ jsx43("a", { class: "name", href: url`/vms/${it.vm}`, children: it.vm }),
      it.ignored_by && /* @__PURE__ */ jsx43(Badge, { tone: "warn", children: "Ignored by HA" })
    ] })
  },
  { title: "State", sort: (it) => it.state, cell: (it) => /* @__PURE__ */ jsx43(Status, { state: it.state }) },
  { title: "Requested", wideOnly: true, cell: (it) => capitalize(it.requested) },
  { title: "Node", sort: (it) => it.node, cell: (it) => it.node || "\u2013" },
  {
    title: "Reason",
    wideOnly: true,
    width: "45%",
    cell: (it) => /* @__PURE__ */ jsx43("div", { class: "muted truncate", style: { maxWidth: "34vw" }, title: it.reason, children: /* @__PURE__ */ jsx43(Prose, { text: capitalize(it.reason) }) })
  }
];
var MOST_PENDING = 20;
function HaSummary({ ha }) {
  const [nodes, vms2] = [useNodes().data?.nodes, useVms().data?.vms];
  if (!ha.quorum) {
    return /* @__PURE__ */ jsx43(Card, { children: /* @__PURE__ */ jsx43(Empty, { icon: ShieldOff2, tone: "danger", title: "HA does nothing without a quorum", children: "No VM fails over, and HA VMs stop or pause, until most voters are back." }) });
  }
  const found = findings({ nodes, vms: vms2, ha: { ...ha, disarmed: "" } });
  return /* @__PURE__ */ jsxs39(Fragment30, { children: [
    found.length > 0 && /* @__PURE__ */ jsx43(Card, { title: "Needs attention", flush: true, children: /* @__PURE__ */ jsx43(Findings, { found }) }),
    ha.pending.length > 0 && /* @__PURE__ */ jsx43(Card, { title: "In progress or waiting", flush: true, children: /* @__PURE__ */ jsxs39("ul", { class: "list", children: [
      ha.pending.slice(0, MOST_PENDING).map(({ vm, why, excluded }) => /* @__PURE__ */ jsx43("li", { children: /* @__PURE__ */ jsxs39("div", { class: "grow", children: [
        /* @__PURE__ */ jsx43("a", { class: "name", href: url`/vms/${vm}`, children: vm }),
        /* @__PURE__ */ jsx43("p", { class: "small-text", children: /* @__PURE__ */ jsx43(Prose, { text: capitalize(why) }) }),
        excluded.map(({ node, why: why2 }) => /* @__PURE__ */ jsxs39("p", { class: "hint", children: [
          "Not ",
          node,
          ": ",
          /* @__PURE__ */ jsx43(Prose, { text: why2 })
        ] }, node))
      ] }) }, vm)),
      ha.pending.length > MOST_PENDING && /* @__PURE__ */ jsxs39("li", { class: "hint", children: [
        "And ",
        ha.pending.length - MOST_PENDING,
        " more"
      ] })
    ] }) }),
    /* @__PURE__ */ jsxs39("div", { class: "split", children: [
      /* @__PURE__ */ jsx43(Card, { title: "Nodes", description: ha.lease_ms > 0 && `Each holds a lease of ${duration(ha.lease_ms)}.`, flush: true, children: /* @__PURE__ */ jsx43(Table, { label: "Nodes", rows: ha.nodes, columns: NODES, rowKey: (node) => node.name }) }),
      /* @__PURE__ */ jsx43(Losses, {})
    ] }),
    /* @__PURE__ */ jsx43(Card, { title: "Protected VMs", flush: true, children: /* @__PURE__ */ jsx43(
      Table,
      {
        label: "Protected VMs",
        rows: ha.resources,
        columns: VMS,
        rowKey: (it) => it.vm,
        href: (it) => url`/vms/${it.vm}`,
        sortBy: "VM",
        empty: /* @__PURE__ */ jsx43(Empty, { icon: ShieldCheck3, title: "No VM is highly available", children: "Turn HA on for a VM, and it restarts on another node when its node fails." })
      }
    ) })
  ] });
}

// src/screens/ha/page.tsx
import { Fragment as Fragment31, jsx as jsx44, jsxs as jsxs40 } from "./lib-preact-3d10af82.js";
var TABS2 = [
  { id: "", label: "Status", href: "/ha" },
  { id: "events", label: "Events", href: "/ha/events" },
  { id: "rules", label: "Rules", href: "/ha/rules" },
  { id: "simulate", label: "What if", href: "/ha/simulate" }
];
var arming = (ha) => [
  arm(!!ha.disarmed),
  action({
    label: "Disarm HA",
    icon: ShieldOff3,
    needs: "Ha.Disarm",
    when: !ha.disarmed,
    description: "For planned work on the cluster's or the storage's network. Manual operations still work.",
    confirm: "The VMs of a failed node do not fail over until HA is armed again.",
    initial: { mode: "freeze" },
    form: (form) => /* @__PURE__ */ jsx44(
      SelectField,
      {
        label: "An HA VM that stops meanwhile",
        options: [
          { value: "freeze", label: "Stays stopped until HA is armed" },
          { value: "ignore", label: "Is treated like a VM without HA" }
        ],
        ...form.bind("mode")
      }
    ),
    command: ({ mode }) => clusterctl("ha", "disarm", mode),
    run: (values) => api.post("/ha/disarm", values)
  })
];
function Disarmed({ ha }) {
  const waiting = ha.nodes.filter((node) => ["online", "maintenance"].includes(node.state) && !node.lifted);
  return /* @__PURE__ */ jsxs40(Notice, { tone: "warn", title: waiting.length > 0 ? "HA is being disarmed" : "HA is disarmed", children: [
    waiting.length > 0 ? `Do not begin the work yet: waiting for ${waiting.map((node) => node.name).join(", ")} to confirm.` : "Every online node has confirmed. No VM fails over until HA is armed again.",
    " ",
    "Disarmed by ",
    ha.disarmed_by,
    " (",
    ha.disarmed,
    "), ",
    dateTime(ha.disarmed_unix_ms),
    "."
  ] });
}
function HaPage({ tab = "" }) {
  const resource = useHa();
  const ha = resource.data;
  const current = TABS2.some(({ id }) => id === tab) ? tab : "";
  return /* @__PURE__ */ jsxs40(Fragment31, { children: [
    /* @__PURE__ */ jsx44(
      PageHeader,
      {
        title: "High availability",
        description: "Restarts the VMs of a failed node elsewhere.",
        badges: ha && (ha.quorum ? /* @__PURE__ */ jsx44(Status, { state: ha.disarmed ? "disarmed" : "armed" }) : /* @__PURE__ */ jsx44(Status, { state: "failed", label: "No quorum" })),
        children: ha && /* @__PURE__ */ jsx44(ActionBar, { primary: true, actions: arming(ha) })
      }
    ),
    ha?.disarmed && /* @__PURE__ */ jsx44(Disarmed, { ha }),
    /* @__PURE__ */ jsx44(Tabs, { current, tabs: TABS2 }),
    current === "" && /* @__PURE__ */ jsx44(Loaded, { from: resource, children: (ha2) => /* @__PURE__ */ jsx44(HaSummary, { ha: ha2 }) }),
    current === "events" && /* @__PURE__ */ jsx44(HaEvents, {}),
    current === "rules" && /* @__PURE__ */ jsx44(Rules2, {}),
    current === "simulate" && /* @__PURE__ */ jsx44(Simulation, {})
  ] });
}

// src/screens/history/changes.tsx
import { History } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect14, useState as useState16 } from "./lib-preact-3d10af82.js";

// src/components/fold.tsx
import { ChevronRight } from "./lib-lucide-04e4c0bf.js";
import { useState as useState14 } from "./lib-preact-3d10af82.js";
import { jsx as jsx45, jsxs as jsxs41 } from "./lib-preact-3d10af82.js";
function Fold({ summary, children }) {
  const [open2, setOpen] = useState14(false);
  return /* @__PURE__ */ jsxs41("details", { class: "fold", onToggle: (event) => setOpen(event.currentTarget.open), children: [
    /* @__PURE__ */ jsxs41("summary", { children: [
      /* @__PURE__ */ jsx45(ChevronRight, {}),
      summary
    ] }),
    open2 && /* @__PURE__ */ jsx45("div", { class: "stack", children: children() })
  ] });
}

// src/screens/history/rollback.tsx
import { Undo2 as Undo23 } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect13, useState as useState15 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment32, jsx as jsx46, jsxs as jsxs42 } from "./lib-preact-3d10af82.js";
function Preview({ version, form }) {
  const [error, setError] = useState15();
  useEffect13(() => {
    api.get(listingOf(version.path)).then((list) => form.set({ present: documentIn(list, version.path) }), setError);
  }, []);
  const { present } = form.values;
  if (!present) return error ? /* @__PURE__ */ jsx46(ErrorNotice, { error }) : /* @__PURE__ */ jsx46(Loading, {});
  return /* @__PURE__ */ jsxs42(Fragment32, { children: [
    present.revision === 0 && /* @__PURE__ */ jsx46(Notice, { children: "The file does not exist now. It is created again." }),
    /* @__PURE__ */ jsx46(Diff, { before: present.text, after: fromBase64(version.content) })
  ] });
}
var ADMINS_ONLY = /^(access\/|nodes\/|ha\/rules\.toml$|(cluster|storage|networks)\.toml$)/;
var rollBack2 = (label, version, vm) => action({
  label,
  title: `Roll ${version.path} back to revision ${version.revision}`,
  submit: "Roll back",
  icon: Undo23,
  needs: ADMINS_ONLY.test(version.path) ? "admin" : "Config.Commit",
  vm,
  wide: true,
  confirm: "This also undoes all later changes of the file. The rollback is recorded as a new revision.",
  form: (form) => /* @__PURE__ */ jsx46(Preview, { version, form }),
  valid: ({ present }) => !!present && (present.revision === 0 || present.text !== fromBase64(version.content)),
  command: () => clusterctl("config", "rollback", version.path, "--to", version.revision),
  run: ({ present }) => api.put(url`/documents/${version.path}`, { content: version.content }, { revision: present?.revision })
});

// src/screens/history/changes.tsx
import { Fragment as Fragment33, jsx as jsx47, jsxs as jsxs43 } from "./lib-preact-3d10af82.js";
var PAGE = 50;
var READS_PER_PAGE = 10;
var historyOf = (path, exact, limit, before, follow2 = false) => withQuery("/history", { prefix: path, exact, limit, before_revision: before, follow: follow2 });
var documentOf = (vm) => `vms/${vm.name}.toml`;
async function find(path, exact, follow2, pages, signal12) {
  const found = { changes: [], more: true, compacted: 0 };
  let before;
  for (let reads = pages * READS_PER_PAGE; reads > 0 && found.more && found.changes.length < pages * PAGE; reads--) {
    const answer = await api.get(historyOf(path, exact, 4 * PAGE, before, follow2), { signal: signal12 });
    found.changes.push(...answer.changes.filter((change3) => !change3.path.startsWith("status/")));
    found.more = answer.more;
    found.compacted = answer.compacted_revision;
    before = answer.next_before_revision;
  }
  found.more ||= found.changes.length > pages * PAGE;
  return { ...found, changes: found.changes.slice(0, pages * PAGE) };
}
function useChanges(path, exact, follow2, pages) {
  const newest = useResource(historyOf(path, exact, 1));
  const revision = newest.data && (newest.data.changes[0]?.revision ?? newest.data.next_before_revision);
  const [state, setState] = useState16({});
  const [attempt, setAttempt] = useState16(0);
  useEffect14(() => {
    if (revision === void 0) return;
    const stop = new AbortController();
    find(path, exact, follow2, pages, stop.signal).then(
      (data) => setState({ data }),
      (error) => {
        if (!stop.signal.aborted && error instanceof ApiError) setState({ error });
      }
    );
    return () => stop.abort();
  }, [path, exact, follow2, pages, revision, attempt]);
  const reload = () => {
    newest.reload();
    setAttempt(attempt + 1);
  };
  return { data: newest.data && state.data, error: newest.error ?? state.error, reload };
}
function Details({ change: change3, latest, vm }) {
  const { path, revision, content, previous_revision: previous } = change3;
  const renamed = vm !== void 0 && path.startsWith("vms/") && path !== documentOf(vm);
  const query2 = historyOf(renamed ? documentOf(vm) : path, true, 1, revision, renamed);
  const older = useResource(previous > 0 && query2);
  const before = older.data?.changes.find((it) => it.revision === previous);
  const diff = /* @__PURE__ */ jsx47(Diff, { before: fromBase64(before?.content ?? ""), after: fromBase64(content ?? "") });
  return /* @__PURE__ */ jsxs43(Fragment33, { children: [
    previous === 0 ? diff : /* @__PURE__ */ jsx47(Loaded, { from: older, children: () => /* @__PURE__ */ jsxs43(Fragment33, { children: [
      !before && /* @__PURE__ */ jsx47(Notice, { children: "The version before this one is no longer kept, so the whole file is shown." }),
      diff
    ] }) }),
    /* @__PURE__ */ jsxs43("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsxs43("span", { class: "grow hint", children: [
        "Revision ",
        revision,
        " by ",
        change3.author,
        ", ",
        dateTime(change3.at_ms)
      ] }),
      content !== void 0 && !latest && !renamed && /* @__PURE__ */ jsx47(ActionButton, { small: true, action: rollBack2("Roll back to this version", { path, revision, content }, vm) }),
      before?.content !== void 0 && latest && !renamed && /* @__PURE__ */ jsx47(
        ActionButton,
        {
          small: true,
          action: rollBack2("Undo this change", { path, revision: previous, content: before.content }, vm)
        }
      )
    ] })
  ] });
}
function Verb({ change: change3 }) {
  if (change3.content === void 0) return /* @__PURE__ */ jsx47(Badge, { tone: "danger", children: "Removed" });
  return change3.previous_revision === 0 ? /* @__PURE__ */ jsx47(Badge, { tone: "ok", children: "Created" }) : /* @__PURE__ */ jsx47(Badge, { tone: "info", children: "Changed" });
}
function Changes({ path, exact = false, vm }) {
  const [pages, setPages] = useState16(1);
  const follow2 = vm !== void 0 && path === documentOf(vm);
  const resource = useChanges(path, exact, follow2, pages);
  return /* @__PURE__ */ jsx47(Card, { flush: true, children: /* @__PURE__ */ jsx47(Loaded, { from: resource, children: ({ changes: changes2, more, compacted }) => /* @__PURE__ */ jsxs43(Fragment33, { children: [
    changes2.length === 0 && /* @__PURE__ */ jsx47(Empty, { icon: History, title: more ? "No recent changes" : "No changes", children: path && `No change of ${path} is recorded.` }),
    changes2.map((change3) => /* @__PURE__ */ jsx47(
      Fold,
      {
        summary: /* @__PURE__ */ jsxs43(Fragment33, { children: [
          /* @__PURE__ */ jsx47(Verb, { change: change3 }),
          /* @__PURE__ */ jsx47("span", { class: "grow name", children: change3.path }),
          /* @__PURE__ */ jsx47("span", { class: "fold-cell truncate wide-only", children: change3.author }),
          /* @__PURE__ */ jsxs43("span", { class: "fold-cell short muted number wide-only", children: [
            "rev. ",
            change3.revision
          ] }),
          /* @__PURE__ */ jsx47("span", { class: "fold-cell short muted", children: /* @__PURE__ */ jsx47(Time, { unixMs: change3.at_ms }) })
        ] }),
        children: () => /* @__PURE__ */ jsx47(Details, { change: change3, latest: changes2.find((it) => it.path === change3.path) === change3, vm })
      },
      url`${change3.path}@${change3.revision}`
    )),
    more && /* @__PURE__ */ jsx47("div", { class: "card-foot", children: /* @__PURE__ */ jsx47(Button, { small: true, onClick: () => setPages(pages + 1), children: "Show older changes" }) }),
    !more && compacted > 1 && /* @__PURE__ */ jsxs43("p", { class: "card-foot hint", children: [
      "Changes before revision ",
      compacted,
      " may be missing."
    ] })
  ] }) }) });
}

// src/screens/history/page.tsx
import { Fragment as Fragment34, jsx as jsx48, jsxs as jsxs44 } from "./lib-preact-3d10af82.js";
var PLACES = Object.entries({
  All: "",
  VMs: "vms/",
  Nodes: "nodes/",
  HA: "ha/",
  Storage: "storage.toml",
  Networks: "networks.toml",
  Access: "access/",
  Settings: "cluster.toml"
}).map(([label, value]) => ({ label, value }));
function HistoryPage() {
  const path = query("path");
  const setPath = (to) => setQuery("path", to);
  return /* @__PURE__ */ jsxs44(Fragment34, { children: [
    /* @__PURE__ */ jsx48(
      PageHeader,
      {
        title: "History",
        description: "Every change of the configuration. Open one to see its diff, or to roll it back."
      }
    ),
    /* @__PURE__ */ jsxs44("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsx48(SearchBox, { label: "Path begins with", value: path, onChange: setPath }),
      /* @__PURE__ */ jsx48(Segmented, { label: "Kind of file", options: PLACES, value: path, onChange: setPath })
    ] }),
    /* @__PURE__ */ jsx48(Changes, { path })
  ] });
}

// src/screens/networks/network.tsx
import { ArrowRightLeft as ArrowRightLeft2, Monitor } from "./lib-lucide-04e4c0bf.js";

// src/screens/users/limit.tsx
import { Users } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx49 } from "./lib-preact-3d10af82.js";
function limitToGrants(section, name, present) {
  const file = section === "pools" ? "storage" : "networks";
  const key2 = `${section}.${name}.grant_tags`;
  const listed2 = (text2) => listOf(text2).length > 0 ? listOf(text2) : null;
  return action({
    label: "Limit to grants",
    title: `Limit ${name} to some grants`,
    submit: "Save",
    icon: Users,
    needs: "admin",
    description: "Operators of the whole cluster can always use it, and VMs keep what they have.",
    initial: { tags: present.join(", ") },
    form: (form) => /* @__PURE__ */ jsx49(
      TextField,
      {
        label: "Grant tags",
        placeholder: "Open to all grants",
        hint: "A user needs an operator grant on one of these tags.",
        ...form.bind("tags")
      }
    ),
    command: ({ tags }) => clusterctl("config", "set", file, listed2(tags) ? `${key2}=${JSON.stringify(listed2(tags))}` : ["--unset", key2]),
    run: ({ tags }) => api.patch(url`/documents/${file}.toml`, { [section]: { [name]: { grant_tags: listed2(tags) } } })
  });
}

// src/screens/networks/overlay.tsx
import { Pencil as Pencil5, Plus as Plus7, Trash2 as Trash27 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment35, jsx as jsx50, jsxs as jsxs45 } from "./lib-preact-3d10af82.js";
var isOverlay = (network) => network.kind === "overlay";
function OverlayFields({ form }) {
  return /* @__PURE__ */ jsxs45(Fragment35, { children: [
    /* @__PURE__ */ jsxs45("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx50(
        TextField,
        {
          label: "IPv4 subnet",
          required: !form.values.subnet6,
          hint: "Such as 10.10.0.0/24.",
          ...form.bind("subnet")
        }
      ),
      /* @__PURE__ */ jsx50(TextField, { label: "IPv6 subnet", placeholder: "None", hint: "Such as fd10::/64.", ...form.bind("subnet6") }),
      /* @__PURE__ */ jsx50(TextField, { label: "DNS domain", placeholder: "NAME.internal", ...form.bind("domain") }),
      /* @__PURE__ */ jsx50(NumberField, { label: "MTU", min: 576, max: 65520, placeholder: "Automatic", ...form.bind("mtu") })
    ] }),
    /* @__PURE__ */ jsx50(CheckField, { label: "Let VMs reach the outside through NAT", ...form.bind("nat") }),
    /* @__PURE__ */ jsx50(
      CheckField,
      {
        label: "Let VMs reach the storage servers",
        hint: "A server that checks only the node's address then gives them the disks of all VMs.",
        ...form.bind("reach_storage")
      }
    ),
    /* @__PURE__ */ jsx50(CheckField, { label: "Encrypt traffic between nodes", ...form.bind("encrypt") })
  ] });
}
function editOverlay(network) {
  const { name, subnet, subnet6, domain, reach_storage, encrypt, mtu = NaN, nat = true } = network;
  const initial3 = { subnet, subnet6, domain, mtu, nat, reach_storage, encrypt };
  const changes2 = (values) => Object.keys(initial3).filter((key2) => !Object.is(values[key2], initial3[key2])).map((key2) => [key2, Number.isNaN(values[key2]) ? 0 : values[key2]]);
  return action({
    label: "Edit",
    title: `Edit network ${name}`,
    submit: "Save",
    icon: Pencil5,
    needs: "Networks.Update",
    when: isOverlay(network),
    initial: initial3,
    form: (form) => /* @__PURE__ */ jsx50(OverlayFields, { form }),
    valid: (values) => changes2(values).length > 0,
    command: (values) => clusterctl(
      ["network", "set", name],
      changes2(values).map(([key2, value]) => `--${key2.replaceAll("_", "-")}=${value}`)
    ),
    run: (values) => api.patch(url`/networks/${name}`, Object.fromEntries(changes2(values)))
  });
}
function addForward({ name }, nics) {
  const vms2 = [...new Set(nics.map((nic) => nic.vm))];
  return action({
    label: "Add forward",
    title: `Forward a port to ${name}`,
    submit: "Add",
    icon: Plus7,
    needs: "Networks.AddForward",
    when: vms2.length > 0,
    description: "The port leads to the VM on every node, wherever the VM runs.",
    initial: { protocol: "tcp", port: NaN, vm: vms2[0] ?? "", to_port: NaN },
    form: (form) => /* @__PURE__ */ jsxs45("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx50(NumberField, { label: "Node port", required: true, min: 1, max: 65535, ...form.bind("port") }),
      /* @__PURE__ */ jsx50(SelectField, { label: "Protocol", options: ["tcp", "udp"], ...form.bind("protocol") }),
      /* @__PURE__ */ jsx50(SelectField, { label: "VM", options: vms2, ...form.bind("vm") }),
      /* @__PURE__ */ jsx50(NumberField, { label: "VM port", min: 1, max: 65535, placeholder: "The same", ...form.bind("to_port") })
    ] }),
    command: ({ protocol, port, vm, to_port }) => clusterctl(
      ["network", "forward", "add", name, port || "PORT", to_port ? `${vm}:${to_port}` : vm],
      option("--protocol", protocol !== "tcp" && protocol)
    ),
    run: (values) => api.post(url`/networks/${name}/forwards`, { ...values, to_port: values.to_port || 0 })
  });
}
var removeForward = ({ name }, { protocol, port, vm }) => action({
  label: "Remove",
  title: `Remove the forward of ${port}/${protocol}`,
  icon: Trash27,
  needs: "Networks.RemoveForward",
  confirm: `New connections to this port no longer reach ${vm}.`,
  command: () => clusterctl("network", "forward", "remove", name, port, option("--protocol", protocol !== "tcp" && protocol)),
  run: () => api.delete(withQuery(url`/networks/${name}/forwards/${port}`, { protocol }))
});

// src/screens/networks/page.tsx
import { Network as NetworkIcon, Plus as Plus8, Trash2 as Trash28 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment36, jsx as jsx51, jsxs as jsxs46 } from "./lib-preact-3d10af82.js";
function BridgeFields({ form }) {
  const nodes = useNodes().data?.nodes ?? [];
  const { uplink, uplinks } = form.values;
  return /* @__PURE__ */ jsxs46(Fragment36, { children: [
    /* @__PURE__ */ jsxs46("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx51(TextField, { label: "Bridge", required: true, hint: "Created on each node if it is missing.", ...form.bind("bridge") }),
      /* @__PURE__ */ jsx51(
        TextField,
        {
          label: "Uplink",
          placeholder: "None",
          hint: "A NIC, such as eth1. Its IP addresses stop working.",
          ...form.bind("uplink")
        }
      ),
      /* @__PURE__ */ jsx51(NumberField, { label: "VLAN", min: 1, max: 4094, placeholder: "Untagged", ...form.bind("vlan") }),
      /* @__PURE__ */ jsx51(NumberField, { label: "MTU", min: 576, max: 65520, placeholder: "The bridge's", ...form.bind("mtu") })
    ] }),
    /* @__PURE__ */ jsxs46(Advanced, { children: [
      /* @__PURE__ */ jsx51(Fieldset, { label: "Uplinks that differ", children: /* @__PURE__ */ jsx51("div", { class: "grid triples", children: nodes.map(({ name }) => /* @__PURE__ */ jsx51(
        TextField,
        {
          label: `On ${name}`,
          placeholder: uplink,
          value: uplinks[name] ?? "",
          onChange: (nic) => form.set({ uplinks: { ...uplinks, [name]: nic } })
        },
        name
      )) }) }),
      /* @__PURE__ */ jsx51(
        CheckField,
        {
          label: "Create it even if a node lacks the uplink, or has addresses on it",
          hint: "VMs on this network cannot start on a node without the uplink.",
          ...form.bind("force")
        }
      )
    ] })
  ] });
}
var KINDS5 = [
  { value: "bridge", label: "Bridge: attached to your own switch" },
  { value: "overlay", label: "Overlay: across all nodes, with DHCP, DNS and NAT" }
];
function NetworkFields({ form }) {
  const taken = useNetworks().data?.networks.map((network) => network.name);
  return /* @__PURE__ */ jsxs46(Fragment36, { children: [
    /* @__PURE__ */ jsx51(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx51(SelectField, { label: "Kind", options: KINDS5, ...form.bind("kind") }),
    form.values.kind === "overlay" ? /* @__PURE__ */ jsx51(OverlayFields, { form }) : /* @__PURE__ */ jsx51(BridgeFields, { form })
  ] });
}
var differing = (uplinks) => Object.entries(uplinks).filter(([, nic]) => nic);
var overlayWords = ({ subnet, subnet6, domain, nat, reach_storage, encrypt }) => [
  ["--kind", "overlay", option("--subnet", subnet), option("--subnet6", subnet6), option("--domain", domain)],
  [!nat && "--nat=false", reach_storage && "--reach-storage", encrypt && "--encrypt"]
];
var bridgeWords = ({ bridge: bridge2, uplink, uplinks, vlan }) => [
  [option("--bridge", bridge2), option("--uplink", uplink)],
  differing(uplinks).map(([node, nic]) => ["--node-uplink", `${node}=${nic}`]),
  option("--vlan", vlan)
];
function requestOf({ name, kind, mtu, subnet, subnet6, domain, nat, encrypt, bridge: bridge2, uplink, ...more }) {
  const common = { name, mtu: numberOrAbsent(mtu) };
  const overlay = { subnet, subnet6, domain, nat, reach_storage: more.reach_storage, encrypt };
  if (kind === "overlay") return { network: { ...common, kind, ...overlay } };
  const uplinks = Object.fromEntries(differing(more.uplinks));
  return { network: { ...common, bridge: bridge2, uplink, uplinks, vlan: numberOrAbsent(more.vlan) }, force: more.force };
}
var createNetwork = (preset = {}) => action({
  label: "Create network",
  icon: Plus8,
  needs: "Storage.CreateNetwork",
  initial: {
    ...{ name: "", kind: "bridge", mtu: NaN },
    ...{ bridge: "hfbr0", uplink: "", uplinks: {}, vlan: NaN, force: false },
    ...{ subnet: "", subnet6: "", domain: "", nat: true, reach_storage: false, encrypt: false },
    ...preset
  },
  form: (form) => /* @__PURE__ */ jsx51(NetworkFields, { form }),
  command: (values) => clusterctl(
    ["network", "create", values.name || "NAME"],
    values.kind === "overlay" ? overlayWords(values) : bridgeWords(values),
    [option("--mtu", values.mtu), values.kind === "bridge" && values.force && "--force"]
  ),
  run: (values) => api.post("/networks", requestOf(values))
});
var editNetworks = () => editDocument("networks.toml", { needs: "admin" });
var deleteNetwork = ({ name, kind }) => action({
  label: "Delete",
  title: `Delete network ${name}`,
  icon: Trash28,
  needs: "Storage.DeleteNetwork",
  description: "A network that a VM uses cannot be deleted.",
  confirm: `VMs can no longer attach to this network.${kind === "overlay" ? "" : " Its bridges stay on the nodes."}`,
  command: () => clusterctl("network", "delete", name),
  run: () => api.delete(url`/networks/${name}`)
});
var COLUMNS7 = [
  {
    title: "Network",
    sort: (it) => it.name,
    cell: (it) => /* @__PURE__ */ jsx51("a", { class: "name", href: url`/networks/${it.name}`, children: it.name })
  },
  { title: "Kind", sort: (it) => it.kind, cell: (it) => isOverlay(it) ? "Overlay" : "Bridge" },
  {
    title: "Subnets or bridge",
    wrap: true,
    cell: (it) => /* @__PURE__ */ jsx51("span", { class: "mono", children: [it.subnet, it.subnet6].filter(Boolean).join(", ") || it.bridge })
  },
  {
    title: "Uplink",
    wrap: true,
    wideOnly: true,
    cell: ({ uplink, uplinks }) => /* @__PURE__ */ jsxs46(Fragment36, { children: [
      uplink ? /* @__PURE__ */ jsx51("span", { class: "mono", children: uplink }) : /* @__PURE__ */ jsx51("span", { class: "muted", children: "None" }),
      /* @__PURE__ */ jsx51("div", { class: "hint", children: Object.entries(uplinks).map(([node, nic]) => `${nic || "none"} on ${node}`).join(", ") })
    ] })
  },
  {
    title: "VLAN",
    wideOnly: true,
    sort: (it) => it.vlan ?? 0,
    cell: (it) => it.vlan ?? /* @__PURE__ */ jsx51("span", { class: "muted", children: "Untagged" })
  },
  { title: "MTU", wideOnly: true, cell: (it) => it.mtu ?? /* @__PURE__ */ jsx51("span", { class: "muted", children: "The bridge's" }) },
  actionColumn(
    (it) => it.name,
    (it) => [editOverlay(it), editNetworks(), deleteNetwork(it)]
  )
];
function NetworkList() {
  const resource = useNetworks();
  return /* @__PURE__ */ jsxs46(Fragment36, { children: [
    /* @__PURE__ */ jsx51(PageHeader, { title: "Networks", description: "Overlays that span the cluster, and bridges to your own network.", children: /* @__PURE__ */ jsx51(ActionBar, { primary: true, actions: [createNetwork(), editNetworks()] }) }),
    /* @__PURE__ */ jsx51(Card, { flush: true, children: /* @__PURE__ */ jsx51(Loaded, { from: resource, children: ({ networks }) => /* @__PURE__ */ jsx51(
      Table,
      {
        label: "Networks",
        rows: networks,
        columns: COLUMNS7,
        rowKey: (it) => it.name,
        href: (it) => url`/networks/${it.name}`,
        sortBy: "Network",
        empty: /* @__PURE__ */ jsx51(Empty, { icon: NetworkIcon, title: "No networks yet", children: "A VM needs a network to reach anything outside itself." })
      }
    ) }) })
  ] });
}

// src/screens/networks/network.tsx
import { Fragment as Fragment37, jsx as jsx52, jsxs as jsxs47 } from "./lib-preact-3d10af82.js";
var vmLink2 = ({ vm }) => /* @__PURE__ */ jsx52("a", { class: "name", href: url`/vms/${vm}`, children: vm });
var mono = (text2) => /* @__PURE__ */ jsx52("span", { class: "mono", children: text2 || "\u2013" });
var NIC_COLUMNS = [
  { title: "VM", sort: (it) => it.vm, cell: vmLink2 },
  { title: "NIC", wideOnly: true, cell: (it) => it.nic },
  { title: "MAC address", wideOnly: true, cell: (it) => mono(it.mac) },
  { title: "IPv4 address", sort: (it) => it.ip, cell: (it) => mono(it.ip) },
  { title: "IPv6 address", wideOnly: true, cell: (it) => mono(it.ip6) }
];
function Forwards({ network, nics }) {
  const key2 = ({ port, protocol }) => `${port}/${protocol}`;
  const columns5 = [
    { title: "Node port", sort: (it) => it.port, cell: key2 },
    { title: "VM", sort: (it) => it.vm, cell: vmLink2 },
    { title: "VM port", cell: (it) => it.to_port },
    actionColumn(key2, (it) => [removeForward(network, it)])
  ];
  return /* @__PURE__ */ jsx52(Card, { title: "Port forwards", actions: /* @__PURE__ */ jsx52(ActionBar, { actions: [addForward(network, nics)] }), flush: true, children: /* @__PURE__ */ jsx52(
    Table,
    {
      label: "Port forwards",
      rows: network.forwards,
      columns: columns5,
      rowKey: key2,
      sortBy: "Node port",
      empty: /* @__PURE__ */ jsx52(Empty, { icon: ArrowRightLeft2, title: "No port is forwarded" })
    }
  ) });
}
function Details2({ network, nics }) {
  const overlay = isOverlay(network);
  const both = (...values) => values.filter(Boolean).join(", ");
  return /* @__PURE__ */ jsxs47(Fragment37, { children: [
    /* @__PURE__ */ jsx52(Card, { title: "Settings", children: /* @__PURE__ */ jsx52(
      Facts,
      {
        items: [
          ["Kind", overlay ? "Overlay" : "Bridge"],
          ["Subnets", both(network.subnet, network.subnet6)],
          ["Gateway and DNS", both(network.gateway, network.gateway6)],
          ["DNS domain", network.domain],
          ["NAT", overlay && (network.nat ? "On" : "Off")],
          ["Storage servers", network.reach_storage && "Reachable"],
          ["Encryption", overlay && (network.encrypt ? "WireGuard" : "Off")],
          ["VNI", network.vni],
          ["Bridge", network.bridge],
          ["Uplink", network.uplink],
          ["VLAN", network.vlan],
          ["MTU", network.mtu],
          ["Grant tags", network.grant_tags.join(", ")]
        ]
      }
    ) }),
    overlay && /* @__PURE__ */ jsx52(Forwards, { network, nics }),
    /* @__PURE__ */ jsx52(Card, { title: "NICs", flush: true, children: /* @__PURE__ */ jsx52(
      Table,
      {
        label: "NICs",
        rows: nics,
        columns: overlay ? NIC_COLUMNS : NIC_COLUMNS.slice(0, 3),
        rowKey: (it) => `${it.vm}/${it.nic}`,
        sortBy: "VM",
        empty: /* @__PURE__ */ jsx52(Empty, { icon: Monitor, title: "No VM uses this network" })
      }
    ) })
  ] });
}
function NetworkPage({ name }) {
  const resource = useResource(url`/networks/${name}`);
  const network = resource.data?.network;
  return /* @__PURE__ */ jsxs47(Fragment37, { children: [
    /* @__PURE__ */ jsx52(PageHeader, { title: name, back: { label: "Networks", href: "/networks" }, children: network && /* @__PURE__ */ jsx52(
      ActionBar,
      {
        actions: [editOverlay(network), editNetworks(), limitToGrants("networks", name, network.grant_tags)]
      }
    ) }),
    /* @__PURE__ */ jsx52(Loaded, { from: resource, children: ({ nics }) => network && /* @__PURE__ */ jsx52(Details2, { network, nics }) })
  ] });
}

// src/screens/nodes/list.tsx
import { Server, ShieldCheck as ShieldCheck4, Vote } from "./lib-lucide-04e4c0bf.js";

// src/screens/nodes/shutdown.tsx
import { Power as Power2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment38, jsx as jsx53, jsxs as jsxs48 } from "./lib-preact-3d10af82.js";
var LIMITS_MS = { "2min": 12e4, "5min": 3e5, "15min": 9e5 };
function Steps() {
  const plan = useResource("/cluster/shutdown").data;
  if (!plan) return null;
  return /* @__PURE__ */ jsxs48("ol", { class: "steps", children: [
    plan.stages.map(({ vms: vms2 }) => /* @__PURE__ */ jsxs48("li", { children: [
      "Shut down ",
      someOf(vms2, 6),
      "."
    ] }, vms2[0])),
    /* @__PURE__ */ jsxs48("li", { children: [
      "Power off ",
      someOf(plan.nodes, 6),
      "."
    ] })
  ] });
}
var shutDownCluster = (cluster2) => action({
  label: "Shut down cluster",
  icon: Power2,
  needs: "ClusterShutdown.Start",
  when: cluster2 !== "",
  description: "The VMs that run now start again at power-on.",
  confirm: "This cannot be cancelled, and you cannot switch the nodes on from here.",
  confirmName: cluster2,
  initial: { limit: "5min" },
  form: (form) => /* @__PURE__ */ jsxs48(Fragment38, { children: [
    /* @__PURE__ */ jsx53(Steps, {}),
    /* @__PURE__ */ jsx53(
      SelectField,
      {
        label: "Power off at the latest after",
        options: [
          { value: "2min", label: "2 minutes" },
          { value: "5min", label: "5 minutes" },
          { value: "15min", label: "15 minutes" }
        ],
        ...form.bind("limit")
      }
    )
  ] }),
  follow: true,
  command: ({ limit }) => clusterctl("cluster", "shutdown", "--limit", limit),
  run: ({ limit }) => api.post("/cluster/shutdown", { cluster: cluster2, limit_ms: LIMITS_MS[limit] })
});

// src/screens/nodes/list.tsx
import { Fragment as Fragment39, jsx as jsx54, jsxs as jsxs49 } from "./lib-preact-3d10af82.js";
var COLUMNS8 = [
  {
    title: "Node",
    sort: (node) => node.name,
    cell: (node) => /* @__PURE__ */ jsxs49("span", { class: "row", children: [
      /* @__PURE__ */ jsx54("a", { class: "name", href: url`/nodes/${node.name}`, children: node.name }),
      /* @__PURE__ */ jsx54(LeaderBadge, { node }),
      node.troubles.length > 0 && /* @__PURE__ */ jsx54(Badge, { tone: "warn", title: node.troubles.join("; "), children: "Problem" })
    ] })
  },
  { title: "State", sort: (node) => node.state, cell: (node) => /* @__PURE__ */ jsx54(NodeState, { node }) },
  { title: "Address", wideOnly: true, cell: (node) => /* @__PURE__ */ jsx54("span", { class: "mono", children: node.api_address }) },
  {
    title: "CPU",
    width: "15%",
    wideOnly: true,
    cell: ({ name, usage, cpus }) => usage ? /* @__PURE__ */ jsx54(Meter, { label: `CPU of ${name}`, value: usage.cpu_milli, max: 1e3 * cpus }) : "\u2013"
  },
  {
    title: "Memory",
    width: "22%",
    wideOnly: true,
    cell: (node) => node.usage ? /* @__PURE__ */ jsx54(
      Meter,
      {
        label: `Memory of ${node.name}`,
        value: node.usage.memory_used_bytes,
        max: totalMemory(node),
        text: `${bytes(node.usage.memory_used_bytes)} of ${bytes(totalMemory(node))}`
      }
    ) : "\u2013"
  },
  { title: "VMs", right: true, sort: (node) => node.vms.length, cell: (node) => node.vms.length },
  {
    title: "Uptime",
    right: true,
    wideOnly: true,
    cell: ({ usage }) => usage ? duration(1e3 * usage.uptime_s) : "\u2013"
  },
  { title: "Version", right: true, wideOnly: true, cell: (node) => node.version || "\u2013" },
  actionColumn((node) => node.name, nodeActions)
];
function NodeList() {
  const resource = useNodes(USAGE_MS);
  const nodes = resource.data?.nodes;
  const status2 = useResource("/cluster").data;
  const voters = status2?.members.filter(({ member }) => member?.voter).length ?? 0;
  return /* @__PURE__ */ jsxs49(Fragment39, { children: [
    /* @__PURE__ */ jsx54(PageHeader, { title: "Nodes", description: "The machines that run VMs and keep the configuration.", children: /* @__PURE__ */ jsx54(ActionBar, { primary: true, actions: [joinNode(), shutDownCluster(status2?.cluster_name ?? "")] }) }),
    /* @__PURE__ */ jsxs49("div", { class: "grid small", children: [
      /* @__PURE__ */ jsx54(
        Stat,
        {
          label: "Online",
          icon: Server,
          value: nodes && status2?.quorum ? nodes.filter((node) => node.state === "online").length : "\u2013",
          unit: nodes && `of ${nodes.length}`
        }
      ),
      /* @__PURE__ */ jsx54(
        Stat,
        {
          label: "Quorum",
          icon: Vote,
          value: status2 ? status2.quorum ? "Yes" : "Lost" : "\u2013",
          unit: status2 && `needs ${Math.floor(voters / 2) + 1} of ${voters}`
        }
      ),
      /* @__PURE__ */ jsx54(Stat, { label: "Failures tolerated", icon: ShieldCheck4, value: status2?.quorum ? status2.failures_tolerated : "\u2013" })
    ] }),
    /* @__PURE__ */ jsx54(Card, { flush: true, children: /* @__PURE__ */ jsx54(Loaded, { from: resource, children: ({ nodes: nodes2 }) => /* @__PURE__ */ jsx54(
      Table,
      {
        label: "Nodes",
        rows: nodes2,
        columns: COLUMNS8,
        rowKey: (node) => node.name,
        href: (node) => url`/nodes/${node.name}`,
        sortBy: "Node"
      }
    ) }) })
  ] });
}

// src/screens/nodes/node.tsx
import { Cpu, MemoryStick, Monitor as Monitor2, PieChart } from "./lib-lucide-04e4c0bf.js";

// src/components/usage.tsx
import { useMemo as useMemo7 } from "./lib-preact-3d10af82.js";

// src/components/graph.tsx
import { useEffect as useEffect15, useRef as useRef9, useState as useState17 } from "./lib-preact-3d10af82.js";

// src/theme.ts
import { computed as computed2, effect, signal as signal8 } from "./lib-preact-3d10af82.js";
var KEY = "holdfast-theme";
var stored = localStorage.getItem(KEY);
var system = matchMedia("(prefers-color-scheme: dark)");
var systemIsDark = signal8(system.matches);
system.addEventListener("change", () => systemIsDark.value = system.matches);
var theme = signal8(stored === "light" || stored === "dark" ? stored : "system");
var isDark = computed2(() => theme.value === "system" ? systemIsDark.value : theme.value === "dark");
effect(() => {
  document.documentElement.dataset.theme = theme.value;
  localStorage.setItem(KEY, theme.value);
});
function color(token2) {
  const probe = document.body.appendChild(document.createElement("span"));
  probe.style.color = `var(${token2})`;
  const value = getComputedStyle(probe).color;
  probe.remove();
  return value;
}

// src/components/graph.tsx
import { jsx as jsx55, jsxs as jsxs50 } from "./lib-preact-3d10af82.js";
var HEIGHT = 160;
var DAY_MS = 864e5;
var TOKENS = ["--fill", "--info", "--fill-warn", "--danger"];
var token = (index) => TOKENS[index % TOKENS.length] ?? "--fill";
var POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);
function options(props, width, onCursor) {
  const axis = { stroke: color("--muted"), font: "11px system-ui, sans-serif", ticks: { show: false } };
  const clock = (ms, step) => {
    const at = new Date(ms);
    if (step >= DAY_MS || step >= DAY_MS / 24 && at.getHours() === 0)
      return at.toLocaleDateString(void 0, { month: "short", day: "numeric" });
    return at.toLocaleTimeString(void 0, { timeStyle: step < 6e4 ? "medium" : "short", hourCycle: "h23" });
  };
  return {
    width,
    height: HEIGHT,
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(props.max ?? (1.1 * max || 1), max)] } },
    axes: [
      {
        ...axis,
        size: 24,
        space: 80,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, step) => ticks.map((ms) => clock(ms, step))
      },
      {
        ...axis,
        size: 72,
        grid: { stroke: color("--border"), width: 1 },
        values: (_plot, ticks) => ticks.map((value) => props.format(value)),
        ...props.binary && { incrs: POWERS_OF_TWO }
      }
    ],
    series: [
      {},
      ...props.series.map((_, index) => {
        const stroke = color(token(index));
        return { stroke, width: 1.5, fill: stroke.replace(")", ", 0.1)"), points: { show: false } };
      })
    ],
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? void 0)] }
  };
}
function Graph(props) {
  const host = useRef9(null);
  const [plot, setPlot] = useState17();
  const [cursor, setCursor] = useState17();
  const [failed, setFailed] = useState17(false);
  useEffect15(() => {
    const element = host.current;
    if (!element) return;
    let made;
    let wanted = true;
    const resizing = new ResizeObserver(() => made?.setSize({ width: element.clientWidth, height: HEIGHT }));
    resizing.observe(element);
    import("./lib-uplot-03192fd5.js").then(
      ({ default: Plot }) => {
        if (!wanted) return;
        made = new Plot(options(props, element.clientWidth, setCursor), [[], ...props.series.map(() => [])], element);
        setPlot(made);
      },
      () => setFailed(true)
    );
    return () => {
      wanted = false;
      resizing.disconnect();
      made?.destroy();
    };
  }, [isDark.value, props.max, props.series.length]);
  useEffect15(() => {
    if (plot?.series.length === props.series.length + 1)
      plot.setData([props.times, ...props.series.map(({ values }) => values)]);
  }, [plot, props.times, props.series]);
  const pointed = cursor === void 0 ? void 0 : props.times[cursor];
  return /* @__PURE__ */ jsxs50("figure", { class: "graph", children: [
    /* @__PURE__ */ jsxs50("figcaption", { children: [
      /* @__PURE__ */ jsx55("strong", { class: "grow", children: props.title }),
      props.series.map(({ label, values }, index) => {
        const value = values.at(cursor ?? -1);
        return /* @__PURE__ */ jsxs50("span", { class: "number nowrap", children: [
          /* @__PURE__ */ jsx55("span", { class: "swatch", style: { background: `var(${token(index)})` } }),
          /* @__PURE__ */ jsx55("span", { class: "muted", children: label }),
          " ",
          typeof value === "number" ? props.format(value) : "\u2013"
        ] }, label);
      })
    ] }),
    /* @__PURE__ */ jsxs50("div", { class: "graph-plot", title: pointed ? dateTime(pointed) : void 0, children: [
      /* @__PURE__ */ jsx55("div", { ref: host }),
      (failed || props.times.length < 2) && /* @__PURE__ */ jsx55("p", { class: "muted", children: failed ? "The graph could not be loaded. Reload the page." : "No samples yet" })
    ] })
  ] });
}

// src/components/usage.tsx
import { jsx as jsx56, jsxs as jsxs51 } from "./lib-preact-3d10af82.js";
var RANGES = [
  { value: "", label: "Hour" },
  { value: "day", label: "Day" },
  { value: "week", label: "Week" },
  { value: "month", label: "Month" },
  { value: "year", label: "Year" }
];
function Graphs({ history: history2, cpus, memoryBytes, live }) {
  const steps = useMemo7(
    () => history2.points.flatMap((point, index) => {
      const next = point.at_unix_s + history2.step_s;
      const following = history2.points[index + 1];
      const gap = following ? following.at_unix_s > next : !live && index > 0;
      const at = following ? next : Math.max(next, Date.now() / 1e3);
      return [{ at: point.at_unix_s, point }, ...gap ? [{ at }] : []];
    }),
    [history2, live]
  );
  const times = steps.map(({ at }) => 1e3 * at);
  const line = (label, key2, scale = 1) => ({
    label,
    values: steps.map(({ point }) => point ? point[key2] * scale : null)
  });
  return /* @__PURE__ */ jsxs51("div", { class: "grid graphs", children: [
    /* @__PURE__ */ jsx56(
      Graph,
      {
        title: "CPU",
        times,
        series: [line("Used", "cpu_milli", 0.1 / (cpus || 1))],
        format: (value) => `${Math.round(value)}%`,
        max: 100
      }
    ),
    /* @__PURE__ */ jsx56(
      Graph,
      {
        title: "Memory",
        times,
        series: [line("Used", "memory_used_bytes")],
        format: bytes,
        max: memoryBytes || void 0,
        binary: true
      }
    ),
    /* @__PURE__ */ jsx56(
      Graph,
      {
        title: "Disks",
        times,
        series: [line("Read", "disk_read_bytes_s"), line("Written", "disk_written_bytes_s")],
        format: rate,
        binary: true
      }
    ),
    /* @__PURE__ */ jsx56(
      Graph,
      {
        title: "Network",
        times,
        series: [line("Received", "network_received_bytes_s"), line("Sent", "network_sent_bytes_s")],
        format: rate,
        binary: true
      }
    )
  ] });
}
function UsageGraphs({ path, ...subject }) {
  const range = RANGES.find(({ value }) => value === query("range"))?.value ?? "";
  const everyMs = range === "" || range === "day" ? 15e3 : 6e4;
  const history2 = useResource(`${path}?range=${range || "hour"}`, { everyMs });
  return /* @__PURE__ */ jsx56(
    Card,
    {
      title: "Usage",
      actions: /* @__PURE__ */ jsx56(Segmented, { label: "Period", options: RANGES, value: range, onChange: (to) => setQuery("range", to) }),
      children: /* @__PURE__ */ jsx56(Loaded, { from: history2, children: (history3) => history3.points.length === 0 ? /* @__PURE__ */ jsxs51("p", { class: "muted", children: [
        "No usage was recorded in the last ",
        range || "hour",
        "."
      ] }) : /* @__PURE__ */ jsx56(Graphs, { history: history3, ...subject }) })
    }
  );
}

// src/screens/vms/parts.tsx
import { useEffect as useEffect16 } from "./lib-preact-3d10af82.js";

// src/screens/vms/spec.ts
var documentPath = (vm) => `vms/${vm}.toml`;
var documentUrl = (vm) => url`/documents/${documentPath(vm)}`;
var nextDocumentUrl = (vm) => `${documentUrl(vm)}?pending=true`;
var useDocument2 = (vm) => useResource(nextDocumentUrl(vm));
var NAME_PATTERN = "[a-z0-9]([a-z0-9\\-]{0,61}[a-z0-9])?";
var NAME_HINT = "Lower-case letters, digits and hyphens.";
var SIZE_PATTERN = "\\d+(\\.\\d+)? ?[KMGTkmgt]([iI][bB]?)?";
var isName = (text2) => new RegExp(`^${NAME_PATTERN}$`).test(text2);
function parseSize(size) {
  const [, count, unit] = /^(\d+(?:\.\d+)?) ?(?:([kmgt])(?:ib?)?|b)?$/i.exec(String(size).trim()) ?? [];
  const power = unit ? "kmgt".indexOf(unit.toLowerCase()) + 1 : 0;
  return power ? Math.round(Number(count) * 1024) * 1024 ** (power - 1) : Number(count);
}
var listOf2 = (text2) => text2.split(/[\s,]+/).filter(Boolean);
var tomlKey = (key2) => /^[\w-]+$/.test(key2) ? key2 : toToml(key2);
function toToml(value) {
  if (Array.isArray(value)) return `[${value.map(toToml).join(", ")}]`;
  if (typeof value !== "object" || !value) return JSON.stringify(value).replaceAll("\x7F", "\\u007f");
  const entries2 = Object.entries(value).filter(([, item]) => item === "" || !isEmpty(item));
  return `{ ${entries2.map(([key2, item]) => `${tomlKey(key2)} = ${toToml(item)}`).join(", ")} }`;
}
var isEmpty = (value) => value === void 0 || value === "" || Number.isNaN(value) || Array.isArray(value) && value.length === 0;
var tomlLines = (table) => Object.entries(table).flatMap(([key2, value]) => isEmpty(value) ? [] : `${key2} = ${toToml(value)}`);
var stepsOf = (key2) => key2.split(/[.[\]]+/).flatMap((step) => /^\d+$/.test(step) ? +step : step || []);
var valueAt = (tree2, steps) => steps.reduce((node, step) => node?.[step], tree2);
function setAt(tree2, [step = "", ...rest], value) {
  if (rest.length > 0) setAt(tree2[step] ??= typeof rest[0] === "number" ? [] : {}, rest, value);
  else if (value !== void 0) tree2[step] = value;
  else if (Array.isArray(tree2)) tree2.splice(Number(step), 1);
  else Reflect.deleteProperty(tree2, step);
}
function changesOf(spec, edits) {
  const text2 = (value) => isEmpty(value) ? "" : toToml(value);
  return Object.entries(edits).filter(([key2, value]) => text2(value) !== text2(valueAt(spec, stepsOf(key2)))).map(([key2, value]) => [key2, isEmpty(value) ? void 0 : value]);
}
var isTable = (value) => typeof value === "object" && !!value && !Array.isArray(value);
function replacing(old, value) {
  if (!isTable(old) || !isTable(value)) return value;
  return { ...Object.fromEntries(Object.keys(old).map((key2) => [key2, null])), ...value };
}
function mergePatch(spec, edits) {
  const changes2 = changesOf(spec, edits);
  const after = structuredClone(spec);
  for (const [key2, value] of changes2) setAt(after, stepsOf(key2), value);
  const patch = {};
  for (const [key2] of changes2) {
    const steps = stepsOf(key2.replace(/\[.*/, ""));
    const value = valueAt(after, steps);
    setAt(patch, steps, isEmpty(value) ? null : replacing(valueAt(spec, steps), value));
  }
  return patch;
}
var PLAIN3 = /^(?!(true|false|inf|nan)$)([a-z][\w./-]*|\d+[kmgt](ib)?)$/i;
var setArguments = (spec, edits) => changesOf(spec, edits).map(
  ([key2, value]) => value === void 0 ? ["--unset", key2] : `${key2}=${typeof value === "string" && PLAIN3.test(value) ? value : toToml(value)}`
);
var unlessDefault = (value, usual, written) => value === usual && written !== usual ? void 0 : value;

// src/screens/vms/parts.tsx
import { Fragment as Fragment40, jsx as jsx57, jsxs as jsxs52 } from "./lib-preact-3d10af82.js";
var CREATE_PAGE = "/vms/_new";
var useVm = (name) => useResource(url`/vms/${name}`, { everyMs: USAGE_MS });
function stateOf(vm) {
  if (vm.template) return "template";
  if (vm.unconfirmed) return "unknown";
  return vm.isolated ? "isolated" : vm.paused && vm.phase === "started" ? "paused" : vm.phase;
}
function VmStatus({ vm }) {
  return /* @__PURE__ */ jsx57(Status, { state: stateOf(vm), tone: stateOf(vm) === "relocating" ? "info" : void 0 });
}
function NodeLink({ node }) {
  return node && can("viewer") ? /* @__PURE__ */ jsx57("a", { href: url`/nodes/${node}`, children: node }) : /* @__PURE__ */ jsx57(Fragment40, { children: node });
}
function MemoryMeter({ used, all }) {
  return /* @__PURE__ */ jsx57("div", { class: "vm-memory", children: /* @__PURE__ */ jsx57(Meter, { label: "Memory", value: used, max: all, text: `${bytes(used)} of ${bytes(all)}` }) });
}
function EventList({ events: events2 }) {
  if (events2.length === 0) return /* @__PURE__ */ jsx57("p", { class: "vm-none", children: "Nothing has happened to this VM yet." });
  return /* @__PURE__ */ jsx57("ul", { class: "list", children: events2.toReversed().map((event, index) => {
    const [, time, text2 = event] = /^(\d{4}-\S+Z) (.*)/s.exec(event) ?? [];
    return /* @__PURE__ */ jsxs52("li", { class: "small-text", children: [
      /* @__PURE__ */ jsx57("span", { class: "grow", children: /* @__PURE__ */ jsx57(Prose, { text: text2 }) }),
      /* @__PURE__ */ jsx57("span", { class: "muted", children: time && /* @__PURE__ */ jsx57(Time, { unixMs: Date.parse(time) }) })
    ] }, index);
  }) });
}
var Columns = ({ children }) => /* @__PURE__ */ jsx57("div", { class: "grid vm-fields", children });
function More({ label = "Advanced", children }) {
  return /* @__PURE__ */ jsxs52("details", { class: "vm-more", children: [
    /* @__PURE__ */ jsx57("summary", { children: label }),
    /* @__PURE__ */ jsx57("div", { class: "stack", children })
  ] });
}
function SizeField(props) {
  const wrong = props.value && !new RegExp(`^${SIZE_PATTERN}$`).test(props.value);
  return /* @__PURE__ */ jsx57(TextField, { ...props, pattern: SIZE_PATTERN, error: wrong ? "Write a size such as 4GiB." : void 0 });
}
var poolOption = ({ name, kind, free_bytes }) => ({
  value: name,
  label: `${name} (${[kind, free_bytes !== void 0 && `${bytes(free_bytes)} free`].filter(Boolean).join(", ")})`
});
var imageId = (image) => `${image.pool}/${image.name}`;
var useImages = (wanted = true) => useResource(wanted && "/images").data?.images;
function imageOptions(images, use) {
  const isIso = (image) => image.kind === "iso" || image.name.endsWith(".iso");
  const isDisk = (image) => ["disk", "qcow2", ""].includes(image.kind) && !image.name.endsWith(".efivars");
  return (images ?? []).filter((image) => use === "iso" ? isIso(image) : isDisk(image) && !isIso(image)).filter((image) => can("operator") || image.unchanged || isIso(image)).map((image) => ({ value: imageId(image), label: `${imageId(image)} (${bytes(image.size_bytes)})` }));
}
var isRefusal = (error) => error instanceof ApiError && error.status >= 400 && error.status < 429;
function useReport(value, report) {
  useEffect16(() => report(value), [value]);
}
var Lines = ({ lines }) => /* @__PURE__ */ jsx57(Fragment40, { children: lines.map(
  (line) => line && /* @__PURE__ */ jsx57("p", { children: /* @__PURE__ */ jsx57(Prose, { text: line }) }, line)
) });

// src/screens/nodes/checks.tsx
import { RefreshCw } from "./lib-lucide-04e4c0bf.js";
import { useState as useState18 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment41, jsx as jsx58, jsxs as jsxs53 } from "./lib-preact-3d10af82.js";
var titleOf = (check3) => ["kvm", "cpu"].includes(check3) ? check3.toUpperCase() : capitalize(check3);
function Checks({ name }) {
  const [run, setRun] = useState18(0);
  const { answer, error } = useDryRun(
    !readOnly.value && String(run),
    (signal12) => api.post(url`/nodes/${name}/check`, {}, { signal: signal12 })
  );
  return /* @__PURE__ */ jsxs53(Fragment41, { children: [
    /* @__PURE__ */ jsx58(
      Card,
      {
        title: "Checks",
        description: "What VMs, migration and failover need of this node.",
        flush: true,
        actions: !readOnly.value && /* @__PURE__ */ jsx58(Button, { small: true, icon: RefreshCw, busy: !answer && !error, onClick: () => setRun(run + 1), children: "Check again" }),
        children: readOnly.value ? /* @__PURE__ */ jsx58(NoQuorum, { children: "Run the command below as root on the node." }) : answer ? /* @__PURE__ */ jsx58("ul", { class: "list", children: answer.checks.map(({ name: name2, status: status2, found, remedy }) => /* @__PURE__ */ jsxs53("li", { children: [
          /* @__PURE__ */ jsx58("span", { class: "status-slot", children: /* @__PURE__ */ jsx58(Status, { state: status2, label: status2 === "ok" ? "OK" : void 0 }) }),
          /* @__PURE__ */ jsxs53("div", { class: "grow", children: [
            /* @__PURE__ */ jsx58("strong", { children: titleOf(name2) }),
            /* @__PURE__ */ jsx58("p", { class: "hint", children: /* @__PURE__ */ jsx58(Prose, { text: found }) }),
            /* @__PURE__ */ jsx58("p", { class: "small-text", children: /* @__PURE__ */ jsx58(Prose, { text: capitalize(remedy) }) })
          ] })
        ] }, name2 + found)) }) : error ? /* @__PURE__ */ jsx58(Empty, { icon: TONE_ICONS.danger, tone: "danger", title: "The node could not be checked", children: messageOf(error) }) : /* @__PURE__ */ jsx58(Loading, {})
      }
    ),
    /* @__PURE__ */ jsx58(Command, { text: clusterctl("node", "check", name) })
  ] });
}

// src/screens/nodes/disks.tsx
import { HardDrive } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment42, jsx as jsx59, jsxs as jsxs54 } from "./lib-preact-3d10af82.js";
var TONES2 = { worn: "warn", failing: "danger", unknown: "neutral" };
var isUnused = (disk) => !disk.usage && !disk.obstacle;
var usageOf = (disk) => disk.mount_points.includes("/") ? "System" : isUnused(disk) ? "Unused" : disk.usage || "\u2013";
var notesOf2 = ({ smart, obstacle: obstacle2 }) => capitalize([...smart?.findings ?? [], smart?.note, obstacle2].filter(Boolean).join("; ")) || "\u2013";
var figure = (value, unit) => value === void 0 ? "\u2013" : `${value}${unit}`;
var COLUMNS9 = [
  { title: "Device", cell: (disk) => /* @__PURE__ */ jsx59("span", { class: "mono", children: disk.name }) },
  { title: "ID", wideOnly: true, cell: (disk) => /* @__PURE__ */ jsx59("span", { class: "mono", children: disk.id || "\u2013" }) },
  { title: "Model", wideOnly: true, cell: (disk) => disk.model || "\u2013" },
  { title: "Size", right: true, cell: (disk) => bytes(disk.size_bytes) },
  { title: "Use", wideOnly: true, cell: usageOf },
  {
    title: "Health",
    cell: ({ smart }) => smart ? /* @__PURE__ */ jsx59(Status, { state: smart.health, tone: TONES2[smart.health], label: smart.health === "ok" ? "OK" : void 0 }) : "\u2013"
  },
  { title: "Wear", right: true, wideOnly: true, cell: ({ smart }) => figure(smart?.wear_percent, "%") },
  { title: "Temperature", right: true, wideOnly: true, cell: ({ smart }) => figure(smart?.temperature_celsius, " \xB0C") },
  { title: "Notes", wideOnly: true, wrap: true, cell: (disk) => /* @__PURE__ */ jsx59(Prose, { text: notesOf2(disk) }) }
];
function Disks({ name }) {
  const resource = useResource(url`/node-disks?node=${name}`, { everyMs: 3e4 });
  return /* @__PURE__ */ jsxs54(Fragment42, { children: [
    /* @__PURE__ */ jsx59(Card, { flush: true, children: /* @__PURE__ */ jsx59(Loaded, { from: resource, children: ({ disks }) => /* @__PURE__ */ jsx59(
      Table,
      {
        label: `Disks of ${name}`,
        rows: disks,
        columns: COLUMNS9,
        rowKey: (disk) => disk.name,
        empty: /* @__PURE__ */ jsx59(Empty, { icon: HardDrive, title: `No disk was found on ${name}` })
      }
    ) }) }),
    /* @__PURE__ */ jsx59(Command, { text: clusterctl("node", "disk", "list", name) })
  ] });
}

// src/screens/nodes/links.tsx
import { jsx as jsx60 } from "./lib-preact-3d10af82.js";
var TONES3 = { up: "ok", down: "danger" };
var COLUMNS10 = [
  { title: "Link", cell: (link) => link.name },
  { title: "Address", cell: (link) => /* @__PURE__ */ jsx60("span", { class: "mono", children: link.address }) },
  { title: "Interface", wideOnly: true, cell: (link) => link.interface || "\u2013" },
  { title: "State", cell: (link) => /* @__PURE__ */ jsx60(Status, { state: link.state, tone: TONES3[link.state] }) },
  { title: "No answer from", wideOnly: true, cell: (link) => [...link.down, ...link.silent].join(", ") || "\u2013" },
  { title: "Replaces a link to", wideOnly: true, cell: (link) => link.carries.join(", ") || "\u2013" }
];
function Links({ links }) {
  return /* @__PURE__ */ jsx60(Card, { title: "Cluster links", flush: true, children: /* @__PURE__ */ jsx60(Table, { label: "Cluster links", rows: links, columns: COLUMNS10, rowKey: (link) => link.name }) });
}

// src/screens/nodes/network.tsx
import { Check as Check4, Network, Pencil as Pencil6, Undo2 as Undo24 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment43, jsx as jsx61, jsxs as jsxs55 } from "./lib-preact-3d10af82.js";
var POLL_MS = 2e3;
var TRIAL = "The node is offline for a few seconds. The change is rolled back unless you confirm it within 2 minutes.";
var command2 = (node, ...words2) => clusterctl("node", "network", words2, "--node", node);
var isOpen = ({ change: change3 }) => ["applying", "pending", "finishing"].includes(change3);
var bridge = (network, port) => action({
  label: "Bridge",
  title: `Put ${port.name} into a bridge`,
  icon: Network,
  needs: "HostNetworks.Bridge",
  when: !isOpen(network) && !port.master && ["ethernet", "bond"].includes(port.kind),
  description: `The bridge takes over the addresses of ${port.name}. ${TRIAL}`,
  initial: { name: "br0" },
  form: (form) => /* @__PURE__ */ jsx61(TextField, { label: "Bridge name", required: true, mono: true, ...form.bind("name") }),
  command: ({ name }) => command2(network.node, "bridge", port.name, "--name", name),
  run: ({ name }) => api.post(url`/nodes/${network.node}/network/bridge`, { interface: port.name, name })
});
var edit = (network) => action({
  label: "Edit",
  title: `Edit the network of ${network.node}`,
  submit: "Apply",
  icon: Pencil6,
  needs: "HostNetworks.Apply",
  when: !isOpen(network),
  description: TRIAL,
  wide: true,
  initial: { document: network.document },
  form: (form) => /* @__PURE__ */ jsx61(TomlEditor, { label: "Network document", ...form.bind("document") }),
  command: ({ document: document2 }) => withInput(command2(network.node, "apply", "-f", "-"), document2),
  run: ({ document: document2 }) => api.put(url`/nodes/${network.node}/network`, { document: document2 })
});
var decide = ({ node }) => [
  action({
    label: "Confirm",
    title: `Confirm the network of ${node}`,
    icon: Check4,
    needs: "HostNetworks.Confirm",
    command: () => command2(node, "confirm"),
    run: () => api.post(url`/nodes/${node}/network/confirm`)
  }),
  action({
    label: "Roll back",
    title: `Roll back the network of ${node}`,
    icon: Undo24,
    needs: "HostNetworks.Rollback",
    command: () => command2(node, "rollback"),
    run: () => api.post(url`/nodes/${node}/network/rollback`)
  })
];
var columns2 = (network) => [
  { title: "Interface", sort: (it) => it.name, cell: (it) => /* @__PURE__ */ jsx61("span", { class: "mono", children: it.name }) },
  { title: "Kind", cell: (it) => it.kind },
  { title: "State", cell: (it) => it.state },
  { title: "Port of", wideOnly: true, cell: (it) => it.master || "\u2013" },
  { title: "MTU", right: true, wideOnly: true, cell: (it) => it.mtu },
  { title: "Addresses", cell: (it) => /* @__PURE__ */ jsx61("span", { class: "mono", children: it.addresses.join(", ") || "\u2013" }) },
  { title: "Actions", right: true, cell: (it) => /* @__PURE__ */ jsx61(ActionButton, { small: true, action: bridge(network, it) }) }
];
function NodeNetwork({ name }) {
  const resource = useResource(url`/nodes/${name}/network`, { everyMs: POLL_MS });
  return /* @__PURE__ */ jsx61(Loaded, { from: resource, children: (network) => /* @__PURE__ */ jsxs55(Fragment43, { children: [
    network.change === "applying" && /* @__PURE__ */ jsx61(Notice, { children: "A network change is being applied." }),
    network.change === "pending" && /* @__PURE__ */ jsx61(Notice, { tone: "warn", title: "A network change awaits confirmation", children: /* @__PURE__ */ jsxs55("div", { class: "stack tight", children: [
      /* @__PURE__ */ jsxs55("p", { children: [
        "It is rolled back in ",
        network.seconds_left,
        " s. Check that you can still log in to the node."
      ] }),
      /* @__PURE__ */ jsx61("div", { class: "row wrap", children: /* @__PURE__ */ jsx61(ActionBar, { actions: decide(network) }) })
    ] }) }),
    network.change === "rolled-back" && /* @__PURE__ */ jsx61(Notice, { tone: "warn", title: "The last network change was rolled back", children: network.log }),
    /* @__PURE__ */ jsx61(Card, { title: "Interfaces", flush: true, actions: /* @__PURE__ */ jsx61(ActionButton, { small: true, action: edit(network) }), children: /* @__PURE__ */ jsx61(
      Table,
      {
        label: `Interfaces of ${name}`,
        rows: network.interfaces,
        columns: columns2(network),
        rowKey: (it) => it.name,
        sortBy: "Interface",
        empty: /* @__PURE__ */ jsx61(Empty, { icon: Network, title: "No interfaces" })
      }
    ) })
  ] }) });
}

// src/screens/nodes/node.tsx
import { Fragment as Fragment44, jsx as jsx62, jsxs as jsxs56 } from "./lib-preact-3d10af82.js";
var VM_COLUMNS = [
  {
    title: "VM",
    sort: (vm) => vm.name,
    cell: (vm) => /* @__PURE__ */ jsxs56("span", { class: "row", children: [
      /* @__PURE__ */ jsx62("a", { class: "name", href: url`/vms/${vm.name}`, children: vm.name }),
      vm.ha && /* @__PURE__ */ jsx62(Badge, { children: "HA" })
    ] })
  },
  { title: "State", sort: (vm) => vm.phase, cell: (vm) => /* @__PURE__ */ jsx62(Status, { state: stateOf(vm) }) },
  { title: "Tags", wideOnly: true, cell: (vm) => /* @__PURE__ */ jsx62(Tags, { tags: vm.tags.slice(0, 3) }) },
  {
    title: "CPU",
    width: "20%",
    wideOnly: true,
    sort: (vm) => (vm.usage?.cpu_milli ?? -1) / vm.cpus,
    cell: ({ name, usage, cpus }) => usage ? /* @__PURE__ */ jsx62(Meter, { label: `CPU of ${name}`, value: usage.cpu_milli, max: 1e3 * cpus }) : "\u2013"
  },
  { title: "vCPUs", right: true, wideOnly: true, sort: (vm) => vm.cpus, cell: (vm) => vm.cpus },
  { title: "Memory", right: true, sort: (vm) => vm.memory_bytes, cell: (vm) => bytes(vm.memory_bytes) }
];
function NodeVms({ name }) {
  const resource = useVms(USAGE_MS);
  const vms2 = useMarkedVms(resource.data?.vms) ?? [];
  return /* @__PURE__ */ jsx62(Card, { flush: true, children: /* @__PURE__ */ jsx62(Loaded, { from: resource, children: () => /* @__PURE__ */ jsx62(
    Table,
    {
      label: `VMs on ${name}`,
      rows: vms2.filter((vm) => vm.node === name),
      columns: VM_COLUMNS,
      rowKey: (vm) => vm.name,
      href: (vm) => url`/vms/${vm.name}`,
      sortBy: "VM",
      empty: /* @__PURE__ */ jsx62(Empty, { icon: Monitor2, title: `No VM is on ${name}` })
    }
  ) }) });
}
function Outage({ node }) {
  const vms2 = useVms().data?.vms ?? [];
  return /* @__PURE__ */ jsx62(OutageNotice, { node, vms: vms2.filter((vm) => vm.node === node.name) });
}
var KVM = { svm: "AMD-V", vmx: "Intel VT-x", pvm: "PVM", none: "None" };
function Summary({ node }) {
  const { name, usage, cpus } = node;
  const memory = totalMemory(node);
  const protection = useHa().data?.nodes.find((it) => it.name === name)?.protection;
  const levels = useDocument(`nodes/${name}.toml`).data?.value?.fencing ?? [];
  const assignable = offeredMemory(node) * (node.memory_overcommit || 100) / 100;
  const labels = Object.entries(node.labels).map(([key2, value]) => `${key2}=${value}`);
  return /* @__PURE__ */ jsxs56(Fragment44, { children: [
    /* @__PURE__ */ jsxs56("div", { class: "grid small", children: [
      /* @__PURE__ */ jsx62(
        Stat,
        {
          label: "CPU",
          icon: Cpu,
          value: usage ? percent(usage.cpu_milli, 1e3 * cpus) : "\u2013",
          unit: `of ${plural(cpus, "CPU")}`,
          children: usage && /* @__PURE__ */ jsx62(Meter, { label: "CPU", value: usage.cpu_milli, max: 1e3 * cpus, text: "" })
        }
      ),
      /* @__PURE__ */ jsx62(
        Stat,
        {
          label: "Memory in use",
          icon: MemoryStick,
          value: usage ? bytes(usage.memory_used_bytes) : "\u2013",
          unit: `of ${bytes(memory)}`,
          children: usage && /* @__PURE__ */ jsx62(Meter, { label: "Memory in use", value: usage.memory_used_bytes, max: memory })
        }
      ),
      /* @__PURE__ */ jsx62(Stat, { label: "Reserved by VMs", icon: PieChart, value: bytes(node.memory_reserved_bytes), children: /* @__PURE__ */ jsx62(Meter, { label: "Reserved by VMs", value: node.memory_reserved_bytes, max: assignable }) }),
      /* @__PURE__ */ jsx62(Stat, { label: "VMs", icon: Monitor2, value: node.vms.length, href: url`/nodes/${name}/vms` })
    ] }),
    (usage || node.state !== "online") && /* @__PURE__ */ jsx62(UsageGraphs, { path: url`/nodes/${name}/usage`, cpus, memoryBytes: memory, live: !!usage }),
    /* @__PURE__ */ jsxs56("div", { class: "grid", children: [
      /* @__PURE__ */ jsx62(Card, { title: "Details", children: /* @__PURE__ */ jsx62(
        Facts,
        {
          items: [
            ["Address", /* @__PURE__ */ jsx62("span", { class: "mono", children: node.api_address })],
            ["Version", node.version],
            ["Uptime", usage && duration(1e3 * usage.uptime_s)],
            ["Virtualization", KVM[node.kvm] ?? node.kvm],
            ["Saved by KSM", !!usage?.ksm_saved_bytes && bytes(usage.ksm_saved_bytes)],
            ["Labels", labels.length > 0 && /* @__PURE__ */ jsx62(Tags, { tags: labels })],
            ["Notes", node.notes]
          ]
        }
      ) }),
      /* @__PURE__ */ jsx62(Card, { title: "Fencing", actions: levels.length > 0 && /* @__PURE__ */ jsx62(ActionButton, { small: true, action: testFencing(node) }), children: /* @__PURE__ */ jsx62(
        Facts,
        {
          items: [
            ["Protection", capitalize(protection ?? "")],
            ["Last heartbeat", node.lease_age_ms !== void 0 && `${duration(node.lease_age_ms)} ago`],
            ["Watchdog", node.watchdog || "None"],
            [
              "Power fencing",
              levels.map(({ agents = [] }) => agents.map(({ program }) => program).join(" and ")).join(", then ") || "Not configured"
            ]
          ]
        }
      ) })
    ] }),
    node.links.length > 0 && /* @__PURE__ */ jsx62(Links, { links: node.links })
  ] });
}
function NodePage({ name, tab = "" }) {
  const resource = useResource(url`/nodes/${name}`, { everyMs: USAGE_MS });
  const node = resource.data;
  const tabs = [
    { id: "", label: "Summary" },
    { id: "vms", label: "VMs", count: node?.vms.length },
    { id: "disks", label: "Disks" },
    ...can("Nodes.Check") ? [{ id: "checks", label: "Checks" }] : [],
    { id: "firewall", label: "Firewall" },
    ...can("HostNetworks.Show") ? [{ id: "network", label: "Network" }] : [],
    { id: "events", label: "Events" }
  ].map((it) => ({ ...it, href: url`/nodes/${name}` + (it.id && `/${it.id}`) }));
  const current = tabs.some(({ id }) => id === tab) ? tab : "";
  return /* @__PURE__ */ jsxs56(Fragment44, { children: [
    /* @__PURE__ */ jsx62(
      PageHeader,
      {
        title: name,
        back: { label: "Nodes", href: "/nodes" },
        badges: node && /* @__PURE__ */ jsxs56(Fragment44, { children: [
          /* @__PURE__ */ jsx62(NodeState, { node }),
          /* @__PURE__ */ jsx62(LeaderBadge, { node })
        ] }),
        children: node && /* @__PURE__ */ jsx62(ActionBar, { actions: nodeActions(node) })
      }
    ),
    /* @__PURE__ */ jsx62(Loaded, { from: resource, children: (node2) => /* @__PURE__ */ jsxs56(Fragment44, { children: [
      isDown(node2) && /* @__PURE__ */ jsx62(Outage, { node: node2 }),
      node2.troubles.map((trouble) => /* @__PURE__ */ jsx62(Notice, { tone: "warn", children: capitalize(trouble) }, trouble)),
      /* @__PURE__ */ jsx62(Tabs, { current, tabs }),
      current === "" && /* @__PURE__ */ jsx62(Summary, { node: node2 }),
      current === "vms" && /* @__PURE__ */ jsx62(NodeVms, { name: node2.name }),
      current === "disks" && /* @__PURE__ */ jsx62(Disks, { name: node2.name }),
      current === "checks" && /* @__PURE__ */ jsx62(Checks, { name: node2.name }),
      current === "firewall" && /* @__PURE__ */ jsx62(FirewallTab, { id: `node/${node2.name}` }),
      current === "network" && /* @__PURE__ */ jsx62(NodeNetwork, { name: node2.name }),
      current === "events" && /* @__PURE__ */ jsx62(HaEvents, { subject: node2.name })
    ] }) })
  ] });
}

// src/screens/reference/page.tsx
import { Download as Download2, SearchX } from "./lib-lucide-04e4c0bf.js";

// src/screens/reference/schema.tsx
import { useState as useState19 } from "./lib-preact-3d10af82.js";
import { jsx as jsx63, jsxs as jsxs57 } from "./lib-preact-3d10af82.js";
var nameOf = ($ref) => $ref.replace(/.*\//, "");
function typeOf(schema) {
  const { $ref, items, additionalProperties: values, anyOf = schema.oneOf } = schema;
  if ($ref) return nameOf($ref);
  if (items) return `list of ${typeOf(items)}`;
  if (typeof values === "object") return `map of ${typeOf(values)}`;
  if (schema.enum) return schema.enum.join(" | ");
  if (anyOf && !schema.type) return anyOf.map(typeOf).join(" or ");
  return schema.format === "byte" ? "base64" : [schema.type ?? "any"].flat().join(" or ");
}
function inner(schema, all) {
  if (schema.properties) return schema;
  const { $ref, items, additionalProperties: values, anyOf = schema.oneOf } = schema;
  const next = $ref ? all[nameOf($ref)] : items ?? (typeof values === "object" ? values : anyOf?.at(0));
  return next ? inner(next, all) : schema;
}
var fieldsOf = (schema, all) => Object.entries(inner(schema, all).properties ?? {}).map(([name, field]) => ({
  name,
  schema: field,
  note: field.default === void 0 ? void 0 : `default ${JSON.stringify(field.default)}`,
  description: field.description
}));
function FieldRow({ field: { name, schema, note, description }, all }) {
  const [open2, setOpen] = useState19(false);
  const nested = fieldsOf(schema, all);
  const words2 = schema.$ref && inner(schema, all).enum?.join(" | ");
  return /* @__PURE__ */ jsxs57("li", { children: [
    /* @__PURE__ */ jsx63("code", { class: "name", children: name }),
    " ",
    /* @__PURE__ */ jsx63("span", { class: "muted", children: [words2 || typeOf(schema), note].filter(Boolean).join(", ") }),
    /* @__PURE__ */ jsx63("p", { children: /* @__PURE__ */ jsx63(Prose, { text: description }) }),
    nested.length > 0 && /* @__PURE__ */ jsxs57("details", { onToggle: (event) => setOpen(event.currentTarget.open), children: [
      /* @__PURE__ */ jsxs57("summary", { children: [
        "Fields of ",
        name
      ] }),
      open2 && /* @__PURE__ */ jsx63(Fields2, { fields: nested, all })
    ] })
  ] });
}
function Fields2({ fields, all }) {
  return /* @__PURE__ */ jsx63("ul", { class: "schema", children: fields.map((field) => /* @__PURE__ */ jsx63(FieldRow, { field, all }, field.name)) });
}

// src/screens/reference/page.tsx
import { Fragment as Fragment45, jsx as jsx64, jsxs as jsxs58 } from "./lib-preact-3d10af82.js";
var TONES4 = {
  GET: "info",
  POST: "ok",
  PUT: "warn",
  PATCH: "warn",
  DELETE: "danger"
};
function curl({ method, path, operation }) {
  const types = Object.keys(operation.requestBody?.content ?? {});
  const target = location.origin + API + path.replace(/\{(\w+)\}/g, (_, name) => name.toUpperCase());
  return [
    "curl --cacert holdfast-ca.pem",
    operation.security?.length !== 0 && '-H "Authorization: Bearer $TOKEN"',
    method !== "GET" && `-X ${method}`,
    quote(target),
    types.length > 0 && (types.includes("application/json") ? "--json '{}'" : "-T FILE")
  ].filter(Boolean).join(" ");
}
function Body({ title, content, all }) {
  const [first] = Object.values(content);
  const fields = first ? fieldsOf(first["x-event"] ?? first.schema, all) : [];
  return /* @__PURE__ */ jsxs58("div", { class: "stack tight", children: [
    /* @__PURE__ */ jsxs58("h3", { children: [
      title,
      " ",
      /* @__PURE__ */ jsx64("span", { class: "muted mono", children: Object.keys(content).join(", ") })
    ] }),
    fields.length > 0 && /* @__PURE__ */ jsx64(Fields2, { fields, all })
  ] });
}
function Details3({ route, all }) {
  const { description, parameters, requestBody, responses, ...operation } = route.operation;
  return /* @__PURE__ */ jsxs58(Fragment45, { children: [
    /* @__PURE__ */ jsxs58("div", { children: [
      /* @__PURE__ */ jsx64("p", { children: /* @__PURE__ */ jsx64(Prose, { text: description }) }),
      /* @__PURE__ */ jsxs58("p", { class: "hint", children: [
        "Role: ",
        operation["x-role"],
        " \xB7 gRPC call: ",
        /* @__PURE__ */ jsx64("code", { children: operation["x-call"] })
      ] })
    ] }),
    !operation["x-websocket"] && /* @__PURE__ */ jsx64(CodeBlock, { text: curl(route), copyLabel: "Copy example" }),
    parameters.length > 0 && /* @__PURE__ */ jsxs58("div", { class: "stack tight", children: [
      /* @__PURE__ */ jsx64("h3", { children: "Parameters" }),
      /* @__PURE__ */ jsx64(Fields2, { fields: parameters.map((it) => ({ ...it, note: `in the ${it.in}` })), all })
    ] }),
    requestBody && /* @__PURE__ */ jsx64(Body, { title: "Request", content: requestBody.content, all }),
    Object.entries(responses).map(
      ([status2, { content }]) => content && /* @__PURE__ */ jsx64(Body, { title: `Answer ${status2}`, content, all }, status2)
    )
  ] });
}
function Sections({ file }) {
  const all = file.components.schemas;
  const words2 = query("q").toLowerCase().split(/\s+/);
  const matches2 = (...texts) => words2.every((word) => texts.join(" ").toLowerCase().includes(word));
  const routes = Object.entries(file.paths).flatMap(
    ([path, methods]) => Object.keys(TONES4).flatMap((method) => {
      const operation = methods[method.toLowerCase()];
      return operation ? [{ method, path, operation }] : [];
    })
  ).filter(({ method, path, operation: it }) => matches2(method, path, it.summary, it["x-call"], ...it.tags));
  const documents = Object.keys(all).filter((name) => /.Document$/.test(name) && matches2(name));
  if (routes.length + documents.length === 0) return /* @__PURE__ */ jsx64(Empty, { icon: SearchX, title: "No route matches" });
  return /* @__PURE__ */ jsxs58(Fragment45, { children: [
    file.tags.map(({ name }) => {
      const own = routes.filter((route) => route.operation.tags.includes(name));
      return own.length > 0 && /* @__PURE__ */ jsx64(Card, { title: name, flush: true, children: own.map((route) => /* @__PURE__ */ jsx64(
        Fold,
        {
          summary: /* @__PURE__ */ jsxs58(Fragment45, { children: [
            /* @__PURE__ */ jsx64(Badge, { tone: TONES4[route.method], children: route.operation["x-websocket"] ? "WS" : route.method }),
            /* @__PURE__ */ jsx64("code", { class: "grow name", children: route.path }),
            /* @__PURE__ */ jsx64("span", { class: "grow muted wide-only", children: route.operation.summary })
          ] }),
          children: () => /* @__PURE__ */ jsx64(Details3, { route, all })
        },
        route.method + route.path
      )) }, name);
    }),
    documents.length > 0 && /* @__PURE__ */ jsx64(Card, { title: "Document schemas", flush: true, children: documents.map((name) => /* @__PURE__ */ jsx64(Fold, { summary: /* @__PURE__ */ jsx64("code", { class: "name", children: name }), children: () => /* @__PURE__ */ jsxs58(Fragment45, { children: [
      /* @__PURE__ */ jsx64("p", { children: /* @__PURE__ */ jsx64(Prose, { text: capitalize(all[name]?.description ?? "") }) }),
      /* @__PURE__ */ jsx64(Fields2, { fields: fieldsOf(all[name] ?? {}, all), all })
    ] }) }, name)) })
  ] });
}
function ReferencePage() {
  const resource = useResource("/openapi.json");
  return /* @__PURE__ */ jsxs58(Fragment45, { children: [
    /* @__PURE__ */ jsx64(
      PageHeader,
      {
        title: "API reference",
        description: /* @__PURE__ */ jsxs58(Fragment45, { children: [
          "The REST API at ",
          /* @__PURE__ */ jsx64("code", { children: location.origin + API }),
          ". Send a ",
          /* @__PURE__ */ jsx64("a", { href: "/account", children: "token" }),
          " as",
          " ",
          /* @__PURE__ */ jsx64("code", { children: "Authorization: Bearer SECRET" }),
          "."
        ] }),
        children: /* @__PURE__ */ jsx64(Button, { icon: Download2, href: `${API}/openapi.json`, children: "openapi.json" })
      }
    ),
    /* @__PURE__ */ jsx64("div", { class: "row", children: /* @__PURE__ */ jsx64(SearchBox, { label: "Filter routes", value: query("q"), onChange: (text2) => setQuery("q", text2) }) }),
    /* @__PURE__ */ jsx64(Loaded, { from: resource, children: (file) => /* @__PURE__ */ jsx64(Sections, { file }) })
  ] });
}

// src/screens/settings/page.tsx
import { GitCompare as GitCompare2, KeyRound as KeyRound2, Trash2 as Trash211 } from "./lib-lucide-04e4c0bf.js";

// src/screens/settings/certificates.tsx
import { Ban, CircleCheck as CircleCheck2, Download as Download3, RefreshCw as RefreshCw2, RotateCcwKey } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment46, jsx as jsx65, jsxs as jsxs59 } from "./lib-preact-3d10af82.js";
var SOURCES = { cluster: "The cluster's CA", file: "A file", acme: "ACME" };
var LISTENERS = [
  { title: "Node", cell: (it) => /* @__PURE__ */ jsx65("span", { class: "name", children: it.node }) },
  {
    title: "State",
    cell: ({ state, problems }) => /* @__PURE__ */ jsx65(Status, { state, tone: problems.length > 0 ? "warn" : state === "listening" ? "ok" : void 0 })
  },
  {
    title: "Address",
    wrap: true,
    cell: ({ url: url2, problems }) => /* @__PURE__ */ jsxs59(Fragment46, { children: [
      url2.startsWith("https://") && /* @__PURE__ */ jsx65("a", { href: url2, children: url2 }),
      /* @__PURE__ */ jsx65("div", { class: "hint error", children: /* @__PURE__ */ jsx65(Prose, { text: problems.join("; ") }) })
    ] })
  },
  { title: "Source", wideOnly: true, cell: ({ certificate }) => SOURCES[certificate?.source ?? ""] ?? "\u2013" },
  { title: "Valid for", wideOnly: true, wrap: true, cell: ({ certificate }) => certificate?.names.join(", ") },
  {
    title: "Expires",
    right: true,
    wideOnly: true,
    cell: ({ certificate }) => certificate && /* @__PURE__ */ jsx65(Time, { unixMs: 1e3 * certificate.expires_unix_s })
  }
];
var renew = (node) => action({
  label: node ? "Renew" : "Renew all nodes",
  title: `Renew the certificate of ${node ?? "every node"}`,
  icon: RefreshCw2,
  needs: "Membership.RenewCertificates",
  command: () => clusterctl("cluster", "cert", "renew", node),
  run: async () => {
    const { renewed } = await api.post("/cluster/certificates/renew", { node });
    const errors = renewed.filter((it) => it.error).map((it) => `${it.node}: ${it.error}`);
    if (errors.length > 0) throw new Error(errors.join("; "));
  }
});
var certificateActions = ({ kind, name, serial, state }) => kind === "node" && ["valid", "expiring"].includes(state) ? [renew(name)] : [
  action({
    label: "Revoke",
    title: `Revoke a certificate of ${name}`,
    icon: Ban,
    needs: "Membership.RevokeCertificates",
    when: kind === "client" && !["revoked", "expired", "untrusted"].includes(state),
    confirm: "The certificate stops working at once, and its connections are closed.",
    command: () => clusterctl("cluster", "cert", "revoke", serial),
    run: () => api.post("/cluster/certificates/revoke", { what: serial })
  })
];
var TONES5 = { valid: "ok", expiring: "warn", future: "warn", expired: "danger" };
var CERTIFICATES = [
  { title: "Name", sort: (it) => it.name, cell: (it) => /* @__PURE__ */ jsx65("span", { class: "name", children: it.name }) },
  { title: "Kind", sort: (it) => it.kind, cell: ({ kind }) => kind === "ca" ? "CA" : capitalize(kind) },
  {
    title: "State",
    cell: ({ state, trouble }) => /* @__PURE__ */ jsx65("span", { title: trouble, children: /* @__PURE__ */ jsx65(Status, { state, tone: trouble ? "warn" : TONES5[state] }) })
  },
  { title: "Serial number", wideOnly: true, cell: (it) => /* @__PURE__ */ jsx65("span", { class: "mono muted", children: it.serial }) },
  {
    title: "Expires",
    right: true,
    wideOnly: true,
    sort: (it) => it.expires_unix_s,
    cell: (it) => /* @__PURE__ */ jsx65(Time, { unixMs: 1e3 * it.expires_unix_s })
  },
  actionColumn((it) => `${it.kind} ${it.name}`, certificateActions)
];
var caActions = (ca) => [
  action({
    label: "Download",
    title: "Download the CA's certificate",
    icon: Download3,
    needs: "Web.GetCa",
    readsOnly: true,
    command: () => `${clusterctl("web", "ca")} > holdfast-ca.pem`,
    run: async () => {
      const { pem } = await api.get("/web/ca");
      const href = `data:application/x-pem-file,${encodeURIComponent(pem)}`;
      Object.assign(document.createElement("a"), { href, download: "holdfast-ca.pem" }).click();
    }
  }),
  action({
    label: "Rotate",
    title: "Rotate the CA",
    icon: RotateCcwKey,
    needs: "Membership.RotateCa",
    when: ca.phase === "stable",
    description: "Do this if the CA's key may be compromised. The cluster stays online.",
    confirm: "Every node gets a new certificate. Browsers and other HTTPS clients must be given the new CA.",
    command: () => clusterctl("cluster", "ca", "rotate"),
    run: () => api.post("/cluster/ca/rotate")
  }),
  action({
    label: "Finish the rotation",
    icon: CircleCheck2,
    needs: "Membership.RotateCa",
    when: ca.phase === "renewed",
    description: ca.clients.length > 0 && `Still signed by the old CA: ${ca.clients.join(", ")}.`,
    confirm: "This locks out every client that has not run clusterctl context renew.",
    command: () => clusterctl("cluster", "ca", "rotate", "--finish"),
    run: () => api.post("/cluster/ca/rotate", { finish: true })
  })
];
function Certificates() {
  const options3 = { everyMs: 3e4 };
  const listeners = useResource("/web", options3);
  const ca = useResource("/cluster/ca", { everyMs: 5e3 });
  const listed2 = can("Membership.ListCertificates");
  const certificates = useResource(listed2 && "/cluster/certificates", options3);
  return /* @__PURE__ */ jsxs59(Fragment46, { children: [
    /* @__PURE__ */ jsx65(Card, { title: "HTTPS", description: "Each node's address and certificate are set in its node-agent.toml.", flush: true, children: /* @__PURE__ */ jsx65(Loaded, { from: listeners, children: (list) => /* @__PURE__ */ jsx65(Table, { label: "HTTPS", rows: list.listeners, columns: LISTENERS, rowKey: (it) => it.node }) }) }),
    /* @__PURE__ */ jsx65(Card, { title: "Certificate authority", actions: ca.data && /* @__PURE__ */ jsx65(ActionBar, { actions: caActions(ca.data) }), children: /* @__PURE__ */ jsx65(Loaded, { from: ca, children: ({ phase, fingerprint, expires_unix_s, waiting_for }) => /* @__PURE__ */ jsxs59(Fragment46, { children: [
      phase !== "stable" && /* @__PURE__ */ jsx65(Notice, { title: `A rotation is in the phase ${phase}`, children: phase === "renewed" ? "Renew each client with clusterctl context renew, then finish the rotation." : waiting_for.length > 0 && `Waiting for ${waiting_for.join("; ")}.` }),
      /* @__PURE__ */ jsx65(
        Facts,
        {
          items: [
            ["SHA-256", /* @__PURE__ */ jsx65("span", { class: "mono", children: fingerprint })],
            ["Expires", dateTime(1e3 * expires_unix_s)]
          ]
        }
      )
    ] }) }) }),
    listed2 && /* @__PURE__ */ jsx65(
      Card,
      {
        title: "Certificates of nodes and clients",
        description: "Nodes renew theirs automatically.",
        flush: true,
        actions: /* @__PURE__ */ jsx65(ActionBar, { actions: [renew()] }),
        children: /* @__PURE__ */ jsx65(Loaded, { from: certificates, children: (list) => /* @__PURE__ */ jsx65(Table, { label: "Certificates", rows: list.certificates, columns: CERTIFICATES, rowKey: (it) => it.serial }) })
      }
    )
  ] });
}

// src/screens/settings/general.tsx
import { Pencil as Pencil7 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx66, jsxs as jsxs60 } from "./lib-preact-3d10af82.js";
var CLUSTER = "cluster.toml";
var BALANCING = /balance/;
var CONCURRENCY = /(migrations|starts)$/;
var LABELS = {
  "ha.balance": "Measure of load",
  "ha.auto_rebalance": "Rebalance automatically",
  "ha.shutdown": "HA VMs at a node's shutdown",
  "ha.reserve": "Reserve for node failures",
  "ha.migrations": "Concurrent migrations",
  "ha.node_migrations": "Concurrent migrations per node",
  "ha.starts": "Concurrent starts",
  "ha.node_starts": "Concurrent starts per node",
  "memory.ksm": "Page sharing (KSM)",
  "memory.overcommit": "Overcommit (%)"
};
var textOf = (value) => typeof value === "boolean" ? value ? "On" : "Off" : String(value);
var defaultOf = ({ default: value, description = "" }) => value === void 0 ? capitalize(/Default: (.*)\.$/.exec(description)?.[1] ?? "") : textOf(value);
function SettingField({ setting: { label, schema }, ...bound }) {
  const shared = { label, hint: /* @__PURE__ */ jsx66(Prose, { text: schema.description }), ...bound };
  const fallback = `Default (${defaultOf(schema)})`;
  const choices = schema.type === "boolean" ? [true, false].map((it) => ({ value: String(it), label: textOf(it) })) : schema.enum;
  return choices ? /* @__PURE__ */ jsx66(SelectField, { ...shared, options: [{ value: "", label: fallback }, ...choices] }) : /* @__PURE__ */ jsx66(TextField, { ...shared, placeholder: fallback, pattern: schema.type === "integer" ? "\\d+" : void 0 });
}
function change(setting) {
  const { table, key: key2, schema, value } = setting;
  const parsed = (text2) => {
    if (text2 && schema.type === "boolean") return text2 === "true";
    return /^\d+$/.test(text2) && schema.type !== "string" ? Number(text2) : text2;
  };
  const patch = (text2) => ({ [table]: changedKeys({ [key2]: value }, { [key2]: parsed(text2.trim()) }) });
  return action({
    label: `Change ${table}.${key2}`,
    submit: "Save",
    icon: Pencil7,
    needs: "admin",
    initial: { text: String(value ?? "") },
    form: (form) => /* @__PURE__ */ jsx66(SettingField, { setting, ...form.bind("text") }),
    valid: ({ text: text2 }) => text2.trim() !== String(value ?? ""),
    command: ({ text: text2 }) => configSet(CLUSTER, patch(text2)),
    run: ({ text: text2 }) => api.patch(`/documents/${CLUSTER}`, patch(text2))
  });
}
function Row({ setting }) {
  const { label, schema, value } = setting;
  return /* @__PURE__ */ jsxs60("li", { children: [
    /* @__PURE__ */ jsxs60("div", { class: "grow", children: [
      /* @__PURE__ */ jsx66("span", { class: "name", children: label }),
      /* @__PURE__ */ jsx66("p", { class: "hint", children: /* @__PURE__ */ jsx66(Prose, { text: schema.description?.split(/(?<=\.) (?=[A-Z`\d])/)[0] }) })
    ] }),
    /* @__PURE__ */ jsxs60("div", { class: "row setting-value", children: [
      value === void 0 ? /* @__PURE__ */ jsx66("span", { class: "muted", title: "The default", children: defaultOf(schema) }) : /* @__PURE__ */ jsx66(Badge, { tone: "info", title: `The default is ${defaultOf(schema)}`, children: textOf(value) }),
      /* @__PURE__ */ jsx66(ActionButton, { iconOnly: true, small: true, variant: "ghost", action: change(setting) })
    ] })
  ] });
}
function Tables({ schema, document: document2 }) {
  const card = (title, table, has = () => true) => {
    const values = document2.value?.[table] ?? {};
    return /* @__PURE__ */ jsx66(Card, { title, flush: true, children: /* @__PURE__ */ jsx66("ul", { class: "list", children: Object.entries(schema.properties?.[table]?.properties ?? {}).filter(([key2]) => has(key2)).map(([key2, schema2]) => {
      const label = LABELS[`${table}.${key2}`] ?? capitalize(key2.replaceAll("_", " "));
      return /* @__PURE__ */ jsx66(Row, { setting: { table, key: key2, label, schema: schema2, value: values[key2] } }, key2);
    }) }) });
  };
  return /* @__PURE__ */ jsxs60("div", { class: "grid", children: [
    /* @__PURE__ */ jsxs60("div", { class: "stack", children: [
      card("Failover", "ha", (key2) => !BALANCING.test(key2) && !CONCURRENCY.test(key2)),
      card("Load balancing", "ha", (key2) => BALANCING.test(key2)),
      card("Concurrency", "ha", (key2) => CONCURRENCY.test(key2))
    ] }),
    /* @__PURE__ */ jsxs60("div", { class: "stack", children: [
      card("Live migration", "migration"),
      card("Memory", "memory"),
      card("History", "history"),
      card("Limits", "limits"),
      card("Passkeys", "passkeys")
    ] })
  ] });
}
function General() {
  const schema = useResource("/schemas/cluster");
  const document2 = useDocument(CLUSTER);
  return /* @__PURE__ */ jsx66(Loaded, { from: schema, children: (schema2) => /* @__PURE__ */ jsx66(Loaded, { from: document2, children: (document3) => /* @__PURE__ */ jsx66(Tables, { schema: schema2, document: document3 }) }) });
}

// src/screens/settings/notifications.tsx
import { Bell, Send } from "./lib-lucide-04e4c0bf.js";

// src/screens/settings/targets.tsx
import { Mail, Pencil as Pencil8, Trash2 as Trash29, Webhook } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment47, jsx as jsx67, jsxs as jsxs61 } from "./lib-preact-3d10af82.js";
var EVENTS2 = ["fencing", "task-failed", "degraded"];
var FORMATS = [
  { value: "json", label: "Generic JSON", example: "https://chat.example.org/hooks/{secret}" },
  { value: "slack", label: "Slack", example: "https://hooks.slack.com/services/{secret}" },
  { value: "discord", label: "Discord", example: "https://discord.com/api/webhooks/{secret}" },
  { value: "gotify", label: "Gotify", example: "https://gotify.example.org/message" },
  { value: "ntfy", label: "ntfy", example: "https://ntfy.sh/{secret}" }
];
function TargetFields(props) {
  const { form } = props;
  const format = form.bind("format");
  const secret = {
    type: "password",
    autocomplete: "new-password",
    placeholder: props.hasSecret ? "Unchanged" : "None",
    ...form.bind("password")
  };
  return /* @__PURE__ */ jsxs61(Fragment47, { children: [
    props.taken && /* @__PURE__ */ jsx67(NameField, { taken: props.taken, ...form.bind("name") }),
    props.kind === "webhooks" ? /* @__PURE__ */ jsxs61(Fragment47, { children: [
      /* @__PURE__ */ jsx67(SelectField, { label: "Format", options: FORMATS, ...format }),
      /* @__PURE__ */ jsx67(
        TextField,
        {
          label: "URL",
          required: true,
          placeholder: FORMATS.find((it) => it.value === format.value)?.example,
          hint: "Viewers can read it, so write {secret} in place of a secret part.",
          ...form.bind("url")
        }
      ),
      /* @__PURE__ */ jsx67(
        TextField,
        {
          label: "Secret",
          hint: "Replaces {secret} in the URL, or else is sent as a bearer token.",
          ...secret
        }
      )
    ] }) : /* @__PURE__ */ jsxs61("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx67(TextField, { label: "SMTP server", required: true, placeholder: "mail.example.org", ...form.bind("server") }),
      /* @__PURE__ */ jsx67(
        SelectField,
        {
          label: "Encryption",
          options: [
            { value: "starttls", label: "STARTTLS (port 587)" },
            { value: "tls", label: "TLS (port 465)" },
            { value: "none", label: "None (port 25)" }
          ],
          ...form.bind("security")
        }
      ),
      /* @__PURE__ */ jsx67(TextField, { label: "Sender", required: true, type: "email", ...form.bind("from") }),
      /* @__PURE__ */ jsx67(TextField, { label: "Recipients", required: true, placeholder: "Separated by commas", ...form.bind("to") }),
      /* @__PURE__ */ jsx67(TextField, { label: "SMTP user", placeholder: "The sender", ...form.bind("user") }),
      /* @__PURE__ */ jsx67(TextField, { label: "SMTP password", ...secret }),
      /* @__PURE__ */ jsx67(TextField, { label: "EHLO greeting", placeholder: "The node's full host name", ...form.bind("helo") })
    ] }),
    /* @__PURE__ */ jsx67(PickField, { label: "Events to report", options: EVENTS2, ...form.bind("events") })
  ] });
}
var targetsIn = (document2) => document2.value?.notifications ?? {};
function setTarget(document2, kind, name) {
  const targets = targetsIn(document2);
  const stored2 = { format: "json", security: "starttls", events: EVENTS2, ...targets[kind]?.[name ?? ""] };
  const taken = name ? void 0 : Object.keys({ ...targets.webhooks, ...targets.mail });
  const secretOf3 = (values) => stored2.secret ?? `notify-${values.name}`;
  const patchOf2 = (values) => {
    const { url: url3, format: format2, server: server2, security: security2, helo: helo2, from: from2, to: to2, user: user3, events: events3 } = values;
    const keys = changedKeys(stored2, {
      ...kind === "webhooks" ? { url: url3.trim(), format: format2 } : { server: server2, security: security2, helo: helo2, from: from2, to: listOf(to2), user: user3 },
      secret: values.password ? secretOf3(values) : stored2.secret,
      events: events3
    });
    return { notifications: { [kind]: { [values.name || "NAME"]: keys } } };
  };
  const { url: url2 = "", format, server = "", security, helo = "", from = "", to = [], user: user2 = "", events: events2 } = stored2;
  return action({
    label: name ? "Edit" : kind === "webhooks" ? "Add webhook" : "Add mail",
    title: name && `Edit target ${name}`,
    submit: name && "Save",
    icon: name ? Pencil8 : kind === "webhooks" ? Webhook : Mail,
    needs: "admin",
    initial: {
      name: name ?? "",
      url: url2,
      format,
      server,
      security,
      helo,
      from,
      to: to.join(", "),
      user: user2,
      password: "",
      events: events2
    },
    form: (form) => /* @__PURE__ */ jsx67(TargetFields, { kind, form, taken, hasSecret: !!stored2.secret }),
    valid: (values) => values.events.length > 0 && !taken?.includes(values.name),
    command: (values) => withSecret(!!values.password && secretOf3(values), configSet(CLUSTER, patchOf2(values))),
    run: async (values) => {
      const target = (it) => targetsIn(it)[kind]?.[values.name];
      await patchEntry(document2, `The target ${values.name}`, target, patchOf2(values));
      if (values.password) await storeSecret(secretOf3(values), values.password);
    }
  });
}
function deleteTarget(kind, name) {
  const patch = { notifications: { [kind]: { [name]: null } } };
  return action({
    label: "Delete",
    title: `Delete target ${name}`,
    icon: Trash29,
    needs: "admin",
    confirm: "Nothing is reported to this target any more.",
    command: () => configSet(CLUSTER, patch),
    run: () => api.patch(`/documents/${CLUSTER}`, patch)
  });
}

// src/screens/settings/notifications.tsx
import { Fragment as Fragment48, jsx as jsx68, jsxs as jsxs62 } from "./lib-preact-3d10af82.js";
function targetActions(document2, { name, kind }) {
  const table = kind === "mail" ? "mail" : "webhooks";
  return [
    action({
      label: "Send a test",
      title: `Send a test to ${name}`,
      icon: Send,
      needs: "Notifications.Test",
      command: () => clusterctl("notification", "test", name),
      run: async () => {
        const { delivery } = await api.post(url`/notifications/${name}/test`);
        if (delivery?.state !== "sent") throw new Error(delivery?.error);
        if (delivery.error) toast({ title: "Not all recipients got the test", tone: "danger", body: delivery.error });
      }
    }),
    ...document2 ? [setTarget(document2, table, name)] : [],
    deleteTarget(table, name)
  ];
}
var DELIVERIES = [
  {
    title: "Message",
    wrap: true,
    width: "50%",
    cell: (it) => /* @__PURE__ */ jsxs62(Fragment48, { children: [
      it.title,
      /* @__PURE__ */ jsx68("div", { class: "hint error", children: /* @__PURE__ */ jsx68(Prose, { text: it.error }) })
    ] })
  },
  { title: "State", cell: ({ state }) => /* @__PURE__ */ jsx68(Status, { state, tone: state === "sent" ? "ok" : void 0 }) },
  { title: "Target", wideOnly: true, cell: (it) => it.target },
  { title: "From", wideOnly: true, cell: (it) => it.node },
  { title: "Attempts", right: true, wideOnly: true, cell: (it) => it.attempts },
  { title: "Time", right: true, wideOnly: true, cell: (it) => /* @__PURE__ */ jsx68(Time, { unixMs: it.at_unix_ms }) }
];
function Notifications() {
  const resource = useResource("/notifications", { everyMs: 1e4 });
  const document2 = useDocument(CLUSTER).data;
  const deliveries = resource.data?.deliveries ?? [];
  const columns5 = [
    { title: "Name", cell: (it) => /* @__PURE__ */ jsx68("span", { class: "name", children: it.name }) },
    { title: "Type", wideOnly: true, cell: (it) => capitalize(it.kind) },
    { title: "Destination", wrap: true, cell: (it) => it.destination },
    { title: "Events", wideOnly: true, cell: (it) => /* @__PURE__ */ jsx68(Tags, { tags: it.events }) },
    actionColumn(
      (it) => it.name,
      (it) => targetActions(document2, it)
    )
  ];
  return /* @__PURE__ */ jsxs62(Fragment48, { children: [
    /* @__PURE__ */ jsx68(
      Card,
      {
        title: "Targets",
        description: "Where fencing, failed tasks and a degraded state are reported.",
        flush: true,
        actions: document2 && /* @__PURE__ */ jsx68(ActionBar, { actions: [setTarget(document2, "webhooks"), setTarget(document2, "mail")] }),
        children: /* @__PURE__ */ jsx68(Loaded, { from: resource, children: ({ targets }) => /* @__PURE__ */ jsx68(
          Table,
          {
            label: "Targets",
            rows: targets,
            columns: columns5,
            rowKey: (it) => it.name,
            empty: /* @__PURE__ */ jsx68(Empty, { icon: Bell, title: "Nobody is notified", children: "Add a webhook or mail recipients, to hear of a failure when it happens." })
          }
        ) })
      }
    ),
    deliveries.length > 0 && /* @__PURE__ */ jsx68(Card, { title: "Recent deliveries", flush: true, children: /* @__PURE__ */ jsx68(
      Table,
      {
        label: "Recent deliveries",
        rows: deliveries,
        columns: DELIVERIES,
        rowKey: (it) => `${it.node} ${it.at_unix_ms} ${it.target} ${it.title}`
      }
    ) })
  ] });
}

// src/screens/settings/registries.tsx
import { ContainerIcon, Pencil as Pencil9, Plus as Plus9, Trash2 as Trash210 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment49, jsx as jsx69, jsxs as jsxs63 } from "./lib-preact-3d10af82.js";
var TRUST = [
  { value: "node", label: "The node's CAs" },
  { value: "own", label: "Its own CA" },
  { value: "insecure", label: "Not verified, or HTTP" }
];
var trustOf = (registry) => registry?.insecure ? "insecure" : registry?.own_ca ? "own" : "node";
var set = (taken, present) => action({
  label: present ? "Replace" : "Add registry",
  title: present && `Replace registry ${present.host}`,
  submit: "Save",
  icon: present ? Pencil9 : Plus9,
  needs: "ContainerImages.SetRegistry",
  description: present && "The password and the CA cannot be read back, so enter them again.",
  initial: {
    host: present?.host ?? "",
    user: present?.user ?? "",
    password: "",
    trust: trustOf(present),
    ca: "",
    shared: present?.shared ?? false
  },
  form: ({ bind, values }) => /* @__PURE__ */ jsxs63(Fragment49, { children: [
    /* @__PURE__ */ jsx69(
      TextField,
      {
        label: "Host",
        required: true,
        disabled: !!present,
        hint: "With its port, if that is not 443. Docker Hub is docker.io.",
        error: !present && taken.some(({ host }) => host === values.host.trim()) ? "This registry exists." : "",
        ...bind("host")
      }
    ),
    /* @__PURE__ */ jsx69(TextField, { label: "User", placeholder: "Anonymous", ...bind("user") }),
    values.user.trim() && /* @__PURE__ */ jsx69(
      TextField,
      {
        label: "Password or token",
        required: true,
        type: "password",
        autocomplete: "new-password",
        ...bind("password")
      }
    ),
    /* @__PURE__ */ jsx69(
      SelectField,
      {
        label: "Certificate",
        options: TRUST,
        hint: values.trust === "insecure" && "Others on the network can read the password and replace images.",
        ...bind("trust")
      }
    ),
    values.trust === "own" && /* @__PURE__ */ jsx69(TextField, { label: "CA in PEM format", required: true, rows: 4, mono: true, ...bind("ca") }),
    /* @__PURE__ */ jsx69(CheckField, { label: "Users who have only grants may pull from it", ...bind("shared") })
  ] }),
  valid: (values) => !!present || !taken.some(({ host }) => host === values.host.trim()),
  command: ({ host, user: user2, trust, ca, shared }) => {
    const command3 = clusterctl(
      ["container", "registry", "set", host.trim() || "HOST", option("--user", user2.trim())],
      [
        trust === "own" && ["--ca-file", "registry-ca.pem"],
        trust === "insecure" && "--insecure",
        shared && "--shared"
      ]
    );
    return trust === "own" ? `${withInput("cat > registry-ca.pem", ca)}
${command3}` : command3;
  },
  run: ({ host, user: user2, password, trust, ca, shared }) => api.put(url`/registries/${host.trim()}`, {
    user: user2.trim(),
    password: user2.trim() && password,
    insecure: trust === "insecure",
    ca_pem: trust === "own" ? ca : "",
    shared
  })
});
var remove3 = ({ host }) => action({
  label: "Delete",
  title: `Delete registry ${host}`,
  icon: Trash210,
  needs: "ContainerImages.DeleteRegistry",
  confirm: "Its password and settings are lost. Existing containers keep running.",
  command: () => clusterctl("container", "registry", "delete", host),
  run: () => api.delete(url`/registries/${host}`)
});
function Registries() {
  const resource = useResource("/registries", { everyMs: 3e4 });
  const all = resource.data?.registries ?? [];
  const columns5 = [
    { title: "Host", wrap: true, cell: (it) => /* @__PURE__ */ jsx69("span", { class: "name", children: it.host }) },
    { title: "User", cell: (it) => it.user || "Anonymous" },
    { title: "Certificate", wideOnly: true, cell: (it) => TRUST.find(({ value }) => value === trustOf(it))?.label },
    { title: "Shared", wideOnly: true, cell: (it) => it.shared ? "Yes" : "No" },
    actionColumn(
      (it) => it.host,
      (it) => [set(all, it), remove3(it)]
    )
  ];
  return /* @__PURE__ */ jsx69(
    Card,
    {
      title: "Registries",
      description: "How the nodes pull the OCI images of containers.",
      flush: true,
      actions: /* @__PURE__ */ jsx69(ActionBar, { actions: [set(all)] }),
      children: /* @__PURE__ */ jsx69(Loaded, { from: resource, children: ({ registries }) => /* @__PURE__ */ jsx69(
        Table,
        {
          label: "Registries",
          rows: registries,
          columns: columns5,
          rowKey: (it) => it.host,
          empty: /* @__PURE__ */ jsx69(Empty, { icon: ContainerIcon, title: "No registries", children: "Add a registry that needs a password or has its own CA." })
        }
      ) })
    }
  );
}

// src/screens/settings/updates.tsx
import { CircleArrowUp, RefreshCw as RefreshCw3, X as X4 } from "./lib-lucide-04e4c0bf.js";
import { useState as useState20 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment50, jsx as jsx70, jsxs as jsxs64 } from "./lib-preact-3d10af82.js";
var POLL_MS2 = 2e3;
var REBOOTS = [
  { value: "if-needed", label: "If needed" },
  { value: "always", label: "Always" },
  { value: "never", label: "Never, and do not drain" }
];
var rebootOption = (reboot) => reboot !== "if-needed" && ["--reboot", reboot];
var check2 = (done) => action({
  label: "Check for updates",
  submit: "Check",
  icon: RefreshCw3,
  needs: "Updates.Check",
  description: "Refreshes the package lists of all nodes. Nothing is installed.",
  initial: { reboot: "if-needed" },
  form: (form) => /* @__PURE__ */ jsx70(SelectField, { label: "Reboot", options: REBOOTS, ...form.bind("reboot") }),
  command: ({ reboot }) => clusterctl("cluster", "update", "--dry-run", rebootOption(reboot)),
  run: ({ reboot }) => api.post("/cluster/update/check", { reboot }),
  done: (plan, { reboot }) => done({ plan, reboot })
});
function start({ plan, reboot }, done) {
  const vms2 = plan.vms.map((it) => it.vm);
  const nodes = plan.nodes.filter((it) => it.included).map((it) => it.node);
  return action({
    label: "Update the nodes",
    submit: "Update",
    icon: CircleArrowUp,
    needs: "Updates.Start",
    when: nodes.length > 0 && plan.obstacles.length === 0,
    description: `Updates ${nodes.join(", ")}, one at a time, and halts at the first failure.`,
    initial: { stop: false },
    form: (form) => vms2.length > 0 && /* @__PURE__ */ jsx70(CheckField, { label: `Stop ${vms2.join(", ")}`, required: true, ...form.bind("stop") }),
    command: () => clusterctl("cluster", "update", "--no-refresh", rebootOption(reboot), vms2.length > 0 && "--stop-vms"),
    run: () => api.post("/cluster/update", { reboot, stop_vms: vms2 }),
    done
  });
}
var cancel = (done) => action({
  label: "Cancel the update",
  icon: X4,
  needs: "Updates.Cancel",
  description: "An installation or a reboot that has begun is completed. A drained node stays drained.",
  command: () => clusterctl("cluster", "update", "cancel"),
  run: () => api.post("/cluster/update/cancel"),
  done
});
function Packages({ node: { packages, error } }) {
  if (packages.length === 0) return /* @__PURE__ */ jsx70(Fragment50, { children: error ? "Unknown" : "None" });
  return /* @__PURE__ */ jsxs64("details", { children: [
    /* @__PURE__ */ jsxs64("summary", { children: [
      packages.length,
      " pending"
    ] }),
    packages.map(({ name, installed, available }) => /* @__PURE__ */ jsxs64("p", { class: "mono", children: [
      name,
      " ",
      installed || "(new)",
      " \u2192 ",
      available
    ] }, name))
  ] });
}
var PENDING = [
  { title: "Node", cell: (it) => /* @__PURE__ */ jsx70("span", { class: "name", children: it.node }) },
  { title: "Packages", cell: (it) => /* @__PURE__ */ jsx70(Packages, { node: it }) },
  { title: "Reboots", cell: (it) => it.reboots ? "Yes" : "No" },
  { title: "Needs a reboot for", wideOnly: true, cell: (it) => it.reboot_reason || "\u2013" }
];
var PROGRESS = [
  { title: "Node", cell: (it) => /* @__PURE__ */ jsx70("span", { class: "name", children: it.node }) },
  { title: "Step", cell: (it) => /* @__PURE__ */ jsx70(Status, { state: it.step }) },
  { title: "Drained", cell: (it) => it.drained ? "Yes" : "No" },
  { title: "Rebooted", wideOnly: true, cell: (it) => it.rebooted ? "Yes" : "No" }
];
function Findings2({ tone, title, lines }) {
  if (lines.length === 0) return null;
  return /* @__PURE__ */ jsx70(Notice, { tone, title, children: lines.map((line) => /* @__PURE__ */ jsx70("p", { children: /* @__PURE__ */ jsx70(Prose, { text: line }) }, line)) });
}
function Pending2({ onStart }) {
  const [checked, setChecked] = useState20();
  const plan = checked?.plan;
  const stops = (plan?.vms ?? []).map(
    ({ vm, node, effect: effect2, cause }) => effect2 === "stop" ? `${vm} is off while ${node} reboots: ${cause}` : `${vm} restarts on another node: ${cause}`
  );
  const actions2 = [check2(setChecked), ...checked ? [start(checked, onStart)] : []];
  return /* @__PURE__ */ jsxs64(Fragment50, { children: [
    /* @__PURE__ */ jsx70(Findings2, { tone: "danger", title: "The update cannot start", lines: plan?.obstacles ?? [] }),
    /* @__PURE__ */ jsx70(Findings2, { tone: "warn", title: "These VMs would stop", lines: stops }),
    /* @__PURE__ */ jsx70(Findings2, { tone: "warn", title: "Warnings", lines: plan?.warnings ?? [] }),
    /* @__PURE__ */ jsx70(Card, { title: "Pending updates", flush: true, actions: /* @__PURE__ */ jsx70(ActionBar, { actions: actions2 }), children: /* @__PURE__ */ jsx70(
      Table,
      {
        label: "Pending updates",
        rows: plan?.nodes ?? [],
        columns: PENDING,
        rowKey: (it) => it.node,
        empty: /* @__PURE__ */ jsx70(Empty, { icon: RefreshCw3, title: "Not checked yet" })
      }
    ) })
  ] });
}
function Updates() {
  const resource = useResource("/cluster/update", { everyMs: POLL_MS2 });
  return /* @__PURE__ */ jsx70(Loaded, { from: resource, children: (update2) => /* @__PURE__ */ jsxs64(Fragment50, { children: [
    update2.state !== "running" && /* @__PURE__ */ jsx70(Pending2, { onStart: resource.reload }, update2.started_unix_ms),
    update2.state !== "none" && /* @__PURE__ */ jsxs64(Fragment50, { children: [
      /* @__PURE__ */ jsxs64(Notice, { tone: toneOf(update2.state), title: `Update: ${update2.state}`, children: [
        /* @__PURE__ */ jsxs64("p", { children: [
          "Started ",
          /* @__PURE__ */ jsx70(Time, { unixMs: update2.started_unix_ms }),
          " by ",
          update2.user,
          ".",
          update2.waiting_for && ` Waiting for ${update2.waiting_for}.`
        ] }),
        update2.error && /* @__PURE__ */ jsx70(Prose, { text: capitalize(update2.error) })
      ] }),
      /* @__PURE__ */ jsx70(
        Card,
        {
          title: "Progress",
          flush: true,
          actions: /* @__PURE__ */ jsx70(ActionBar, { actions: update2.state === "running" ? [cancel(resource.reload)] : [] }),
          children: /* @__PURE__ */ jsx70(Table, { label: "Progress", rows: update2.nodes, columns: PROGRESS, rowKey: (it) => it.node })
        }
      )
    ] })
  ] }) });
}

// src/screens/settings/upgrade.tsx
import { CircleArrowUp as CircleArrowUp2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment51, jsx as jsx71, jsxs as jsxs65 } from "./lib-preact-3d10af82.js";
var COLUMNS11 = [
  { title: "Node", cell: (it) => /* @__PURE__ */ jsx71("span", { class: "name", children: it.name }) },
  { title: "State", cell: (it) => /* @__PURE__ */ jsx71(Status, { state: it.online ? "online" : "offline" }) },
  { title: "Version", cell: (it) => it.version || "Unknown" },
  { title: "Highest level", right: true, cell: (it) => it.max_level }
];
var finish = ({ level, max_level }) => action({
  label: "Finish the upgrade",
  icon: CircleArrowUp2,
  needs: "Upgrades.Finish",
  when: level < max_level,
  description: `Raises the feature level from ${level} to ${max_level}. Every node must be online and upgraded.`,
  confirm: "Afterwards, no node can go back to the previous release.",
  command: () => clusterctl("cluster", "upgrade", "finish"),
  run: () => api.post("/cluster/upgrade/finish")
});
var nextStep = ({ next_step: step }) => step.startsWith("none: ") ? capitalize(step.replace("none: ", "")) : `Next step: ${step}`;
function Upgrade() {
  const resource = useResource("/cluster/upgrade", { everyMs: 15e3 });
  return /* @__PURE__ */ jsx71(Loaded, { from: resource, children: (status2) => /* @__PURE__ */ jsxs65(Fragment51, { children: [
    /* @__PURE__ */ jsx71(
      Notice,
      {
        tone: status2.nodes.every((node) => node.max_level === status2.level) ? "ok" : "info",
        title: `The cluster is at feature level ${status2.level}`,
        children: /* @__PURE__ */ jsx71(Prose, { text: nextStep(status2) })
      }
    ),
    /* @__PURE__ */ jsx71(
      Card,
      {
        title: "Releases",
        description: "The tab Updates installs a new release on one node at a time.",
        flush: true,
        actions: /* @__PURE__ */ jsx71(ActionBar, { actions: [finish(status2)] }),
        children: /* @__PURE__ */ jsx71(Table, { label: "Releases", rows: status2.nodes, columns: COLUMNS11, rowKey: (it) => it.name })
      }
    )
  ] }) });
}

// src/screens/settings/page.tsx
import { Fragment as Fragment52, jsx as jsx72, jsxs as jsxs66 } from "./lib-preact-3d10af82.js";
var actions = () => [
  editDocument(CLUSTER, { needs: "admin", label: "Edit cluster.toml" }),
  action({
    label: "Set a secret",
    submit: "Save",
    icon: KeyRound2,
    needs: "Nodes.SetSecret",
    description: "Fence agents, pools, realms and notifications refer to a secret by name. It cannot be read back.",
    confirm: "If a secret has this name already, its value is replaced and lost.",
    initial: { name: "", value: "" },
    form: (form) => /* @__PURE__ */ jsxs66(Fragment52, { children: [
      /* @__PURE__ */ jsx72(NameField, { ...form.bind("name") }),
      /* @__PURE__ */ jsx72(TextField, { label: "Value", required: true, type: "password", autocomplete: "new-password", ...form.bind("value") })
    ] }),
    command: ({ name }) => clusterctl("node", "secret", "set", name || "NAME"),
    run: ({ name, value }) => storeSecret(name, value)
  }),
  action({
    label: "Verify the configuration",
    submit: "Verify",
    icon: GitCompare2,
    needs: "Membership.Verify",
    description: "Checks that all nodes have identical copies of the configuration.",
    command: () => clusterctl("cluster", "verify"),
    run: () => api.post("/cluster/verify"),
    result: ({ summary, members }) => /* @__PURE__ */ jsx72(Notice, { tone: members.every(({ outcome: outcome2 }) => outcome2 === "same") ? "ok" : "warn", title: capitalize(summary), children: members.map(({ node, outcome: outcome2, detail }) => /* @__PURE__ */ jsxs66("p", { children: [
      node,
      ": ",
      detail || outcome2
    ] }, node)) })
  }),
  action({
    label: "Delete a secret",
    submit: "Delete",
    icon: Trash211,
    needs: "Nodes.DeleteSecret",
    confirm: "Its value is lost for good.",
    initial: { name: "" },
    form: (form) => /* @__PURE__ */ jsx72(NameField, { ...form.bind("name") }),
    command: ({ name }) => clusterctl("node", "secret", "delete", name || "NAME"),
    run: ({ name }) => api.delete(url`/secrets/${name}`)
  })
];
function SettingsPage({ tab = "" }) {
  const tabs = [
    { id: "", label: "Cluster", View: General },
    ...can("Notifications.List") ? [{ id: "notifications", label: "Notifications", View: Notifications }] : [],
    ...can("ContainerImages.ListRegistries") ? [{ id: "registries", label: "Registries", View: Registries }] : [],
    { id: "certificates", label: "Certificates", View: Certificates },
    { id: "updates", label: "Updates", View: Updates },
    { id: "upgrade", label: "Upgrade", View: Upgrade }
  ].map((it) => ({ ...it, href: `/settings${it.id && `/${it.id}`}` }));
  const { id, View } = tabs.find((it) => it.id === tab) ?? { id: "", View: General };
  return /* @__PURE__ */ jsxs66(Fragment52, { children: [
    /* @__PURE__ */ jsx72(PageHeader, { title: "Settings", description: "For the whole cluster. Changes take effect at once.", children: /* @__PURE__ */ jsx72(ActionBar, { actions: actions() }) }),
    /* @__PURE__ */ jsx72(Tabs, { current: id, tabs }),
    /* @__PURE__ */ jsx72(View, {})
  ] });
}

// src/screens/storage/create.tsx
import { Plus as Plus10 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment53, jsx as jsx73, jsxs as jsxs67 } from "./lib-preact-3d10af82.js";
var required = (key2, label, placeholder) => ({
  key: key2,
  label,
  placeholder,
  required: true
});
var advanced = (key2, label, placeholder) => ({
  key: key2,
  label,
  placeholder,
  advanced: true
});
var KINDS6 = {
  replicated: {
    label: "Replicated",
    hint: "Two synchronous copies of each disk, on the nodes' own disks.",
    shared: true,
    settings: [
      advanced("path", "Directory", "/var/lib/holdfast/pools/NAME"),
      advanced("vg", "Volume group", "None: use files"),
      advanced("network", "Replication network", "Such as 10.0.1.0/24"),
      advanced("resync_rate", "Resync rate per second", "100MiB"),
      advanced("replace_after", "Replace a lost copy after", "10min"),
      advanced("verify_every", "Compare the copies every", "30d")
    ]
  },
  nfs: {
    label: "NFS",
    hint: "An NFS export that each node mounts automatically.",
    shared: true,
    settings: [
      required("server", "Server", "nas.example.com"),
      required("export", "Export", "/srv/vms"),
      advanced("nfs_version", "NFS version", "4.2"),
      advanced("path", "Mount point", "/mnt/holdfast/NAME")
    ]
  },
  smb: {
    label: "SMB",
    hint: "An SMB share that each node mounts automatically. Not for the disks of HA VMs.",
    shared: true,
    unfenced: true,
    settings: [
      required("server", "Server", "nas.example.com"),
      required("share", "Share", "vms"),
      required("user", "User", "holdfast"),
      advanced("domain", "Domain", "None"),
      advanced("subdir", "Directory in the share", "/"),
      advanced("path", "Mount point", "/mnt/holdfast/NAME")
    ]
  },
  cephfs: {
    label: "CephFS",
    hint: "A Ceph file system that each node mounts automatically. Not for the disks of HA VMs.",
    shared: true,
    unfenced: true,
    settings: [
      required("monitors", "Monitors", "mon1, mon2"),
      { key: "user", label: "Ceph user", placeholder: "admin" },
      advanced("fs_name", "File system", "Ceph's default"),
      advanced("subdir", "Directory in the file system", "/"),
      advanced("path", "Mount point", "/mnt/holdfast/NAME")
    ]
  },
  "shared-dir": {
    label: "Shared directory",
    hint: "A directory that you have mounted on all nodes.",
    shared: true,
    settings: [required("path", "Directory", "/mnt/nas/holdfast")]
  },
  rbd: {
    label: "Ceph RBD",
    hint: "A pool of an existing Ceph cluster.",
    shared: true,
    settings: [
      required("monitors", "Monitors", "mon1, mon2"),
      required("ceph_pool", "Ceph pool", "vms"),
      { key: "user", label: "Ceph user", placeholder: "admin" }
    ]
  },
  lvm: {
    label: "LVM on a shared LUN",
    hint: "A volume group on an iSCSI or Fibre Channel LUN that all nodes reach.",
    shared: true,
    settings: [required("vg", "Volume group", "san")]
  },
  "local-dir": {
    label: "Local directory",
    hint: "A separate directory on each node. Its VMs cannot be highly available.",
    shared: false,
    settings: [required("path", "Directory", "/srv/holdfast")]
  },
  "lvm-thin": {
    label: "LVM thin",
    hint: "A thin pool on each node. Its VMs cannot be highly available.",
    shared: false,
    settings: [required("vg", "Volume group", "local"), required("thin_pool", "Thin pool", "data")]
  },
  zfs: {
    label: "ZFS",
    hint: "A new dataset in a zpool of each node. Its VMs cannot be highly available.",
    shared: false,
    settings: [required("dataset", "Dataset", "tank/holdfast")]
  }
};
var ISCSI = [
  required("portal", "Portal", "192.0.2.9"),
  required("target", "Target", "iqn.2026-01.com.example:vms"),
  { ...required("lun", "LUN", "1"), pattern: "\\d+" },
  { key: "user", label: "CHAP user", placeholder: "None" }
];
var LIMIT2 = { ...advanced("overcommit_limit", "Overcommit limit, % of capacity", "None"), pattern: "\\d+" };
var DEVICE = [required("device", "Device", "/dev/disk/by-id/\u2026")];
var SECRETS = {
  rbd: { label: "Ceph key", flag: "--key-file" },
  cephfs: { label: "Ceph key", flag: "--key-file" },
  zfs: { label: "Encryption passphrase", flag: "--key-file" },
  smb: { label: "Password", flag: "--password-file" },
  lvm: { label: "CHAP password", flag: "--password-file" }
};
var settingsOf = ({ kind, iscsi }) => [
  ...KINDS6[kind]?.settings ?? [],
  ...kind === "lvm" ? iscsi ? ISCSI : DEVICE : [],
  LIMIT2
];
var isDirectory = ({ kind }) => kind.endsWith("-dir");
var secretOf = ({ kind, iscsi }) => kind === "lvm" && !iscsi ? void 0 : SECRETS[kind];
var secretOptions = (values) => {
  const secret = secretOf(values);
  return !!secret && !!values.secret && [secret.flag, "-"];
};
var takesDisks = ({ kind }) => kind === "replicated" || kind === "lvm-thin" || kind === "zfs";
var diskIds = (values) => takesDisks(values) ? values.disks.map((disk) => disk.slice(0, disk.lastIndexOf(" ("))) : [];
var given = (values) => settingsOf(values).flatMap(({ key: key2 }) => {
  const text2 = values.texts[key2]?.trim();
  return text2 ? [[key2, key2 === "monitors" ? listOf(text2).join(",") : text2]] : [];
});
function PoolFields({ form }) {
  const { values } = form;
  const taken = usePools().data?.pools.map((pool) => pool.name);
  const nodes = useNodes().data?.nodes.map((node) => node.name) ?? [];
  const listed2 = useResource(takesDisks(values) && "/node-disks").data?.disks ?? [];
  const disks = listed2.filter(isUnused).map((disk) => `${disk.id} (${disk.node}, ${bytes(disk.size_bytes)})`);
  const hasDisks = diskIds(values).length > 0;
  const fields = (wanted) => settingsOf(values).filter((setting) => !!setting.advanced === wanted).map(({ key: key2, ...setting }) => /* @__PURE__ */ jsx73(
    TextField,
    {
      ...setting,
      required: setting.required && !hasDisks,
      value: values.texts[key2] ?? "",
      onChange: (text2) => form.set({ texts: { ...values.texts, [key2]: text2 } })
    },
    key2
  ));
  const replicated = values.kind === "replicated";
  const secret = secretOf(values);
  return /* @__PURE__ */ jsxs67(Fragment53, { children: [
    /* @__PURE__ */ jsx73(NameField, { taken, ...form.bind("name") }),
    /* @__PURE__ */ jsx73(
      SelectField,
      {
        label: "Type",
        hint: KINDS6[values.kind]?.hint,
        options: Object.entries(KINDS6).map(([value, kind]) => ({ value, label: kind?.label ?? value })),
        ...form.bind("kind")
      }
    ),
    values.kind === "lvm" && /* @__PURE__ */ jsx73(
      Segmented,
      {
        label: "Connection",
        options: ["iSCSI", "Connected device"],
        value: values.iscsi ? "iSCSI" : "Connected device",
        onChange: (how) => form.set({ iscsi: how === "iSCSI" })
      }
    ),
    replicated ? /* @__PURE__ */ jsx73(
      PickField,
      {
        label: "Nodes that keep copies",
        hint: "Choose none to use all nodes.",
        options: nodes,
        ...form.bind("nodes")
      }
    ) : /* @__PURE__ */ jsxs67("div", { class: "grid pairs", children: [
      fields(false),
      secret && /* @__PURE__ */ jsx73(
        TextField,
        {
          label: secret.label,
          required: values.kind === "smb",
          type: "password",
          autocomplete: "new-password",
          ...form.bind("secret")
        }
      )
    ] }),
    (disks.length > 0 || hasDisks) && /* @__PURE__ */ jsx73(
      PickField,
      {
        label: "Empty disks",
        hint: "Choose one for each node to create the volume group or zpool on it, or none.",
        options: disks,
        ...form.bind("disks")
      }
    ),
    isDirectory(values) && /* @__PURE__ */ jsx73(CheckField, { label: "Create the directory if it is missing", ...form.bind("create") }),
    fields(true).length > 0 && /* @__PURE__ */ jsxs67(Advanced, { children: [
      /* @__PURE__ */ jsx73("div", { class: "grid pairs", children: fields(true) }),
      replicated && /* @__PURE__ */ jsx73(
        CheckField,
        {
          label: "Encrypt the replication",
          hint: "Without it, anyone on the network can read and alter the traffic.",
          ...form.bind("encrypt")
        }
      ),
      replicated && /* @__PURE__ */ jsx73(
        CheckField,
        {
          label: "Thin disks",
          hint: "For instant snapshots and linked clones. Needs feature level 2.",
          ...form.bind("thin")
        }
      )
    ] })
  ] });
}
var createPool = ({ preset, stay } = {}) => action({
  label: "Create pool",
  icon: Plus10,
  needs: "Storage.CreatePool",
  initial: {
    name: "",
    kind: "replicated",
    texts: {},
    iscsi: true,
    secret: "",
    nodes: [],
    disks: [],
    encrypt: true,
    thin: true,
    create: false,
    ...preset
  },
  form: (form) => /* @__PURE__ */ jsx73(PoolFields, { form }),
  command: (values) => clusterctl(
    ["storage", "create", values.name || "NAME", "--kind", values.kind],
    given(values).map(([key2, text2]) => option(`--${key2.replaceAll("_", "-")}`, text2)),
    option("--disk", diskIds(values).join(",")),
    isDirectory(values) && values.create && "--create",
    values.kind === "replicated" && [option("--nodes", values.nodes.join(",")), !values.encrypt && "--no-encrypt"],
    values.kind === "replicated" && !values.thin && "--no-thin",
    secretOptions(values)
  ),
  run: (values) => {
    const typed = (key2, text2) => key2 === "monitors" ? listOf(text2) : key2 === "lun" || key2 === LIMIT2.key ? Number(text2) : text2;
    const pool = {
      name: values.name,
      kind: values.kind,
      ...Object.fromEntries(given(values).map(([key2, text2]) => [key2, typed(key2, text2)])),
      ...values.kind === "replicated" && { nodes: values.nodes, encrypt: values.encrypt ? void 0 : false },
      ...values.kind === "replicated" && !values.thin && { thin: false },
      ...secretOf(values) && { secret_value: toBase64(values.secret) }
    };
    const disks = diskIds(values);
    if (disks.length > 0) return api.post("/node-disks/create-pool", { pool, disks });
    return api.post("/pools", { pool, create_folder: isDirectory(values) && values.create });
  },
  done: ({ name }) => {
    if (!stay) navigate(url`/storage/${name}`);
  }
});

// src/screens/storage/import.tsx
import { signal as signal9 } from "./lib-preact-3d10af82.js";
import { CloudDownload, Upload } from "./lib-lucide-04e4c0bf.js";

// src/api/transfer.ts
var PIECE_BYTES = 512 * 1024;
var BUFFERED_BYTES = 8 * PIECE_BYTES;
function transfer(path, header, options3 = {}) {
  return new Promise((resolve2, reject) => {
    const socket = openSocket(path);
    const fail = (error) => {
      reject(error);
      socket.close();
    };
    const sendPiece = (piece) => socket.send(JSON.stringify({ piece }));
    let requests = 0;
    const sendFile = async (name) => {
      const request2 = ++requests;
      const wanted = () => request2 === requests && socket.readyState === WebSocket.OPEN;
      const file = options3.file?.(name);
      sendPiece(file ? { begin: { size_bytes: file.size } } : { missing: "it is not among the chosen files" });
      if (!file) return;
      for (let at = 0; at < file.size; at += PIECE_BYTES) {
        const data = await file.slice(at, at + PIECE_BYTES).arrayBuffer();
        while (wanted() && socket.bufferedAmount > BUFFERED_BYTES) await new Promise((done) => setTimeout(done, 10));
        if (!wanted()) return;
        socket.send(data);
      }
      sendPiece({ end: {} });
    };
    options3.signal?.addEventListener("abort", () => fail(new ApiError(0, "cancelled", "The import was cancelled.")));
    socket.onopen = () => socket.send(JSON.stringify({ header }));
    socket.onclose = ({ reason }) => reject(new ApiError(0, "offline", reason || "The connection to the node was lost."));
    socket.onmessage = ({ data }) => {
      const message = JSON.parse(data);
      if (message.problem) fail(ApiError.from(message.problem));
      else if (!message.event) resolve2(message);
      else if (message.event.wanted !== void 0) sendFile(message.event.wanted).catch(fail);
      else if (message.event.progress) options3.onProgress?.(message.event.progress);
    };
  });
}

// src/screens/storage/import.tsx
import { Fragment as Fragment54, jsx as jsx74, jsxs as jsxs68 } from "./lib-preact-3d10af82.js";
var IMAGE_KINDS = {
  disk: "Raw disk",
  qcow2: "qcow2 disk",
  iso: "ISO",
  kernel: "Kernel",
  initrd: "Initrd",
  firmware: "Firmware"
};
function ImportFields({ form, progress }) {
  const { source } = form.values;
  const pools = usePools().data?.pools ?? [];
  const catalogue = useResource(source !== "File" && "/catalogue").data?.images ?? [];
  const now2 = progress.value;
  return /* @__PURE__ */ jsxs68(Fragment54, { children: [
    source !== "File" && /* @__PURE__ */ jsx74(Segmented, { label: "Source", options: ["Catalogue", "URL"], ...form.bind("source") }),
    source === "File" && /* @__PURE__ */ jsx74(Field, { label: "File", required: true, hint: "A disk image or an ISO, also compressed. Disks are converted to raw.", children: (control) => /* @__PURE__ */ jsx74(
      "input",
      {
        ...control,
        class: "input",
        type: "file",
        onChange: (event) => form.set({ file: event.currentTarget.files?.[0] })
      }
    ) }),
    source === "Catalogue" && /* @__PURE__ */ jsx74(
      SelectField,
      {
        label: "Cloud image",
        required: true,
        hint: catalogue.find((image) => image.name === form.values.listed)?.url,
        options: [
          { value: "", label: "Choose an image", disabled: true },
          ...catalogue.map(({ name, description }) => ({ value: name, label: description || name }))
        ],
        ...form.bind("listed")
      }
    ),
    source === "URL" && /* @__PURE__ */ jsx74(
      TextField,
      {
        label: "URL",
        type: "url",
        required: true,
        placeholder: "https://example.org/disk.qcow2",
        hint: "The node downloads it.",
        ...form.bind("url")
      }
    ),
    /* @__PURE__ */ jsxs68("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx74(
        SelectField,
        {
          label: "Pool",
          required: true,
          options: [{ value: "", label: "Choose a pool", disabled: true }, ...pools.map((pool) => pool.name)],
          ...form.bind("pool")
        }
      ),
      /* @__PURE__ */ jsx74(TextField, { label: "Name", placeholder: "As the source", ...form.bind("name") })
    ] }),
    /* @__PURE__ */ jsxs68(Advanced, { children: [
      /* @__PURE__ */ jsx74(
        SelectField,
        {
          label: "Type",
          options: [
            { value: "", label: "Detect" },
            ...Object.entries(IMAGE_KINDS).map(([value, label = value]) => ({ value, label }))
          ],
          ...form.bind("kind")
        }
      ),
      /* @__PURE__ */ jsx74(
        TextField,
        {
          label: "Expected SHA-256",
          mono: true,
          hint: "Of the source, before it is unpacked.",
          ...form.bind("sha256")
        }
      )
    ] }),
    now2 && /* @__PURE__ */ jsxs68("div", { class: "field", children: [
      /* @__PURE__ */ jsxs68("span", { class: "hint", children: [
        capitalize(now2.step),
        ": ",
        bytes(now2.done_bytes),
        !!now2.total_bytes && ` of ${bytes(now2.total_bytes)}`,
        ". Closing this dialog cancels the import."
      ] }),
      /* @__PURE__ */ jsx74(Progress, { label: "Import", done: now2.done_bytes, total: now2.total_bytes ?? 0 })
    ] })
  ] });
}
var sourceOf = ({ source, file, listed: listed2, url: url2 }) => ({ File: file?.name ?? "", Catalogue: listed2, URL: url2.trim() })[source];
function importImage(upload, pool) {
  const progress = signal9();
  return action({
    label: upload ? "Upload image" : "Download from the web",
    submit: upload ? "Upload" : "Download",
    icon: upload ? Upload : CloudDownload,
    needs: "Imports.ImportImage",
    initial: { source: upload ? "File" : "Catalogue", listed: "", url: "", pool, name: "", kind: "", sha256: "" },
    form: (form) => /* @__PURE__ */ jsx74(ImportFields, { form, progress }),
    command: (values) => clusterctl(
      ["image", "import", sourceOf(values).replace(/^-/, "./-") || values.source.toUpperCase()],
      ["--pool", values.pool || "POOL", option("--name", values.name), option("--kind", values.kind)],
      option("--sha256", values.sha256.trim())
    ),
    run: (values, signal12) => {
      const { pool: pool2, name, kind, file } = values;
      const header = { pool: pool2, name, kind, sha256: values.sha256.trim(), [upload ? "file" : "url"]: sourceOf(values) };
      progress.value = { step: "starting", file: "", done_bytes: 0 };
      return transfer("/imports/image", header, {
        file: (wanted) => wanted === file?.name ? file : void 0,
        onProgress: (update2) => progress.value = update2,
        signal: signal12
      }).finally(() => progress.value = void 0);
    }
  });
}
var importActions = (pool = "") => [importImage(true, pool), importImage(false, pool)];

// src/screens/storage/pools.tsx
import { HardDrive as HardDrive2, Layers, Trash2 as Trash213 } from "./lib-lucide-04e4c0bf.js";

// src/screens/storage/images.tsx
import { Disc3, Trash2 as Trash212 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx75 } from "./lib-preact-3d10af82.js";
var deleteImage = ({ pool, name }) => action({
  label: "Delete",
  title: `Delete ${pool}/${name}`,
  icon: Trash212,
  needs: "Storage.DeleteImage",
  description: "An image that a VM uses cannot be deleted.",
  confirm: "The file and its data are deleted permanently.",
  confirmName: name,
  command: () => clusterctl("image", "delete", `${pool}/${name}`),
  run: () => api.delete(url`/pools/${pool}/images/${name}`)
});
var kindOf = (image) => IMAGE_KINDS[image.kind] ?? "Unknown";
var COLUMNS12 = [
  { title: "Name", sort: (image) => image.name, cell: (image) => /* @__PURE__ */ jsx75("span", { class: "name", children: image.name }) },
  { title: "Type", wideOnly: true, sort: kindOf, cell: kindOf },
  {
    title: "SHA-256",
    wideOnly: true,
    cell: ({ sha256 }) => /* @__PURE__ */ jsx75("span", { class: "mono muted", title: sha256, children: sha256.slice(0, 16) || "\u2013" })
  },
  {
    title: "Size",
    right: true,
    width: "100px",
    sort: (image) => image.size_bytes,
    cell: (image) => bytes(image.size_bytes)
  },
  actionColumn(
    (image) => image.name,
    (image) => [deleteImage(image)]
  )
];
function Images({ pool }) {
  const resource = useResource(url`/images?pool=${pool}`, { everyMs: 3e4 });
  const text2 = query("q").trim().toLowerCase();
  return /* @__PURE__ */ jsx75(
    Card,
    {
      title: "Images and disks",
      flush: true,
      actions: /* @__PURE__ */ jsx75(SearchBox, { label: "Filter images", value: query("q"), onChange: (to) => setQuery("q", to) }),
      children: /* @__PURE__ */ jsx75(Loaded, { from: resource, children: ({ images }) => /* @__PURE__ */ jsx75(
        Table,
        {
          label: "Images",
          rows: images.filter((image) => `${image.name} ${kindOf(image)}`.toLowerCase().includes(text2)),
          columns: COLUMNS12,
          rowKey: (image) => image.name,
          sortBy: "Name",
          empty: images.length > 0 ? /* @__PURE__ */ jsx75(Empty, { icon: Disc3, title: "No image matches" }) : /* @__PURE__ */ jsx75(
            Empty,
            {
              icon: Disc3,
              title: "This pool is empty",
              action: importActions(pool).slice(1).map((download2) => /* @__PURE__ */ jsx75(ActionButton, { action: { ...download2, label: "Browse the catalogue" } })),
              children: "Cloud images, ISOs and the disks of VMs appear here."
            }
          )
        }
      ) })
    }
  );
}

// src/screens/storage/pools.tsx
import { Fragment as Fragment55, jsx as jsx76, jsxs as jsxs69 } from "./lib-preact-3d10af82.js";
var editPools = () => editDocument("storage.toml", { needs: "admin" });
var limitPool = ({ name, settings }) => limitToGrants("pools", name, listOf(settings.grant_tags ?? ""));
var deletePool = (name) => action({
  label: "Delete pool",
  title: `Delete pool ${name}`,
  icon: Trash213,
  needs: "Storage.DeletePool",
  description: "A pool that a VM uses cannot be deleted, and a replicated pool must be empty.",
  confirm: "The cluster stops using the pool. Its files stay where they are.",
  command: () => clusterctl("storage", "delete", name),
  run: () => api.delete(url`/pools/${name}`),
  done: () => navigate("/storage", { replace: true })
});
var convertPool = ({ name, kind, settings, disks }) => action({
  label: "Convert to thin",
  title: `Convert pool ${name} to thin disks`,
  icon: Layers,
  needs: "Volumes.ConvertPool",
  when: kind === "replicated" && (settings.thin !== "true" || disks.some((disk) => !disk.thin)),
  description: "Thin disks have instant snapshots and linked clones. The VMs keep running.",
  confirm: "Each disk is copied, so its nodes need room for its data a second time.",
  follow: true,
  command: () => clusterctl("storage", "convert", name),
  run: () => api.post(url`/pools/${name}/convert`, {})
});
function SpaceWarnings({ of }) {
  const warnings = [...new Set(of.flatMap((it) => it.space_warnings))];
  if (warnings.length === 0) return null;
  return /* @__PURE__ */ jsx76(Notice, { tone: warnings.some(saysFull) ? "danger" : "warn", children: warnings.map((warning) => /* @__PURE__ */ jsx76("p", { children: /* @__PURE__ */ jsx76(Prose, { text: capitalize(warning) }) }, warning)) });
}
function Space({ label, of }) {
  const { capacity_bytes: capacity, free_bytes: free = 0, promised_bytes: promised } = of;
  if (!capacity) return /* @__PURE__ */ jsx76(Fragment55, { children: "\u2013" });
  const used = capacity - free;
  return /* @__PURE__ */ jsxs69(Fragment55, { children: [
    /* @__PURE__ */ jsx76(Meter, { label, value: used, max: capacity, text: `${bytes(used)} of ${bytes(capacity)}` }),
    /* @__PURE__ */ jsxs69("div", { class: "hint", children: [
      promised !== void 0 && `${bytes(promised)} promised (${percent(promised, capacity)})`,
      of.metadata_used_percent !== void 0 && ` \xB7 metadata ${of.metadata_used_percent}% used`
    ] })
  ] });
}
function disksIn(state, disks) {
  const count = disks.filter((disk) => disk.state === state).length;
  return count > 0 && /* @__PURE__ */ jsx76(Status, { state, label: `${plural(count, "disk")} ${state}` });
}
function Availability(props) {
  const { of, disks = [], fullOnANode } = props;
  const { unavailable, capacity_bytes: capacity = 0, free_bytes: free = 0 } = of;
  if (unavailable) {
    return /* @__PURE__ */ jsx76("span", { title: unavailable, children: /* @__PURE__ */ jsx76(Status, { state: "unavailable" }) });
  }
  const fullHere = 100 * free < (100 - FULL_PERCENT) * capacity;
  const label = fullHere ? "Full" : "Full on a node";
  const full = (fullHere || fullOnANode) && /* @__PURE__ */ jsx76(Status, { state: "full", tone: "danger", label });
  return disksIn("unavailable", disks) || full || disksIn("degraded", disks) || /* @__PURE__ */ jsx76(Status, { state: "available" });
}
function PoolState({ pool }) {
  const listed2 = useResource(pool.kind === "replicated" && "/disks", { everyMs: 15e3 });
  const findings2 = useHa().data?.findings ?? [];
  const full = findings2.some((it) => it.kind === "pool-full" && it.subject === pool.name && saysFull(it.text));
  if (pool.kind === "replicated" && !listed2.data && !listed2.error) return /* @__PURE__ */ jsx76(Fragment55, { children: "\u2013" });
  const disks = listed2.data?.disks.filter(({ image }) => image.startsWith(`${pool.name}/`));
  return /* @__PURE__ */ jsx76(Availability, { of: pool, disks, fullOnANode: full });
}
function locationOf(pool) {
  if (pool.share) return `//${pool.server}/${pool.share}${pool.subdir}`;
  if (pool.kind === "cephfs") return `${pool.fs_name || "CephFS"}${pool.subdir}`;
  if (pool.server) return `${pool.server}:${pool.export}`;
  return pool.ceph_pool || pool.dataset || [pool.vg, pool.thin_pool].filter(Boolean).join("/") || pool.path;
}
function haOf({ kind }) {
  if (KINDS6[kind]?.unfenced) return "Only for CD images and other read-only files";
  return KINDS6[kind]?.shared ? "Possible" : "Not possible";
}
var kindOf2 = ({ kind }) => KINDS6[kind]?.label ?? kind;
var POOLS = [
  {
    title: "Pool",
    sort: (pool) => pool.name,
    cell: ({ name }) => /* @__PURE__ */ jsx76("a", { class: "name", href: url`/storage/${name}`, children: name })
  },
  { title: "State", cell: (pool) => /* @__PURE__ */ jsx76(PoolState, { pool }) },
  { title: "Type", wideOnly: true, sort: kindOf2, cell: kindOf2 },
  { title: "Location", wideOnly: true, wrap: true, cell: (pool) => /* @__PURE__ */ jsx76("span", { class: "mono", children: locationOf(pool) }) },
  { title: "Used", wideOnly: true, width: "28%", cell: (pool) => /* @__PURE__ */ jsx76(Space, { label: `Use of ${pool.name}`, of: pool }) },
  {
    title: "Free",
    right: true,
    sort: (pool) => pool.free_bytes ?? -1,
    cell: ({ free_bytes: free }) => free === void 0 ? "\u2013" : bytes(free)
  },
  actionColumn(
    (pool) => pool.name,
    (pool) => [...importActions(pool.name), deletePool(pool.name)]
  )
];
function PoolList() {
  const resource = usePools();
  const [only, second] = resource.data?.pools ?? [];
  return /* @__PURE__ */ jsxs69(Fragment55, { children: [
    /* @__PURE__ */ jsx76(
      PageHeader,
      {
        title: "Storage",
        description: `Pools hold disks, cloud images and ISOs. The figures are those that ${session.value?.node ?? "this node"} sees.`,
        children: /* @__PURE__ */ jsx76(
          ActionBar,
          {
            primary: true,
            buttons: only ? 3 : 1,
            actions: [createPool(), ...only ? importActions(second ? "" : only.name) : [], editPools()]
          }
        )
      }
    ),
    resource.data?.pools.map((pool) => /* @__PURE__ */ jsx76(SpaceWarnings, { of: [pool] }, pool.name)),
    /* @__PURE__ */ jsx76(Card, { flush: true, children: /* @__PURE__ */ jsx76(Loaded, { from: resource, children: ({ pools }) => /* @__PURE__ */ jsx76(
      Table,
      {
        label: "Pools",
        rows: pools,
        columns: POOLS,
        rowKey: (pool) => pool.name,
        href: (pool) => url`/storage/${pool.name}`,
        sortBy: "Pool",
        empty: /* @__PURE__ */ jsx76(Empty, { icon: HardDrive2, title: "No pools yet", children: "VMs need a pool for their disks. A replicated pool needs only the nodes' own disks." })
      }
    ) }) })
  ] });
}
var NODES2 = [
  {
    title: "Node",
    cell: ({ node }) => /* @__PURE__ */ jsx76("a", { class: "name", href: url`/nodes/${node}`, children: node })
  },
  { title: "State", cell: (node) => /* @__PURE__ */ jsx76(Availability, { of: node }) },
  {
    title: "Used",
    wrap: true,
    width: "60%",
    cell: (node) => node.unavailable ? /* @__PURE__ */ jsx76(Prose, { text: capitalize(node.unavailable) }) : /* @__PURE__ */ jsx76(Space, { label: `Use on ${node.node}`, of: node })
  }
];
function PoolPage({ name }) {
  const resource = useResource(url`/pools/${name}`, { everyMs: 1e4 });
  const pool = resource.data;
  return /* @__PURE__ */ jsxs69(Fragment55, { children: [
    /* @__PURE__ */ jsx76(
      PageHeader,
      {
        title: name,
        back: { label: "Storage", href: "/storage" },
        badges: pool && /* @__PURE__ */ jsxs69(Fragment55, { children: [
          disksIn("unavailable", pool.disks) || disksIn("degraded", pool.disks),
          /* @__PURE__ */ jsx76(Badge, { children: kindOf2(pool) })
        ] }),
        description: pool && KINDS6[pool.kind]?.hint,
        children: pool && /* @__PURE__ */ jsx76(
          ActionBar,
          {
            primary: true,
            actions: [...importActions(name), editPools(), convertPool(pool), limitPool(pool), deletePool(name)]
          }
        )
      }
    ),
    /* @__PURE__ */ jsx76(Loaded, { from: resource, children: (pool2) => /* @__PURE__ */ jsxs69(Fragment55, { children: [
      /* @__PURE__ */ jsx76(SpaceWarnings, { of: pool2.nodes }),
      /* @__PURE__ */ jsxs69("div", { class: "split", children: [
        /* @__PURE__ */ jsx76(Card, { title: "Nodes", flush: true, children: /* @__PURE__ */ jsx76(Table, { label: "Nodes", rows: pool2.nodes, columns: NODES2, rowKey: ({ node }) => node }) }),
        /* @__PURE__ */ jsx76(Card, { title: "Settings", children: /* @__PURE__ */ jsx76(
          Facts,
          {
            items: [
              ["Type", kindOf2(pool2)],
              ["HA VMs", haOf(pool2)],
              ...Object.entries(pool2.settings).filter(([key2]) => key2 !== "kind").map(([key2, value]) => [capitalize(key2.replaceAll("_", " ")), value])
            ]
          }
        ) })
      ] }),
      pool2.disks.length > 0 && /* @__PURE__ */ jsx76(Copies, { pool: pool2 }),
      /* @__PURE__ */ jsx76(Images, { pool: name })
    ] }) })
  ] });
}

// src/screens/overview/capacity.tsx
import { Cpu as Cpu2, HardDrive as HardDrive3, MemoryStick as MemoryStick2, Monitor as Monitor3 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment56, jsx as jsx77, jsxs as jsxs70 } from "./lib-preact-3d10af82.js";
function VmCount({ vms: vms2 }) {
  const machines = useMarkedVms(vms2)?.filter((vm) => !vm.template) ?? [];
  const running = machines.filter((vm) => !vm.unconfirmed && (vm.phase === "started" || vm.phase === "migrating"));
  const stopped = machines.filter((vm) => vm.phase === "stopped");
  return /* @__PURE__ */ jsx77(
    Stat,
    {
      label: "Running VMs",
      icon: Monitor3,
      href: "/vms",
      value: vms2 ? running.length.toLocaleString("en") : "\u2013",
      unit: vms2 && `of ${machines.length.toLocaleString("en")}`,
      children: vms2 && /* @__PURE__ */ jsxs70("p", { class: "hint", children: [
        machines.filter((vm) => vm.ha).length,
        " with HA \xB7 ",
        stopped.length,
        " stopped"
      ] })
    }
  );
}
function Share(props) {
  const { used, total, format } = props;
  return /* @__PURE__ */ jsx77(
    Stat,
    {
      ...props,
      value: total === 0 && used === 0 ? "\u2013" : format(used),
      unit: total === void 0 ? "no limit" : total > 0 ? `of ${format(total)}` : "",
      children: !!total && /* @__PURE__ */ jsx77(Meter, { label: props.label, value: used, max: total })
    }
  );
}
function distinctSpaces(pools) {
  const smallestFirst = pools.toSorted((a, b) => (a.capacity_bytes ?? 0) - (b.capacity_bytes ?? 0));
  return [...new Map(smallestFirst.map((pool) => [pool.filesystem_id ?? pool.name, pool])).values()];
}
function ClusterCapacity({ nodes, pools }) {
  const reporting = nodes.filter((node) => node.usage);
  const cpus = sum(reporting, (node) => node.cpus);
  const busy = sum(reporting, (node) => node.usage?.cpu_milli ?? 0) / 1e3;
  const distinct = distinctSpaces(pools);
  const space = sum(distinct, (pool) => pool.capacity_bytes ?? 0);
  return /* @__PURE__ */ jsxs70(Fragment56, { children: [
    /* @__PURE__ */ jsx77(
      Stat,
      {
        label: "CPU",
        icon: Cpu2,
        href: "/nodes",
        value: cpus ? percent(busy, cpus) : "\u2013",
        unit: cpus ? `of ${plural(cpus, "CPU")}` : "",
        children: cpus > 0 && /* @__PURE__ */ jsx77(Meter, { label: "CPU", value: busy, max: cpus, text: "" })
      }
    ),
    /* @__PURE__ */ jsx77(
      Share,
      {
        label: "Memory",
        icon: MemoryStick2,
        href: "/nodes",
        format: bytes,
        used: sum(reporting, (node) => node.usage?.memory_used_bytes ?? 0),
        total: sum(reporting, totalMemory)
      }
    ),
    /* @__PURE__ */ jsx77(
      Share,
      {
        label: "Storage",
        icon: HardDrive3,
        href: "/storage",
        format: bytes,
        used: space - sum(distinct, (pool) => pool.free_bytes ?? 0),
        total: space
      }
    )
  ] });
}
function QuotaUse({ quota, used }) {
  return /* @__PURE__ */ jsxs70(Fragment56, { children: [
    /* @__PURE__ */ jsx77(Share, { label: "vCPU quota", icon: Cpu2, format: String, used: used?.cpus ?? 0, total: quota.cpus }),
    /* @__PURE__ */ jsx77(
      Share,
      {
        label: "Memory quota",
        icon: MemoryStick2,
        format: bytes,
        used: used?.memory_bytes ?? 0,
        total: quota.memory_bytes
      }
    ),
    /* @__PURE__ */ jsx77(Share, { label: "Disk quota", icon: HardDrive3, format: bytes, used: used?.disk_bytes ?? 0, total: quota.disk_bytes })
  ] });
}
var COLUMNS13 = [
  {
    title: "Node",
    cell: (node) => /* @__PURE__ */ jsxs70("span", { class: "row", children: [
      /* @__PURE__ */ jsx77("a", { class: "name", href: url`/nodes/${node.name}`, children: node.name }),
      /* @__PURE__ */ jsx77(LeaderBadge, { node })
    ] })
  },
  { title: "State", cell: (node) => /* @__PURE__ */ jsx77(NodeState, { node }) },
  {
    title: "CPU",
    width: "24%",
    wideOnly: true,
    cell: ({ name, usage, cpus }) => usage ? /* @__PURE__ */ jsx77(Meter, { label: `CPU of ${name}`, value: usage.cpu_milli, max: 1e3 * cpus }) : "\u2013"
  },
  {
    title: "Memory",
    width: "24%",
    wideOnly: true,
    cell: (node) => node.usage ? /* @__PURE__ */ jsx77(Meter, { label: `Memory of ${node.name}`, value: node.usage.memory_used_bytes, max: totalMemory(node) }) : "\u2013"
  },
  { title: "VMs", right: true, cell: (node) => node.vms.length }
];
function NodeTable({ nodes }) {
  return /* @__PURE__ */ jsx77(
    Table,
    {
      label: "Nodes",
      rows: nodes,
      columns: COLUMNS13,
      rowKey: (node) => node.name,
      href: (node) => url`/nodes/${node.name}`
    }
  );
}

// src/screens/users/credentials.tsx
import { KeyRound as KeyRound4, ShieldCheck as ShieldCheck5, ShieldOff as ShieldOff4 } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect17, useState as useState21 } from "./lib-preact-3d10af82.js";

// src/screens/users/tokens.tsx
import { KeyRound as KeyRound3, Plus as Plus11, Trash2 as Trash214 } from "./lib-lucide-04e4c0bf.js";

// src/screens/users/rights.tsx
import { Fragment as Fragment57, jsx as jsx78, jsxs as jsxs71 } from "./lib-preact-3d10af82.js";
var GIB = 2 ** 30;
var useGroups = () => useResource(can("Users.ListGroups") && "/groups");
var rightsOf = (settings) => ({
  role: settings?.role ?? "",
  grants: settings?.grants.map(({ role, vm, tag }) => ({ role, on: vm ? "vm" : "tag", name: vm || tag })) ?? [],
  cpus: settings?.quota?.cpus ?? NaN,
  memory: (settings?.quota?.memory_bytes ?? NaN) / GIB,
  disk: (settings?.quota?.disk_bytes ?? NaN) / GIB
});
var bytesOf = (gib) => Number.isInteger(gib * GIB) ? gib * GIB : Math.round(gib * 1024) * 2 ** 20;
var settingsOf2 = ({ role, grants, cpus, memory, disk }) => ({
  role,
  grants: grants.map(({ role: role2, on, name }) => ({ role: role2, [on]: name.trim() })),
  quota: {
    cpus: numberOrAbsent(cpus),
    memory_bytes: numberOrAbsent(bytesOf(memory)),
    disk_bytes: numberOrAbsent(bytesOf(disk))
  }
});
function rightsOptions(rights2, old = rightsOf()) {
  const target = ({ on, name }) => `${on}=${name.trim() || "NAME"}`;
  const grants = ({ grants: grants2 }) => grants2.map((grant) => `${grant.role}:${target(grant)}`);
  const size = (gib) => Number.isInteger(gib) ? `${gib}GiB` : `${Math.round(gib * 1024)}MiB`;
  const limit = (key2, text2) => !Object.is(rights2[key2], old[key2]) && [`--quota-${key2}`, Number.isNaN(rights2[key2]) ? "none" : text2(rights2[key2])];
  return [
    rights2.role !== old.role && option("--role", rights2.role || "none"),
    grants(rights2).map((grant) => !grants(old).includes(grant) && ["--grant", grant]),
    old.grants.map(target).map((it) => !rights2.grants.map(target).includes(it) && ["--remove-grant", it]),
    [limit("cpus", String), limit("memory", size), limit("disk", size)]
  ];
}
var ROLES2 = [
  { value: "", label: "None", hint: "Only what grants and groups give." },
  { value: "viewer", label: "Viewer", hint: "Sees everything, and changes nothing." },
  { value: "operator", label: "Operator", hint: "Also manages all VMs and images, and opens consoles." },
  { value: "admin", label: "Admin", hint: "Does everything, also with nodes, users and settings." }
];
function RightsFields({ value: rights2, onChange }) {
  const bind = (key2) => ({
    value: rights2[key2],
    onChange: (value) => onChange({ ...rights2, [key2]: value })
  });
  return /* @__PURE__ */ jsxs71(Fragment57, { children: [
    /* @__PURE__ */ jsx78(
      SelectField,
      {
        label: "Role on the whole cluster",
        hint: ROLES2.find(({ value }) => value === rights2.role)?.hint,
        options: ROLES2,
        ...bind("role")
      }
    ),
    /* @__PURE__ */ jsx78(
      RowsField,
      {
        label: "Grants",
        item: "grant",
        hint: "A role on some VMs only. The operator of a tag can also create VMs with it.",
        blank: { role: "operator", on: "tag", name: "" },
        ...bind("grants"),
        children: (bind2, grant) => /* @__PURE__ */ jsxs71(Fragment57, { children: [
          /* @__PURE__ */ jsx78(SelectField, { label: "Granted role", options: ROLES2.slice(1, 3), ...bind2("role") }),
          /* @__PURE__ */ jsx78(
            SelectField,
            {
              label: "On",
              options: [
                { value: "tag", label: "Tag" },
                { value: "vm", label: "VM" }
              ],
              ...bind2("on")
            }
          ),
          /* @__PURE__ */ jsx78(TextField, { label: grant.on === "vm" ? "VM" : "Tag", required: true, ...bind2("name") })
        ] })
      }
    ),
    /* @__PURE__ */ jsx78(Fieldset, { label: "Quota", hint: "Totals over the VMs that the operator grants cover.", children: /* @__PURE__ */ jsxs71("div", { class: "grid triples", children: [
      /* @__PURE__ */ jsx78(NumberField, { label: "vCPUs", min: 0, placeholder: "No limit", ...bind("cpus") }),
      /* @__PURE__ */ jsx78(NumberField, { label: "Memory (GiB)", min: 0, step: "any", placeholder: "No limit", ...bind("memory") }),
      /* @__PURE__ */ jsx78(NumberField, { label: "Disk (GiB)", min: 0, step: "any", placeholder: "No limit", ...bind("disk") })
    ] }) })
  ] });
}
function Role({ role }) {
  if (!role) return /* @__PURE__ */ jsx78("span", { class: "muted", children: "None" });
  return /* @__PURE__ */ jsx78(Badge, { tone: role === "admin" ? "info" : "neutral", children: capitalize(role) });
}
var Names = ({ names }) => names.length > 0 ? /* @__PURE__ */ jsx78(Tags, { tags: names }) : /* @__PURE__ */ jsx78("span", { class: "muted", children: "None" });
var Grants = ({ grants = [] }) => /* @__PURE__ */ jsx78(Names, { names: grants.map(({ role, vm, tag }) => `${role} of ${vm ? `VM ${vm}` : `tag ${tag}`}`) });
function QuotaText({ quota }) {
  const limits = [
    quota?.cpus !== void 0 && plural(quota.cpus, "vCPU"),
    quota?.memory_bytes !== void 0 && `${bytes(quota.memory_bytes)} memory`,
    quota?.disk_bytes !== void 0 && `${bytes(quota.disk_bytes)} disk`
  ].filter(Boolean);
  return limits.length > 0 ? /* @__PURE__ */ jsx78(Fragment57, { children: limits.join(", ") }) : /* @__PURE__ */ jsx78("span", { class: "muted", children: "No limit" });
}

// src/screens/users/tokens.tsx
import { Fragment as Fragment58, jsx as jsx79, jsxs as jsxs72 } from "./lib-preact-3d10af82.js";
var shortName = (user2) => user2.replace(/@local$/, "");
var LIFETIMES2 = [
  ...["7", "30", "90", "365"].map((days) => ({ value: days, label: `In ${days} days` })),
  { value: "", label: "Never" }
];
var createToken = (user2) => action({
  label: "Create token",
  title: `Create a token for ${shortName(user2)}`,
  icon: Plus11,
  needs: "Users.CreateToken",
  initial: { name: "", description: "", role: "", days: "90" },
  form: (form) => /* @__PURE__ */ jsxs72(Fragment58, { children: [
    /* @__PURE__ */ jsx79(
      TextField,
      {
        label: "Name",
        required: true,
        pattern: "[A-Za-z0-9][\\w.\\-]*",
        hint: "Letters, digits, hyphens, underscores and dots.",
        ...form.bind("name")
      }
    ),
    /* @__PURE__ */ jsx79(TextField, { label: "Description", placeholder: "What the token is for", ...form.bind("description") }),
    /* @__PURE__ */ jsxs72("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx79(
        SelectField,
        {
          label: "Rights",
          options: [
            { value: "", label: "The same as the user" },
            { value: "operator", label: "At most operator" },
            { value: "viewer", label: "At most viewer" }
          ],
          ...form.bind("role")
        }
      ),
      /* @__PURE__ */ jsx79(SelectField, { label: "Expires", options: LIFETIMES2, ...form.bind("days") })
    ] })
  ] }),
  command: ({ name, description, role, days }) => clusterctl(
    ["user", "token", "create", shortName(user2), name || "NAME"],
    [option("--role", role), option("--ttl", days && `${days}d`), option("--description", description)]
  ),
  run: ({ days, ...token2 }) => api.post(url`/users/${user2}/tokens`, { ...token2, ttl_s: 86400 * Number(days) }),
  result: ({ secret }) => /* @__PURE__ */ jsxs72(Fragment58, { children: [
    /* @__PURE__ */ jsx79(Notice, { tone: "warn", children: "Copy the secret now. It is not shown again." }),
    /* @__PURE__ */ jsx79(CodeBlock, { text: secret, copyLabel: "Copy secret" }),
    /* @__PURE__ */ jsxs72("p", { class: "hint", children: [
      "Send it as ",
      /* @__PURE__ */ jsx79("code", { children: "Authorization: Bearer SECRET" }),
      " to ",
      /* @__PURE__ */ jsx79("code", { children: location.origin + API }),
      "."
    ] })
  ] })
});
var revokeToken = ({ user: user2, name }) => action({
  label: "Revoke",
  title: `Revoke token ${name}`,
  icon: Trash214,
  needs: "Users.RevokeToken",
  confirm: "Programs that use this token lose their access at once.",
  command: () => clusterctl("user", "token", "revoke", shortName(user2), name),
  run: () => api.delete(url`/users/${user2}/tokens/${name}`)
});
function Expiry({ unixS }) {
  if (unixS === 0) return /* @__PURE__ */ jsx79("span", { class: "muted", children: "Never" });
  return 1e3 * unixS < Date.now() ? /* @__PURE__ */ jsx79(Badge, { tone: "warn", children: "Expired" }) : /* @__PURE__ */ jsx79(Time, { unixMs: 1e3 * unixS });
}
var COLUMNS14 = [
  {
    title: "Token",
    wrap: true,
    sort: (token2) => token2.name,
    cell: (token2) => /* @__PURE__ */ jsxs72(Fragment58, { children: [
      /* @__PURE__ */ jsx79("span", { class: "name", children: token2.name }),
      /* @__PURE__ */ jsx79("div", { class: "hint", children: token2.description })
    ] })
  },
  {
    title: "Rights",
    wideOnly: true,
    cell: ({ role }) => role ? /* @__PURE__ */ jsx79(Role, { role }) : /* @__PURE__ */ jsx79("span", { class: "muted", children: "As the user" })
  },
  { title: "Created", wideOnly: true, cell: (token2) => /* @__PURE__ */ jsx79(Time, { unixMs: 1e3 * token2.created_unix_s }) },
  { title: "Expires", cell: (token2) => /* @__PURE__ */ jsx79(Expiry, { unixS: token2.expires_unix_s }) },
  actionColumn(
    (token2) => token2.name,
    (token2) => [revokeToken(token2)]
  )
];
function Tokens({ user: user2 }) {
  const resource = useResource(url`/users/${user2}/tokens`, { everyMs: 3e4 });
  return /* @__PURE__ */ jsx79(Card, { title: "API tokens", flush: true, actions: /* @__PURE__ */ jsx79(ActionBar, { actions: [createToken(user2)] }), children: /* @__PURE__ */ jsx79(Loaded, { from: resource, children: ({ tokens }) => /* @__PURE__ */ jsx79(
    Table,
    {
      label: "API tokens",
      rows: tokens,
      columns: COLUMNS14,
      rowKey: (token2) => token2.name,
      sortBy: "Token",
      empty: /* @__PURE__ */ jsx79(Empty, { icon: KeyRound3, title: "No tokens", children: "Scripts, Prometheus and Proxmox tools use a token in place of a password." })
    }
  ) }) });
}

// src/screens/users/credentials.tsx
import { Fragment as Fragment59, jsx as jsx80, jsxs as jsxs73 } from "./lib-preact-3d10af82.js";
var isMe = (user2) => user2 === session.value?.user;
var PASSWORD_FIELD = { type: "password", autocomplete: "new-password", pattern: ".{8,}" };
var setPassword = (user2, when) => action({
  label: isMe(user2) ? "Change password" : "Set password",
  title: isMe(user2) ? void 0 : `Set the password of ${shortName(user2)}`,
  icon: KeyRound4,
  needs: "Users.SetPassword",
  when,
  description: isMe(user2) ? "All your sessions end, so you log in again with the new password. Your passkeys and tokens keep working." : "The user's sessions end. Passkeys and tokens keep working.",
  initial: { current_password: "", password: "", again: "" },
  form: (form) => /* @__PURE__ */ jsxs73(Fragment59, { children: [
    isMe(user2) && /* @__PURE__ */ jsx80(
      TextField,
      {
        label: "Current password",
        type: "password",
        autocomplete: "current-password",
        ...form.bind("current_password")
      }
    ),
    /* @__PURE__ */ jsx80(
      TextField,
      {
        label: "New password",
        required: true,
        hint: "At least 8 characters.",
        ...PASSWORD_FIELD,
        ...form.bind("password")
      }
    ),
    /* @__PURE__ */ jsx80(
      TextField,
      {
        label: "Repeat it",
        required: true,
        error: form.values.password.startsWith(form.values.again) ? void 0 : "The passwords differ.",
        ...PASSWORD_FIELD,
        ...form.bind("again")
      }
    )
  ] }),
  valid: ({ password, again }) => password === again,
  command: () => clusterctl("user", "password", shortName(user2)),
  run: ({ password, current_password }) => api.put(url`/users/${user2}/password`, { password, current_password })
});
function QrCode({ modules }) {
  const squares = modules.flatMap((row, y) => row.map((dark, x) => dark ? `M${x} ${y}h1v1h-1z` : ""));
  return /* @__PURE__ */ jsx80("svg", { class: "qr", role: "img", "aria-label": "QR code", viewBox: `0 0 ${modules.length} ${modules.length}`, children: /* @__PURE__ */ jsx80("path", { d: squares.join(""), "shape-rendering": "crispEdges" }) });
}
function Enrolment({ user: user2, form }) {
  const [modules, setModules] = useState21();
  const [error, setError] = useState21();
  useEffect17(() => {
    Promise.all([api.post(url`/users/${user2}/totp/begin`), import("./lib-uqr-3f1a1905.js")]).then(([totp, { encode: encode2 }]) => {
      form.set({ secret: totp.secret });
      setModules(encode2(totp.uri, { border: 4 }).data);
    }, setError);
  }, []);
  return /* @__PURE__ */ jsxs73(Fragment59, { children: [
    modules ? /* @__PURE__ */ jsxs73("div", { class: "qr-row", children: [
      /* @__PURE__ */ jsx80(QrCode, { modules }),
      /* @__PURE__ */ jsxs73("div", { class: "grow stack tight", children: [
        /* @__PURE__ */ jsx80("p", { children: "Scan the picture with an authenticator app, or give the app this key:" }),
        /* @__PURE__ */ jsx80(CodeBlock, { text: form.values.secret, copyLabel: "Copy key" })
      ] })
    ] }) : error ? /* @__PURE__ */ jsx80(ErrorNotice, { error }) : /* @__PURE__ */ jsx80(Loading, {}),
    /* @__PURE__ */ jsx80(TextField, { label: "Code from the app", required: true, autocomplete: "one-time-code", ...form.bind("code") })
  ] });
}
var enableTotp = (user2, when) => action({
  label: "Set up",
  title: "Set up two-factor login",
  submit: "Turn on",
  icon: ShieldCheck5,
  needs: "Users.EnableTotp",
  when,
  initial: { secret: "", code: "" },
  form: (form) => /* @__PURE__ */ jsx80(Enrolment, { user: user2, form }),
  valid: ({ secret }) => !!secret,
  command: () => clusterctl("user", "totp", "enable", shortName(user2)),
  run: ({ secret, code }) => api.post(url`/users/${user2}/totp/enable`, { secret, code: code.replace(/\s/g, "") }),
  result: ({ recovery_codes }) => /* @__PURE__ */ jsxs73(Fragment59, { children: [
    /* @__PURE__ */ jsx80(Notice, { tone: "warn", title: "Save these recovery codes now", children: "Each one replaces a code from the app once. They are not shown again." }),
    /* @__PURE__ */ jsx80(CodeBlock, { text: recovery_codes.join("\n"), copyLabel: "Copy recovery codes" })
  ] })
});
var disableTotp = (user2, when) => action({
  label: isMe(user2) ? "Turn off" : "Remove second factor",
  title: `Turn off two-factor login for ${shortName(user2)}`,
  icon: ShieldOff4,
  needs: "Users.DisableTotp",
  when,
  confirm: "The password alone is then enough to log in. The recovery codes are deleted.",
  initial: { code: "" },
  form: (form) => isMe(user2) && /* @__PURE__ */ jsx80(
    TextField,
    {
      label: "Code",
      required: true,
      hint: "From your authenticator app, or one of your recovery codes.",
      autocomplete: "one-time-code",
      ...form.bind("code")
    }
  ),
  command: () => clusterctl("user", "totp", "disable", shortName(user2)),
  run: ({ code }) => api.post(url`/users/${user2}/totp/disable`, { code: code.replace(/\s/g, "") })
});

// src/screens/users/passkeys.tsx
import { KeyRound as KeyRound5, Pencil as Pencil10, Plus as Plus12, Trash2 as Trash215 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment60, jsx as jsx81, jsxs as jsxs74 } from "./lib-preact-3d10af82.js";
var addPasskey = (user2) => action({
  label: "Add passkey",
  icon: Plus12,
  needs: "Users.AddPasskey",
  when: isMe(user2) && !!session.value?.can_use_totp,
  description: "A passkey logs you in without your password and code. Your device asks for its PIN or biometrics.",
  initial: { name: "", password: "", code: "" },
  form: (form) => passkeyObstacle() ? /* @__PURE__ */ jsx81(Notice, { tone: "warn", children: passkeyObstacle() }) : /* @__PURE__ */ jsxs74(Fragment60, { children: [
    /* @__PURE__ */ jsx81(TextField, { label: "Name", required: true, placeholder: "The device that holds it", ...form.bind("name") }),
    /* @__PURE__ */ jsx81(
      TextField,
      {
        label: "Current password",
        type: "password",
        autocomplete: "current-password",
        hint: "Leave it empty if you have none.",
        ...form.bind("password")
      }
    ),
    session.value?.totp && /* @__PURE__ */ jsx81(
      TextField,
      {
        label: "Code",
        required: true,
        hint: "From your authenticator app, or one of your recovery codes.",
        autocomplete: "one-time-code",
        ...form.bind("code")
      }
    )
  ] }),
  valid: () => !passkeyObstacle(),
  command: () => "",
  run: async ({ password, code, ...values }, signal12) => {
    const name = values.name.trim();
    const request2 = { name, password, code, origin: location.origin };
    const options3 = await api.post(url`/users/${user2}/passkeys/begin`, request2);
    return api.post(url`/users/${user2}/passkeys`, { name, ...await createPasskey(options3, signal12) });
  }
});
var passkeyActions = ({ user: user2, name }) => [
  action({
    label: "Rename",
    title: `Rename passkey ${name}`,
    icon: Pencil10,
    needs: "Users.RenamePasskey",
    initial: { to: name },
    form: (form) => /* @__PURE__ */ jsx81(TextField, { label: "Name", required: true, ...form.bind("to") }),
    command: ({ to }) => clusterctl("user", "passkey", "rename", shortName(user2), name, to.trim()),
    run: ({ to }) => api.post(url`/users/${user2}/passkeys/${name}/rename`, { new_name: to.trim() })
  }),
  action({
    label: "Remove",
    title: `Remove passkey ${name}`,
    icon: Trash215,
    needs: "Users.RemovePasskey",
    confirm: isMe(user2) ? "All your sessions end. Make sure that you have a password or another passkey to log in again." : "The passkey no longer logs the user in, and the user's sessions end.",
    command: () => clusterctl("user", "passkey", "remove", shortName(user2), name),
    run: () => api.delete(url`/users/${user2}/passkeys/${name}`)
  })
];
var COLUMNS15 = [
  {
    title: "Passkey",
    wrap: true,
    sort: (passkey) => passkey.name,
    cell: (passkey) => /* @__PURE__ */ jsxs74(Fragment60, { children: [
      /* @__PURE__ */ jsx81("span", { class: "name", children: passkey.name }),
      /* @__PURE__ */ jsx81("div", { class: "hint", children: passkey.synced ? `${passkey.fingerprint}, synced` : passkey.fingerprint })
    ] })
  },
  { title: "Domain", wideOnly: true, cell: (passkey) => passkey.domain },
  { title: "Created", wideOnly: true, cell: (passkey) => /* @__PURE__ */ jsx81(Time, { unixMs: 1e3 * passkey.created_unix_s }) },
  {
    title: "Last used",
    cell: ({ last_used_unix_s }) => last_used_unix_s ? /* @__PURE__ */ jsx81(Time, { unixMs: 1e3 * last_used_unix_s }) : /* @__PURE__ */ jsx81("span", { class: "muted", children: "Never" })
  },
  actionColumn((passkey) => passkey.name, passkeyActions)
];
function Passkeys({ user: user2 }) {
  const resource = useResource(url`/users/${user2}/passkeys`, { everyMs: 3e4 });
  return /* @__PURE__ */ jsx81(Card, { title: "Passkeys", flush: true, actions: /* @__PURE__ */ jsx81(ActionBar, { actions: [addPasskey(user2)] }), children: /* @__PURE__ */ jsx81(Loaded, { from: resource, children: ({ passkeys }) => /* @__PURE__ */ jsx81(
    Table,
    {
      label: "Passkeys",
      rows: passkeys,
      columns: COLUMNS15,
      rowKey: (passkey) => passkey.name,
      sortBy: "Passkey",
      empty: /* @__PURE__ */ jsx81(Empty, { icon: KeyRound5, title: "No passkeys", children: "Users add a passkey to their own account, to log in with a phone, a laptop or a security key." })
    }
  ) }) });
}

// src/screens/users/account.tsx
import { Fragment as Fragment61, jsx as jsx82, jsxs as jsxs75 } from "./lib-preact-3d10af82.js";
function AccountPage() {
  const me = session.value;
  if (!me) return null;
  const { user: user2, totp } = me;
  return /* @__PURE__ */ jsxs75(Fragment61, { children: [
    /* @__PURE__ */ jsx82(PageHeader, { title: "Your account", description: `Logged in as ${user2}` }),
    me.kind !== "user" && /* @__PURE__ */ jsxs75(Notice, { title: "This session began with a one-time link", children: [
      "It acts as ",
      me.kind === "root" ? "root on the node" : `the certificate ${user2}`,
      ", which has no password and no tokens. Create a user to log in without a link."
    ] }),
    me.quota && /* @__PURE__ */ jsx82("div", { class: "grid small", children: /* @__PURE__ */ jsx82(QuotaUse, { quota: me.quota, used: me.used }) }),
    /* @__PURE__ */ jsxs75("div", { class: "grid", children: [
      /* @__PURE__ */ jsx82(Card, { title: "Profile and rights", children: /* @__PURE__ */ jsx82(
        Facts,
        {
          items: [
            ["User", user2],
            ["Full name", me.full_name],
            ["Email", me.email],
            ["Role", /* @__PURE__ */ jsx82(Role, { role: me.role })],
            ["Groups", /* @__PURE__ */ jsx82(Names, { names: me.groups })],
            ["Grants", /* @__PURE__ */ jsx82(Grants, { grants: me.grants })]
          ]
        }
      ) }),
      me.kind === "user" && /* @__PURE__ */ jsx82(Card, { title: "Login", flush: true, children: /* @__PURE__ */ jsxs75("ul", { class: "list", children: [
        /* @__PURE__ */ jsxs75("li", { class: "centered", children: [
          /* @__PURE__ */ jsxs75("div", { class: "grow", children: [
            /* @__PURE__ */ jsx82("strong", { children: "Password" }),
            /* @__PURE__ */ jsx82("p", { class: "hint", children: me.realm === "local" ? "Changing it ends all your sessions." : `The realm ${me.realm} manages it.` })
          ] }),
          /* @__PURE__ */ jsx82(ActionButton, { action: setPassword(user2, me.can_change_password) })
        ] }),
        /* @__PURE__ */ jsxs75("li", { class: "centered", children: [
          /* @__PURE__ */ jsxs75("div", { class: "grow", children: [
            /* @__PURE__ */ jsxs75("div", { class: "row", children: [
              /* @__PURE__ */ jsx82("strong", { children: "Two-factor login" }),
              /* @__PURE__ */ jsx82(Status, { state: totp ? "ok" : "", label: totp ? "On" : "Off" })
            ] }),
            /* @__PURE__ */ jsx82("p", { class: "hint", children: totp ? `${plural(me.recovery_codes_left, "recovery code")} left.` : me.can_use_totp ? "Asks for a code from an authenticator app at each login." : `The realm ${me.realm} manages it.` })
          ] }),
          /* @__PURE__ */ jsx82(ActionButton, { action: enableTotp(user2, me.can_use_totp && !totp) }),
          /* @__PURE__ */ jsx82(ActionButton, { action: disableTotp(user2, me.can_use_totp && totp) })
        ] })
      ] }) })
    ] }),
    me.can_use_totp && /* @__PURE__ */ jsx82(Passkeys, { user: user2 }),
    me.can_manage_credentials && /* @__PURE__ */ jsx82(Tokens, { user: user2 })
  ] });
}

// src/screens/users/actions.tsx
import { Link, Pencil as Pencil11, Plus as Plus13, Trash2 as Trash216, UserCheck, UserX } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment62, jsx as jsx83, jsxs as jsxs76 } from "./lib-preact-3d10af82.js";
var valuesOf2 = (user2) => ({
  name: user2?.name ?? "",
  password: "",
  full_name: user2?.settings?.full_name ?? "",
  email: user2?.settings?.email ?? "",
  groups: user2?.settings?.groups ?? [],
  rights: rightsOf(user2?.settings)
});
var userSettings = ({ full_name, email, groups, rights: rights2 }) => ({
  full_name,
  email,
  groups,
  ...settingsOf2(rights2)
});
var options2 = (values, old) => [
  rightsOptions(values.rights, old.rights),
  values.groups.map((group) => !old.groups.includes(group) && ["--group", group]),
  old.groups.map((group) => !values.groups.includes(group) && ["--remove-group", group]),
  values.full_name !== old.full_name && (option("--full-name", values.full_name) ?? ["--full-name", ""]),
  values.email !== old.email && (option("--email", values.email) ?? ["--email", ""])
];
function UserFields({ form, creating }) {
  const groups = useGroups().data?.groups.map((group) => group.name) ?? [];
  return /* @__PURE__ */ jsxs76(Fragment62, { children: [
    /* @__PURE__ */ jsxs76("div", { class: "grid pairs", children: [
      creating && /* @__PURE__ */ jsx83(
        TextField,
        {
          label: "Name",
          required: true,
          pattern: "[A-Za-z0-9]([\\w.\\-]{0,61}[A-Za-z0-9])?",
          hint: "Letters, digits, dots, underscores and hyphens.",
          ...form.bind("name")
        }
      ),
      creating && /* @__PURE__ */ jsx83(
        TextField,
        {
          label: "Password",
          hint: "At least 8 characters. Leave it empty for a user with only tokens.",
          ...PASSWORD_FIELD,
          ...form.bind("password")
        }
      ),
      /* @__PURE__ */ jsx83(TextField, { label: "Full name", ...form.bind("full_name") }),
      /* @__PURE__ */ jsx83(TextField, { label: "Email", type: "email", ...form.bind("email") })
    ] }),
    groups.length + form.values.groups.length > 0 && /* @__PURE__ */ jsx83(PickField, { label: "Groups", options: groups, ...form.bind("groups") }),
    /* @__PURE__ */ jsx83(RightsFields, { ...form.bind("rights") })
  ] });
}
var createUser = () => action({
  label: "Create user",
  icon: Plus13,
  needs: "Users.Create",
  initial: valuesOf2(),
  form: (form) => /* @__PURE__ */ jsx83(UserFields, { form, creating: true }),
  command: (values) => clusterctl(
    ["user", "create", values.name || "NAME"],
    [options2(values, valuesOf2()), !!values.password && "--ask-password"]
  ),
  run: (values) => api.post("/users", { name: values.name, password: values.password, settings: userSettings(values) })
});
function userActions(user2) {
  const name = shortName(user2.user);
  const path = url`/users/${user2.user}`;
  const local = user2.realm === "local";
  const disabled = !!user2.settings?.disabled;
  const update2 = (settings) => api.put(path, { settings, revision: user2.revision });
  const you = isMe(user2.user) ? " This is your own account." : "";
  return [
    action({
      label: "Edit",
      title: `Edit user ${name}`,
      submit: "Save",
      icon: Pencil11,
      needs: "Users.Update",
      when: local,
      initial: valuesOf2(user2),
      form: (form) => /* @__PURE__ */ jsx83(UserFields, { form }),
      valid: (values) => JSON.stringify(values) !== JSON.stringify(valuesOf2(user2)),
      command: (values) => clusterctl("user", "set", name, options2(values, valuesOf2(user2))),
      run: (values) => update2({ ...userSettings(values), disabled })
    }),
    setPassword(user2.user, local),
    action({
      label: "Create login link",
      title: `Create a login link for ${name}`,
      icon: Link,
      needs: "admin",
      when: !user2.problem && !disabled,
      description: `Whoever opens the link is logged in as ${name}. It works once, within 5 minutes.`,
      command: () => clusterctl("ui", "--user", name),
      run: () => api.post("/session/links", { user: user2.user }),
      result: (link) => /* @__PURE__ */ jsxs76(Fragment62, { children: [
        /* @__PURE__ */ jsx83(CodeBlock, { text: link.url, copyLabel: "Copy link" }),
        /* @__PURE__ */ jsxs76("p", { class: "hint", children: [
          "It works once, until ",
          dateTime(1e3 * link.expires_unix_s),
          "."
        ] })
      ] })
    }),
    action({
      label: disabled ? "Enable" : "Disable",
      title: `${disabled ? "Enable" : "Disable"} user ${name}`,
      icon: disabled ? UserCheck : UserX,
      needs: "Users.Update",
      when: local,
      confirm: disabled ? void 0 : `The user's sessions end, and logins and tokens are refused.${you}`,
      command: () => clusterctl("user", disabled ? "enable" : "disable", name),
      run: () => update2({ ...user2.settings, disabled: !disabled })
    }),
    disableTotp(user2.user, user2.totp),
    action({
      label: "Delete",
      title: `Delete user ${name}`,
      icon: Trash216,
      needs: "Users.Delete",
      description: !local && "The user can log in again for as long as the realm allows it.",
      confirm: `The user's password, second factor, passkeys, tokens and sessions are deleted. VMs stay.${you}`,
      confirmName: name,
      command: () => clusterctl("user", "delete", name),
      run: () => api.delete(path),
      done: () => navigate("/access", { replace: true })
    })
  ];
}

// src/screens/users/groups.tsx
import { Pencil as Pencil12, Plus as Plus14, Trash2 as Trash217, UsersRound } from "./lib-lucide-04e4c0bf.js";

// src/screens/users/header.tsx
import { Fragment as Fragment63, jsx as jsx84, jsxs as jsxs77 } from "./lib-preact-3d10af82.js";
var TABS3 = [
  { id: "users", label: "Users", href: "/access" },
  { id: "groups", label: "Groups", href: "/access/groups" },
  { id: "realms", label: "Realms", href: "/access/realms" }
];
function AccessHeader({ tab, create }) {
  return /* @__PURE__ */ jsxs77(Fragment63, { children: [
    /* @__PURE__ */ jsx84(PageHeader, { title: "Users and access", description: "Who can log in, and what they may do.", children: /* @__PURE__ */ jsx84(ActionBar, { primary: true, actions: [create] }) }),
    /* @__PURE__ */ jsx84(Tabs, { current: tab, tabs: TABS3 })
  ] });
}

// src/screens/users/groups.tsx
import { Fragment as Fragment64, jsx as jsx85, jsxs as jsxs78 } from "./lib-preact-3d10af82.js";
var createGroup2 = () => action({
  label: "Create group",
  icon: Plus14,
  needs: "Users.CreateGroup",
  initial: { name: "", rights: rightsOf() },
  form: (form) => /* @__PURE__ */ jsxs78(Fragment64, { children: [
    /* @__PURE__ */ jsx85(NameField, { ...form.bind("name") }),
    /* @__PURE__ */ jsx85(RightsFields, { ...form.bind("rights") })
  ] }),
  command: ({ name, rights: rights2 }) => clusterctl("group", "create", name || "NAME", rightsOptions(rights2)),
  run: ({ name, rights: rights2 }) => api.post("/groups", { name, settings: settingsOf2(rights2) })
});
var groupActions = ({ name, settings, revision, problem }) => [
  action({
    label: "Edit",
    title: `Edit group ${name}`,
    submit: "Save",
    icon: Pencil12,
    needs: "Users.UpdateGroup",
    confirm: problem ? "The group's document cannot be read. Saving replaces all of it." : void 0,
    initial: { rights: rightsOf(settings) },
    form: (form) => /* @__PURE__ */ jsx85(RightsFields, { ...form.bind("rights") }),
    valid: ({ rights: rights2 }) => JSON.stringify(rights2) !== JSON.stringify(rightsOf(settings)),
    command: ({ rights: rights2 }) => clusterctl("group", "set", name, rightsOptions(rights2, rightsOf(settings))),
    run: ({ rights: rights2 }) => api.put(url`/groups/${name}`, { settings: settingsOf2(rights2), revision })
  }),
  action({
    label: "Delete",
    title: `Delete group ${name}`,
    icon: Trash217,
    needs: "Users.DeleteGroup",
    description: "A group that a local user belongs to cannot be deleted.",
    confirm: "Users of realms lose the rights that this group gives.",
    command: () => clusterctl("group", "delete", name),
    run: () => api.delete(url`/groups/${name}`)
  })
];
var COLUMNS16 = [
  {
    title: "Group",
    wrap: true,
    sort: (group) => group.name,
    cell: (group) => /* @__PURE__ */ jsxs78(Fragment64, { children: [
      /* @__PURE__ */ jsx85("span", { class: "name", children: group.name }),
      /* @__PURE__ */ jsx85("div", { class: "hint error", children: group.problem })
    ] })
  },
  { title: "Role", cell: (group) => /* @__PURE__ */ jsx85(Role, { role: group.settings?.role ?? "" }) },
  { title: "Grants", wideOnly: true, cell: (group) => /* @__PURE__ */ jsx85(Grants, { grants: group.settings?.grants }) },
  { title: "Quota", wideOnly: true, cell: (group) => /* @__PURE__ */ jsx85(QuotaText, { quota: group.settings?.quota }) },
  {
    title: "Members",
    wrap: true,
    wideOnly: true,
    cell: (group) => someOf(group.members.map(shortName), 6) || /* @__PURE__ */ jsx85("span", { class: "muted", children: "None" })
  },
  actionColumn((group) => group.name, groupActions)
];
function GroupList() {
  const resource = useGroups();
  return /* @__PURE__ */ jsxs78(Fragment64, { children: [
    /* @__PURE__ */ jsx85(AccessHeader, { tab: "groups", create: createGroup2() }),
    /* @__PURE__ */ jsx85(Card, { flush: true, children: /* @__PURE__ */ jsx85(Loaded, { from: resource, children: ({ groups }) => /* @__PURE__ */ jsx85(
      Table,
      {
        label: "Groups",
        rows: groups,
        columns: COLUMNS16,
        rowKey: (group) => group.name,
        sortBy: "Group",
        empty: /* @__PURE__ */ jsx85(Empty, { icon: UsersRound, title: "No groups yet", children: "A group gives its members a role, grants and a quota. Users of realms get all their rights this way." })
      }
    ) }) })
  ] });
}

// src/screens/users/realms.tsx
import { Building2, PlugZap as PlugZap2, Trash2 as Trash218 } from "./lib-lucide-04e4c0bf.js";

// src/screens/users/realm-form.tsx
import { Pencil as Pencil13, Plus as Plus15 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment65, jsx as jsx86, jsxs as jsxs79 } from "./lib-preact-3d10af82.js";
var REALMS = "access/realms/";
var REALM_KINDS = {
  ldap: "LDAP",
  ad: "Active Directory",
  oidc: "OpenID Connect",
  pam: "Linux PAM"
};
var COMMON = ["kind", "description", "ca"];
var DIRECTORY = ["base_dn", "bind_dn", "user_attribute", "user_filter"];
var PROVIDER = ["issuer", "client_id", "username_claim", "groups_claim"];
function keysOf(kind) {
  if (kind === "pam") return [];
  return kind === "oidc" ? PROVIDER : DIRECTORY;
}
var shown = (values) => values.kind === "pam" ? { ...values, servers: "", password: "", ca: "" } : values;
function valuesOf3({ name, value }) {
  const texts = [...COMMON, ...DIRECTORY, ...PROVIDER].map((key2) => [key2, value[key2] ?? ""]);
  return {
    ...Object.fromEntries(texts),
    name,
    kind: value.kind ?? "ldap",
    servers: value.servers?.join(", ") ?? "",
    password: "",
    mappings: Object.entries(value.groups ?? {}).flatMap(([ours, all]) => all.map((theirs) => ({ ours, theirs }))),
    default_groups: value.default_groups ?? []
  };
}
function RealmFields({ form, old }) {
  const groups = useGroups().data?.groups.map((group) => group.name) ?? [];
  const { name, kind } = form.values;
  const oidc = kind === "oidc";
  const pam = kind === "pam";
  const theirGroup = oidc ? "Value of the claim" : "DN of their group";
  const secret = /* @__PURE__ */ jsx86(
    TextField,
    {
      label: oidc ? "Client secret" : "Bind password",
      type: "password",
      autocomplete: "new-password",
      placeholder: old?.value.secret ? "Unchanged" : "None",
      ...form.bind("password")
    }
  );
  return /* @__PURE__ */ jsxs79(Fragment65, { children: [
    !old && /* @__PURE__ */ jsxs79("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx86(NameField, { ...form.bind("name") }),
      /* @__PURE__ */ jsx86(
        SelectField,
        {
          label: "Type",
          options: Object.entries(REALM_KINDS).map(([value, label = value]) => ({ value, label })),
          ...form.bind("kind")
        }
      )
    ] }),
    pam && /* @__PURE__ */ jsx86("p", { class: "hint", children: "Users log in with their Linux account on the node that they connect to. Name the realm pam and map the Unix group root to allow root@pam." }),
    oidc && /* @__PURE__ */ jsxs79(Fragment65, { children: [
      /* @__PURE__ */ jsx86(
        TextField,
        {
          label: "Issuer URL",
          required: true,
          placeholder: "https://id.example.org",
          hint: `Register this redirect URI there: ${location.origin}${API}/session/oidc/${name || "NAME"}/callback`,
          ...form.bind("issuer")
        }
      ),
      /* @__PURE__ */ jsxs79("div", { class: "grid pairs", children: [
        /* @__PURE__ */ jsx86(TextField, { label: "Client ID", required: true, ...form.bind("client_id") }),
        secret
      ] })
    ] }),
    !oidc && !pam && /* @__PURE__ */ jsxs79("div", { class: "grid pairs", children: [
      /* @__PURE__ */ jsx86(TextField, { label: "Servers", required: true, placeholder: "ldaps://ldap.example.org", ...form.bind("servers") }),
      /* @__PURE__ */ jsx86(TextField, { label: "Base DN", required: true, placeholder: "dc=example,dc=org", ...form.bind("base_dn") }),
      /* @__PURE__ */ jsx86(TextField, { label: "Bind DN", placeholder: "Anonymous", ...form.bind("bind_dn") }),
      secret
    ] }),
    /* @__PURE__ */ jsx86(
      RowsField,
      {
        label: "Group mapping",
        item: "mapping",
        hint: groups.length > 0 ? "A user who is in no group cannot log in." : "Create a group first.",
        blank: { theirs: "", ours: "" },
        ...form.bind("mappings"),
        children: (bind, { ours }) => /* @__PURE__ */ jsxs79(Fragment65, { children: [
          /* @__PURE__ */ jsx86(TextField, { label: pam ? "Unix group" : theirGroup, required: true, ...bind("theirs") }),
          /* @__PURE__ */ jsx86(SelectField, { label: "Holdfast group", required: true, options: [.../* @__PURE__ */ new Set([ours, ...groups])], ...bind("ours") })
        ] })
      }
    ),
    /* @__PURE__ */ jsxs79(Advanced, { children: [
      /* @__PURE__ */ jsx86(TextField, { label: "Name on the login page", placeholder: name, ...form.bind("description") }),
      /* @__PURE__ */ jsx86(PickField, { label: "Groups of every user", options: groups, none: "None", ...form.bind("default_groups") }),
      !pam && /* @__PURE__ */ jsxs79(Fragment65, { children: [
        /* @__PURE__ */ jsx86("div", { class: "grid pairs", children: oidc ? /* @__PURE__ */ jsxs79(Fragment65, { children: [
          /* @__PURE__ */ jsx86(
            TextField,
            {
              label: "User name claim",
              placeholder: "preferred_username",
              ...form.bind("username_claim")
            }
          ),
          /* @__PURE__ */ jsx86(TextField, { label: "Groups claim", placeholder: "groups", ...form.bind("groups_claim") })
        ] }) : /* @__PURE__ */ jsxs79(Fragment65, { children: [
          /* @__PURE__ */ jsx86(
            TextField,
            {
              label: "User attribute",
              placeholder: kind === "ad" ? "sAMAccountName" : "uid",
              ...form.bind("user_attribute")
            }
          ),
          /* @__PURE__ */ jsx86(TextField, { label: "User filter", placeholder: "None", ...form.bind("user_filter") })
        ] }) }),
        /* @__PURE__ */ jsx86(
          TextField,
          {
            label: "CA certificates (PEM)",
            rows: 3,
            mono: true,
            placeholder: "The CAs that the nodes trust",
            ...form.bind("ca")
          }
        )
      ] })
    ] })
  ] });
}
var secretOf2 = ({ value }, name) => value.secret ?? `realm-${name}`;
function patchOf(old, values) {
  const oidc = values.kind === "oidc";
  const theirs = (group) => values.mappings.filter(({ ours }) => ours === group).map((it) => it.theirs.trim());
  const mapped = [...Object.keys(old.value.groups ?? {}), ...values.mappings.map(({ ours }) => ours || "GROUP")];
  const groups = changedKeys(old.value.groups ?? {}, Object.fromEntries(mapped.map((it) => [it, theirs(it)])));
  return {
    ...changedKeys(old.value, {
      ...Object.fromEntries([...COMMON, ...keysOf(values.kind)].map((key2) => [key2, values[key2]])),
      servers: oidc ? void 0 : listOf(values.servers),
      secret: values.password ? secretOf2(old, values.name) : old.value.secret,
      default_groups: values.default_groups
    }),
    ...Object.keys(groups).length > 0 && { groups }
  };
}
function createCommand(values) {
  const oidc = values.kind === "oidc";
  const keys = ["kind", "description", ...keysOf(values.kind)];
  return clusterctl(
    ["realm", "create", values.name || "NAME"],
    keys.map((key2) => option(`--${key2.replace("_", "-")}`, values[key2])),
    !oidc && listOf(values.servers).map((server) => ["--server", server]),
    [!!values.password && ["--secret", `realm-${values.name}`], !!values.ca && ["--ca", "realm-ca.pem"]],
    values.mappings.map(({ ours, theirs }) => ["--group", `${ours || "GROUP"}=${theirs.trim()}`]),
    values.default_groups.map((group) => ["--default-group", group])
  );
}
function setRealm(existing) {
  const old = existing ?? { name: "", revision: 0, value: {} };
  const pathOf = (name) => `${REALMS}${name}.toml`;
  return action({
    label: existing ? "Edit" : "Add realm",
    title: existing && `Edit realm ${existing.name}`,
    submit: existing && "Save",
    icon: existing ? Pencil13 : Plus15,
    needs: "admin",
    initial: valuesOf3(old),
    form: (form) => /* @__PURE__ */ jsx86(RealmFields, { form, old: existing }),
    command: (entered) => {
      const values = shown(entered);
      return withSecret(
        !!values.password && secretOf2(old, values.name),
        existing ? configSet(pathOf(values.name), patchOf(old, values)) : createCommand(values)
      );
    },
    run: async (entered) => {
      const values = shown(entered);
      await api.patch(url`/documents/${pathOf(values.name)}`, patchOf(old, values), { revision: old.revision });
      if (values.password) await storeSecret(secretOf2(old, values.name), values.password);
    }
  });
}

// src/screens/users/realms.tsx
import { Fragment as Fragment66, jsx as jsx87, jsxs as jsxs80 } from "./lib-preact-3d10af82.js";
function realmActions(realm) {
  const { name } = realm;
  const path = `${REALMS}${name}.toml`;
  return [
    action({
      label: "Test",
      title: `Test realm ${name}`,
      icon: PlugZap2,
      needs: "Users.CheckRealm",
      description: realm.value.kind === "pam" ? "Asks PAM on this node." : "Connects to the realm's server.",
      initial: { user: "" },
      form: (form) => realm.value.kind !== "oidc" && /* @__PURE__ */ jsx87(TextField, { label: "User to look up", placeholder: "None", ...form.bind("user") }),
      command: ({ user: user2 }) => clusterctl("realm", "test", name, option("--user", user2)),
      run: (values) => api.post(url`/realms/${name}/check`, values),
      result: ({ detail, groups }, { user: user2 }) => /* @__PURE__ */ jsxs80(Notice, { tone: "ok", children: [
        /* @__PURE__ */ jsx87("p", { children: capitalize(detail) }),
        user2 && /* @__PURE__ */ jsxs80("p", { children: [
          "Holdfast groups: ",
          groups.join(", ") || "none, so the user cannot log in"
        ] })
      ] })
    }),
    setRealm(realm),
    editDocument(path, { needs: "admin" }),
    action({
      label: "Delete",
      title: `Delete realm ${name}`,
      icon: Trash218,
      needs: "admin",
      confirm: "Its users can no longer log in, and their sessions and tokens are deleted.",
      confirmName: name,
      command: () => clusterctl("realm", "delete", name),
      run: () => api.delete(url`/documents/${path}`)
    })
  ];
}
var COLUMNS17 = [
  {
    title: "Realm",
    wrap: true,
    cell: ({ name, value }) => /* @__PURE__ */ jsxs80(Fragment66, { children: [
      /* @__PURE__ */ jsx87("span", { class: "name", children: name }),
      /* @__PURE__ */ jsx87("div", { class: "hint", children: value.description })
    ] })
  },
  { title: "Type", cell: ({ value }) => REALM_KINDS[value.kind ?? ""] ?? "Unknown" },
  {
    title: "Server",
    wrap: true,
    wideOnly: true,
    cell: ({ value }) => /* @__PURE__ */ jsx87("span", { class: "mono", children: value.issuer ?? value.servers?.join(", ") })
  },
  {
    title: "Groups",
    wideOnly: true,
    cell: ({ value }) => /* @__PURE__ */ jsx87(Names, { names: [.../* @__PURE__ */ new Set([...Object.keys(value.groups ?? {}), ...value.default_groups ?? []])] })
  },
  actionColumn((realm) => realm.name, realmActions)
];
function RealmList() {
  const resource = useResource(url`/documents?prefix=${REALMS}`);
  return /* @__PURE__ */ jsxs80(Fragment66, { children: [
    /* @__PURE__ */ jsx87(AccessHeader, { tab: "realms", create: setRealm() }),
    /* @__PURE__ */ jsx87(Card, { flush: true, children: /* @__PURE__ */ jsx87(Loaded, { from: resource, children: ({ documents }) => /* @__PURE__ */ jsx87(
      Table,
      {
        label: "Realms",
        rows: documents.filter(({ path }) => path.endsWith(".toml")).map(({ path, revision, value = {} }) => ({
          name: path.slice(REALMS.length, -".toml".length),
          revision,
          value
        })),
        columns: COLUMNS17,
        rowKey: (realm) => realm.name,
        empty: /* @__PURE__ */ jsx87(Empty, { icon: Building2, title: "Only local users can log in", children: "Add a realm for the users of LDAP, Active Directory, OpenID Connect or Linux PAM." })
      }
    ) }) })
  ] });
}

// src/screens/users/users.tsx
import { Users as Users2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment67, jsx as jsx88, jsxs as jsxs81 } from "./lib-preact-3d10af82.js";
var useUsers = () => useResource("/users", { everyMs: 3e4 });
var pageOf = (user2) => url`/access/users/${shortName(user2.user)}`;
function State({ user: user2 }) {
  if (user2.settings?.disabled) return /* @__PURE__ */ jsx88(Status, { state: "disabled" });
  return user2.problem ? /* @__PURE__ */ jsx88(Status, { state: "failed", label: "Blocked" }) : /* @__PURE__ */ jsx88(Status, { state: "active" });
}
var loginOf = (user2) => [
  user2.realm === "local" ? user2.has_password && "password" : `realm ${user2.realm}`,
  user2.totp && "second factor",
  user2.passkeys > 0 && plural(user2.passkeys, "passkey"),
  user2.tokens > 0 && plural(user2.tokens, "token")
].filter(Boolean).join(", ");
var COLUMNS18 = [
  {
    title: "User",
    wrap: true,
    sort: (user2) => user2.user,
    cell: (user2) => /* @__PURE__ */ jsxs81(Fragment67, { children: [
      /* @__PURE__ */ jsx88("a", { class: "name", href: pageOf(user2), children: shortName(user2.user) }),
      /* @__PURE__ */ jsx88("div", { class: "hint", children: user2.settings?.full_name })
    ] })
  },
  { title: "Role", sort: (user2) => user2.effective_role, cell: (user2) => /* @__PURE__ */ jsx88(Role, { role: user2.effective_role }) },
  { title: "Groups", wideOnly: true, cell: (user2) => /* @__PURE__ */ jsx88(Names, { names: user2.settings?.groups ?? [] }) },
  { title: "Own grants", wideOnly: true, cell: (user2) => /* @__PURE__ */ jsx88(Grants, { grants: user2.settings?.grants }) },
  {
    title: "Credentials",
    wideOnly: true,
    cell: (user2) => capitalize(loginOf(user2)) || /* @__PURE__ */ jsx88("span", { class: "muted", children: "None" })
  },
  { title: "State", wideOnly: true, cell: (user2) => /* @__PURE__ */ jsx88(State, { user: user2 }) },
  actionColumn((user2) => shortName(user2.user), userActions)
];
function UserList() {
  const resource = useUsers();
  const text2 = query("q").trim().toLowerCase();
  const matches2 = ({ user: user2, settings, effective_role }) => [user2, effective_role, settings?.full_name, settings?.email, settings?.groups].join(" ").toLowerCase().includes(text2);
  return /* @__PURE__ */ jsxs81(Fragment67, { children: [
    /* @__PURE__ */ jsx88(AccessHeader, { tab: "users", create: createUser() }),
    /* @__PURE__ */ jsx88("div", { class: "row", children: /* @__PURE__ */ jsx88(SearchBox, { label: "Filter users", value: query("q"), onChange: (to) => setQuery("q", to) }) }),
    /* @__PURE__ */ jsx88(Card, { flush: true, children: /* @__PURE__ */ jsx88(Loaded, { from: resource, children: ({ users }) => /* @__PURE__ */ jsx88(
      Table,
      {
        label: "Users",
        rows: users.filter(matches2),
        columns: COLUMNS18,
        rowKey: (user2) => user2.user,
        href: pageOf,
        sortBy: "User",
        empty: /* @__PURE__ */ jsx88(Empty, { icon: Users2, title: users.length > 0 ? "No user matches" : "No users yet", children: users.length === 0 && "Create an administrator, so that you can log in without a one-time link." })
      }
    ) }) })
  ] });
}
function UserDetails({ user: user2 }) {
  const { settings } = user2;
  return /* @__PURE__ */ jsxs81(Fragment67, { children: [
    user2.problem && /* @__PURE__ */ jsx88(Notice, { tone: "warn", children: capitalize(user2.problem) }),
    /* @__PURE__ */ jsxs81("div", { class: "grid", children: [
      /* @__PURE__ */ jsx88(Card, { title: "Rights", children: /* @__PURE__ */ jsx88(
        Facts,
        {
          items: [
            ["Role", /* @__PURE__ */ jsx88(Role, { role: user2.effective_role })],
            ["Groups", /* @__PURE__ */ jsx88(Names, { names: settings?.groups ?? [] })],
            ["Own grants", /* @__PURE__ */ jsx88(Grants, { grants: settings?.grants })],
            ["Own quota", /* @__PURE__ */ jsx88(QuotaText, { quota: settings?.quota })]
          ]
        }
      ) }),
      /* @__PURE__ */ jsx88(
        Card,
        {
          title: "Login",
          actions: /* @__PURE__ */ jsx88(Button, { small: true, href: url`/audit?user=${user2.user}`, children: "Audit log" }),
          children: /* @__PURE__ */ jsx88(
            Facts,
            {
              items: [
                ["Realm", user2.realm],
                ["Email", settings?.email],
                ["Password", user2.realm !== "local" ? "Managed by the realm" : user2.has_password ? "Set" : "None"],
                ["Second factor", user2.totp ? `On, ${plural(user2.recovery_codes_left, "recovery code")} left` : "Off"]
              ]
            }
          )
        }
      )
    ] }),
    /* @__PURE__ */ jsx88(Passkeys, { user: user2.user }),
    /* @__PURE__ */ jsx88(Tokens, { user: user2.user })
  ] });
}
function UserPage({ name }) {
  const resource = useUsers();
  const user2 = resource.data?.users.find(({ user: user3 }) => shortName(user3) === shortName(name));
  return /* @__PURE__ */ jsxs81(Fragment67, { children: [
    /* @__PURE__ */ jsx88(
      PageHeader,
      {
        title: shortName(name),
        back: { label: "Users", href: "/access" },
        badges: user2 && /* @__PURE__ */ jsx88(State, { user: user2 }),
        description: user2?.settings?.full_name,
        children: user2 && /* @__PURE__ */ jsx88(ActionBar, { actions: userActions(user2) })
      }
    ),
    /* @__PURE__ */ jsx88(Loaded, { from: resource, children: () => user2 ? /* @__PURE__ */ jsx88(UserDetails, { user: user2 }) : /* @__PURE__ */ jsx88(Empty, { icon: Users2, title: "There is no such user" }) })
  ] });
}

// src/screens/cluster/index.tsx
import { jsx as jsx89 } from "./lib-preact-3d10af82.js";
var page = (path, needs, render2, nav) => ({
  path,
  render: render2,
  nav,
  allowed: () => can(needs)
});
var entryIn = (section) => (order, label, icon) => ({
  section,
  order,
  label,
  icon
});
var infrastructure = entryIn("Infrastructure");
var administration = entryIn("Administration");
var cluster = {
  routes: [
    page("/nodes", "viewer", () => /* @__PURE__ */ jsx89(NodeList, {}), infrastructure(40, "Nodes", Server2)),
    page("/nodes/:name/:tab?", "viewer", ({ name = "", tab }) => /* @__PURE__ */ jsx89(NodePage, { name, tab }, name)),
    page(
      "/ha/:tab?",
      "viewer",
      ({ tab }) => /* @__PURE__ */ jsx89(HaPage, { tab }),
      infrastructure(41, "High availability", ShieldCheck6)
    ),
    page("/storage", "viewer", () => /* @__PURE__ */ jsx89(PoolList, {}), infrastructure(42, "Storage", HardDrive4)),
    page("/storage/:name", "viewer", ({ name = "" }) => /* @__PURE__ */ jsx89(PoolPage, { name }, name)),
    page("/networks", "viewer", () => /* @__PURE__ */ jsx89(NetworkList, {}), infrastructure(43, "Networks", Network2)),
    page("/networks/:name", "viewer", ({ name = "" }) => /* @__PURE__ */ jsx89(NetworkPage, { name }, name)),
    page("/firewall", "viewer", () => /* @__PURE__ */ jsx89(FirewallPage, {}), infrastructure(44, "Firewall", BrickWall2)),
    page("/access", "Users.List", () => /* @__PURE__ */ jsx89(UserList, {}), administration(50, "Users and access", Users3)),
    page("/access/users/:name", "Users.List", ({ name = "" }) => /* @__PURE__ */ jsx89(UserPage, { name }, name)),
    page("/access/groups", "Users.List", () => /* @__PURE__ */ jsx89(GroupList, {})),
    page("/access/realms", "Users.List", () => /* @__PURE__ */ jsx89(RealmList, {})),
    page("/history", "viewer", () => /* @__PURE__ */ jsx89(HistoryPage, {}), administration(51, "History", History2)),
    page("/audit", "Audit.List", () => /* @__PURE__ */ jsx89(AuditPage, {}), administration(52, "Audit log", ScrollText2)),
    page(
      "/settings/:tab?",
      "viewer",
      ({ tab }) => /* @__PURE__ */ jsx89(SettingsPage, { tab }),
      administration(53, "Settings", Settings)
    ),
    { path: "/reference", render: () => /* @__PURE__ */ jsx89(ReferencePage, {}), nav: administration(54, "API reference", BookOpen) },
    { path: "/account", render: () => /* @__PURE__ */ jsx89(AccountPage, {}) }
  ],
  actions: ({ nodes }) => [
    ...nodes.flatMap(nodeActions),
    joinNode(),
    createPool(),
    ...importActions(),
    createNetwork(),
    createUser()
  ]
};

// src/screens/guide/lan.tsx
import { jsx as jsx90, jsxs as jsxs82 } from "./lib-preact-3d10af82.js";
var POLL_MS3 = 5e3;
var OUTWARD = ["ethernet", "bond", "vlan"];
function useHosts(members) {
  const paths = can("HostNetworks.Show") ? members.map(({ name }) => url`/nodes/${name}/network`) : [];
  const answers = useResources(paths, { everyMs: POLL_MS3 });
  return members.map((member, index) => ({ ...member, ...answers[index] }));
}
function interfacesOf(host, test) {
  const own = host.api_address.replace(/^\[|\]?:\d+$/g, "");
  const rank = (it) => Number(it.addresses.some((address) => address.startsWith(`${own}/`)));
  return (host.data?.interfaces ?? []).filter(test).sort((a, b) => rank(b) - rank(a));
}
function bridgesOf(host) {
  if (!host.data || isOpen(host.data)) return [];
  const masters = host.data.interfaces.filter((it) => OUTWARD.includes(it.kind)).map((it) => it.master);
  return interfacesOf(host, (it) => it.kind === "bridge" && masters.includes(it.name)).map((it) => it.name);
}
var connects = (network, host) => !!(network.uplinks[host.name] ?? network.uplink) || bridgesOf(host).includes(network.bridge);
var lanOf = (networks, hosts) => networks.find((network) => !isOverlay(network) && hosts.every((host) => !host.data || connects(network, host)));
function HostRow({ host, wanted }) {
  const { name, data, error } = host;
  const [nic] = interfacesOf(host, (it) => it.addresses.length > 0);
  const ready = bridgesOf(host).find((it) => it === wanted);
  const state = () => {
    if (!data) return error?.message ?? "Checking\u2026";
    if (data.change === "pending") return `The change is rolled back in ${data.seconds_left} s unless you confirm it.`;
    if (isOpen(data)) return "A network change is being applied.";
    if (ready) return `\`${ready}\` is ready.`;
    const lack = wanted ? `No NIC is in a bridge named \`${wanted}\`.` : "No NIC is in a bridge.";
    return data.change === "rolled-back" ? `${lack} The last change was rolled back.` : lack;
  };
  const actions2 = data?.change === "pending" ? decide(data) : data && nic && !ready ? [bridge(data, nic)] : [];
  return /* @__PURE__ */ jsxs82("div", { class: "row wrap small-text", role: "group", "aria-label": `Bridge of ${name}`, children: [
    /* @__PURE__ */ jsx90("a", { class: "name", href: url`/nodes/${name}/network`, children: name }),
    /* @__PURE__ */ jsx90("span", { children: /* @__PURE__ */ jsx90(Prose, { text: state() }) }),
    actions2.map((action2) => /* @__PURE__ */ jsx90(ActionButton, { small: true, action: action2 }, action2.label))
  ] });
}
function lanStep(networks, hosts) {
  const lan = lanOf(networks, hosts);
  const overlays = networks.filter(isOverlay).map((network) => network.bridge);
  const found = hosts.flatMap(bridgesOf).filter((name) => !overlays.includes(name));
  const named2 = networks.find((network) => !isOverlay(network) && found.includes(network.bridge));
  const wanted = named2?.bridge ?? found[0];
  const preset = { name: networks.some(({ name }) => name === "lan") ? "" : "lan", bridge: wanted ?? "br0" };
  return {
    title: "Put VMs on the LAN",
    needs: "Storage.CreateNetwork",
    done: hosts.some((host) => !host.data && !host.error) ? void 0 : !!lan,
    text: lan ? `VMs on the network \`${lan.name}\` reach your switch through \`${lan.bridge}\`.` : named2 ? `The network \`${named2.name}\` needs the bridge \`${named2.bridge}\` on every node.` : "VMs share a node's NIC through a bridge. Give every node the same bridge, then create a network on it.",
    details: hosts.map((host) => /* @__PURE__ */ jsx90(HostRow, { host, wanted }, host.name)),
    control: (style) => /* @__PURE__ */ jsx90(ActionButton, { ...style, action: createNetwork(preset) })
  };
}

// src/screens/guide/steps.tsx
import { Plus as Plus16 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx91 } from "./lib-preact-3d10af82.js";
var VOTERS = 3;
var sharedPool = (pools) => pools.find((pool) => {
  const kind = KINDS6[pool.kind];
  return kind?.shared && !("unfenced" in kind);
});
function nodesStep(members) {
  const done = members.filter((member) => member.voter).length >= VOTERS;
  const has = `The cluster has ${plural(members.length, "node")}: ${someOf(members.map(({ name }) => name))}.`;
  const advice = members.length < VOTERS ? "Failover needs three, of which one can be a witness. Each new node needs its own token." : "Fewer than three of them vote so far.";
  return {
    title: "Add nodes",
    needs: "Membership.CreateToken",
    done,
    text: done ? has : `${has} ${advice}`,
    control: (style) => /* @__PURE__ */ jsx91(ActionButton, { ...style, action: joinNode() })
  };
}
function poolStep(pools, hosts) {
  const alone = hosts < 2;
  const pool = sharedPool(pools) ?? (alone ? pools[0] : void 0);
  const name = alone ? "local" : "data";
  const preset = {
    name: pools.some((it) => it.name === name) ? "" : name,
    ...alone && { kind: "local-dir", texts: { path: "/var/lib/holdfast/pools/local" }, create: true }
  };
  const advice = alone ? "Add nodes first if you want a replicated pool. VMs in a local pool cannot fail over." : "A replicated pool keeps each disk on two nodes, so that VMs can fail over. NFS, Ceph or a shared LUN also work.";
  return {
    title: "Create a pool",
    needs: "Storage.CreatePool",
    done: !!pool,
    text: pool ? `VMs can keep their disks in \`${pool.name}\` (${KINDS6[pool.kind]?.label ?? pool.kind}).` : advice,
    control: (style) => /* @__PURE__ */ jsx91(ActionButton, { ...style, action: createPool({ preset, stay: true }) })
  };
}
function vmStep(all, pool, lan, ha) {
  const vms2 = all.filter((vm) => !vm.template);
  const highlyAvailable = vms2.filter((vm) => vm.ha).length;
  const done = (ha ? highlyAvailable : vms2.length) > 0;
  const has = `The cluster has ${plural(vms2.length, "VM")}, ${highlyAvailable} with high availability.`;
  const advice = pool ? "Start from a cloud image, an ISO or a VM of another hypervisor." : "A VM needs a pool first.";
  const href = withQuery(CREATE_PAGE, { pool: pool?.name, network: lan?.name, ha });
  return {
    title: "Create a VM",
    needs: "Vms.Create",
    done,
    text: done ? has : vms2.length > 0 ? `${has} Turn it on for a VM, or create another.` : advice,
    control: (style) => !!pool && !readOnly.value && /* @__PURE__ */ jsx91(Button, { ...style, icon: Plus16, href, children: "Create VM" })
  };
}
function backupStep(repos, jobs) {
  const job = jobs.find(({ settings: it, selected_vms }) => it && !it.disabled && (it.all || selected_vms.length > 0));
  const preset = {
    name: jobs.some(({ name }) => name === "nightly") ? "" : "nightly",
    all: true,
    configuration: true,
    keep: { ...KEEP_ALL, daily: 7, weekly: 4 }
  };
  const advice = repos.length > 0 ? "No job backs up VMs yet. Create one that runs every night." : "Add a repository outside the cluster: an S3, SFTP or REST server, or a directory that all nodes mount.";
  return {
    title: "Set up backups",
    needs: "Backups.CreateJob",
    done: !!job,
    text: job?.settings ? `The job \`${job.name}\` backs up VMs to \`${job.settings.repo}\`.` : advice,
    control: (style) => /* @__PURE__ */ jsx91(ActionButton, { ...style, action: repos.length > 0 ? setJob(void 0, preset) : createRepo() })
  };
}

// src/screens/guide/visibility.ts
import { signal as signal10 } from "./lib-preact-3d10af82.js";
import { useEffect as useEffect18, useMemo as useMemo8 } from "./lib-preact-3d10af82.js";
var changes = signal10(0);
var key = () => `holdfast-guide:${session.peek()?.cluster ?? ""}:${session.peek()?.user ?? ""}`;
function setPinned(pinned) {
  localStorage.setItem(key(), pinned ? "open" : "closed");
  changes.value++;
}
var mayUseGuide = () => can("operator");
function usePinned() {
  const [pools, vms2] = [usePools().data?.pools, useVms().data?.vms];
  const stored2 = useMemo8(() => localStorage.getItem(key()), [changes.value]);
  const opens = !stored2 && can("Storage.CreatePool") && pools?.length === 0 && vms2?.length === 0;
  useEffect18(() => {
    if (opens) setPinned(true);
  }, [opens]);
  return mayUseGuide() && (opens || stored2 === "open");
}

// src/screens/guide/guide.tsx
import { Fragment as Fragment68, jsx as jsx92, jsxs as jsxs83 } from "./lib-preact-3d10af82.js";
function StepRow({ step, isNext }) {
  const { title, done, text: text2, details, control } = step;
  return /* @__PURE__ */ jsxs83("li", { class: "centered", "aria-label": title, "aria-current": isNext ? "step" : void 0, children: [
    /* @__PURE__ */ jsx92("span", { class: "status-slot", children: done !== void 0 && /* @__PURE__ */ jsx92(Status, { state: done ? "done" : "", label: done ? "Done" : "To do" }) }),
    /* @__PURE__ */ jsxs83("div", { class: "grow stack tight", children: [
      /* @__PURE__ */ jsx92("strong", { children: title }),
      /* @__PURE__ */ jsx92("p", { class: "hint", children: done === void 0 ? "Checking\u2026" : /* @__PURE__ */ jsx92(Prose, { text: text2 }) }),
      done === false && details
    ] }),
    done === false && control({ variant: isNext ? "primary" : void 0 })
  ] });
}
function SelfTest({ pool }) {
  return /* @__PURE__ */ jsxs83("li", { class: "centered", "aria-label": "Test the cluster", children: [
    /* @__PURE__ */ jsx92("span", { class: "status-slot", children: /* @__PURE__ */ jsx92(Status, { state: "", label: "Optional" }) }),
    /* @__PURE__ */ jsxs83("div", { class: "grow stack tight", children: [
      /* @__PURE__ */ jsx92("strong", { children: "Test the cluster" }),
      /* @__PURE__ */ jsxs83("p", { class: "hint", children: [
        "This command boots test VMs, checks and migrates them, and removes them. Run it as root on a node that has the package ",
        /* @__PURE__ */ jsx92("code", { children: "holdfast-guest" }),
        "."
      ] }),
      /* @__PURE__ */ jsx92(CodeBlock, { text: clusterctl("node", "selftest", option("--pool", pool)), copyLabel: "Copy self-test command" })
    ] })
  ] });
}
function Steps2() {
  const status2 = useResource("/cluster", { everyMs: 5e3 });
  const [pools, networks, vms2, repos, jobs] = [usePools(), useNetworks(), useVms(), useRepos(), useJobs()];
  const members = status2.data?.members.flatMap(({ member }) => member ? [member] : []) ?? [];
  const hosts = useHosts(members.filter((member) => !member.witness));
  if (!status2.data || !pools.data || !networks.data || !vms2.data || !repos.data || !jobs.data) {
    const sources = [status2, pools, networks, vms2, repos, jobs];
    const failed = sources.find((source) => !source.data && source.error);
    return /* @__PURE__ */ jsx92("div", { class: "card-body", children: failed ? /* @__PURE__ */ jsx92(Loaded, { from: failed, children: () => null }) : /* @__PURE__ */ jsx92(Loading, {}) });
  }
  const shared = sharedPool(pools.data.pools);
  const pool = shared ?? pools.data.pools[0];
  const ha = !!shared && hosts.length > 1 && members.length >= VOTERS;
  const steps = [
    nodesStep(members),
    poolStep(pools.data.pools, hosts.length),
    lanStep(networks.data.networks, hosts),
    vmStep(vms2.data.vms, pool, lanOf(networks.data.networks, hosts), ha),
    backupStep(repos.data.repos, jobs.data.jobs)
  ].filter((step) => can(step.needs));
  const next = steps.find((step) => !step.done);
  return /* @__PURE__ */ jsxs83("ol", { class: "list", "aria-label": "Setup steps", children: [
    steps.map((step) => /* @__PURE__ */ jsx92(StepRow, { step, isNext: step === next }, step.title)),
    can("admin") && /* @__PURE__ */ jsx92(SelfTest, { pool: pool?.name })
  ] });
}
function PinnedGuide() {
  if (!usePinned()) return null;
  return /* @__PURE__ */ jsx92(
    Card,
    {
      title: "Set up the cluster",
      description: "If you dismiss this, you find it under Setup guide.",
      flush: true,
      actions: /* @__PURE__ */ jsx92(Button, { small: true, onClick: () => setPinned(false), children: "Dismiss guide" }),
      children: /* @__PURE__ */ jsx92(Steps2, {})
    }
  );
}
function GuidePage() {
  const pinned = usePinned();
  return /* @__PURE__ */ jsxs83(Fragment68, { children: [
    /* @__PURE__ */ jsx92(PageHeader, { title: "Setup guide", description: "From a new node to a highly available VM with backups.", children: /* @__PURE__ */ jsx92(Button, { onClick: () => setPinned(!pinned), children: pinned ? "Hide from the overview" : "Show on the overview" }) }),
    /* @__PURE__ */ jsx92(Card, { flush: true, children: /* @__PURE__ */ jsx92(Steps2, {}) })
  ] });
}

// src/screens/overview/overview.tsx
import { CircleCheck as CircleCheck3, ListChecks, Lock, Plus as Plus17 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment69, jsx as jsx93, jsxs as jsxs84 } from "./lib-preact-3d10af82.js";
var RECENT_TASKS = 5;
function Overview() {
  const me = session.value;
  const wholeCluster = can("viewer");
  const [vms2, nodes, pools, ha, tasks] = [useVms(), useNodes(USAGE_MS), usePools(), useHa(), useTasks()];
  const jobs = useJobs().data?.jobs;
  if (!can("viewer", "any")) {
    return /* @__PURE__ */ jsxs84(Fragment69, { children: [
      /* @__PURE__ */ jsx93(PageHeader, { title: "Overview" }),
      /* @__PURE__ */ jsx93(Card, { children: /* @__PURE__ */ jsx93(Empty, { icon: Lock, title: "You have no access yet", children: "Ask an administrator for a role, or for a grant on your VMs." }) })
    ] });
  }
  const found = findings({
    vms: vms2.data?.vms,
    tasks: tasks.data?.tasks,
    ...wholeCluster && { nodes: nodes.data?.nodes, ha: ha.data, pools: pools.data?.pools, jobs }
  });
  const sources = wholeCluster ? [vms2, tasks, nodes, ha, pools] : [vms2, tasks];
  const loading = sources.some((source) => !source.data && !source.error);
  const uncertain = readOnly.value || !connected.value || sources.some((source) => source.error);
  const online = nodes.data?.nodes.filter((node) => node.state === "online").length;
  const health = readOnly.value ? /* @__PURE__ */ jsx93(Status, { state: "failed", label: "No quorum" }) : found[0] ? /* @__PURE__ */ jsx93(Status, { state: "", tone: found[0].tone, label: plural(found.length, "issue") }) : !loading && !uncertain && /* @__PURE__ */ jsx93(Status, { state: "ok", label: "Healthy" });
  return /* @__PURE__ */ jsxs84(Fragment69, { children: [
    /* @__PURE__ */ jsx93(
      PageHeader,
      {
        title: "Overview",
        badges: health,
        description: wholeCluster && nodes.data && !readOnly.value ? `Cluster ${me?.cluster ?? ""} \xB7 ${online ?? 0} of ${plural(nodes.data.nodes.length, "node")} online` : `Cluster ${me?.cluster ?? ""}`,
        children: !readOnly.value && (can("Vms.Create") || !!me?.create_tags.length) && /* @__PURE__ */ jsx93(Button, { variant: "primary", icon: Plus17, href: CREATE_PAGE, children: "Create VM" })
      }
    ),
    /* @__PURE__ */ jsx93(PinnedGuide, {}),
    /* @__PURE__ */ jsxs84("div", { class: "grid small", children: [
      /* @__PURE__ */ jsx93(VmCount, { vms: vms2.data?.vms }),
      wholeCluster && /* @__PURE__ */ jsx93(ClusterCapacity, { nodes: nodes.data?.nodes ?? [], pools: pools.data?.pools ?? [] }),
      me?.quota && /* @__PURE__ */ jsx93(QuotaUse, { quota: me.quota, used: me.used })
    ] }),
    /* @__PURE__ */ jsxs84("div", { class: wholeCluster ? "split" : "stack", children: [
      /* @__PURE__ */ jsxs84("div", { class: "stack", children: [
        /* @__PURE__ */ jsx93(Card, { title: "Needs attention", flush: true, children: found.length > 0 ? /* @__PURE__ */ jsx93(Findings, { found }) : loading ? /* @__PURE__ */ jsx93(Loading, {}) : uncertain ? /* @__PURE__ */ jsx93(Empty, { icon: TONE_ICONS.warn, tone: "warn", title: "The current state is not known", children: sources.find((source) => source.error)?.error?.message }) : /* @__PURE__ */ jsx93(Empty, { icon: CircleCheck3, tone: "ok", title: "Nothing needs attention", children: wholeCluster ? "Nodes, VMs, pools and HA report no problems." : "Your VMs report no problems." }) }),
        wholeCluster && /* @__PURE__ */ jsx93(Card, { title: "Nodes", flush: true, children: /* @__PURE__ */ jsx93(Loaded, { from: nodes, children: (list) => /* @__PURE__ */ jsx93(NodeTable, { nodes: list.nodes }) }) })
      ] }),
      can("Monitoring.ListLosses") && /* @__PURE__ */ jsx93(Losses, {})
    ] }),
    /* @__PURE__ */ jsx93(
      Card,
      {
        title: "Recent tasks",
        flush: true,
        actions: /* @__PURE__ */ jsx93(Button, { small: true, href: "/tasks", children: "View all" }),
        children: /* @__PURE__ */ jsx93(Loaded, { from: tasks, children: (list) => list.tasks.length > 0 ? /* @__PURE__ */ jsx93(TaskTable, { tasks: list.tasks.slice(0, RECENT_TASKS) }) : /* @__PURE__ */ jsx93(Empty, { icon: ListChecks, title: "No tasks yet" }) })
      }
    )
  ] });
}

// src/screens/tasks/list.tsx
import { ListChecks as ListChecks2, SearchX as SearchX2 } from "./lib-lucide-04e4c0bf.js";

// src/screens/tasks/unfinished.tsx
import { jsx as jsx94 } from "./lib-preact-3d10af82.js";
function resolve(task, forget) {
  const label = forget ? "Forget" : "Resolve";
  const cleanup = task.pending.join(", ") || "nothing";
  const off = task.state === "waiting" ? ` Node ${task.node} must be powered off.` : "";
  return action({
    label,
    title: `${label} task ${task.task_id}`,
    needs: "Tasks.Resolve",
    confirm: `This cleanup ${forget ? "is dropped" : "runs now"}: ${cleanup}.${off}`,
    confirmName: task.vm,
    command: () => clusterctl("task", "resolve", task.id, forget ? "--forget" : void 0),
    run: () => api.post(url`/operations/${task.id}/resolve`, { forget })
  });
}
var COLUMNS19 = [
  { title: "Task", sort: (task) => task.task_id, cell: (task) => `${task.task_id} (${task.kind} ${task.vm})` },
  { title: "State", cell: (task) => capitalize(task.state) },
  { title: "Cleanup", wideOnly: true, cell: (task) => task.pending.join(", ") },
  { title: "Note", wideOnly: true, cell: (task) => task.note },
  {
    title: "Actions",
    right: true,
    cell: (task) => /* @__PURE__ */ jsx94(ActionMenu, { label: `Actions for task ${task.task_id}`, actions: [resolve(task, false), resolve(task, true)] })
  }
];
function Unfinished() {
  const path = can("Tasks.ListUnfinished") && "/operations";
  const { data } = useResource(path, { everyMs: 5e3 });
  const rows = data?.operations.filter((task) => task.note) ?? [];
  if (rows.length === 0) return null;
  return /* @__PURE__ */ jsx94(Card, { title: "Unfinished operations", flush: true, children: /* @__PURE__ */ jsx94(Table, { label: "Unfinished operations", rows, columns: COLUMNS19, rowKey: (task) => task.id, sortBy: "Task" }) });
}

// src/screens/tasks/list.tsx
import { Fragment as Fragment70, jsx as jsx95, jsxs as jsxs85 } from "./lib-preact-3d10af82.js";
var LIMIT3 = 1e3;
var STATES2 = ["", "running", "failed", "done"].map((value) => ({ value, label: capitalize(value || "all") }));
function TaskList() {
  const resource = useTasks(LIMIT3);
  const state = query("state");
  const words2 = query("q").toLowerCase().split(/\s+/);
  return /* @__PURE__ */ jsxs85(Fragment70, { children: [
    /* @__PURE__ */ jsx95(PageHeader, { title: "Tasks", description: "Running and recent work on all nodes." }),
    /* @__PURE__ */ jsx95(Unfinished, {}),
    /* @__PURE__ */ jsxs85("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsx95(SearchBox, { label: "Filter tasks", value: query("q"), onChange: (text2) => setQuery("q", text2) }),
      /* @__PURE__ */ jsx95(Segmented, { label: "State", options: STATES2, value: state, onChange: (value) => setQuery("state", value) })
    ] }),
    /* @__PURE__ */ jsx95(Card, { flush: true, children: /* @__PURE__ */ jsx95(Loaded, { from: resource, children: ({ tasks }) => {
      const shown3 = tasks.filter((task) => {
        const text2 = [taskTitle(task), task.task_id, task.kind, task.node, task.user, task.error].join(" ").toLowerCase();
        return (!state || task.state === state) && words2.every((word) => text2.includes(word));
      });
      if (shown3.length > 0) return /* @__PURE__ */ jsx95(TaskTable, { tasks: shown3 });
      if (tasks.length > 0)
        return /* @__PURE__ */ jsx95(Empty, { icon: SearchX2, title: "No task matches", children: "Change the filter or the state." });
      return /* @__PURE__ */ jsx95(Empty, { icon: ListChecks2, title: "No tasks yet", children: "Starts, migrations and other work that takes time appear here with their logs." });
    } }) })
  ] });
}

// src/screens/tasks/task.tsx
import { CircleX } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment71, jsx as jsx96, jsxs as jsxs86 } from "./lib-preact-3d10af82.js";
var cancel2 = (task) => action({
  label: "Cancel task",
  title: `Cancel task ${task.task_id}`,
  icon: CircleX,
  needs: "Tasks.Cancel",
  vm: "any",
  when: task.state === "running",
  confirm: `\u201C${taskTitle(task)}\u201D stops as soon as it safely can. Changes that it has committed are not undone.`,
  command: () => clusterctl("task", "cancel", task.task_id),
  // The answer is the cancelled task, which must not be followed as this action's own.
  run: () => api.post(url`/tasks/${task.task_id}/cancel`).then(() => void 0)
});
function Subject({ task: { kind, subject } }) {
  if (kind.startsWith("vm.") && kind !== "vm.delete") return /* @__PURE__ */ jsx96("a", { href: url`/vms/${subject}`, children: subject });
  return /^(node|ha)\./.test(kind) ? /* @__PURE__ */ jsx96("a", { href: url`/nodes/${subject}`, children: subject }) : /* @__PURE__ */ jsx96(Fragment71, { children: subject });
}
function indented(json) {
  try {
    return JSON.stringify(JSON.parse(json), null, 2);
  } catch {
    return json;
  }
}
function TaskPage({ id }) {
  const resource = useResource(url`/tasks/${id}`);
  const known = resource.data;
  return /* @__PURE__ */ jsxs86(Fragment71, { children: [
    /* @__PURE__ */ jsx96(
      PageHeader,
      {
        title: known ? taskTitle(known) : `Task ${id}`,
        back: { label: "Tasks", href: "/tasks" },
        badges: known && /* @__PURE__ */ jsx96(Status, { state: known.state }),
        children: known && /* @__PURE__ */ jsx96(ActionBar, { actions: [cancel2(known)] })
      }
    ),
    /* @__PURE__ */ jsx96(Loaded, { from: resource, children: (task) => /* @__PURE__ */ jsxs86("div", { class: "split", children: [
      /* @__PURE__ */ jsx96(Card, { title: "Log", children: /* @__PURE__ */ jsx96(TaskLog, { id }) }),
      /* @__PURE__ */ jsxs86("div", { class: "stack", children: [
        /* @__PURE__ */ jsxs86(Card, { title: "Details", children: [
          /* @__PURE__ */ jsx96(
            Facts,
            {
              items: [
                ["ID", /* @__PURE__ */ jsx96("code", { children: task.task_id })],
                ["Kind", /* @__PURE__ */ jsx96("code", { children: task.kind })],
                ["Subject", /* @__PURE__ */ jsx96(Subject, { task })],
                ["Node", task.node],
                ["User", task.user],
                ["Started", dateTime(task.started_unix_ms)],
                ["Duration", /* @__PURE__ */ jsx96(TaskDuration, { task })],
                ["Reason code", task.reason && /* @__PURE__ */ jsx96("code", { children: task.reason })]
              ]
            }
          ),
          /* @__PURE__ */ jsx96(Command, { text: clusterctl("task", "log", id) })
        ] }),
        task.result && /* @__PURE__ */ jsx96(Card, { title: "Result", children: /* @__PURE__ */ jsx96(CodeBlock, { text: indented(task.result) }) })
      ] })
    ] }) })
  ] });
}

// src/screens/vms/index.tsx
import { Monitor as Monitor5, Plus as Plus22 } from "./lib-lucide-04e4c0bf.js";

// src/screens/vms/console.tsx
import { ClipboardPaste, ExternalLink, Scaling } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect19, useRef as useRef10, useState as useState22 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment72, jsx as jsx97, jsxs as jsxs87 } from "./lib-preact-3d10af82.js";
async function pasteInto(terminal) {
  try {
    terminal?.paste(await navigator.clipboard.readText());
  } catch {
    const body = "Click the console and press Ctrl-Shift-V, or \u2318V on a Mac.";
    toast({ title: "The browser does not let this page read the clipboard", tone: "warn", body });
  }
}
function Console({ vm, start: start2, end: end2 }) {
  const frame = useRef10(null);
  const host = useRef10(null);
  const [terminal, setTerminal] = useState22();
  const [line, setLine] = useState22({ connected: false });
  const [size, resize] = useState22({ cols: 80, rows: 24 });
  useEffect19(() => {
    let made;
    const leave3 = () => frame.current?.querySelector("button:enabled")?.focus();
    import("./terminal-J3YAL73U.js").then(
      ({ SerialTerminal }) => host.current && setTerminal(made = new SerialTerminal(host.current, { resize, leave: leave3 })),
      () => setLine({ connected: false, problem: "The console could not be loaded. Reload the page." })
    );
    return () => made?.dispose();
  }, []);
  const runs = ["started", "migrating", "stopping"].includes(vm.phase);
  useEffect19(() => runs ? terminal?.attach(vm.name, setLine) : void 0, [terminal, runs, vm.node]);
  const stty = `stty cols ${size.cols} rows ${size.rows}`;
  return /* @__PURE__ */ jsxs87("div", { ref: frame, class: "stack tight vm-console", children: [
    /* @__PURE__ */ jsxs87("div", { class: "row wrap", children: [
      start2,
      /* @__PURE__ */ jsx97("span", { class: "grow nowrap vm-line", role: "status", children: line.connected ? /* @__PURE__ */ jsx97(Status, { state: "ok", label: `Connected to ${vm.node}` }) : /* @__PURE__ */ jsx97(Status, { state: runs ? "starting" : "stopped", label: runs ? "Connecting" : "Not running" }) }),
      /* @__PURE__ */ jsx97(Button, { icon: ClipboardPaste, disabled: !line.connected, onClick: () => void pasteInto(terminal), children: "Paste" }),
      /* @__PURE__ */ jsx97(
        Button,
        {
          class: "wide-only",
          icon: Scaling,
          title: `A serial line does not tell the guest its size. This types \u201C${stty}\u201D.`,
          disabled: !line.connected,
          onClick: () => terminal?.paste(stty),
          children: "Send window size"
        }
      ),
      end2
    ] }),
    line.problem && /* @__PURE__ */ jsx97(Notice, { tone: "warn", children: line.problem }),
    /* @__PURE__ */ jsxs87("div", { class: "vm-screen", children: [
      /* @__PURE__ */ jsx97("div", { ref: host }),
      !runs && /* @__PURE__ */ jsx97("p", { children: "The console connects when the VM runs." })
    ] }),
    /* @__PURE__ */ jsxs87("p", { class: "hint wide-only", children: [
      "If the screen is empty, press ",
      /* @__PURE__ */ jsx97("kbd", { children: "Enter" }),
      ". ",
      /* @__PURE__ */ jsx97("kbd", { children: "Ctrl-Shift-C" }),
      " copies, ",
      /* @__PURE__ */ jsx97("kbd", { children: "Ctrl-Shift-V" }),
      " pastes, and ",
      /* @__PURE__ */ jsx97("kbd", { children: "Ctrl-]" }),
      " leaves the console. In a shell: ",
      /* @__PURE__ */ jsx97("code", { children: clusterctl("vm", "console", vm.name) })
    ] })
  ] });
}
var LOG_BYTES = 65536;
var CONTROLS = (
  // eslint-disable-next-line no-control-regex -- these are what it removes
  /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(\x07|\x1b\\)?|\x1b[ -/]*[0-~]|[\0-\x08\x0b-\x1f\x7f]/g
);
function ConsoleLog({ vm }) {
  const [{ text: text2, error }, setLog] = useState22({});
  useEffect19(() => {
    if (vm.generation <= 1) {
      setLog({ text: "" });
      return;
    }
    const stop = new AbortController();
    send("GET", url`/vms/${vm.name}/log?tail_bytes=${LOG_BYTES}`, void 0, {
      accept: "text/plain",
      signal: stop.signal
    }).then((response) => response.text()).then(
      (text3) => setLog({ text: text3.replace(CONTROLS, "") }),
      (error2) => stop.signal.aborted || setLog((old) => ({ ...old, error: error2 }))
    );
    return () => stop.abort();
  }, [vm]);
  return /* @__PURE__ */ jsxs87(Card, { title: "Console log", description: "The latest output of the VM on its current node.", children: [
    /* @__PURE__ */ jsx97(ErrorNotice, { error }),
    text2 === void 0 ? !error && /* @__PURE__ */ jsx97(Loading, {}) : /* @__PURE__ */ jsx97(Log, { label: "Console log", text: text2 || "There is no output yet." }),
    /* @__PURE__ */ jsx97(Command, { text: clusterctl("vm", "log", vm.name, "--tail", LOG_BYTES) })
  ] });
}
var VIEWS = [
  { value: "", label: "Terminal" },
  { value: "log", label: "Log" }
];
function ConsoleTab({ vm }) {
  if (!can("Vms.Console", vm)) return /* @__PURE__ */ jsx97(ConsoleLog, { vm });
  const view = query("view");
  const views = /* @__PURE__ */ jsx97(Segmented, { label: "View", options: VIEWS, value: view, onChange: (to) => setQuery("view", to) });
  if (view === "log") {
    return /* @__PURE__ */ jsxs87(Fragment72, { children: [
      views,
      /* @__PURE__ */ jsx97(ConsoleLog, { vm })
    ] });
  }
  const popOut = () => open(url`/vms/${vm.name}/console/window`, `console-${vm.name}`, "popup,width=960,height=640");
  return /* @__PURE__ */ jsx97(
    Console,
    {
      vm,
      start: views,
      end: /* @__PURE__ */ jsx97(Button, { class: "wide-only", icon: ExternalLink, onClick: popOut, children: "Pop out" })
    }
  );
}
function ConsoleWindow({ name }) {
  useTitle(`Console of ${name}`);
  return /* @__PURE__ */ jsx97("div", { class: "vm-window", children: /* @__PURE__ */ jsx97(Loaded, { from: useVm(name), children: (vm) => can("Vms.Console", vm) ? /* @__PURE__ */ jsx97(Console, { vm, start: /* @__PURE__ */ jsx97("h1", { children: vm.name }) }) : /* @__PURE__ */ jsx97(Empty, { title: "Your role does not allow this console" }) }) });
}

// src/screens/vms/create/page.tsx
import { Cloud, ContainerIcon as ContainerIcon2, Disc3 as Disc32, FileCode, Import, LayoutTemplate as LayoutTemplate3, Server as Server3 } from "./lib-lucide-04e4c0bf.js";

// src/screens/vms/crypt.ts
var ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
var ROUNDS = 5e3;
var digest = async (parts) => [
  ...new Uint8Array(await crypto.subtle.digest("SHA-512", new Uint8Array(parts.flat())))
];
var cycled = (block, length) => Array.from({ length }, (_, at) => block[at % block.length] ?? 0);
function encode(hash) {
  const characters = (bits, count) => Array.from({ length: count }, (_, at) => ALPHABET.charAt(bits >> 6 * at & 63)).join("");
  let text2 = "";
  for (let group = 0; group < 21; group++) {
    const byte = (place) => hash[group + 21 * ((group + place) % 3)] ?? 0;
    text2 += characters(byte(0) << 16 | byte(1) << 8 | byte(2), 4);
  }
  return text2 + characters(hash[63] ?? 0, 2);
}
async function hashPassword(password) {
  const saltText = Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => ALPHABET.charAt(byte % 64)).join(
    ""
  );
  const key2 = [...new TextEncoder().encode(password)];
  const salt = [...new TextEncoder().encode(saltText)];
  if (key2.length > 511) throw new Error("The password is too long. It can have at most 511 bytes.");
  const alternate = await digest([key2, salt, key2]);
  const first = [key2, salt, cycled(alternate, key2.length)];
  for (let bits = key2.length; bits > 0; bits >>= 1) first.push(bits & 1 ? alternate : key2);
  let hash = await digest(first);
  const keyBytes = cycled(await digest(key2.map(() => key2)), key2.length);
  const saltBytes = cycled(await digest(Array.from({ length: 16 + (hash[0] ?? 0) }, () => salt)), salt.length);
  for (let round = 0; round < ROUNDS; round++) {
    const [before, after] = round % 2 ? [keyBytes, hash] : [hash, keyBytes];
    hash = await digest([before, round % 3 ? saltBytes : [], round % 7 ? keyBytes : [], after]);
  }
  return `$6$${saltText}$${encode(hash)}`;
}

// src/screens/vms/hardware/edit.tsx
import { Pencil as Pencil14 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment73, jsx as jsx98, jsxs as jsxs88 } from "./lib-preact-3d10af82.js";
function Preview2(props) {
  const { answer, error } = useDryRun(props.change, props.check);
  useReport(isRefusal(error), props.onRefused);
  const { effects = [], pending = "" } = answer ?? {};
  if (error instanceof ApiError && error.status === 412)
    return /* @__PURE__ */ jsx98(Notice, { tone: "danger", children: "The VM has been changed meanwhile. Close this dialog and open it again." });
  if (error instanceof ApiError && error.refusals.length > 0)
    return /* @__PURE__ */ jsx98(Notice, { tone: "danger", children: /* @__PURE__ */ jsx98(Lines, { lines: error.refusals.map(({ reason }) => reason) }) });
  if (effects.length === 0 && !pending) return /* @__PURE__ */ jsx98(ErrorNotice, { error });
  return /* @__PURE__ */ jsx98(Notice, { children: /* @__PURE__ */ jsx98(Lines, { lines: [...effects, pending] }) });
}
function edit2({ vm, spec, revision }, editing) {
  const write = (edits, dry_run, signal12) => api.patch(withQuery(nextDocumentUrl(vm.name), { dry_run }), mergePatch(spec, edits), {
    revision,
    signal: signal12
  });
  const ready = (values) => (editing.valid?.(values) ?? true) && (changesOf(spec, editing.edits(values)).length > 0 || !!editing.secret?.(values));
  return action({
    submit: "Save",
    icon: Pencil14,
    ...editing,
    needs: "Config.Commit",
    vm,
    form: (form) => {
      const edits = editing.edits(form.values);
      return /* @__PURE__ */ jsxs88(Fragment73, { children: [
        editing.form?.(form),
        /* @__PURE__ */ jsx98(
          Preview2,
          {
            change: ready(form.values) && JSON.stringify(edits),
            check: (signal12) => write(edits, true, signal12),
            onRefused: (refused) => form.set({ refused })
          }
        )
      ] });
    },
    valid: (values) => ready(values) && !values.refused,
    command: (values) => {
      const secret = editing.secret?.(values);
      const flags = [secret && secret.flag, (vm.phase !== "stopped" || vm.pending.length > 0) && "--pending"];
      return clusterctl("vm", "set", vm.name, setArguments(spec, editing.edits(values)), flags);
    },
    run: async (values) => {
      const secret = editing.secret?.(values);
      return write({ ...editing.edits(values), ...secret && await secret.edits() }, false);
    }
  });
}

// src/screens/vms/hardware/cloud-init.tsx
import { Fragment as Fragment74, jsx as jsx99, jsxs as jsxs89 } from "./lib-preact-3d10af82.js";
function guestValues(present = {}) {
  const addresses = present.addresses ?? [];
  return {
    user: present.user ?? "",
    password: "",
    keys: present.ssh_keys?.join("\n") ?? "",
    hostname: present.hostname ?? "",
    addresses: addresses.map(({ nic, address }) => nic ? `${nic}=${address}` : address).join(", "),
    gateways: addresses.flatMap(({ gateway }) => gateway ?? []).join(", "),
    dns: present.dns?.join(", ") ?? "",
    search: present.search?.join(", ") ?? "",
    userData: present.user_data ?? ""
  };
}
function addressesOf(guest) {
  const gateways = listOf2(guest.gateways);
  const addresses = listOf2(guest.addresses).map((text2) => {
    const [, nic, address = ""] = /^(?:(\d+)=)?(.*)/.exec(text2) ?? [];
    const at = gateways.findIndex((it) => address.includes("/") && it.includes(":") === address.includes(":"));
    return { ...nic && { nic: Number(nic) }, address, ...at >= 0 && { gateway: gateways.splice(at, 1)[0] } };
  });
  return { addresses, spareGateway: gateways[0] };
}
var keyProblem = ({ keys }) => /PRIVATE KEY|PuTTY-User-Key/.test(keys) ? "This is a private key. Paste the public one, from the .pub file." : "";
var gatewayProblem = (guest) => addressesOf(guest).spareGateway ? "Each gateway needs a static address of the same IP version." : "";
var isGuestValid = (guest) => !keyProblem(guest) && !gatewayProblem(guest);
var cloudInitOf = (guest) => ({
  ssh_keys: guest.keys.split("\n").map((line) => line.trim()).filter((line) => line && !line.startsWith("#")),
  user: guest.user.trim(),
  hostname: guest.hostname.trim(),
  addresses: addressesOf(guest).addresses,
  dns: listOf2(guest.dns),
  search: listOf2(guest.search),
  user_data: guest.userData
});
function GuestFields(props) {
  const { value: guest, onChange, hasPassword, container } = props;
  const bind = (key2) => ({
    value: guest[key2],
    onChange: (value) => onChange({ ...guest, [key2]: value })
  });
  return /* @__PURE__ */ jsxs89(Fragment74, { children: [
    /* @__PURE__ */ jsxs89(Columns, { children: [
      !container && /* @__PURE__ */ jsx99(TextField, { label: "Guest user", placeholder: "The image's default", ...bind("user") }),
      /* @__PURE__ */ jsx99(
        TextField,
        {
          label: container ? "Root password" : "Guest password",
          type: "password",
          autocomplete: "new-password",
          placeholder: hasPassword ? "Unchanged" : "None",
          hint: "For the console. Only a hash is stored.",
          ...bind("password")
        }
      )
    ] }),
    /* @__PURE__ */ jsx99(
      TextField,
      {
        label: "SSH public keys",
        rows: 3,
        mono: true,
        hint: "One on each line.",
        error: keyProblem(guest),
        ...bind("keys")
      }
    ),
    /* @__PURE__ */ jsxs89(Columns, { children: [
      /* @__PURE__ */ jsx99(TextField, { label: "IP addresses", placeholder: "dhcp", hint: "Such as 192.0.2.10/24.", ...bind("addresses") }),
      /* @__PURE__ */ jsx99(TextField, { label: "Gateway", error: gatewayProblem(guest), ...bind("gateways") })
    ] }),
    /* @__PURE__ */ jsxs89(More, { label: container ? "Host name and DNS" : "Host name, DNS and user data", children: [
      /* @__PURE__ */ jsxs89(Columns, { children: [
        /* @__PURE__ */ jsx99(TextField, { label: "Host name", placeholder: "The VM's name", ...bind("hostname") }),
        /* @__PURE__ */ jsx99(TextField, { label: "DNS servers", ...bind("dns") }),
        /* @__PURE__ */ jsx99(TextField, { label: "Search domains", ...bind("search") })
      ] }),
      !container && /* @__PURE__ */ jsx99(
        TextField,
        {
          label: "User data",
          rows: 6,
          mono: true,
          hint: "A #cloud-config document or a script.",
          ...bind("userData")
        }
      )
    ] })
  ] });
}
function editCloudInit(subject) {
  const present = subject.spec.cloud_init;
  const initial3 = guestValues(present);
  const before = cloudInitOf(initial3);
  return edit2(subject, {
    label: present ? "Edit" : "Set up",
    title: `cloud-init of ${subject.vm.name}`,
    description: "The guest reads these settings when it boots.",
    wide: true,
    initial: { guest: initial3 },
    form: (form) => /* @__PURE__ */ jsx99(GuestFields, { hasPassword: !!present?.password_hash, ...form.bind("guest") }),
    valid: ({ guest }) => isGuestValid(guest),
    // Only what the user has changed: the fields cannot express every way to write these keys.
    edits: ({ guest }) => Object.fromEntries(
      Object.entries(cloudInitOf(guest)).filter(([key2, value]) => JSON.stringify(value) !== JSON.stringify(before[key2])).map(([key2, value]) => [`cloud_init.${key2}`, value])
    ),
    secret: ({ guest: { password } }) => !!password && {
      flag: "--ask-password",
      edits: async () => ({ "cloud_init.password_hash": await hashPassword(password) })
    }
  });
}

// src/screens/vms/container/settings.tsx
import { Fragment as Fragment75, jsx as jsx100, jsxs as jsxs90 } from "./lib-preact-3d10af82.js";
var RESTART = [
  { value: "", label: "Default: always" },
  { value: "always", label: "Always" },
  { value: "on-failure", label: "After a failure" },
  { value: "never", label: "Never" }
];
var joinWords = (words2 = []) => words2.map(quote).join(" ");
function splitWords(line) {
  const word = /(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+/gs;
  if (line.replace(word, "").trim()) return void 0;
  const unquote = (_, single, double, escaped) => single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? "";
  return (line.match(word) ?? []).map((it) => it.replace(/'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)/gs, unquote));
}
var processValues = (present = {}) => ({
  env: Object.entries(present.env ?? {}).map(([name, value]) => ({ name, value })),
  entrypoint: joinWords(present.entrypoint),
  command: joinWords(present.command),
  user: present.user ?? "",
  workdir: present.workdir ?? "",
  restart: present.restart ?? "",
  stopSignal: present.stop_signal ?? "",
  stopTimeout: present.stop_timeout ?? ""
});
var isProcessValid = ({ entrypoint, command: command3 }) => !!splitWords(entrypoint) && !!splitWords(command3);
function containerOf(guest, process) {
  const { ssh_keys, hostname, addresses, dns, search: search2 } = cloudInitOf(guest);
  const env = process.env.filter(({ name }) => name.trim()).map(({ name, value }) => [name.trim(), value]);
  return {
    ssh_keys,
    hostname,
    addresses,
    dns,
    search: search2,
    entrypoint: splitWords(process.entrypoint) ?? [],
    command: splitWords(process.command) ?? [],
    user: process.user.trim(),
    workdir: process.workdir.trim(),
    restart: process.restart,
    stop_signal: process.stopSignal.trim(),
    stop_timeout: process.stopTimeout.trim(),
    env: env.length > 0 ? Object.fromEntries(env) : void 0
  };
}
function ProcessFields({ value: process, onChange, application }) {
  const bind = (key2) => ({
    value: process[key2],
    onChange: (value) => onChange({ ...process, [key2]: value })
  });
  const words2 = (key2) => ({
    mono: true,
    error: splitWords(process[key2]) ? "" : "A quote is not closed.",
    ...bind(key2)
  });
  const usual = application ? "The image's" : "The system's";
  return /* @__PURE__ */ jsxs90(Fragment75, { children: [
    /* @__PURE__ */ jsx100(
      RowsField,
      {
        label: "Environment",
        item: "variable",
        hint: "Whoever can see the container can read the values.",
        blank: { name: "", value: "" },
        ...bind("env"),
        children: (bindRow) => /* @__PURE__ */ jsxs90(Fragment75, { children: [
          /* @__PURE__ */ jsx100(TextField, { label: "Variable", required: true, mono: true, pattern: "[^=\\s]+", ...bindRow("name") }),
          /* @__PURE__ */ jsx100(TextField, { label: "Value", mono: true, ...bindRow("value") })
        ] })
      }
    ),
    application && /* @__PURE__ */ jsx100(SelectField, { label: "Restart when it ends", options: RESTART, ...bind("restart") }),
    /* @__PURE__ */ jsxs90(More, { label: application ? "Command, user and stop signal" : "Init and stop signal", children: [
      application && /* @__PURE__ */ jsx100(TextField, { label: "Entry point", placeholder: usual, ...words2("entrypoint") }),
      /* @__PURE__ */ jsx100(TextField, { label: "Command", placeholder: application ? usual : "/sbin/init", ...words2("command") }),
      application && /* @__PURE__ */ jsxs90(Columns, { children: [
        /* @__PURE__ */ jsx100(TextField, { label: "Run as", placeholder: usual, hint: "USER or USER:GROUP.", ...bind("user") }),
        /* @__PURE__ */ jsx100(TextField, { label: "Working directory", placeholder: usual, ...bind("workdir") })
      ] }),
      /* @__PURE__ */ jsxs90(Columns, { children: [
        /* @__PURE__ */ jsx100(TextField, { label: "Stop signal", placeholder: usual, ...bind("stopSignal") }),
        /* @__PURE__ */ jsx100(TextField, { label: "Time until SIGKILL", placeholder: "50s", ...bind("stopTimeout") })
      ] })
    ] })
  ] });
}
function containerFacts(container) {
  const guest = guestValues(container);
  const code = (words2) => words2 && /* @__PURE__ */ jsx100("code", { children: joinWords(words2) || "None" });
  return [
    ["Entry point", code(container.entrypoint)],
    ["Command", code(container.command)],
    // The values are often passwords, so they appear only in the dialog.
    ["Environment", Object.keys(container.env ?? {}).join(", ")],
    ["Runs as", container.user],
    ["Working directory", container.workdir],
    ["Restart", container.kind === "application" && (container.restart ?? "always")],
    ["Stop signal", container.stop_signal],
    ["Time until SIGKILL", container.stop_timeout],
    ["Health check", code(container.health?.command)],
    ["Root password", container.password_hash && "Set"],
    ["SSH keys", container.ssh_keys && plural(container.ssh_keys.length, "key")],
    ["Host name", guest.hostname],
    ["Addresses", container.own_network ? "Set by the container itself" : guest.addresses || "DHCP"],
    ["Gateway", guest.gateways],
    ["DNS", guest.dns]
  ];
}
function editContainer(subject, present) {
  const initial3 = { guest: guestValues(present), process: processValues(present) };
  const before = containerOf(initial3.guest, initial3.process);
  return edit2(subject, {
    label: "Edit",
    title: `Container settings of ${subject.vm.name}`,
    description: "The container reads these settings when it starts.",
    wide: true,
    initial: initial3,
    form: (form) => /* @__PURE__ */ jsxs90(Fragment75, { children: [
      /* @__PURE__ */ jsx100(ProcessFields, { application: present.kind === "application", ...form.bind("process") }),
      /* @__PURE__ */ jsx100(GuestFields, { container: true, hasPassword: !!present.password_hash, ...form.bind("guest") })
    ] }),
    valid: ({ guest, process }) => isGuestValid(guest) && isProcessValid(process),
    // Only what the user has changed: the fields cannot express every way to write these keys.
    edits: ({ guest, process }) => Object.fromEntries(
      Object.entries(containerOf(guest, process)).filter(([key2, value]) => JSON.stringify(value) !== JSON.stringify(before[key2])).map(([key2, value]) => [`container.${key2}`, value])
    ),
    secret: ({ guest: { password } }) => !!password && {
      flag: "--ask-password",
      edits: async () => ({ "container.password_hash": await hashPassword(password) })
    }
  });
}

// src/screens/vms/migrate.tsx
import { ArrowRightLeft as ArrowRightLeft3 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment76, jsx as jsx101, jsxs as jsxs91 } from "./lib-preact-3d10af82.js";
var INITIAL = {
  target: "",
  withDisks: false,
  downtime: NaN,
  bandwidth: NaN,
  compress: false,
  postCopy: false,
  checked: false
};
var requestOf2 = (values) => ({
  target: values.target,
  with_disks: values.withDisks && !values.target,
  downtime_limit_ms: values.downtime || 0,
  bandwidth_limit_mib_s: values.bandwidth || 0,
  compress: values.compress,
  post_copy: values.postCopy
});
function NodeField({ except, ...field }) {
  const nodes = (useNodes().data?.nodes ?? []).filter(({ name }) => name !== except);
  const options3 = nodes.map((node) => {
    const { name, state, memory_bytes, memory_reserved_bytes } = node;
    const freeBytes = Math.max(0, offeredMemory(node) - memory_reserved_bytes);
    const free = memory_bytes > 0 && `${bytes(freeBytes)} of memory free`;
    const note = state === "online" ? free : state;
    return { value: name, label: note ? `${name} (${note})` : name, disabled: state !== "online" };
  });
  return /* @__PURE__ */ jsx101(SelectField, { ...field, options: [{ value: "", label: "Let the cluster choose" }, ...options3] });
}
var GIGABIT_MIB_S = 112;
function Checked({ check: check3 }) {
  const limit = check3.bandwidth_limit_mib_s;
  const seconds = (check3.used_bytes + check3.disk_bytes) / 2 ** 20 / (limit || GIGABIT_MIB_S);
  const copyRate = Math.min(check3.copy_limit_bytes_s || Infinity, Math.max(limit, GIGABIT_MIB_S) * 2 ** 20);
  const time = duration(1e3 * (seconds + check3.copy_bytes / copyRate));
  const data = [
    !check3.offline && `${bytes(check3.used_bytes)} of memory`,
    (check3.offline || check3.disk_bytes > 0) && `${bytes(check3.disk_bytes)} of disks`
  ];
  return /* @__PURE__ */ jsxs91(Notice, { tone: "ok", title: `It can move from ${check3.source} to ${check3.target}`, children: [
    /* @__PURE__ */ jsxs91("p", { children: [
      data.filter(Boolean).join(" and "),
      " to send: about ",
      time,
      " at ",
      limit ? `${limit} MiB/s` : "1 Gbit/s",
      ".",
      check3.copy_bytes > 0 && ` This includes copying ${bytes(check3.copy_bytes)} of replicated disks first, at ${bytes(copyRate)}/s.`
    ] }),
    /* @__PURE__ */ jsx101("ul", { class: "vm-bullets", children: check3.checks.map((line) => /* @__PURE__ */ jsx101("li", { children: capitalize(line) }, line)) })
  ] });
}
function Fields3({ vm, form }) {
  const request2 = requestOf2(form.values);
  const live = vm.phase === "started";
  const { answer, error } = useDryRun(
    JSON.stringify(request2),
    (signal12) => api.post(url`/vms/${vm.name}/check-migration`, request2, { signal: signal12 })
  );
  useReport(!!answer, (checked) => form.set({ checked }));
  return /* @__PURE__ */ jsxs91(Fragment76, { children: [
    /* @__PURE__ */ jsx101(NodeField, { label: "Target node", except: vm.node, ...form.bind("target") }),
    answer && /* @__PURE__ */ jsx101(Checked, { check: answer }),
    !!error && /* @__PURE__ */ jsx101(Notice, { tone: "danger", title: "It cannot move", children: messageOf(error) }),
    !answer && !error && /* @__PURE__ */ jsx101(Notice, { tone: "neutral", children: "Checking whether it can move\u2026" }),
    /* @__PURE__ */ jsxs91(More, { children: [
      /* @__PURE__ */ jsxs91(Columns, { children: [
        live && /* @__PURE__ */ jsx101(NumberField, { label: "Downtime in ms", min: 1, placeholder: "Cluster's setting", ...form.bind("downtime") }),
        /* @__PURE__ */ jsx101(NumberField, { label: "Bandwidth in MiB/s", min: 1, placeholder: "Cluster's setting", ...form.bind("bandwidth") })
      ] }),
      !request2.target && /* @__PURE__ */ jsx101(CheckField, { label: "Copy disks that are in local pools", ...form.bind("withDisks") }),
      live && /* @__PURE__ */ jsx101(CheckField, { label: "Compress when the network is slow", ...form.bind("compress") }),
      live && /* @__PURE__ */ jsx101(
        CheckField,
        {
          label: "Switch to post-copy if the guest writes too fast",
          hint: "If the source node fails during post-copy, the guest's memory is lost.",
          ...form.bind("postCopy")
        }
      )
    ] })
  ] });
}
function Figures({ id }) {
  const task = useResource(url`/tasks/${id}`).data;
  if (task?.state === "running") {
    return /* @__PURE__ */ jsxs91("div", { class: "row spread", children: [
      /* @__PURE__ */ jsx101("span", { class: "hint", children: "The migration continues if you close this dialog." }),
      /* @__PURE__ */ jsx101(ActionButton, { small: true, action: cancel2(task) })
    ] });
  }
  if (task?.state !== "done" || !task.result) return null;
  const result = JSON.parse(task.result);
  if (result.offline) return /* @__PURE__ */ jsx101(Facts, { items: [["Sent", bytes(result.bytes)]] });
  return /* @__PURE__ */ jsx101(
    Facts,
    {
      items: [
        ["Downtime", duration(result.downtime_ms)],
        ["Sent", bytes(result.bytes)],
        ["Rounds", result.rounds]
      ]
    }
  );
}
var canMigrate = (vm) => ["started", "stopped", "error"].includes(vm.phase);
var migrate = (vm) => action({
  label: "Migrate",
  title: `Migrate ${vm.name}`,
  icon: ArrowRightLeft3,
  needs: "Vms.Migrate",
  vm,
  when: canMigrate(vm),
  description: `Moves the VM away from ${vm.node} ${vm.phase === "started" ? "while it keeps running" : "without starting it"}.`,
  initial: INITIAL,
  form: (form) => /* @__PURE__ */ jsx101(Fields3, { vm, form }),
  valid: ({ checked }) => checked,
  command: (values) => clusterctl(
    ["vm", "migrate", vm.name, values.target || void 0],
    requestOf2(values).with_disks && "--with-disks",
    option("--downtime", !!values.downtime && `${values.downtime}ms`),
    option("--bandwidth", !!values.bandwidth && `${values.bandwidth}MiB`),
    values.compress && "--compress",
    values.postCopy && "--post-copy"
  ),
  run: (values) => api.post(url`/vms/${vm.name}/migrate`, requestOf2(values)),
  follow: true,
  result: ({ task_id }) => /* @__PURE__ */ jsx101(Figures, { id: task_id })
});

// src/screens/vms/create/form.tsx
import { useEffect as useEffect20, useMemo as useMemo9, useState as useState23 } from "./lib-preact-3d10af82.js";

// src/screens/vms/lifecycle.tsx
import {
  Copy as Copy2,
  Download as Download4,
  LayoutTemplate,
  OctagonX,
  Pause,
  Pencil as Pencil15,
  Play as Play3,
  Power as Power3,
  RefreshCw as RefreshCw4,
  RotateCcw,
  RotateCw as RotateCw2,
  Trash2 as Trash219
} from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment77, jsx as jsx102, jsxs as jsxs92 } from "./lib-preact-3d10af82.js";
var isRunning = (vm) => vm.phase === "started";
var isStopped = (vm) => vm.phase === "stopped";
var APPLIES = {
  start: (vm) => !vm.template && ["stopped", "error"].includes(vm.phase),
  shutdown: (vm) => isRunning(vm) && !vm.paused,
  reboot: (vm) => isRunning(vm) && !vm.paused,
  pause: (vm) => isRunning(vm) && !vm.paused,
  resume: (vm) => isRunning(vm) && vm.paused && !vm.isolated,
  refresh: (vm) => isRunning(vm) && !vm.paused,
  reset: isRunning,
  stop: (vm) => !isStopped(vm),
  migrate: canMigrate,
  delete: (vm) => ["stopped", "error", "unreadable"].includes(vm.phase) && !vm.protected
};
var post = (vm, verb, body) => api.post(url`/vms/${vm}/${verb}`, body);
var remove4 = (vm, withDisks) => api.delete(withQuery(url`/vms/${vm}`, { with_disks: withDisks }));
var POWER_CUT = "This is like pulling the plug: whatever the guest has not saved is lost.";
var GRACEFUL = { timeout_s: 60, force: false };
function GracefulFields({ form }) {
  return /* @__PURE__ */ jsxs92(Fragment77, { children: [
    /* @__PURE__ */ jsx102(NumberField, { label: "Time limit in seconds", required: true, min: 1, ...form.bind("timeout_s") }),
    /* @__PURE__ */ jsx102(
      CheckField,
      {
        label: "Force off when the time is up",
        hint: "Whatever the guest has not saved is then lost.",
        ...form.bind("force")
      }
    )
  ] });
}
var gracefulFlags = ({ timeout_s, force }) => [
  option("--limit", timeout_s !== GRACEFUL.timeout_s && !!timeout_s && `${timeout_s}s`),
  force && "--force"
];
var mustDeleteDisks = () => session.value?.quota?.disk_bytes !== void 0;
function DisksField({ form }) {
  return /* @__PURE__ */ jsx102(
    CheckField,
    {
      label: "Also delete the disks and snapshots",
      hint: mustDeleteDisks() ? "Your disk quota requires this." : "Otherwise they stay in their pools.",
      disabled: mustDeleteDisks(),
      ...form.bind("withDisks")
    }
  );
}
function leave(vm, to) {
  if (`${currentPath.peek()}/`.startsWith(url`/vms/${vm.name}/`)) navigate(to, { replace: true });
}
function simple(vm, verb, label) {
  return {
    label,
    title: `${label} ${vm.name}`,
    vm,
    when: APPLIES[verb](vm),
    command: () => clusterctl("vm", verb, vm.name),
    run: () => post(vm.name, verb)
  };
}
var graceful = (vm, verb, label) => ({
  ...simple(vm, verb, label),
  initial: GRACEFUL,
  form: (form) => /* @__PURE__ */ jsx102(GracefulFields, { form }),
  command: (values) => clusterctl("vm", verb, vm.name, gracefulFlags(values)),
  run: (values) => post(vm.name, verb, values)
});
var mayClone = (vm) => can("Vms.Copy", "any") && (vm.template || can("Vms.Start", vm));
var clone = (vm) => action({
  label: "Clone",
  title: `Clone ${vm.name}`,
  icon: Copy2,
  needs: "Vms.Copy",
  vm: "any",
  when: mayClone(vm) && (isStopped(vm) || isRunning(vm)),
  description: "The clone gets copies of the writable disks, and new MAC addresses.",
  initial: { name: `${vm.name}-copy`, start: false },
  form: (form) => /* @__PURE__ */ jsxs92(Fragment77, { children: [
    /* @__PURE__ */ jsx102(TextField, { label: "Name of the clone", required: true, pattern: NAME_PATTERN, hint: NAME_HINT, ...form.bind("name") }),
    /* @__PURE__ */ jsx102(CheckField, { label: "Start the clone", ...form.bind("start") })
  ] }),
  command: ({ name, start: start2 }) => clusterctl("vm", "clone", vm.name, name, start2 && "--start"),
  run: ({ name }) => post(vm.name, "clone", { name, create: true }),
  done: (_, { name, start: start2 }) => {
    if (start2) startInBackground(name, post(name, "start"));
  }
});
function startInBackground(name, request2) {
  void runInBackground(`Start ${name}`, clusterctl("vm", "start", name), request2, () => void 0);
}
var rename = (vm) => action({
  label: "Rename",
  title: `Rename ${vm.name}`,
  icon: Pencil15,
  needs: "Vms.Rename",
  vm,
  when: isStopped(vm),
  description: "The VM keeps its IDs, MAC addresses, disks and snapshots.",
  initial: { name: vm.name },
  form: (form) => /* @__PURE__ */ jsx102(TextField, { label: "New name", required: true, pattern: NAME_PATTERN, hint: NAME_HINT, ...form.bind("name") }),
  valid: ({ name }) => name !== vm.name,
  command: ({ name }) => clusterctl("vm", "rename", vm.name, name),
  run: (values) => post(vm.name, "rename", values),
  done: (_, { name }) => leave(vm, url`/vms/${name}`)
});
var convert = (vm) => action({
  label: vm.template ? "Convert to VM" : "Convert to template",
  title: `Convert ${vm.name} to a ${vm.template ? "VM" : "template"}`,
  submit: "Convert",
  icon: LayoutTemplate,
  needs: "Config.Commit",
  vm,
  when: isStopped(vm),
  description: vm.template ? "It can then be started, and writes to its disks. Its clones are not affected." : "A template can be cloned, but not started. You can convert it back.",
  command: () => vm.template ? clusterctl("vm", "set", vm.name, "template=false") : clusterctl("vm", "template", vm.name),
  run: () => api.patch(nextDocumentUrl(vm.name), { template: !vm.template })
});
var download = (vm) => action({
  label: "Export",
  title: `Export ${vm.name}`,
  submit: "Download",
  icon: Download4,
  needs: "Imports.ExportVm",
  vm,
  when: isStopped(vm) && !vm.container,
  description: `${vm.name}.ova holds the VM's document, disks, CD-ROMs and boot files, but no snapshots.`,
  command: () => clusterctl("vm", "export", vm.name),
  run: () => {
    const link = { href: API + url`/vms/${vm.name}/export`, download: `${vm.name}.ova` };
    Object.assign(document.createElement("a"), link).click();
    return Promise.resolve();
  },
  result: () => /* @__PURE__ */ jsxs92("p", { children: [
    "Your browser is downloading ",
    vm.name,
    ".ova, and shows the progress in its list of downloads."
  ] })
});
var destroy = (vm) => action({
  ...simple(vm, "delete", "Delete"),
  icon: Trash219,
  needs: "Vms.Delete",
  confirm: `${vm.name} is removed from the cluster. Deleted disks cannot be brought back.`,
  confirmName: vm.name,
  initial: { withDisks: mustDeleteDisks() },
  form: (form) => /* @__PURE__ */ jsx102(DisksField, { form }),
  command: ({ withDisks }) => clusterctl("vm", "delete", vm.name, withDisks && "--with-disks"),
  run: async ({ withDisks }) => {
    const task = await remove4(vm.name, withDisks);
    leave(vm, "/vms");
    return task;
  }
});
var vmActions = (vm) => [
  action({ ...simple(vm, "start", "Start"), icon: Play3, needs: "Vms.Start" }),
  action({ ...simple(vm, "resume", "Resume"), icon: Play3, needs: "Vms.Resume" }),
  action({
    ...graceful(vm, "shutdown", "Shut down"),
    icon: Power3,
    needs: "Vms.Shutdown",
    description: vm.container ? "Sends the stop signal, and waits until the container has stopped." : "Presses the VM's power button, and waits until the guest has powered off."
  }),
  ...isRunning(vm) ? [migrate(vm)] : [],
  action({
    ...graceful(vm, "reboot", "Reboot"),
    icon: RotateCw2,
    needs: "Vms.Reboot",
    description: "Shuts the guest down and starts it again. Changes that wait for the next start take effect."
  }),
  action({
    ...simple(vm, "pause", "Pause"),
    icon: Pause,
    needs: "Vms.Pause",
    description: "The guest stands still, and keeps its memory, until you resume it."
  }),
  clone(vm),
  ...isRunning(vm) ? [] : [migrate(vm)],
  rename(vm),
  convert(vm),
  download(vm),
  action({
    ...simple(vm, "refresh", "Refresh VMM"),
    title: `Refresh the VMM of ${vm.name}`,
    icon: RefreshCw4,
    needs: "Vms.Refresh",
    description: "Moves the running guest into a new process on its node, with a short pause."
  }),
  action({ ...simple(vm, "reset", "Reset"), icon: RotateCcw, needs: "Vms.Reset", confirm: POWER_CUT }),
  action({ ...simple(vm, "stop", "Stop"), icon: OctagonX, needs: "Vms.Stop", confirm: POWER_CUT }),
  destroy(vm)
];

// src/screens/vms/create/form.tsx
import { jsx as jsx103, jsxs as jsxs93 } from "./lib-preact-3d10af82.js";
function Quota({ amounts }) {
  const { quota, used } = session.value ?? {};
  if (!quota) return null;
  const row = (label, key2, format) => {
    const [limit, total] = [quota[key2], (used?.[key2] ?? 0) + (amounts[key2] || 0)];
    if (limit === void 0) return null;
    return /* @__PURE__ */ jsxs93("div", { children: [
      /* @__PURE__ */ jsxs93("div", { class: "row spread small-text", children: [
        label,
        /* @__PURE__ */ jsx103("span", { class: "muted number", children: `${format(total)} of ${format(limit)}` })
      ] }),
      /* @__PURE__ */ jsx103(Meter, { label, value: total, max: limit, text: "" })
    ] });
  };
  return /* @__PURE__ */ jsxs93(Card, { title: "Your quota", description: "With this VM.", children: [
    row("vCPUs in use", "cpus", String),
    row("Memory in use", "memory_bytes", bytes),
    row("Disk space in use", "disk_bytes", bytes)
  ] });
}
function Verdict3({ missing, check: check3, noun }) {
  if (missing) return /* @__PURE__ */ jsx103(Notice, { tone: "neutral", children: missing });
  if (check3.error) return /* @__PURE__ */ jsx103(ErrorNotice, { error: check3.error });
  if (check3.answer === void 0) return /* @__PURE__ */ jsx103(Notice, { tone: "neutral", children: "Checking with the cluster\u2026" });
  return /* @__PURE__ */ jsx103(Notice, { tone: "ok", children: `The ${noun} can be created.` });
}
function CreateForm(props) {
  const { noun = "VM" } = props;
  const [running, setRunning] = useState23();
  const [progress, onProgress] = useState23();
  const [failure, setFailure] = useState23();
  const page2 = useMemo9(() => ({ open: true }), []);
  useEffect20(() => () => void (page2.open = false), []);
  useEffect20(() => {
    const ask = (event) => event.preventDefault();
    if (running) addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [running]);
  const blocked = !!props.missing || isRefusal(props.check.error) || readOnly.value;
  const submit = async () => {
    if (blocked || running) return;
    const stop = new AbortController();
    setRunning(stop);
    setFailure(void 0);
    onProgress(void 0);
    try {
      const { name, path, startTask, warnings = [] } = await props.create({ signal: stop.signal, onProgress });
      if (startTask) startInBackground(name, Promise.resolve({ task_id: startTask }));
      else toast({ title: `Created ${name}`, tone: "ok" });
      for (const text2 of warnings) toast({ title: `Warning for ${name}`, tone: "warn", body: /* @__PURE__ */ jsx103(Prose, { text: text2 }) });
      if (page2.open) navigate(path ?? url`/vms/${name}`);
    } catch (error) {
      setFailure({ command: props.command, error });
      if (!page2.open)
        toast({ title: `The ${noun} was not created`, tone: "danger", body: /* @__PURE__ */ jsx103(ErrorNotice, { error }) });
    }
    setRunning(void 0);
  };
  return /* @__PURE__ */ jsxs93(
    "form",
    {
      class: "split",
      onSubmit: (event) => {
        event.preventDefault();
        void submit();
      },
      children: [
        /* @__PURE__ */ jsx103("fieldset", { class: "stack vm-fieldset", disabled: !!running, children: props.children }),
        /* @__PURE__ */ jsxs93("div", { class: "stack vm-review", children: [
          /* @__PURE__ */ jsx103(Quota, { amounts: props.amounts ?? {} }),
          /* @__PURE__ */ jsxs93(Card, { title: "Review", children: [
            running ? /* @__PURE__ */ jsxs93("div", { class: "field", role: "status", children: [
              /* @__PURE__ */ jsxs93("span", { class: "hint", children: [
                progress ? `${capitalize(progress.step)} ${progress.file}` : `Creating the ${noun}`,
                !!progress?.done_bytes && `: ${bytes(progress.done_bytes)}`
              ] }),
              /* @__PURE__ */ jsx103(Progress, { label: "Progress", done: progress?.done_bytes ?? 0, total: progress?.total_bytes ?? 0 })
            ] }) : failure?.command === props.command ? /* @__PURE__ */ jsx103(ErrorNotice, { error: failure.error }) : /* @__PURE__ */ jsx103(Verdict3, { missing: props.missing, check: props.check, noun }),
            props.check.answer && /* @__PURE__ */ jsx103(More, { label: `The ${noun}'s document`, children: /* @__PURE__ */ jsx103(CodeBlock, { text: props.check.answer, copyLabel: "Copy document" }) }),
            /* @__PURE__ */ jsx103(Command, { text: props.command }),
            props.options,
            /* @__PURE__ */ jsxs93("div", { class: "row", children: [
              /* @__PURE__ */ jsx103(Button, { submit: true, variant: "primary", class: "grow", disabled: blocked, busy: !!running, children: props.submit ?? `Create ${noun}` }),
              running && /* @__PURE__ */ jsx103(Button, { onClick: () => running.abort(), children: "Cancel" })
            ] })
          ] })
        ] })
      ]
    }
  );
}
function NameField2(props) {
  const error = props.value && !isName(props.value.replace(/-$/, "")) ? `Use only: ${NAME_HINT.toLowerCase()}` : "";
  return /* @__PURE__ */ jsx103(TextField, { label: "Name", pattern: NAME_PATTERN, hint: NAME_HINT, error, ...props });
}
function FileField(props) {
  return /* @__PURE__ */ jsx103(Field, { label: props.label, hint: props.hint, children: (control) => /* @__PURE__ */ jsx103(
    "input",
    {
      ...control,
      class: "vm-file",
      type: "file",
      multiple: props.multiple,
      onChange: (event) => props.onChange([...event.currentTarget.files ?? []])
    }
  ) });
}

// src/screens/vms/create/common.tsx
import { Fragment as Fragment78, jsx as jsx104, jsxs as jsxs94 } from "./lib-preact-3d10af82.js";
var NO_NETWORK = "-";
var DEFAULT_NETWORK = "default";
var ownTags = () => can("Vms.Create") ? [] : session.value?.create_tags ?? [];
var commonValues = () => ({
  name: "",
  node: "",
  tags: ownTags()[0] ?? "",
  description: "",
  vmid: NaN,
  pool: query("pool"),
  network: query("network"),
  vlan: NaN,
  ha: query("ha") === "true",
  start: true
});
var binder = (form) => (key2) => ({
  value: form.values[key2],
  onChange: (value) => form.set({ [key2]: value })
});
var commonHeader = ({ pool, network, vlan, node, start: start2 }) => ({
  pool,
  network: network === NO_NETWORK ? "" : network,
  vlan: network !== NO_NETWORK && vlan || void 0,
  node,
  start: start2
});
function usePlace(chosen, sourcePool = "") {
  const pools = usePools().data?.pools;
  const existing = useNetworks().data?.networks;
  const networks = existing?.map(({ name }) => name) ?? [];
  const offersDefault = !!existing && !networks.includes(DEFAULT_NETWORK) && can("Storage.CreateNetwork");
  const usualNetwork = networks.find((name) => name === DEFAULT_NETWORK) ?? networks[0];
  const network = chosen.network || (usualNetwork ?? (offersDefault ? DEFAULT_NETWORK : NO_NETWORK));
  const hasVlans = !!existing?.some((it) => it.name === network && !isOverlay(it));
  const usualPool = pools?.find(({ kind }) => !["local-dir", "lvm-thin", "zfs"].includes(kind)) ?? pools?.[0];
  const pool = chosen.pool || sourcePool || (usualPool?.name ?? "");
  return { pools, networks, offersDefault, hasVlans, values: { pool, network, vlan: hasVlans ? chosen.vlan : NaN } };
}
function PoolField2({ label, place, form }) {
  return /* @__PURE__ */ jsx104(
    SelectField,
    {
      label,
      error: place.pools?.length === 0 ? "The cluster has no pool. Create one under Storage." : "",
      options: (place.pools ?? []).map(poolOption),
      value: place.values.pool,
      onChange: (pool) => form.set({ pool })
    }
  );
}
function NetworkFields2({ place, form }) {
  return /* @__PURE__ */ jsxs94(Fragment78, { children: [
    /* @__PURE__ */ jsx104(
      SelectField,
      {
        label: "Network",
        options: [
          ...place.networks,
          ...place.offersDefault ? [{ value: DEFAULT_NETWORK, label: "default (new, with NAT)" }] : [],
          { value: NO_NETWORK, label: "No network" }
        ],
        value: place.values.network,
        onChange: (network) => form.set({ network })
      }
    ),
    /* @__PURE__ */ jsx104(
      NumberField,
      {
        label: "VLAN",
        min: 1,
        max: 4094,
        placeholder: "The network's",
        disabled: !can("operator") || !place.hasVlans,
        ...binder(form)("vlan")
      }
    )
  ] });
}
function GeneralCard({ form }) {
  const bind = binder(form);
  return /* @__PURE__ */ jsxs94(Card, { title: "General", children: [
    /* @__PURE__ */ jsxs94(Columns, { children: [
      /* @__PURE__ */ jsx104(NameField2, { ...bind("name") }),
      /* @__PURE__ */ jsx104(
        TextField,
        {
          label: "Tags",
          hint: ownTags().length > 0 ? `Must include ${ownTags().join(" or ")}.` : "Separated by commas.",
          ...bind("tags")
        }
      ),
      /* @__PURE__ */ jsx104(NodeField, { label: "Node", ...bind("node") })
    ] }),
    /* @__PURE__ */ jsx104(CheckField, { label: "High availability", hint: "Restart on another node if its node fails.", ...bind("ha") }),
    /* @__PURE__ */ jsxs94(More, { label: "Notes and ID", children: [
      /* @__PURE__ */ jsx104(TextField, { label: "Notes", rows: 2, ...bind("description") }),
      /* @__PURE__ */ jsx104(NumberField, { label: "Numeric ID", min: 100, placeholder: "The lowest free one", ...bind("vmid") })
    ] })
  ] });
}

// src/screens/vms/create/container.tsx
import { Fragment as Fragment79, jsx as jsx105, jsxs as jsxs95 } from "./lib-preact-3d10af82.js";
var OCI = "OCI image";
var initial = () => ({
  from: "Catalogue",
  reference: "",
  file: void 0,
  sha256: "",
  ...commonValues(),
  cpus: 1,
  memory: "512MiB",
  disk: "8GiB",
  volumes: [],
  guest: guestValues(),
  process: processValues()
});
function keysOf2({ from, guest, process }) {
  const own = from === OCI ? process : { ...process, entrypoint: "", user: "", workdir: "", restart: "" };
  return containerOf(guest, own);
}
var mountPath = (text2) => text2.trim().replace(/(?<=.)\/+$/, "");
function headerOf(values, password_hash) {
  const { name, vmid, description, cpus, memory, file, sha256 } = values;
  const reference = values.reference.trim();
  const kind = values.from === OCI ? "application" : "system";
  const document2 = [
    ...tomlLines({ name, vmid, description, tags: listOf2(values.tags), cpus, memory }),
    ...["", "[container]", ...tomlLines({ kind, ...keysOf2(values), password_hash })],
    ...values.ha ? ["", "[ha]", "enabled = true"] : [],
    ""
  ];
  return {
    document: document2.join("\n"),
    ...values.from === OCI ? { oci: reference } : { rootfs: { ...file ? { file: file.name } : { reference }, sha256 } },
    disk_bytes: parseSize(values.disk),
    volumes: Object.fromEntries(values.volumes.map(({ path, size }) => [mountPath(path), parseSize(size)])),
    ...commonHeader(values)
  };
}
function commandOf(values) {
  const { guest, file, network } = values;
  const keys = keysOf2(values);
  const name = values.name || "NAME";
  const each = (flag, text2) => listOf2(text2).map((word) => option(flag, word));
  const keyFile = keys.ssh_keys.length > 0 && `${name}-keys.pub`;
  const [program, ...words2] = keys.entrypoint;
  const command3 = [...words2, ...keys.command];
  const source = file ? `./${file.name}` : values.reference.trim();
  const create = clusterctl(
    ["container", "create", name],
    values.from === OCI ? option("--oci", source || "REF") : option("--rootfs", source || "FILE"),
    [option("--sha256", values.sha256), option("--cpus", values.cpus), option("--memory", values.memory)],
    [option("--disk", values.disk), option("--pool", values.pool)],
    values.volumes.map(({ path, size }) => option("--volume", `${mountPath(path)}=${size}`)),
    network === NO_NETWORK ? "--no-network" : [option("--network", network), option("--vlan", values.vlan)],
    [values.ha && "--ha", each("--tag", values.tags), option("--description", values.description)],
    [option("--vmid", values.vmid), option("--node", values.node), option("--hostname", keys.hostname)],
    [each("--address", guest.addresses), each("--gateway", guest.gateways)],
    [each("--dns", guest.dns), each("--search", guest.search)],
    [option("--ssh-key", keyFile), !!guest.password && "--ask-password"],
    Object.entries(keys.env ?? {}).map(([variable, value]) => option("--env", `${variable}=${value}`)),
    [option("--entrypoint", program), option("--user", keys.user), option("--workdir", keys.workdir)],
    [option("--restart", keys.restart), option("--stop-signal", keys.stop_signal)],
    [option("--stop-timeout", keys.stop_timeout), values.start && "--start"],
    command3.length > 0 && ["--", command3]
  );
  return keyFile ? `${withInput(`cat > ${quote(keyFile)}`, guest.keys.trim())}
${create}` : create;
}
function missingOf(values) {
  if (!values.file && !values.reference.trim()) return values.from === OCI ? "Name an image." : "Choose a template.";
  if (!isName(values.name)) return "Give the container a name.";
  const paths = values.volumes.map(({ path }) => mountPath(path));
  if (new Set(paths).size < paths.length) return "Give each volume its own path.";
  const sizes = [values.memory, values.disk, ...values.volumes.map(({ size }) => size)];
  const sized = values.cpus > 0 && sizes.every((size) => parseSize(size) > 0);
  const complete = sized && paths.every(Boolean) && isGuestValid(values.guest) && isProcessValid(values.process);
  return !complete && "Complete the fields that are empty or marked.";
}
function FromContainer() {
  const form = useForm(initial());
  const { from } = form.values;
  const templates = useResource("/container-templates");
  const place = usePlace(form.values);
  const values = { ...form.values, ...place.values };
  const request2 = async (header2, work) => {
    const file = (name) => name === values.file?.name ? values.file : void 0;
    return (await transfer("/imports/create-container", header2, { ...work, file })).created;
  };
  const missing = missingOf(values);
  const header = headerOf(values);
  const check3 = useDryRun(!missing && JSON.stringify(header), async (signal12) => {
    return (await request2({ ...header, dry_run: true }, { signal: signal12 }))?.vm?.document ?? "";
  });
  const create = async (work) => {
    const hash = values.guest.password && await hashPassword(values.guest.password);
    const created = await request2(headerOf(values, hash), work);
    return { name: values.name, startTask: created?.task_id, warnings: created?.warnings };
  };
  const choices = (templates.data?.images ?? []).map(({ name, description }) => ({
    value: name,
    label: description || name
  }));
  const diskBytes = values.volumes.reduce((sum2, { size }) => sum2 + parseSize(size), parseSize(values.disk));
  return /* @__PURE__ */ jsxs95(
    CreateForm,
    {
      noun: "container",
      missing,
      check: check3,
      amounts: { cpus: values.cpus, memory_bytes: parseSize(values.memory), disk_bytes: diskBytes },
      command: commandOf(values),
      options: /* @__PURE__ */ jsx105(CheckField, { label: "Start the container", ...form.bind("start") }),
      create,
      children: [
        /* @__PURE__ */ jsxs95(
          Card,
          {
            title: "Source",
            actions: /* @__PURE__ */ jsx105(
              Segmented,
              {
                label: "Source",
                options: ["Catalogue", ...can("operator") ? ["URL", "Upload"] : [], OCI],
                value: from,
                onChange: (to) => to !== from && form.set({ from: to, reference: "", file: void 0, sha256: "" })
              }
            ),
            children: [
              from === OCI ? /* @__PURE__ */ jsx105(TextField, { label: "Image reference", mono: true, hint: "Such as nginx:1.27.", ...form.bind("reference") }) : from === "Upload" ? /* @__PURE__ */ jsx105(
                FileField,
                {
                  label: "Template file",
                  hint: "A root file system from Proxmox or Incus, as a tar archive. It may be compressed.",
                  onChange: ([file]) => form.set({ file })
                }
              ) : from === "URL" ? /* @__PURE__ */ jsx105(TextField, { label: "Template URL", type: "url", hint: "The node downloads it.", ...form.bind("reference") }) : /* @__PURE__ */ jsx105(
                SelectField,
                {
                  label: "System template",
                  hint: "The node downloads it.",
                  options: [
                    { value: "", label: choices.length ? "Choose one" : "None available", disabled: true },
                    ...choices
                  ],
                  ...form.bind("reference")
                }
              ),
              from === "Catalogue" && /* @__PURE__ */ jsx105(ErrorNotice, { error: templates.error }),
              ["URL", "Upload"].includes(from) && /* @__PURE__ */ jsx105(TextField, { label: "SHA-256", placeholder: "Optional", mono: true, ...form.bind("sha256") })
            ]
          }
        ),
        /* @__PURE__ */ jsx105(GeneralCard, { form }),
        /* @__PURE__ */ jsxs95(Card, { title: "Resources", children: [
          /* @__PURE__ */ jsxs95(Columns, { children: [
            /* @__PURE__ */ jsx105(NumberField, { label: "vCPUs", required: true, min: 1, max: 254, ...form.bind("cpus") }),
            /* @__PURE__ */ jsx105(SizeField, { label: "Memory", required: true, hint: "Reserved, as for a VM.", ...form.bind("memory") }),
            /* @__PURE__ */ jsx105(SizeField, { label: "Root disk size", required: true, ...form.bind("disk") })
          ] }),
          /* @__PURE__ */ jsx105(
            RowsField,
            {
              label: "Volumes",
              item: "volume",
              hint: from === OCI ? "An update keeps them. The image's other volumes get 8 GiB each." : void 0,
              blank: { path: "", size: "8GiB" },
              ...form.bind("volumes"),
              children: (bind) => /* @__PURE__ */ jsxs95(Fragment79, { children: [
                /* @__PURE__ */ jsx105(TextField, { label: "Path", required: true, mono: true, pattern: "/.+", ...bind("path") }),
                /* @__PURE__ */ jsx105(SizeField, { label: "Size", required: true, ...bind("size") })
              ] })
            }
          ),
          /* @__PURE__ */ jsx105(PoolField2, { label: "Pool for the disks", place, form }),
          /* @__PURE__ */ jsx105(Columns, { children: /* @__PURE__ */ jsx105(NetworkFields2, { place, form }) })
        ] }),
        /* @__PURE__ */ jsx105(Card, { title: "Process", children: /* @__PURE__ */ jsx105(ProcessFields, { application: from === OCI, ...form.bind("process") }) }),
        /* @__PURE__ */ jsx105(Card, { title: "Login and addresses", description: "The Shell tab needs neither a password nor a key.", children: /* @__PURE__ */ jsx105(GuestFields, { container: true, ...form.bind("guest") }) })
      ]
    }
  );
}

// src/screens/vms/create/document.tsx
import { jsx as jsx106, jsxs as jsxs96 } from "./lib-preact-3d10af82.js";
var EXAMPLE = `name = "example"
cpus = 2
memory = "2GiB"

# [[disks]]
# image = "POOL/example.raw"
# size = "20GiB"

# [[nics]]
# network = "NETWORK"
`;
function FromDocument() {
  const form = useForm({ document: EXAMPLE, node: "", start: false });
  const { document: document2, node, start: start2 } = form.values;
  const missing = (!document2.trim() || document2 === EXAMPLE) && "Edit the example, or open a file.";
  const { answer, error } = useDryRun(
    !missing && JSON.stringify([document2, node]),
    (signal12) => api.post("/vms", { document: document2, node, dry_run: true }, { signal: signal12 })
  );
  return /* @__PURE__ */ jsx106(
    CreateForm,
    {
      missing,
      check: { answer: answer && "", error },
      amounts: answer?.vm,
      command: withInput(clusterctl("vm", "create", "-", option("--node", node), start2 && "--start"), document2),
      options: /* @__PURE__ */ jsx106(CheckField, { label: "Start the VM", ...form.bind("start") }),
      create: async ({ signal: signal12 }) => {
        const created = await api.post("/vms", form.values, { signal: signal12 });
        return { name: created.vm?.name ?? "", startTask: created.task_id, warnings: created.warnings };
      },
      children: /* @__PURE__ */ jsxs96(Card, { title: "Document", description: "\u201Cclusterctl config explain vm\u201D lists all keys.", children: [
        /* @__PURE__ */ jsx106(
          TomlEditor,
          {
            label: "VM document",
            wrongLines: error instanceof ApiError ? error.refusals.map(({ line }) => line) : [],
            ...form.bind("document")
          }
        ),
        /* @__PURE__ */ jsxs96(Columns, { children: [
          /* @__PURE__ */ jsx106(
            FileField,
            {
              label: "Open a file",
              onChange: ([file]) => void file?.text().then(form.bind("document").onChange)
            }
          ),
          /* @__PURE__ */ jsx106(NodeField, { label: "Node", ...form.bind("node") })
        ] })
      ] })
    }
  );
}

// src/screens/vms/create/host.tsx
import { useState as useState24 } from "./lib-preact-3d10af82.js";

// src/screens/vms/create/import.tsx
import { Fragment as Fragment80, jsx as jsx107, jsxs as jsxs97 } from "./lib-preact-3d10af82.js";
var DEFINITION = /\.(ova|ovf|vmx|conf|xml|(vma|xva)(\.\w+)?)$|^vzdump-lxc-.*\.(tgz|tar(\.\w+)?)$/i;
var STORAGE_CFG = "storage.cfg";
var DROP = "/drop";
var INITIAL2 = {
  files: [],
  name: "",
  pool: "",
  node: "",
  format: "raw",
  networks: "",
  unique: false,
  /** For a key of the report: DROP, or the name of the file to read it from. */
  remedies: {}
};
var COLUMNS20 = [
  { title: "Setting", cell: (row) => /* @__PURE__ */ jsx107("code", { children: row.key }) },
  { title: "Outcome", cell: (row) => /* @__PURE__ */ jsx107(Badge, { tone: row.tone, children: row.outcome }) },
  {
    title: "Details",
    wrap: true,
    cell: (row) => /* @__PURE__ */ jsxs97(Fragment80, { children: [
      /* @__PURE__ */ jsx107("div", { children: row.detail }),
      /* @__PURE__ */ jsx107("div", { class: "muted", children: row.value })
    ] })
  }
];
function Report({ result }) {
  const rows = (settings, outcome2, tone) => settings.map((setting) => ({ ...setting, outcome: outcome2, tone }));
  return /* @__PURE__ */ jsx107(Card, { title: "What happens to each setting", flush: true, children: /* @__PURE__ */ jsx107(
    Table,
    {
      label: "Settings",
      rows: [
        ...rows(result.blocking, "Blocking", "danger"),
        ...rows(result.ignored, "Ignored", "warn"),
        ...rows(result.mapped, "Kept", "ok")
      ],
      columns: COLUMNS20,
      rowKey: (row) => [row.outcome, row.key, row.detail].join()
    }
  ) });
}
function Remedies(props) {
  const { value: remedies, files, blocking } = props;
  const keys = [.../* @__PURE__ */ new Set([...Object.keys(remedies), ...blocking.map(({ key: key2 }) => key2)])].sort();
  if (keys.length === 0) return null;
  const options3 = [
    { value: "", label: "As in the source" },
    { value: DROP, label: "Import without it" },
    ...files.filter(({ name }) => !DEFINITION.test(name)).map(({ name }) => ({ value: name, label: `Read from ${name}` }))
  ];
  return /* @__PURE__ */ jsx107(Card, { title: "Settings that need a decision", children: keys.map((key2) => /* @__PURE__ */ jsx107(
    SelectField,
    {
      label: key2,
      error: capitalize(blocking.find((setting) => setting.key === key2)?.detail ?? ""),
      options: options3,
      value: remedies[key2] ?? "",
      onChange: (remedy) => props.onChange({ ...remedies, [key2]: remedy })
    },
    key2
  )) });
}
var blockedBy = ({ blocking }) => new ApiError(
  409,
  "blocked",
  `These settings need a decision, at the end of the form: ${someOf(blocking.map(({ key: key2 }) => key2))}.`
);
var networkPairs = (text2) => [...text2.matchAll(/\s*([^,=]+?)\s*=\s*([^,\s]+)/g)].map(
  ([, source = "", network = ""]) => [source, network]
);
function FromImport() {
  const form = useForm(INITIAL2);
  const { files, name, node, format, unique } = form.values;
  const pools = usePools().data?.pools ?? [];
  const pool = form.values.pool || (pools[0]?.name ?? "");
  const main = files.find((file) => DEFINITION.test(file.name)) ?? files[0];
  const storageCfg = files.find((file) => file.name === STORAGE_CFG);
  const remedies = Object.entries(form.values.remedies).filter(([, remedy]) => remedy);
  const disks = remedies.filter(([, remedy]) => remedy !== DROP);
  const drop = remedies.filter(([, remedy]) => remedy === DROP).map(([key3]) => key3);
  const networks = networkPairs(form.values.networks);
  const header = {
    ...{ file: main?.name, pool, name, node, unique, drop, disk_format: format },
    ...{ networks: Object.fromEntries(networks), disks: Object.fromEntries(disks) }
  };
  const request2 = async (dry_run, work) => {
    const file = (path) => files.find((it) => it.name === path.split("/").at(-1));
    const storage_cfg = storageCfg && toBase64(await storageCfg.text());
    const whole = { ...header, storage_cfg, dry_run };
    return (await transfer("/imports/vm", whole, { ...work, file })).result;
  };
  const missing = !main ? "Choose the VM's files." : !!name && !isName(name) && "Correct the name.";
  const key2 = JSON.stringify([header, files.map((file) => [file.name, file.lastModified])]);
  const { answer, error } = useDryRun(!missing && key2, (signal12) => request2(true, { signal: signal12 }));
  return /* @__PURE__ */ jsxs97(
    CreateForm,
    {
      submit: "Import VM",
      missing,
      check: answer?.blocking.length ? { error: blockedBy(answer) } : { answer: answer?.document, error },
      command: clusterctl(
        ["vm", "import", main ? `./${main.name}` : "FILE", option("--pool", pool), option("--name", name)],
        [option("--node", node), option("--disk-format", format !== "raw" && format), unique && "--unique"],
        networks.map((pair) => option("--network", pair.join("="))),
        disks.map((pair) => option("--disk", pair.join("="))),
        drop.map((key3) => option("--drop", key3)),
        storageCfg && option("--storage-cfg", STORAGE_CFG)
      ),
      create: async (work) => {
        const result = await request2(false, work);
        if (result && !result.vm) throw blockedBy(result);
        return { name: result?.vm?.name ?? name };
      },
      children: [
        /* @__PURE__ */ jsx107(Card, { title: "Source", children: /* @__PURE__ */ jsx107(
          FileField,
          {
            label: "Files",
            multiple: true,
            hint: "An OVA, an XVA, or a vzdump archive of a VM or a container. Or an .ovf, .vmx, Proxmox .conf or libvirt XML file together with its disks.",
            onChange: (files2) => form.set({ files: files2, remedies: {} })
          }
        ) }),
        /* @__PURE__ */ jsxs97(Card, { title: "General", children: [
          /* @__PURE__ */ jsxs97(Columns, { children: [
            /* @__PURE__ */ jsx107(NameField2, { placeholder: "As in the source", ...form.bind("name") }),
            /* @__PURE__ */ jsx107(NodeField, { label: "Node", ...form.bind("node") })
          ] }),
          /* @__PURE__ */ jsxs97(Columns, { children: [
            /* @__PURE__ */ jsx107(SelectField, { label: "Pool for the disks", options: pools.map(poolOption), ...form.bind("pool"), value: pool }),
            /* @__PURE__ */ jsx107(SelectField, { label: "Disk format", options: ["raw", "qcow2"], ...form.bind("format") })
          ] }),
          /* @__PURE__ */ jsx107(
            TextField,
            {
              label: "Networks",
              placeholder: "The network with the same name or bridge",
              hint: "Which network replaces each one of the source, such as vmbr0=lan, vmbr1=dmz.",
              ...form.bind("networks")
            }
          ),
          /* @__PURE__ */ jsx107(
            CheckField,
            {
              label: "New MAC addresses and a new ID",
              hint: "To run it beside the original.",
              ...form.bind("unique")
            }
          )
        ] }),
        /* @__PURE__ */ jsx107(Remedies, { files, blocking: answer?.blocking ?? [], ...form.bind("remedies") }),
        answer && /* @__PURE__ */ jsx107(Report, { result: answer })
      ]
    }
  );
}

// src/screens/vms/create/host.tsx
import { jsx as jsx108, jsxs as jsxs98 } from "./lib-preact-3d10af82.js";
var KINDS7 = [
  { value: "ssh", label: "Proxmox VE" },
  { value: "esxi", label: "VMware ESXi" }
];
var LOGIN = { kind: "ssh", address: "", user: "root", password: "", key: "", fingerprint: "" };
var ONE_VM = { vm: "", name: "", remedies: {} };
var CHOICES = { ...ONE_VM, pool: "", node: "", networks: "", unique: false, shutdown: false };
var obstacle = ({ result, error }) => error || (result?.blocking ?? []).map(({ key: key2, detail }) => `${key2}: ${detail}`).join("; ");
var COLUMNS21 = [
  { title: "VM", cell: ({ id, name }) => `${name} (${id})` },
  {
    title: "Outcome",
    cell: (guest) => obstacle(guest) ? /* @__PURE__ */ jsx108(Badge, { tone: "danger", children: "Blocked" }) : /* @__PURE__ */ jsx108(Badge, { tone: "ok", children: "Ready" })
  },
  { title: "Details", wrap: true, cell: obstacle }
];
function verdict(guests, all) {
  const result = guests[0]?.result;
  if (!all && result) return result.blocking.length ? { error: blockedBy(result) } : { answer: result.document };
  if (guests.some((guest) => !obstacle(guest))) return { answer: "" };
  return { error: new ApiError(409, "blocked", "The host has no VM that can be imported with these choices.") };
}
function FromHost() {
  const login = useForm(LOGIN);
  const form = useForm(CHOICES);
  const [attempt, setAttempt] = useState24(0);
  const [known, setKnown] = useState24();
  const credential = (name2) => ({
    value: login.values[name2],
    onChange: (value) => {
      login.set({ [name2]: value });
      form.set(ONE_VM);
      setAttempt(0);
      setKnown(void 0);
    }
  });
  const { kind, address, user: user2, password, fingerprint } = login.values;
  const { vm, name, node, unique, shutdown, remedies } = form.values;
  const pools = usePools().data?.pools ?? [];
  const pool = form.values.pool || (pools[0]?.name ?? "");
  const [from, all] = [`${kind}://${user2.trim()}@${address.trim()}`, !vm];
  const ssh_key = kind === "ssh" ? login.values.key : "";
  const drop = Object.keys(remedies).filter((key2) => remedies[key2] === DROP);
  const networks = networkPairs(form.values.networks);
  const options3 = { pool, name, node, unique, drop, networks: Object.fromEntries(networks) };
  const request2 = async (dry_run, work) => {
    const header = { from, password, ssh_key, fingerprint, vm, all, shutdown, options: { ...options3, dry_run } };
    return (await transfer("/imports/host", header, work)).result?.guests ?? [];
  };
  const missing = !attempt ? "Connect to the host." : !!name && !isName(name) && "Correct the name.";
  const { answer, error } = useDryRun(!missing && JSON.stringify([attempt, vm, shutdown, options3]), async (signal12) => {
    const guests = await request2(true, { signal: signal12 });
    if (all) setKnown(guests);
    return guests;
  });
  const isUnknown = error instanceof ApiError && error.reason === "source-untrusted" && !fingerprint;
  const offered = isUnknown ? /--fingerprint (\S+)/.exec(error.message)?.[1] : void 0;
  const report = all ? void 0 : answer?.[0]?.result;
  const create = async (work) => {
    const guests = await request2(false, work);
    const made = guests.flatMap((guest) => guest.result?.vm?.name ?? []);
    const left = guests.filter(obstacle).map((guest) => `${guest.name} was not imported: ${obstacle(guest)}.`);
    if (made.length === 0 || guests.some((guest) => guest.error)) {
      const done = made.length ? [`Imported ${someOf(made)}.`] : [];
      throw new ApiError(409, "blocked", [...done, ...left].join(" "));
    }
    return { name: someOf(made), path: made.length > 1 ? "/vms" : void 0 };
  };
  return /* @__PURE__ */ jsxs98(
    CreateForm,
    {
      submit: all ? "Import the ready VMs" : "Import VM",
      missing,
      check: answer ? verdict(answer, all) : { error },
      command: clusterctl(
        ["vm", "import", "--from", address ? from : `${kind}://HOST`, all ? "--all" : option("--vm", vm)],
        [option("--pool", pool), option("--name", name), option("--node", node), option("--fingerprint", fingerprint)],
        [option("--ssh-key-file", ssh_key && "FILE"), unique && "--unique", shutdown && "--shutdown"],
        networks.map((pair) => option("--network", pair.join("="))),
        drop.map((key2) => option("--drop", key2))
      ),
      create,
      children: [
        /* @__PURE__ */ jsxs98(Card, { title: "Host", description: "A node connects to it. Nothing is deleted there, and the login is not stored.", children: [
          /* @__PURE__ */ jsxs98(Columns, { children: [
            /* @__PURE__ */ jsx108(SelectField, { label: "Hypervisor", options: KINDS7, ...credential("kind") }),
            /* @__PURE__ */ jsx108(TextField, { label: "Address", placeholder: "HOST or HOST:PORT", ...credential("address") })
          ] }),
          /* @__PURE__ */ jsxs98(Columns, { children: [
            /* @__PURE__ */ jsx108(TextField, { label: "User", ...credential("user") }),
            /* @__PURE__ */ jsx108(TextField, { label: "Password", type: "password", autocomplete: "new-password", ...credential("password") })
          ] }),
          kind === "ssh" && /* @__PURE__ */ jsx108(
            TextField,
            {
              label: "Private SSH key",
              hint: "Optional. With a key, the password is its passphrase.",
              rows: 2,
              mono: true,
              ...credential("key")
            }
          ),
          /* @__PURE__ */ jsx108(
            TextField,
            {
              label: "Fingerprint",
              hint: "Of the host's SSH key or certificate. Leave it empty to be shown it.",
              mono: true,
              ...credential("fingerprint")
            }
          ),
          offered && /* @__PURE__ */ jsx108(Notice, { tone: "warn", title: "This host is not known", children: "Use the fingerprint under Review only if the console of the host shows the same. Then connect again." }),
          /* @__PURE__ */ jsxs98("div", { class: "row", children: [
            /* @__PURE__ */ jsx108(Button, { disabled: !address || !pool, onClick: () => setAttempt(Date.now()), children: "Connect" }),
            offered && /* @__PURE__ */ jsx108(Button, { onClick: () => credential("fingerprint").onChange(offered), children: "Use the fingerprint" })
          ] })
        ] }),
        known && /* @__PURE__ */ jsxs98(Card, { title: "General", children: [
          /* @__PURE__ */ jsxs98(Columns, { children: [
            /* @__PURE__ */ jsx108(
              SelectField,
              {
                label: "VM to import",
                options: [
                  { value: "", label: "All that are ready" },
                  ...known.map((guest) => ({ value: guest.id, label: `${guest.name} (${guest.id})` }))
                ],
                value: vm,
                onChange: (vm2) => form.set({ ...ONE_VM, vm: vm2 })
              }
            ),
            !all && /* @__PURE__ */ jsx108(NameField2, { placeholder: "As in the source", ...form.bind("name") })
          ] }),
          /* @__PURE__ */ jsxs98(Columns, { children: [
            /* @__PURE__ */ jsx108(
              SelectField,
              {
                label: "Pool for the disks",
                options: pools.map(poolOption),
                ...form.bind("pool"),
                value: pool
              }
            ),
            /* @__PURE__ */ jsx108(NodeField, { label: "Node", ...form.bind("node") })
          ] }),
          /* @__PURE__ */ jsx108(
            TextField,
            {
              label: "Networks",
              placeholder: "The network with the same name or bridge",
              hint: "Which network replaces each one of the source, such as vmbr0=lan, VM Network=lan.",
              ...form.bind("networks")
            }
          ),
          /* @__PURE__ */ jsx108(
            CheckField,
            {
              label: "Shut a running source down",
              hint: "It stays off, also if the import fails.",
              ...form.bind("shutdown")
            }
          ),
          /* @__PURE__ */ jsx108(
            CheckField,
            {
              label: "New MAC addresses and a new ID",
              hint: "To run it beside the original.",
              ...form.bind("unique")
            }
          )
        ] }),
        all && answer && /* @__PURE__ */ jsx108(Card, { title: "The host's VMs", description: "Choose one above to see its whole report.", flush: true, children: /* @__PURE__ */ jsx108(Table, { label: "The host's VMs", rows: answer, columns: COLUMNS21, rowKey: (guest) => guest.id }) }),
        /* @__PURE__ */ jsx108(
          Remedies,
          {
            files: [],
            blocking: report?.blocking.filter(({ key: key2 }) => key2 !== "source.running") ?? [],
            ...form.bind("remedies")
          }
        ),
        report && /* @__PURE__ */ jsx108(Report, { result: report })
      ]
    }
  );
}

// src/screens/vms/hardware/machine.tsx
import { Fragment as Fragment81, jsx as jsx109, jsxs as jsxs99 } from "./lib-preact-3d10af82.js";
var DEFAULT = { value: "", label: "Default" };
var SYSTEMS = [
  { value: "linux", label: "Linux" },
  { value: "windows", label: "Windows" },
  { value: "bsd", label: "BSD" },
  { value: "other", label: "Other" }
];
var BUSES = [
  DEFAULT,
  { value: "virtio", label: "virtio-blk" },
  { value: "scsi", label: "virtio-scsi" },
  { value: "sata", label: "SATA" }
];
var MODELS = [DEFAULT, { value: "virtio", label: "virtio-net" }, { value: "e1000", label: "Intel e1000" }];
var MACHINES = [
  DEFAULT,
  { value: "virt", label: "virt: serial console and virtio" },
  { value: "q35-2", label: "q35-2: a PC with a display" },
  { value: "q35-1", label: "q35-1: the earlier version of the PC" }
];
var SWITCH = [DEFAULT, { value: "true", label: "On" }, { value: "false", label: "Off" }];
var isPc = (spec) => spec.machine ? spec.machine !== "virt" : !!spec.os;
function busOf(spec, { bus }) {
  const hasVirtio = !isPc(spec) || (spec.os ?? "linux") === "linux";
  return BUSES.find(({ value }) => value === (bus ?? (hasVirtio ? "virtio" : "sata")))?.label;
}
function machineFacts(spec) {
  if (!isPc(spec)) return [["Type", "virt"]];
  const uefiWindows = spec.os === "windows" && !!spec.boot?.uefi && !!spec.disks?.length;
  const onOff = (on) => on ? "On" : "Off";
  return [
    ["Type", spec.machine && spec.machine !== "q35" ? spec.machine : "q35-1"],
    ["Guest system", SYSTEMS.find(({ value }) => value === spec.os)?.label],
    ["Display", spec.display === "none" ? "None" : "VGA"],
    ["Boot order", spec.boot?.order?.join(", ")],
    ["TPM", onOff(spec.tpm ?? uefiWindows)],
    ["Secure Boot", onOff(spec.secure_boot ?? uefiWindows)],
    ["Passthrough", [...spec.pci ?? [], ...spec.usb ?? []].map(({ mapping }) => mapping).join(", ")]
  ];
}
function editMachine(subject) {
  const { vm, spec } = subject;
  const word = (value) => String(value ?? "");
  const flag = (value) => value && value === "true";
  return edit2(subject, {
    label: "Edit",
    title: `Machine of ${vm.name}`,
    description: "The guest sees other hardware afterwards, and needs drivers for it.",
    initial: {
      machine: word(spec.machine === "q35" ? "q35-1" : spec.machine),
      os: word(spec.os),
      display: word(spec.display),
      order: spec.boot?.order?.join(", ") ?? "",
      tpm: word(spec.tpm),
      secureBoot: word(spec.secure_boot),
      cdromBus: word(spec.cdrom_bus),
      rtc: word(spec.rtc),
      tablet: word(spec.tablet),
      hyperv: word(spec.hyperv),
      nested: word(spec.nested)
    },
    form: (form) => /* @__PURE__ */ jsxs99(Fragment81, { children: [
      /* @__PURE__ */ jsxs99(Columns, { children: [
        /* @__PURE__ */ jsx109(SelectField, { label: "Machine type", options: MACHINES, ...form.bind("machine") }),
        /* @__PURE__ */ jsx109(
          SelectField,
          {
            label: "Guest system",
            options: [{ value: "", label: "Not set" }, ...SYSTEMS],
            ...form.bind("os")
          }
        ),
        /* @__PURE__ */ jsx109(SelectField, { label: "TPM", options: SWITCH, ...form.bind("tpm") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "Secure Boot", options: SWITCH, ...form.bind("secureBoot") })
      ] }),
      /* @__PURE__ */ jsx109(
        TextField,
        {
          label: "Boot order",
          hint: "Such as cdrom, disk0, nic.",
          placeholder: "disk, cdrom",
          ...form.bind("order")
        }
      ),
      /* @__PURE__ */ jsx109(More, { children: /* @__PURE__ */ jsxs99(Columns, { children: [
        /* @__PURE__ */ jsx109(SelectField, { label: "Display", options: [DEFAULT, "vga", "none"], ...form.bind("display") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "USB tablet", options: SWITCH, ...form.bind("tablet") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "CD-ROM bus", options: [DEFAULT, "sata", "scsi"], ...form.bind("cdromBus") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "Real-time clock", options: [DEFAULT, "utc", "local"], ...form.bind("rtc") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "Hyper-V enlightenments", options: SWITCH, ...form.bind("hyperv") }),
        /* @__PURE__ */ jsx109(SelectField, { label: "Nested virtualization", options: SWITCH, ...form.bind("nested") })
      ] }) })
    ] }),
    edits: (values) => ({
      machine: spec.machine === "q35" && values.machine === "q35-1" ? "q35" : values.machine,
      os: values.os,
      display: values.display,
      "boot.order": listOf2(values.order),
      tpm: flag(values.tpm),
      secure_boot: flag(values.secureBoot),
      cdrom_bus: values.cdromBus,
      rtc: values.rtc,
      tablet: flag(values.tablet),
      hyperv: flag(values.hyperv),
      nested: flag(values.nested)
    })
  });
}

// src/screens/vms/keyboards.ts
var KEYBOARDS = [
  { value: "be", label: "Belgian" },
  { value: "br", label: "Brazilian" },
  { value: "dk", label: "Danish" },
  { value: "gb", label: "English (UK)" },
  { value: "us", label: "English (US)" },
  { value: "fi", label: "Finnish" },
  { value: "fr", label: "French" },
  { value: "de", label: "German" },
  { value: "it", label: "Italian" },
  { value: "no", label: "Norwegian" },
  { value: "pl", label: "Polish" },
  { value: "pt", label: "Portuguese" },
  { value: "es", label: "Spanish" },
  { value: "se", label: "Swedish" },
  { value: "fr-ch", label: "Swiss French" },
  { value: "de-ch", label: "Swiss German" }
];

// src/screens/vms/hardware/settings.tsx
import { Fragment as Fragment82, jsx as jsx110, jsxs as jsxs100 } from "./lib-preact-3d10af82.js";
var sizeText2 = (size) => /^\d+$/.test(String(size)) ? `${parseSize(size) / 1024}KiB` : String(size ?? "");
function editCompute(subject) {
  const { vm, spec } = subject;
  return edit2(subject, {
    label: "Edit",
    title: `Processors and memory of ${vm.name}`,
    initial: {
      cpus: spec.cpus ?? 1,
      memory: sizeText2(spec.memory),
      cpusMax: spec.cpus_max ?? NaN,
      memoryMax: sizeText2(spec.memory_max),
      cpu: spec.cpu ?? "baseline",
      cpuFlags: spec.cpu_flags?.join(", ") ?? ""
    },
    form: (form) => /* @__PURE__ */ jsxs100(Fragment82, { children: [
      /* @__PURE__ */ jsxs100(Columns, { children: [
        /* @__PURE__ */ jsx110(NumberField, { label: "vCPUs", required: true, min: 1, max: 254, ...form.bind("cpus") }),
        /* @__PURE__ */ jsx110(SizeField, { label: "Memory", required: true, ...form.bind("memory") }),
        /* @__PURE__ */ jsx110(NumberField, { label: "Hot-plug limit for vCPUs", min: 1, max: 64, placeholder: "8", ...form.bind("cpusMax") }),
        /* @__PURE__ */ jsx110(SizeField, { label: "Hot-plug limit for memory", placeholder: "No hot-plug", ...form.bind("memoryMax") })
      ] }),
      /* @__PURE__ */ jsx110(
        SelectField,
        {
          label: "CPU model",
          options: [
            { value: "baseline", label: "Baseline: can migrate between nodes" },
            { value: "x86-64-v2", label: "x86-64-v2: only nodes with SSE4.2" },
            { value: "x86-64-v3", label: "x86-64-v3: only nodes with AVX2" },
            { value: "x86-64-v4", label: "x86-64-v4: only nodes with AVX-512" },
            { value: "host", label: "Host: all features, fewer migration targets" }
          ],
          ...form.bind("cpu")
        }
      ),
      /* @__PURE__ */ jsx110(TextField, { label: "CPU flags", hint: "+aes requires a feature, -avx512f hides one.", ...form.bind("cpuFlags") })
    ] }),
    valid: ({ cpus, memory }) => cpus > 0 && parseSize(memory) > 0,
    edits: (values) => ({
      cpus: unlessDefault(values.cpus, 1, spec.cpus),
      memory: values.memory,
      cpus_max: values.cpusMax,
      memory_max: values.memoryMax,
      cpu: unlessDefault(values.cpu, "baseline", spec.cpu),
      cpu_flags: listOf2(values.cpuFlags)
    })
  });
}
function editHa(subject, label = "Edit") {
  const ha = subject.spec.ha ?? {};
  const probe = "guest-agent or ADDRESS:PORT";
  return edit2(subject, {
    label,
    title: `High availability of ${subject.vm.name}`,
    initial: {
      enabled: ha.enabled ?? false,
      failback: ha.failback ?? true,
      priority: ha.priority ?? NaN,
      after: ha.after?.join(", ") ?? "",
      restarts: ha.max_restarts ?? NaN,
      relocations: ha.max_relocations ?? NaN,
      ready: ha.ready ?? "",
      heartbeat: ha.heartbeat ?? ""
    },
    form: (form) => /* @__PURE__ */ jsxs100(Fragment82, { children: [
      /* @__PURE__ */ jsx110(
        CheckField,
        {
          label: "Restart on another node if its node fails",
          hint: "All of the VM's files must be in shared pools.",
          ...form.bind("enabled")
        }
      ),
      /* @__PURE__ */ jsx110(CheckField, { label: "Return to the node that a rule prefers", ...form.bind("failback") }),
      /* @__PURE__ */ jsxs100(Columns, { children: [
        /* @__PURE__ */ jsx110(
          NumberField,
          {
            label: "Priority",
            hint: "Higher ones are placed first.",
            placeholder: "0",
            min: -1e3,
            max: 1e3,
            disabled: !can("operator"),
            ...form.bind("priority")
          }
        ),
        /* @__PURE__ */ jsx110(TextField, { label: "Start after", hint: "Names of VMs.", ...form.bind("after") })
      ] }),
      /* @__PURE__ */ jsx110(More, { children: /* @__PURE__ */ jsxs100(Columns, { children: [
        /* @__PURE__ */ jsx110(NumberField, { label: "Retries on its node", placeholder: "1", min: 0, max: 10, ...form.bind("restarts") }),
        /* @__PURE__ */ jsx110(NumberField, { label: "Other nodes to try", placeholder: "1", min: 0, max: 10, ...form.bind("relocations") }),
        /* @__PURE__ */ jsx110(TextField, { label: "Readiness probe", hint: probe, ...form.bind("ready") }),
        /* @__PURE__ */ jsx110(TextField, { label: "Liveness probe", hint: probe, ...form.bind("heartbeat") })
      ] }) })
    ] }),
    edits: (values) => ({
      "ha.enabled": unlessDefault(values.enabled, false, ha.enabled),
      "ha.failback": unlessDefault(values.failback, true, ha.failback),
      "ha.priority": values.priority,
      "ha.after": listOf2(values.after),
      "ha.max_restarts": values.restarts,
      "ha.max_relocations": values.relocations,
      "ha.ready": values.ready.trim(),
      "ha.heartbeat": values.heartbeat.trim()
    })
  });
}
var ON_BOOT = [
  { value: "", label: "Start if it was running" },
  { value: "true", label: "Always start" },
  { value: "false", label: "Stay stopped" }
];
var FIRMWARE = [
  { value: "bios", label: "BIOS" },
  { value: "uefi", label: "UEFI" }
];
var LAYOUTS = [{ value: "", label: "Default (US)" }, ...KEYBOARDS];
function editOptions(subject) {
  const { vm, spec } = subject;
  const { boot = {}, startup = {} } = spec;
  const keyboard = spec.keyboard ?? "";
  return edit2(subject, {
    label: "Edit",
    title: `Options of ${vm.name}`,
    initial: {
      description: spec.description ?? "",
      tags: spec.tags?.join(", ") ?? "",
      protected: spec.protected ?? false,
      firmware: boot.uefi ? "uefi" : "bios",
      cmdline: boot.cmdline ?? "",
      keyboard,
      onBoot: String(startup.on_boot ?? ""),
      order: startup.order ?? NaN,
      delay: startup.delay ?? ""
    },
    form: (form) => /* @__PURE__ */ jsxs100(Fragment82, { children: [
      /* @__PURE__ */ jsx110(TextField, { label: "Notes", rows: 3, ...form.bind("description") }),
      /* @__PURE__ */ jsx110(TextField, { label: "Tags", hint: "Separated by commas.", ...form.bind("tags") }),
      boot.kernel && /* @__PURE__ */ jsx110(TextField, { label: "Kernel command line", mono: true, ...form.bind("cmdline") }),
      /* @__PURE__ */ jsxs100(Columns, { children: [
        !boot.kernel && !boot.firmware && !spec.container && /* @__PURE__ */ jsx110(SelectField, { label: "Firmware", options: FIRMWARE, ...form.bind("firmware") }),
        /* @__PURE__ */ jsx110(SelectField, { label: "When its node boots", options: ON_BOOT, ...form.bind("onBoot") })
      ] }),
      can("operator") && /* @__PURE__ */ jsxs100(Columns, { children: [
        /* @__PURE__ */ jsx110(NumberField, { label: "Start order", hint: "Lower numbers start first.", min: 0, ...form.bind("order") }),
        /* @__PURE__ */ jsx110(TextField, { label: "Delay after its start", hint: "Such as 30s.", ...form.bind("delay") })
      ] }),
      vm.display && /* @__PURE__ */ jsx110(SelectField, { label: "Keyboard layout", options: LAYOUTS, ...form.bind("keyboard") }),
      /* @__PURE__ */ jsx110(CheckField, { label: "Protect against deletion", ...form.bind("protected") })
    ] }),
    edits: (values) => ({
      description: values.description,
      tags: listOf2(values.tags),
      protected: unlessDefault(values.protected, false, spec.protected),
      "boot.uefi": unlessDefault(values.firmware === "uefi", false, boot.uefi),
      "boot.cmdline": values.cmdline,
      keyboard: values.keyboard,
      "startup.on_boot": values.onBoot && values.onBoot === "true",
      "startup.order": values.order,
      "startup.delay": values.delay.trim()
    })
  });
}

// src/screens/vms/create/image.tsx
import { jsx as jsx111, jsxs as jsxs101 } from "./lib-preact-3d10af82.js";
var initial2 = (iso) => ({
  from: iso ? "Pool" : "Catalogue",
  reference: "",
  file: void 0,
  sha256: "",
  ...commonValues(),
  cpus: 2,
  memory: "2GiB",
  disk: iso ? "32GiB" : "20GiB",
  os: iso ? "linux" : "",
  firmware: "bios",
  guest: guestValues()
});
function documentOf2(values, iso, password_hash) {
  const { name, vmid, description, os, cpus, memory } = values;
  return [
    tomlLines({ name, vmid, description, tags: listOf2(values.tags), os, cpus, memory }),
    values.firmware === "uefi" ? ["", "[boot]", "uefi = true"] : [],
    iso ? [] : ["", "[cloud_init]", ...tomlLines({ ...cloudInitOf(values.guest), password_hash })],
    values.ha ? ["", "[ha]", "enabled = true"] : [],
    ""
  ].flat().join("\n");
}
function headerOf2(values, iso, passwordHash) {
  const { file, reference, sha256 } = values;
  return {
    document: documentOf2(values, iso, passwordHash),
    [iso ? "iso" : "image"]: { ...file ? { file: file.name } : { reference: reference.trim() }, sha256 },
    disk_bytes: parseSize(values.disk) || void 0,
    ...commonHeader(values)
  };
}
function commandOf2(values, iso) {
  const { guest, file, network } = values;
  const name = values.name || "NAME";
  const each = (flag, text2) => listOf2(text2).map((word) => option(flag, word));
  const files = [
    { flag: "--ssh-key", path: `${name}-keys.pub`, text: guest.keys.trim() },
    { flag: "--user-data", path: `${name}-user-data`, text: guest.userData }
  ].filter(({ text: text2 }) => text2);
  const create = clusterctl(
    ["vm", "create", name],
    option(iso ? "--iso" : "--image", file ? `./${file.name}` : values.reference.trim() || "FILE"),
    [option("--sha256", values.sha256), option("--cpus", values.cpus), option("--memory", values.memory)],
    [option("--disk", values.disk), option("--pool", values.pool)],
    network === NO_NETWORK ? "--no-network" : [option("--network", network), option("--vlan", values.vlan)],
    [option("--os", values.os), values.os === "windows" && values.firmware === "bios" && "--bios"],
    [values.firmware === "uefi" && "--uefi", values.ha && "--ha", each("--tag", values.tags)],
    [option("--description", values.description), option("--vmid", values.vmid), option("--node", values.node)],
    [option("--user", guest.user.trim()), !!guest.password && "--ask-password"],
    [option("--hostname", guest.hostname.trim()), each("--address", guest.addresses)],
    [each("--gateway", guest.gateways), each("--dns", guest.dns), each("--search", guest.search)],
    files.map(({ flag, path }) => option(flag, path)),
    values.start && "--start"
  );
  return [...files.map(({ path, text: text2 }) => withInput(`cat > ${quote(path)}`, text2)), create].join("\n");
}
function missingOf2(values, iso) {
  if (!values.file && !values.reference.trim()) return iso ? "Choose an ISO." : "Choose an image.";
  if (!isName(values.name)) return "Give the VM a name.";
  const sized = values.cpus > 0 && parseSize(values.memory) > 0 && (!values.disk || parseSize(values.disk) > 0);
  return (!sized || !isGuestValid(values.guest)) && "Complete the fields that are empty or marked.";
}
function FromImage({ iso }) {
  const form = useForm(initial2(iso));
  const { from } = form.values;
  const images = useImages(from === "Pool");
  const catalogue = useResource(!iso && "/catalogue");
  const place = usePlace(form.values, !iso && from === "Pool" ? form.values.reference.split("/")[0] : "");
  const values = { ...form.values, ...place.values };
  const request2 = async (header2, work) => {
    const file = (name) => name === values.file?.name ? values.file : void 0;
    return (await transfer("/imports/create-vm", header2, { ...work, file })).created;
  };
  const missing = missingOf2(values, iso);
  const header = headerOf2(values, iso);
  const check3 = useDryRun(!missing && JSON.stringify(header), async (signal12) => {
    return (await request2({ ...header, dry_run: true }, { signal: signal12 }))?.vm?.document ?? "";
  });
  const create = async (work) => {
    const hash = values.guest.password && await hashPassword(values.guest.password);
    const created = await request2(headerOf2(values, iso, hash), work);
    return { name: values.name, startTask: created?.task_id, warnings: created?.warnings };
  };
  const sources = [...iso ? [] : ["Catalogue"], "Pool", ...can("operator") ? ["URL", "Upload"] : []];
  const choices = from === "Pool" ? imageOptions(images, iso ? "iso" : "disk") : (catalogue.data?.images ?? []).map(({ name, description }) => ({ value: name, label: description || name }));
  const what = iso ? "ISO" : "Image";
  const imageBytes = images?.find((image) => imageId(image) === values.reference)?.size_bytes;
  return /* @__PURE__ */ jsxs101(
    CreateForm,
    {
      missing,
      check: check3,
      amounts: {
        cpus: values.cpus,
        memory_bytes: parseSize(values.memory),
        disk_bytes: parseSize(values.disk) || imageBytes
      },
      command: commandOf2(values, iso),
      options: /* @__PURE__ */ jsx111(CheckField, { label: "Start the VM", ...form.bind("start") }),
      create,
      children: [
        /* @__PURE__ */ jsxs101(
          Card,
          {
            title: "Source",
            actions: sources.length > 1 && /* @__PURE__ */ jsx111(
              Segmented,
              {
                label: "Source",
                options: sources,
                value: from,
                onChange: (to) => to !== from && form.set({ from: to, reference: "", file: void 0, sha256: "" })
              }
            ),
            children: [
              from === "Upload" ? /* @__PURE__ */ jsx111(
                FileField,
                {
                  label: `${what} file`,
                  hint: iso ? void 0 : "Such as raw, qcow2 or VMDK. It may be compressed.",
                  onChange: ([file]) => form.set({ file })
                }
              ) : from === "URL" ? /* @__PURE__ */ jsx111(TextField, { label: `${what} URL`, type: "url", hint: "The node downloads it.", ...form.bind("reference") }) : /* @__PURE__ */ jsx111(
                SelectField,
                {
                  label: what,
                  hint: from === "Catalogue" ? "The node downloads the image, and keeps it for the next VM." : iso ? "Choose its guest system under Hardware." : "The VM gets a copy of it.",
                  options: [
                    { value: "", label: choices.length ? "Choose one" : "None available", disabled: true },
                    ...choices
                  ],
                  ...form.bind("reference")
                }
              ),
              from === "Catalogue" && /* @__PURE__ */ jsx111(ErrorNotice, { error: catalogue.error }),
              ["URL", "Upload"].includes(from) && /* @__PURE__ */ jsx111(TextField, { label: "SHA-256", placeholder: "Optional", mono: true, ...form.bind("sha256") })
            ]
          }
        ),
        /* @__PURE__ */ jsx111(GeneralCard, { form }),
        /* @__PURE__ */ jsxs101(Card, { title: "Hardware", children: [
          /* @__PURE__ */ jsx111(
            SelectField,
            {
              label: "Guest system",
              hint: "Selects a PC with a display, and devices that the system has drivers for.",
              options: [{ value: "", label: "Not set: serial console and virtio only" }, ...SYSTEMS],
              value: values.os,
              onChange: (os) => form.set(os === "windows" ? { os, firmware: "uefi" } : { os })
            }
          ),
          /* @__PURE__ */ jsxs101(Columns, { children: [
            /* @__PURE__ */ jsx111(NumberField, { label: "vCPUs", required: true, min: 1, max: 254, ...form.bind("cpus") }),
            /* @__PURE__ */ jsx111(SizeField, { label: "Memory", required: true, ...form.bind("memory") }),
            /* @__PURE__ */ jsx111(SizeField, { label: "Disk size", required: iso, placeholder: iso ? "" : "As the image", ...form.bind("disk") })
          ] }),
          /* @__PURE__ */ jsx111(PoolField2, { label: "Pool for the disk", place, form }),
          /* @__PURE__ */ jsxs101(Columns, { children: [
            /* @__PURE__ */ jsx111(NetworkFields2, { place, form }),
            /* @__PURE__ */ jsx111(SelectField, { label: "Firmware", options: FIRMWARE, ...form.bind("firmware") })
          ] })
        ] }),
        !iso && /* @__PURE__ */ jsx111(
          Card,
          {
            title: "First boot",
            description: "For images with cloud-init. Set a password or a key to be able to log in.",
            children: /* @__PURE__ */ jsx111(GuestFields, { ...form.bind("guest") })
          }
        )
      ]
    }
  );
}

// src/screens/vms/create/template.tsx
import { LayoutTemplate as LayoutTemplate2 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx112, jsxs as jsxs102 } from "./lib-preact-3d10af82.js";
function Choose({ vms: vms2, templates, first }) {
  const form = useForm({ template: first.name, name: "", start: true });
  const { name, start: start2 } = form.values;
  const template = templates.find((vm) => vm.name === form.values.template) ?? first;
  const spec = useDocument2(template.name).data?.value;
  const disks = spec?.disks?.filter((disk) => !disk.readonly) ?? [];
  const taken = vms2.some((vm) => vm.name === name);
  const create = async ({ signal: signal12 }) => {
    const { task_id } = await post(template.name, "clone", { name, create: true });
    signal12.addEventListener("abort", () => void api.post(url`/tasks/${task_id}/cancel`).catch(() => void 0));
    const task = await taskEnd(task_id);
    if (task.state !== "done") throw new Error(task.error);
    return { name, startTask: start2 ? (await post(name, "start")).task_id : void 0 };
  };
  return /* @__PURE__ */ jsxs102(
    CreateForm,
    {
      missing: !isName(name) && "Give the VM a name.",
      check: taken ? { error: new ApiError(409, "vm-exists", `There is a VM named ${name} already.`) } : { answer: "" },
      amounts: { ...template, disk_bytes: sum(disks, (disk) => parseSize(disk.size) || 0) },
      command: clusterctl("vm", "clone", template.name, name || "NAME", start2 && "--start"),
      options: /* @__PURE__ */ jsx112(CheckField, { label: "Start the VM", ...form.bind("start") }),
      create,
      children: [
        /* @__PURE__ */ jsxs102(Card, { title: "Source", children: [
          /* @__PURE__ */ jsx112(SelectField, { label: "Template", options: templates.map((vm) => vm.name), ...form.bind("template") }),
          /* @__PURE__ */ jsx112(
            Facts,
            {
              items: [
                ["Size", `${plural(template.cpus, "vCPU")}, ${bytes(template.memory_bytes)}`],
                ["Disks to copy", disks.map((disk) => disk.image).join(", ")],
                ["Networks", spec?.nics?.map((nic) => nic.network).join(", ")],
                ["Notes", spec?.description && /* @__PURE__ */ jsx112("span", { class: "vm-notes", children: spec.description })]
              ]
            }
          )
        ] }),
        /* @__PURE__ */ jsx112(Card, { title: "General", children: /* @__PURE__ */ jsx112(NameField2, { ...form.bind("name") }) })
      ]
    }
  );
}
function FromTemplate() {
  return /* @__PURE__ */ jsx112(Loaded, { from: useVms(), children: ({ vms: vms2 }) => {
    const templates = vms2.filter((vm) => vm.template);
    if (templates[0]) return /* @__PURE__ */ jsx112(Choose, { vms: vms2, templates, first: templates[0] });
    return /* @__PURE__ */ jsx112(Card, { flush: true, children: /* @__PURE__ */ jsx112(Empty, { icon: LayoutTemplate2, title: "No templates yet", children: "Prepare a VM, shut it down, and choose \u201CConvert to template\u201D in its menu." }) });
  } });
}

// src/screens/vms/create/page.tsx
import { Fragment as Fragment83, jsx as jsx113, jsxs as jsxs103 } from "./lib-preact-3d10af82.js";
var WAYS = [
  { id: "image", label: "Image", hint: "A ready-made disk", Icon: Cloud, Form: () => /* @__PURE__ */ jsx113(FromImage, { iso: false }) },
  { id: "iso", label: "ISO", hint: "Run an installer", Icon: Disc32, Form: () => /* @__PURE__ */ jsx113(FromImage, { iso: true }) },
  { id: "container", label: "Container", hint: "A system or an OCI image", Icon: ContainerIcon2, Form: FromContainer },
  { id: "template", label: "Template", hint: "Clone a prepared VM", Icon: LayoutTemplate3, Form: FromTemplate },
  { id: "import", label: "Import", hint: "Proxmox, VMware, libvirt", Icon: Import, Form: FromImport },
  { id: "host", label: "Host", hint: "A running Proxmox or ESXi", Icon: Server3, Form: FromHost },
  { id: "document", label: "Document", hint: "Write it in TOML", Icon: FileCode, Form: FromDocument }
];
function CreatePage() {
  const ways = WAYS.filter(
    ({ id }) => (id !== "import" || can("Imports.ImportVm")) && (id !== "host" || can("HostImports.Import"))
  );
  const chosen = ways.find(({ id }) => id === query("from")) ?? ways[0];
  return /* @__PURE__ */ jsxs103(Fragment83, { children: [
    /* @__PURE__ */ jsx113(PageHeader, { title: "Create a VM", back: { label: "Virtual machines", href: "/vms" } }),
    /* @__PURE__ */ jsx113("div", { class: "vm-ways", role: "group", "aria-label": "Create from", children: ways.map(({ id, label, hint, Icon }) => /* @__PURE__ */ jsxs103(
      "button",
      {
        type: "button",
        class: "card",
        "aria-pressed": id === chosen?.id,
        onClick: () => setQuery("from", id),
        children: [
          /* @__PURE__ */ jsx113(Icon, {}),
          /* @__PURE__ */ jsx113("strong", { children: label }),
          /* @__PURE__ */ jsx113("span", { class: "hint wide-only", children: hint })
        ]
      },
      id
    )) }),
    chosen && /* @__PURE__ */ jsx113(chosen.Form, {})
  ] });
}

// src/screens/vms/list.tsx
import { ContainerIcon as ContainerIcon3, Lock as Lock2, Monitor as Monitor4, Plus as Plus18, SearchX as SearchX3, ShieldCheck as ShieldCheck7, X as X5 } from "./lib-lucide-04e4c0bf.js";
import { useMemo as useMemo10, useState as useState25 } from "./lib-preact-3d10af82.js";

// src/screens/vms/bulk.tsx
import { signal as signal11 } from "./lib-preact-3d10af82.js";
import { ArrowRightLeft as ArrowRightLeft4, OctagonX as OctagonX2, Pause as Pause2, Play as Play4, Power as Power4, RotateCw as RotateCw3, Tag, Trash2 as Trash220 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment84, jsx as jsx114, jsxs as jsxs104 } from "./lib-preact-3d10af82.js";
function Outcome2({ total, failures }) {
  if (failures.length === 0) return /* @__PURE__ */ jsxs104(Notice, { tone: "ok", children: [
    "Done for ",
    plural(total, "VM"),
    "."
  ] });
  return /* @__PURE__ */ jsxs104(Fragment84, { children: [
    /* @__PURE__ */ jsxs104(Notice, { tone: "danger", children: [
      "Failed for ",
      failures.length,
      " of ",
      plural(total, "VM"),
      "."
    ] }),
    /* @__PURE__ */ jsx114(Facts, { items: failures })
  ] });
}
function bulk(selected, spec) {
  const names = selected.filter((vm) => spec.applies(vm) && can(spec.needs, vm)).map((vm) => vm.name);
  const skipped = selected.length - names.length;
  const finished = signal11();
  const run = async (values, closed) => {
    const waiting = names.toReversed();
    const failures = [];
    const work = async () => {
      for (let name; !closed.aborted && (name = waiting.pop()); finished.value = (finished.peek() ?? 0) + 1) {
        try {
          const id = taskIdOf(await spec.run(name, values));
          const task = id && await taskEnd(id);
          if (task && task.state !== "done") failures.push([name, task.error || task.state]);
        } catch (error) {
          failures.push([name, messageOf(error)]);
        }
      }
    };
    finished.value = 0;
    await Promise.all(Array.from({ length: spec.atOnce ?? 16 }, work));
    const undone = [...failures.map(([name]) => name), ...waiting];
    if (closed.aborted && undone.length > 0) throw new Error(`Not done for ${someOf(undone, 8)}.`);
    return failures;
  };
  return action({
    ...spec,
    title: `${spec.title ?? spec.label} ${plural(names.length, "VM")}`,
    vm: "any",
    when: names.length > 0,
    description: /* @__PURE__ */ jsxs104(Fragment84, { children: [
      /* @__PURE__ */ jsx114("p", { children: someOf(names, 12) }),
      skipped > 0 && /* @__PURE__ */ jsxs104("p", { children: [
        "Skipped, because this does not apply to them: ",
        plural(skipped, "selected VM"),
        "."
      ] })
    ] }),
    form: (form) => finished.value === void 0 ? spec.form?.(form) : /* @__PURE__ */ jsxs104("div", { class: "field", children: [
      /* @__PURE__ */ jsxs104("span", { class: "hint", children: [
        finished.value,
        " of ",
        names.length,
        " finished. Cancel skips those that have not begun."
      ] }),
      /* @__PURE__ */ jsx114(Progress, { label: "Progress", done: finished.value, total: names.length })
    ] }),
    command: (values) => spec.command(names, values),
    run,
    result: (failures) => /* @__PURE__ */ jsx114(Outcome2, { total: names.length, failures })
  });
}
var simple2 = (verb) => ({
  applies: APPLIES[verb],
  command: (names) => clusterctl("vm", verb, names),
  run: (name) => post(name, verb)
});
var graceful2 = (verb) => ({
  applies: APPLIES[verb],
  initial: GRACEFUL,
  form: (form) => /* @__PURE__ */ jsx114(GracefulFields, { form }),
  command: (names, values) => clusterctl("vm", verb, names, gracefulFlags(values)),
  run: (name, values) => post(name, verb, values)
});
async function addTag(name, tag) {
  const { value, revision } = await api.get(documentUrl(name));
  const tags = value?.tags ?? [];
  if (!tags.includes(tag)) await api.patch(documentUrl(name), { tags: [...tags, tag] }, { revision });
}
var bulkActions = (vms2) => [
  bulk(vms2, { ...simple2("start"), label: "Start", icon: Play4, needs: "Vms.Start" }),
  bulk(vms2, { ...graceful2("shutdown"), label: "Shut down", icon: Power4, needs: "Vms.Shutdown" }),
  bulk(vms2, {
    label: "Migrate",
    icon: ArrowRightLeft4,
    needs: "Vms.Migrate",
    applies: APPLIES.migrate,
    atOnce: 1,
    initial: { target: "" },
    form: (form) => /* @__PURE__ */ jsx114(NodeField, { label: "Target node", ...form.bind("target") }),
    command: (names, { target }) => names.map((name) => clusterctl("vm", "migrate", name, target || void 0)).join("\n"),
    run: (name, values) => post(name, "migrate", values)
  }),
  bulk(vms2, {
    label: "Add tag",
    title: "Add a tag to",
    icon: Tag,
    needs: "Config.Commit",
    applies: () => true,
    atOnce: 4,
    initial: { tag: "" },
    form: (form) => /* @__PURE__ */ jsx114(TextField, { label: "Tag", required: true, pattern: "[\\w+.\\-]{1,64}", ...form.bind("tag") }),
    command: (names, { tag }) => {
      const tagged = new Set(vms2.filter((vm) => vm.tags.includes(tag)).map((vm) => vm.name));
      const commands = names.filter((name) => !tagged.has(name));
      return commands.map((name) => clusterctl("vm", "set", name, `tags[+]="${tag}"`)).join("\n");
    },
    run: (name, { tag }) => addTag(name, tag)
  }),
  bulk(vms2, { ...graceful2("reboot"), label: "Reboot", icon: RotateCw3, needs: "Vms.Reboot" }),
  bulk(vms2, { ...simple2("pause"), label: "Pause", icon: Pause2, needs: "Vms.Pause" }),
  bulk(vms2, { ...simple2("resume"), label: "Resume", icon: Play4, needs: "Vms.Resume" }),
  bulk(vms2, { ...simple2("stop"), label: "Stop", icon: OctagonX2, needs: "Vms.Stop", confirm: POWER_CUT }),
  bulk(vms2, {
    label: "Delete",
    icon: Trash220,
    needs: "Vms.Delete",
    applies: APPLIES.delete,
    atOnce: 4,
    confirm: "These VMs are removed from the cluster. Deleted disks cannot be brought back.",
    confirmName: "delete",
    initial: { withDisks: mustDeleteDisks() },
    form: (form) => /* @__PURE__ */ jsx114(DisksField, { form }),
    command: (names, { withDisks }) => clusterctl("vm", "delete", names, withDisks && "--with-disks"),
    run: (name, { withDisks }) => remove4(name, withDisks)
  })
];

// src/screens/vms/list.tsx
import { Fragment as Fragment85, jsx as jsx115, jsxs as jsxs105 } from "./lib-preact-3d10af82.js";
var SHOWN_TAGS = 2;
var HA_ICON = /* @__PURE__ */ jsx115(ShieldCheck7, { class: "muted", role: "img", "aria-label": "High availability" });
var CONTAINER_ICON = /* @__PURE__ */ jsx115(ContainerIcon3, { class: "muted", role: "img", "aria-label": "Container" });
var PROTECTED_ICON = /* @__PURE__ */ jsx115(Lock2, { class: "muted", role: "img", "aria-label": "Protected" });
var typeOf2 = (vm) => vm.container ? "container" : "VM";
var cpuShare = ({ usage, cpus }) => usage ? usage.cpu_milli / (1e3 * cpus) : -1;
var COLUMNS22 = [
  {
    title: "Name",
    sort: (vm) => vm.name,
    cell: (vm) => /* @__PURE__ */ jsxs105("div", { class: "row", children: [
      /* @__PURE__ */ jsx115("a", { class: "name truncate", href: url`/vms/${vm.name}`, children: vm.name }),
      vm.container && CONTAINER_ICON,
      vm.ha && HA_ICON,
      vm.protected && PROTECTED_ICON
    ] })
  },
  { title: "State", width: "124px", sort: stateOf, cell: (vm) => /* @__PURE__ */ jsx115(VmStatus, { vm }) },
  {
    title: "ID",
    width: "68px",
    wideOnly: true,
    sort: (vm) => vm.vmid ?? 0,
    cell: (vm) => /* @__PURE__ */ jsx115("span", { class: "muted number", children: vm.vmid })
  },
  { title: "Node", width: "8%", wideOnly: true, sort: (vm) => vm.node, cell: (vm) => vm.node },
  {
    title: "Tags",
    width: "16%",
    wideOnly: true,
    cell: ({ tags }) => /* @__PURE__ */ jsxs105("div", { class: "row vm-tags", children: [
      tags.slice(0, SHOWN_TAGS).map((tag, at) => /* @__PURE__ */ jsx115(
        "button",
        {
          type: "button",
          class: "tag truncate",
          title: `Show the VMs tagged ${tag}`,
          onClick: () => setQuery("tag", tag),
          children: tag
        },
        at
      )),
      tags.length > SHOWN_TAGS && /* @__PURE__ */ jsxs105("span", { class: "muted", title: tags.join(", "), children: [
        "+",
        tags.length - SHOWN_TAGS
      ] })
    ] })
  },
  {
    title: "CPU",
    width: "12%",
    wideOnly: true,
    sort: cpuShare,
    cell: (vm) => vm.usage ? /* @__PURE__ */ jsx115("div", { class: "vm-cpu", children: /* @__PURE__ */ jsx115(Meter, { label: "CPU", value: cpuShare(vm), max: 1, text: `${Math.round(100 * cpuShare(vm))}% of ${vm.cpus}` }) }) : /* @__PURE__ */ jsx115("span", { class: "muted", children: plural(vm.cpus, "vCPU") })
  },
  {
    title: "Memory",
    width: "17%",
    wideOnly: true,
    sort: (vm) => vm.usage?.memory_used_bytes ?? -1 / vm.memory_bytes,
    cell: ({ usage, memory_bytes }) => usage ? /* @__PURE__ */ jsx115(MemoryMeter, { used: usage.memory_used_bytes, all: memory_bytes }) : /* @__PURE__ */ jsx115("span", { class: "muted", children: bytes(memory_bytes) })
  },
  {
    title: "Uptime",
    width: "104px",
    right: true,
    wideOnly: true,
    sort: (vm) => vm.usage?.uptime_s ?? -1,
    cell: ({ usage }) => usage && duration(1e3 * Math.max(1, usage.uptime_s))
  },
  {
    title: "Actions",
    hideTitle: true,
    width: "56px",
    right: true,
    // The actions are made when the menu opens, not for each row.
    cell: (vm) => (can("Vms.Start", vm) || mayClone(vm)) && /* @__PURE__ */ jsx115(Menu, { label: `Actions for ${vm.name}`, items: () => menuItems(vmActions(vm)) })
  }
];
function Filter2({ name, counts }) {
  const chosen = query(name);
  return useMemo10(() => filterSelect(name, counts, chosen), [name, counts, chosen]);
}
function filterSelect(name, counts, chosen) {
  const values = [.../* @__PURE__ */ new Set([...counts.keys(), chosen])].filter(Boolean).sort();
  if (values.length === 0) return null;
  return /* @__PURE__ */ jsxs105(
    "select",
    {
      class: "input vm-filter",
      "aria-label": capitalize(name),
      value: chosen,
      onChange: (event) => setQuery(name, event.currentTarget.value),
      children: [
        /* @__PURE__ */ jsxs105("option", { value: "", children: [
          "All ",
          name,
          "s"
        ] }),
        values.map((value) => /* @__PURE__ */ jsxs105("option", { value, children: [
          ["type", "state"].includes(name) ? capitalize(value) : value,
          " (",
          counts.get(value) ?? 0,
          ")"
        ] }, value))
      ]
    }
  );
}
function indexOf(vms2) {
  const counts = (values) => values.reduce((found, value) => found.set(value, (found.get(value) ?? 0) + 1), /* @__PURE__ */ new Map());
  return {
    texts: vms2.map((vm) => `${vm.name} ${vm.vmid ?? ""} ${vm.node} ${vm.tags.join(" ")}`.toLowerCase()),
    types: counts(vms2.map(typeOf2)),
    states: counts(vms2.map(stateOf)),
    nodes: counts(vms2.map((vm) => vm.node)),
    tags: counts(vms2.flatMap((vm) => vm.tags))
  };
}
function Filtered({ all }) {
  const vms2 = useMemo10(() => sorted(all, (vm) => vm.name, false), [all]);
  const [text2, type, state, node, tag] = [query("q"), query("type"), query("state"), query("node"), query("tag")];
  const [keys, setKeys] = useState25(/* @__PURE__ */ new Set());
  const index = useMemo10(() => indexOf(vms2), [vms2]);
  const shown3 = useMemo10(() => {
    const words2 = text2.toLowerCase().split(/\s+/);
    const hasWords = (found = "") => words2.every((word) => found.includes(word));
    return vms2.filter(
      (vm, at) => (!type || typeOf2(vm) === type) && (!state || stateOf(vm) === state) && (!node || vm.node === node) && (!tag || vm.tags.includes(tag)) && hasWords(index.texts[at])
    );
  }, [vms2, text2, type, state, node, tag]);
  const selected = keys.size > 0 ? shown3.filter((vm) => keys.has(vm.name)) : [];
  return /* @__PURE__ */ jsxs105(Fragment85, { children: [
    /* @__PURE__ */ jsxs105("div", { class: "row wrap vm-toolbar", children: [
      /* @__PURE__ */ jsx115(SearchBox, { label: "Search VMs", value: text2, onChange: (value) => typeQuery("q", value) }),
      (type || index.types.has("container")) && /* @__PURE__ */ jsx115(Filter2, { name: "type", counts: index.types }),
      /* @__PURE__ */ jsx115(Filter2, { name: "state", counts: index.states }),
      /* @__PURE__ */ jsx115(Filter2, { name: "node", counts: index.nodes }),
      /* @__PURE__ */ jsx115(Filter2, { name: "tag", counts: index.tags }),
      /* @__PURE__ */ jsx115("span", { class: "muted small-text", role: "status", children: shown3.length < vms2.length && `${grouped(shown3.length)} of ${plural(vms2.length, "VM")}` })
    ] }),
    /* @__PURE__ */ jsx115(Card, { flush: true, children: /* @__PURE__ */ jsx115(
      Table,
      {
        label: "Virtual machines",
        rows: shown3,
        columns: COLUMNS22,
        rowKey: (vm) => vm.name,
        href: (vm) => url`/vms/${vm.name}`,
        sortBy: "Name",
        presorted: true,
        selection: can("Vms.Start", "any") ? { keys, onChange: setKeys } : void 0,
        empty: /* @__PURE__ */ jsx115(
          Empty,
          {
            icon: SearchX3,
            title: "No VM matches",
            action: /* @__PURE__ */ jsx115(Button, { onClick: () => navigate("/vms", { replace: true }), children: "Clear the filters" }),
            children: "The search covers names, IDs, nodes and tags."
          }
        )
      }
    ) }),
    selected.length > 0 && /* @__PURE__ */ jsxs105("div", { class: "row wrap vm-selection", role: "group", "aria-label": "Selected VMs", children: [
      /* @__PURE__ */ jsx115(Button, { variant: "ghost", small: true, icon: X5, label: "Clear the selection", onClick: () => setKeys(/* @__PURE__ */ new Set()) }),
      /* @__PURE__ */ jsxs105("strong", { children: [
        grouped(selected.length),
        " selected"
      ] }),
      /* @__PURE__ */ jsx115(ActionBar, { actions: bulkActions(selected), buttons: 3 })
    ] })
  ] });
}
function VmList() {
  const resource = useVms(USAGE_MS);
  const vms2 = useMarkedVms(resource.data?.vms) ?? [];
  const create = can("Vms.Create", "any") && /* @__PURE__ */ jsx115(Button, { variant: "primary", icon: Plus18, href: readOnly.value ? void 0 : CREATE_PAGE, disabled: readOnly.value, children: "Create VM" });
  const running = vms2.filter((vm) => vm.phase === "started" && !vm.unconfirmed).length;
  return /* @__PURE__ */ jsxs105(Fragment85, { children: [
    /* @__PURE__ */ jsx115(
      PageHeader,
      {
        title: "Virtual machines",
        description: vms2.length > 0 && `${plural(vms2.length, "VM")}, ${grouped(running)} running`,
        children: vms2.length > 0 && create
      }
    ),
    /* @__PURE__ */ jsx115(Loaded, { from: resource, children: () => vms2.length > 0 ? /* @__PURE__ */ jsx115(Filtered, { all: vms2 }) : /* @__PURE__ */ jsx115(Card, { flush: true, children: /* @__PURE__ */ jsx115(Empty, { icon: Monitor4, title: "No VMs yet", action: create, children: create ? "Begin with a cloud image, an installer ISO, a container, or a VM from another hypervisor." : "The VMs that you may see appear here." }) }) })
  ] });
}

// src/screens/vms/page.tsx
import { Compass as Compass2, ListChecks as ListChecks3 } from "./lib-lucide-04e4c0bf.js";

// src/screens/vms/container/logs.tsx
import { useEffect as useEffect21, useState as useState26 } from "./lib-preact-3d10af82.js";
import { jsx as jsx116, jsxs as jsxs106 } from "./lib-preact-3d10af82.js";
var LINES = 1e3;
var KEPT_CHARACTERS = 256 * 1024;
var RETRY_MS2 = 5e3;
function LogsTab({ vm }) {
  const [{ text: text2, error }, setLog] = useState26({ text: "" });
  const [attempt, setAttempt] = useState26(0);
  const follow2 = ["started", "migrating", "stopping"].includes(vm.phase);
  const hasRun = follow2 || vm.generation > 1;
  useEffect21(() => {
    if (!hasRun) return;
    const stop = new AbortController();
    let retry;
    const read2 = async () => {
      const path = url`/containers/${vm.name}/logs?tail_lines=${LINES}&follow=${String(follow2)}`;
      const decoder = new TextDecoder();
      let all = "";
      for await (const { data } of events(path, stop.signal)) {
        const bytes2 = Uint8Array.from(atob(data), (char) => char.charCodeAt(0));
        all = (all + decoder.decode(bytes2, { stream: true })).slice(-KEPT_CHARACTERS);
        setLog({ text: all });
      }
    };
    setLog(({ text: text3 }) => ({ text: text3 }));
    void read2().catch((error2) => setLog((old) => ({ ...old, error: error2 }))).then(() => {
      if (follow2 && !stop.signal.aborted) retry = setTimeout(() => setAttempt(attempt + 1), RETRY_MS2);
    });
    return () => {
      clearTimeout(retry);
      stop.abort();
    };
  }, [hasRun, follow2, attempt]);
  return /* @__PURE__ */ jsxs106(Card, { title: "Logs", description: "An application's output, or a system's console.", children: [
    /* @__PURE__ */ jsx116(ErrorNotice, { error }),
    /* @__PURE__ */ jsx116(Log, { label: "Container log", text: text2.replace(CONTROLS, "") || "There is no output yet." }),
    /* @__PURE__ */ jsx116(Command, { text: clusterctl("container", "logs", vm.name, "--tail", LINES, follow2 && "--follow") })
  ] });
}

// src/screens/vms/container/shell.tsx
import { ClipboardPaste as ClipboardPaste2, RotateCw as RotateCw4 } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect22, useRef as useRef11, useState as useState27 } from "./lib-preact-3d10af82.js";
import { jsx as jsx117, jsxs as jsxs107 } from "./lib-preact-3d10af82.js";
function ShellTab({ vm }) {
  const frame = useRef11(null);
  const host = useRef11(null);
  const [terminal, setTerminal] = useState27();
  const [{ connected: connected2, ended }, setState] = useState27({ connected: false });
  const [session2, setSession] = useState27(0);
  useEffect22(() => {
    let made;
    const leave3 = () => frame.current?.querySelector("button:enabled")?.focus();
    const text2 = "The terminal could not be loaded. Reload the page.";
    import("./terminal-J3YAL73U.js").then(
      ({ ShellTerminal }) => host.current && setTerminal(made = new ShellTerminal(host.current, { leave: leave3 })),
      () => setState({ connected: false, ended: { text: text2, failed: true } })
    );
    return () => made?.dispose();
  }, []);
  const runs = ["started", "migrating", "stopping"].includes(vm.phase);
  useEffect22(() => runs ? terminal?.start(vm.name, setState) : void 0, [terminal, runs, session2]);
  const waits = runs && !ended;
  return /* @__PURE__ */ jsxs107("div", { ref: frame, class: "stack tight vm-console", children: [
    /* @__PURE__ */ jsxs107("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsx117("span", { class: "grow nowrap vm-line", role: "status", children: connected2 ? /* @__PURE__ */ jsx117(Status, { state: "ok", label: "Connected" }) : /* @__PURE__ */ jsx117(
        Status,
        {
          state: waits ? "starting" : "stopped",
          label: waits ? "Connecting" : runs ? "Ended" : "Not running"
        }
      ) }),
      /* @__PURE__ */ jsx117(Button, { icon: ClipboardPaste2, disabled: !connected2, onClick: () => void pasteInto(terminal), children: "Paste" }),
      /* @__PURE__ */ jsx117(Button, { icon: RotateCw4, disabled: !runs || !terminal, onClick: () => setSession(session2 + 1), children: "New shell" })
    ] }),
    ended && /* @__PURE__ */ jsx117(Notice, { tone: ended.failed ? "warn" : "neutral", children: ended.text }),
    /* @__PURE__ */ jsxs107("div", { class: "vm-screen", children: [
      /* @__PURE__ */ jsx117("div", { ref: host }),
      !runs && /* @__PURE__ */ jsx117("p", { children: "The shell opens when the container runs." })
    ] }),
    /* @__PURE__ */ jsxs107("p", { class: "hint wide-only", children: [
      "Leaving this tab or a migration ends the shell. ",
      /* @__PURE__ */ jsx117("kbd", { children: "Ctrl-Shift-C" }),
      " copies, ",
      /* @__PURE__ */ jsx117("kbd", { children: "Ctrl-Shift-V" }),
      " pastes, and ",
      /* @__PURE__ */ jsx117("kbd", { children: "Ctrl-]" }),
      " leaves the terminal. From your own terminal:",
      " ",
      /* @__PURE__ */ jsx117("code", { children: clusterctl("container", "shell", vm.name) })
    ] })
  ] });
}

// src/screens/vms/display.tsx
import { ClipboardPaste as ClipboardPaste3, Keyboard, Maximize } from "./lib-lucide-04e4c0bf.js";
import { useEffect as useEffect23, useRef as useRef12, useState as useState28 } from "./lib-preact-3d10af82.js";
import { Fragment as Fragment86, jsx as jsx118, jsxs as jsxs108 } from "./lib-preact-3d10af82.js";
var LABELS2 = { connecting: "Connecting\u2026", connected: "Connected", reconnecting: "Reconnecting\u2026" };
var LAYOUTS2 = [{ value: "", label: "As in the VM's options" }, ...KEYBOARDS];
var pasteText = (vm) => action({
  label: "Paste text\u2026",
  title: `Type text into ${vm.name}`,
  submit: "Type",
  icon: ClipboardPaste3,
  needs: "Displays.SendKeys",
  vm,
  description: "The text is typed on the VM's keyboard, with up to 4096 keys.",
  initial: { text: "", keyboard: "" },
  form: (form) => /* @__PURE__ */ jsxs108(Fragment86, { children: [
    /* @__PURE__ */ jsx118(TextField, { label: "Text", rows: 5, mono: true, required: true, ...form.bind("text") }),
    /* @__PURE__ */ jsx118(SelectField, { label: "Keyboard layout of the guest", options: LAYOUTS2, ...form.bind("keyboard") })
  ] }),
  // The text may be a password.
  command: ({ keyboard }) => clusterctl("vm", "send-keys", vm.name, option("--keyboard", keyboard), "--text-file", "-"),
  run: (values, signal12) => api.post(url`/vms/${vm.name}/send-keys`, values, { signal: signal12 })
});
function Display({ vm }) {
  const frame = useRef12(null);
  const host = useRef12(null);
  const [viewer, setViewer] = useState28();
  const [{ link, problem }, setState] = useState28({ link: "connecting" });
  const [scaled, setScaled] = useState28(true);
  const runs = ["started", "migrating", "stopping"].includes(vm.phase);
  useEffect23(() => {
    if (!runs) return;
    let made;
    let wanted = true;
    const leave3 = () => frame.current?.querySelector("button:enabled")?.focus();
    import("./viewer-YLSAPIFS.js").then(
      ({ Viewer }) => {
        if (wanted && host.current) setViewer(made = new Viewer(host.current, vm.name, { state: setState, leave: leave3 }));
      },
      () => setState({ link: "connecting", problem: "The viewer could not be loaded. Reload the page." })
    );
    return () => {
      wanted = false;
      made?.close();
      setViewer(void 0);
      setState({ link: "connecting" });
    };
  }, [runs, vm.name]);
  useEffect23(() => runs ? viewer?.follow(vm.node) : void 0, [viewer, vm]);
  useEffect23(() => viewer?.scale(scaled), [viewer, scaled]);
  const connected2 = runs && link === "connected";
  const toggleFullScreen = async () => {
    await (document.fullscreenElement ? document.exitFullscreen() : frame.current?.requestFullscreen());
    viewer?.focus();
  };
  return /* @__PURE__ */ jsxs108("div", { ref: frame, class: "stack tight vm-console vm-display", children: [
    /* @__PURE__ */ jsxs108("div", { class: "row wrap", children: [
      /* @__PURE__ */ jsx118("span", { class: "grow nowrap vm-line", role: "status", children: /* @__PURE__ */ jsx118(
        Status,
        {
          state: connected2 ? "ok" : runs ? "starting" : "stopped",
          label: runs ? LABELS2[link] : "Not running"
        }
      ) }),
      /* @__PURE__ */ jsx118(CheckField, { label: "Scale to fit", value: scaled, onChange: setScaled }),
      connected2 && /* @__PURE__ */ jsx118(ActionButton, { action: pasteText(vm) }),
      /* @__PURE__ */ jsx118(Button, { icon: Keyboard, disabled: !connected2, onClick: () => viewer?.pressCtrlAltDel(), children: "Ctrl-Alt-Del" }),
      document.fullscreenEnabled && /* @__PURE__ */ jsx118(Button, { icon: Maximize, onClick: () => void toggleFullScreen(), children: "Full screen" })
    ] }),
    problem && /* @__PURE__ */ jsx118(Notice, { tone: "warn", children: problem }),
    /* @__PURE__ */ jsxs108("div", { class: "vm-screen", children: [
      /* @__PURE__ */ jsx118("div", { ref: host, role: "group", "aria-label": `Display of ${vm.name}` }),
      !runs && /* @__PURE__ */ jsx118("p", { children: "The display connects when the VM runs." })
    ] }),
    /* @__PURE__ */ jsxs108("p", { class: "hint wide-only", children: [
      /* @__PURE__ */ jsx118("kbd", { children: "Ctrl-]" }),
      " leaves the display. For your own VNC viewer: ",
      /* @__PURE__ */ jsx118("code", { children: clusterctl("vm", "vnc", vm.name) })
    ] })
  ] });
}
var showsDisplay = (vm) => vm.display && !vm.template && can("Displays.ConnectDisplay", vm);
function DisplayTab({ vm }) {
  if (showsDisplay(vm)) return /* @__PURE__ */ jsx118(Display, { vm });
  if (vm.display && !vm.template) return /* @__PURE__ */ jsx118(Empty, { title: "Your role does not allow this display" });
  return /* @__PURE__ */ jsx118(Empty, { title: "This VM has no display", children: "A display needs the Q35 machine. See the Hardware tab." });
}

// src/screens/vms/document.tsx
import { jsx as jsx119 } from "./lib-preact-3d10af82.js";
function DocumentTab({ vm }) {
  const resource = useDocument2(vm.name);
  const path = documentPath(vm.name);
  return /* @__PURE__ */ jsx119(
    Card,
    {
      title: path,
      description: resource.data && `Revision ${resource.data.revision}. Every setting of the VM is in this file.`,
      actions: /* @__PURE__ */ jsx119(ActionBar, { actions: [editDocument(path, { needs: "Config.Commit", vm, pending: true })] }),
      children: /* @__PURE__ */ jsx119(Loaded, { from: resource, children: ({ text: text2 }) => /* @__PURE__ */ jsx119("div", { class: "vm-document", children: /* @__PURE__ */ jsx119(CodeBlock, { text: text2, copyLabel: "Copy document" }) }) })
    }
  );
}

// src/screens/vms/hardware/devices.tsx
import { ArrowUpFromLine, Disc3 as Disc33, Plus as Plus19, Unplug } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment87, jsx as jsx120, jsxs as jsxs109 } from "./lib-preact-3d10af82.js";
function editNic(subject, at, all) {
  const networks = all.map(({ name }) => name);
  const onOverlay = ({ network }) => all.some((it) => it.name === network && isOverlay(it));
  const nic = subject.spec.nics?.[at];
  const key2 = `nics[${at}]`;
  return edit2(subject, {
    ...nic ? { label: "Edit", title: `NIC ${at} of ${subject.vm.name}` } : { label: "Add NIC", title: `Add a NIC to ${subject.vm.name}`, submit: "Add", icon: Plus19 },
    when: networks.length > 0,
    initial: {
      network: nic?.network ?? networks[0] ?? "",
      mac: nic?.mac ?? "",
      ip: nic?.ip ?? "",
      ip6: nic?.ip6 ?? "",
      guard: nic?.guard ?? true,
      linkDown: nic?.link_down ?? false,
      model: nic?.model ?? "",
      vlan: nic?.vlan ?? NaN,
      trunks: nic?.trunks?.join(", ") ?? "",
      bandwidth: sizeText2(nic?.bandwidth)
    },
    form: (form) => /* @__PURE__ */ jsxs109(Fragment87, { children: [
      /* @__PURE__ */ jsx120(
        SelectField,
        {
          label: "Network",
          options: networks,
          value: form.values.network,
          onChange: (network) => form.set({ network, ip: "", ip6: "" })
        }
      ),
      isPc(subject.spec) && /* @__PURE__ */ jsx120(SelectField, { label: "Model", options: MODELS, ...form.bind("model") }),
      /* @__PURE__ */ jsxs109(Columns, { children: [
        /* @__PURE__ */ jsx120(TextField, { label: "MAC address", placeholder: "Automatic", ...form.bind("mac") }),
        /* @__PURE__ */ jsx120(SizeField, { label: "Bytes per second", placeholder: "No limit", ...form.bind("bandwidth") })
      ] }),
      /* @__PURE__ */ jsx120(CheckField, { label: "Disconnected", hint: "The guest sees an unplugged cable.", ...form.bind("linkDown") }),
      onOverlay(form.values) && /* @__PURE__ */ jsxs109(Columns, { children: [
        /* @__PURE__ */ jsx120(TextField, { label: "IPv4 address", placeholder: "Automatic", ...form.bind("ip") }),
        /* @__PURE__ */ jsx120(TextField, { label: "IPv6 address", placeholder: "Automatic", ...form.bind("ip6") })
      ] }),
      can("operator") && onOverlay(form.values) && /* @__PURE__ */ jsx120(CheckField, { label: "Drop spoofed packets", hint: "Turn this off for a router.", ...form.bind("guard") }),
      can("operator") && !onOverlay(form.values) && /* @__PURE__ */ jsxs109(Columns, { children: [
        /* @__PURE__ */ jsx120(NumberField, { label: "VLAN", min: 1, max: 4094, placeholder: "The network's", ...form.bind("vlan") }),
        /* @__PURE__ */ jsx120(TextField, { label: "Tagged VLANs", hint: "Such as 10, 20-29.", ...form.bind("trunks") })
      ] })
    ] }),
    edits: (values) => ({
      [`${key2}.network`]: values.network,
      [`${key2}.mac`]: values.mac.trim(),
      [`${key2}.model`]: values.model,
      [`${key2}.ip`]: values.ip.trim(),
      [`${key2}.ip6`]: values.ip6.trim(),
      [`${key2}.guard`]: onOverlay(values) && !values.guard ? false : void 0,
      [`${key2}.vlan`]: onOverlay(values) ? void 0 : values.vlan,
      [`${key2}.trunks`]: listOf2(onOverlay(values) ? "" : values.trunks).map(
        (id) => /^\d+$/.test(id) ? Number(id) : id
      ),
      [`${key2}.bandwidth`]: values.bandwidth,
      [`${key2}.link_down`]: values.linkDown || void 0
    })
  });
}
var unplug = (subject, key2, what, confirm) => edit2(subject, {
  label: "Remove",
  title: `Remove ${what} of ${subject.vm.name}`,
  submit: "Remove",
  icon: Unplug,
  confirm,
  initial: {},
  edits: () => ({ [key2]: void 0 })
});
var settingsOf3 = (nic) => [
  nic.ip,
  nic.ip6,
  nic.guard === false && "unguarded",
  nic.model,
  nic.vlan && `VLAN ${nic.vlan}`,
  nic.trunks?.length && `tagged ${nic.trunks.join(", ")}`,
  nic.bandwidth && rate(parseSize(nic.bandwidth))
].filter(Boolean);
function Nics({ subject }) {
  const known = useNetworks().data?.networks;
  const networks = known ?? [];
  const rows = (subject.spec.nics ?? []).map((nic, at) => ({ ...nic, at }));
  const columns5 = [
    {
      title: "Network",
      cell: (nic) => /* @__PURE__ */ jsxs109(Fragment87, { children: [
        /* @__PURE__ */ jsx120("span", { class: "name", children: nic.network }),
        nic.link_down && /* @__PURE__ */ jsx120("span", { class: "muted", children: " (disconnected)" })
      ] })
    },
    {
      title: "MAC address",
      width: "20%",
      cell: (nic) => nic.mac ?? subject.vm.network_cards[nic.at]?.mac ?? "Automatic"
    },
    { title: "Settings", width: "35%", wideOnly: true, cell: (nic) => settingsOf3(nic).join(", ") || "\u2013" },
    {
      title: "Actions",
      hideTitle: true,
      right: true,
      width: "56px",
      cell: ({ at, network }) => /* @__PURE__ */ jsx120(
        ActionMenu,
        {
          label: `Actions for NIC ${at}`,
          actions: [
            editNic(subject, at, networks),
            unplug(subject, `nics[${at}]`, `NIC ${at}`, `The guest loses this connection to ${network}.`)
          ]
        }
      )
    }
  ];
  return /* @__PURE__ */ jsx120(Card, { title: "Network interfaces", actions: /* @__PURE__ */ jsx120(ActionBar, { actions: [editNic(subject, rows.length, networks)] }), flush: true, children: /* @__PURE__ */ jsx120(
    Table,
    {
      label: "Network interfaces",
      rows,
      columns: columns5,
      rowKey: (nic) => String(nic.at),
      empty: /* @__PURE__ */ jsxs109("p", { class: "vm-none", children: [
        "The VM has no NIC",
        known?.length === 0 && ", and the cluster has no network",
        "."
      ] })
    }
  ) });
}
var NO_DISC = "none";
function DiscField(field) {
  const options3 = imageOptions(useImages(), "iso");
  const unlisted = field.value !== NO_DISC && !options3.some(({ value }) => value === field.value);
  return /* @__PURE__ */ jsx120(
    SelectField,
    {
      label: "Disc",
      hint: options3.length === 0 && "No pool has an ISO image yet.",
      options: [{ value: NO_DISC, label: "No disc" }, ...unlisted ? [field.value] : [], ...options3],
      ...field
    }
  );
}
function editDrive(subject, at) {
  const disc = subject.spec.cdroms?.[at];
  return edit2(subject, {
    ...disc ? { label: "Change disc", title: `Change the disc of ${subject.vm.name}`, icon: Disc33 } : { label: "Add drive", title: `Add a CD-ROM drive to ${subject.vm.name}`, submit: "Add", icon: Plus19 },
    initial: { disc: disc ?? NO_DISC },
    form: (form) => /* @__PURE__ */ jsx120(DiscField, { ...form.bind("disc") }),
    edits: (values) => ({ [`cdroms[${at}]`]: values.disc })
  });
}
var eject = (subject, at) => edit2(subject, {
  label: "Eject",
  title: `Eject the disc of ${subject.vm.name}`,
  submit: "Eject",
  icon: ArrowUpFromLine,
  when: subject.spec.cdroms?.[at] !== NO_DISC,
  description: "The drive stays, and is empty.",
  initial: {},
  edits: () => ({ [`cdroms[${at}]`]: NO_DISC })
});
function Drives({ subject }) {
  const discs = subject.spec.cdroms ?? [];
  return /* @__PURE__ */ jsxs109(Card, { title: "CD-ROM drives", actions: /* @__PURE__ */ jsx120(ActionBar, { actions: [editDrive(subject, discs.length)] }), flush: true, children: [
    discs.length === 0 && /* @__PURE__ */ jsx120("p", { class: "vm-none", children: "The VM has no CD-ROM drive." }),
    discs.map((disc, at) => /* @__PURE__ */ jsxs109("div", { class: "row vm-drive", children: [
      /* @__PURE__ */ jsx120(Disc33, { class: "muted" }),
      /* @__PURE__ */ jsx120("span", { class: disc === NO_DISC ? "grow muted" : "grow name", children: disc === NO_DISC ? "No disc" : disc }),
      /* @__PURE__ */ jsx120(
        ActionMenu,
        {
          label: `Actions for drive ${at}`,
          actions: [
            editDrive(subject, at),
            eject(subject, at),
            unplug(subject, `cdroms[${at}]`, `CD-ROM drive ${at}`, "The guest loses this drive and its disc.")
          ]
        }
      )
    ] }, at))
  ] });
}

// src/screens/vms/hardware/disks.tsx
import { ArrowRightLeft as ArrowRightLeft5, Maximize2, Plus as Plus20, Unplug as Unplug2 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment88, jsx as jsx121, jsxs as jsxs110 } from "./lib-preact-3d10af82.js";
var poolOf = (disk) => disk?.image.split("/")[0];
function PoolField3({ form, except }) {
  const pools = (usePools().data?.pools ?? []).filter(({ name }) => name !== except);
  return /* @__PURE__ */ jsx121(
    SelectField,
    {
      label: "Pool",
      required: true,
      options: [{ value: "", label: "Choose a pool", disabled: true }, ...pools.map(poolOption)],
      value: form.values.pool,
      onChange: (pool) => form.set({ pool })
    }
  );
}
var MountField = (props) => /* @__PURE__ */ jsx121(
  TextField,
  {
    label: "Mount path",
    mono: true,
    pattern: "/.+",
    placeholder: "Not mounted",
    hint: "An empty disk gets ext4.",
    ...props
  }
);
var isVolume = ({ spec }, { mount = "" }) => !!spec.container && !["/", "previous"].includes(mount);
var mountOf = ({ mount }) => mount === "previous" ? "Previous root" : mount ?? "Not mounted";
var NEW_DISK = {
  source: "New disk",
  pool: "",
  name: "",
  size: "32GiB",
  format: "raw",
  image: "",
  readonly: false,
  bus: "",
  mount: ""
};
function AddFields({ form, hasBuses }) {
  const isNew = form.values.source === NEW_DISK.source;
  const images = imageOptions(useImages(!isNew), "disk");
  return /* @__PURE__ */ jsxs110(Fragment88, { children: [
    /* @__PURE__ */ jsx121(Segmented, { label: "Source", options: [NEW_DISK.source, "Existing image"], ...form.bind("source") }),
    isNew ? /* @__PURE__ */ jsxs110(Fragment88, { children: [
      /* @__PURE__ */ jsx121(PoolField3, { form }),
      /* @__PURE__ */ jsxs110(Columns, { children: [
        /* @__PURE__ */ jsx121(SizeField, { label: "Size", required: true, ...form.bind("size") }),
        /* @__PURE__ */ jsx121(TextField, { label: "Name", required: true, pattern: "[\\w.\\-]+", ...form.bind("name") })
      ] })
    ] }) : /* @__PURE__ */ jsxs110(Fragment88, { children: [
      /* @__PURE__ */ jsx121(
        SelectField,
        {
          label: "Image",
          required: true,
          options: [{ value: "", label: "Choose an image", disabled: true }, ...images],
          ...form.bind("image")
        }
      ),
      /* @__PURE__ */ jsx121(CheckField, { label: "Read-only", hint: "Several VMs can share a read-only image.", ...form.bind("readonly") })
    ] }),
    /* @__PURE__ */ jsx121(SelectField, { label: "Format", options: ["raw", "qcow2"], ...form.bind("format") }),
    hasBuses && /* @__PURE__ */ jsx121(SelectField, { label: "Bus", options: BUSES, ...form.bind("bus") })
  ] });
}
function add(subject, pool, taken) {
  const { vm, spec } = subject;
  const at = spec.disks?.length ?? 0;
  let number = at;
  const name = () => `${vm.name}-disk${number}`;
  while (taken.some((image) => image.includes(`/${name()}.`))) number++;
  return edit2(subject, {
    label: "Add disk",
    title: `Add a disk to ${vm.name}`,
    submit: "Add",
    icon: Plus20,
    initial: { ...NEW_DISK, pool, name: name() },
    form: (form) => /* @__PURE__ */ jsxs110(Fragment88, { children: [
      /* @__PURE__ */ jsx121(AddFields, { form, hasBuses: isPc(spec) }),
      spec.container && /* @__PURE__ */ jsx121(MountField, { ...form.bind("mount") })
    ] }),
    valid: (it) => it.source === NEW_DISK.source ? !!it.pool && !!it.name && parseSize(it.size) > 0 : !!it.image,
    edits: (values) => {
      const isNew = values.source === NEW_DISK.source;
      const file = values.name.includes(".") ? values.name : `${values.name}.${values.format}`;
      return {
        [`disks[${at}].image`]: isNew ? `${values.pool}/${file}` : values.image,
        [`disks[${at}].size`]: isNew ? values.size : void 0,
        [`disks[${at}].format`]: unlessDefault(values.format, "raw", void 0),
        [`disks[${at}].bus`]: values.bus,
        [`disks[${at}].mount`]: values.mount.trim(),
        [`disks[${at}].readonly`]: !isNew && values.readonly || void 0
      };
    }
  });
}
var change2 = (subject, disk) => edit2(subject, {
  label: "Edit",
  title: `Settings of ${disk.image}`,
  initial: {
    bus: disk.bus ?? "",
    mount: disk.mount ?? "",
    cache: disk.cache ?? "writeback",
    backup: disk.backup ?? true,
    iops: disk.iops ?? NaN,
    bandwidth: sizeText2(disk.bandwidth)
  },
  form: (form) => /* @__PURE__ */ jsxs110(Fragment88, { children: [
    isVolume(subject, disk) && /* @__PURE__ */ jsx121(MountField, { ...form.bind("mount") }),
    /* @__PURE__ */ jsxs110(Columns, { children: [
      /* @__PURE__ */ jsx121(NumberField, { label: "Requests per second", min: 10, placeholder: "No limit", ...form.bind("iops") }),
      /* @__PURE__ */ jsx121(SizeField, { label: "Bytes per second", placeholder: "No limit", ...form.bind("bandwidth") })
    ] }),
    /* @__PURE__ */ jsx121(
      SelectField,
      {
        label: "Write cache",
        hint: "The disks of HA VMs always use writethrough.",
        options: ["writeback", "writethrough"],
        ...form.bind("cache")
      }
    ),
    /* @__PURE__ */ jsx121(CheckField, { label: "Include in backups", ...form.bind("backup") }),
    isPc(subject.spec) && /* @__PURE__ */ jsx121(SelectField, { label: "Bus", options: BUSES, ...form.bind("bus") })
  ] }),
  edits: (values) => ({
    [`disks[${disk.at}].bus`]: values.bus,
    [`disks[${disk.at}].mount`]: values.mount,
    [`disks[${disk.at}].iops`]: values.iops,
    [`disks[${disk.at}].bandwidth`]: values.bandwidth,
    [`disks[${disk.at}].cache`]: unlessDefault(values.cache, "writeback", disk.cache),
    [`disks[${disk.at}].backup`]: unlessDefault(values.backup, true, disk.backup)
  })
});
var grow = ({ vm }, disk) => action({
  label: "Grow",
  title: `Grow ${disk.image}`,
  icon: Maximize2,
  needs: "Volumes.ResizeDisk",
  vm,
  when: !disk.readonly && disk.format !== "qcow2",
  description: disk.mount ? "A disk cannot shrink again. Its file system grows with it." : "A disk cannot shrink again. Afterwards, grow the partition and the file system in the guest.",
  initial: { more: "10GiB" },
  form: (form) => {
    const after = disk.sizeBytes + parseSize(form.values.more);
    const hint = after ? `From ${bytes(disk.sizeBytes)} to ${bytes(after)}.` : void 0;
    return /* @__PURE__ */ jsx121(SizeField, { label: "Size to add", required: true, hint, ...form.bind("more") });
  },
  command: ({ more }) => clusterctl("vm", "disk", "resize", vm.name, disk.image, `+${more}`),
  run: ({ more }) => post(vm.name, "resize-disk", { disk: disk.image, size_bytes: parseSize(more), relative: true })
});
var move = ({ vm }, disk) => action({
  label: "Move to another pool",
  title: `Move ${disk.image}`,
  submit: "Move",
  icon: ArrowRightLeft5,
  needs: "Volumes.MoveDisk",
  vm,
  description: "The VM can keep running while its disk is copied.",
  initial: { pool: "", delete_source: false },
  form: (form) => /* @__PURE__ */ jsxs110(Fragment88, { children: [
    /* @__PURE__ */ jsx121(PoolField3, { form, except: poolOf(disk) }),
    /* @__PURE__ */ jsx121(CheckField, { label: "Delete the old image afterwards", ...form.bind("delete_source") })
  ] }),
  command: ({ pool, delete_source }) => clusterctl("vm", "disk", "move", vm.name, disk.image, pool || "POOL", delete_source && "--delete-source"),
  run: (values) => post(vm.name, "move-disk", { disk: disk.image, ...values }),
  follow: true
});
var detach = (subject, disk) => edit2(subject, {
  label: "Detach",
  title: `Detach ${disk.image}`,
  submit: "Detach",
  icon: Unplug2,
  when: disk.mount !== "/" && (!!disk.readonly || !mustDeleteDisks()),
  confirm: "The guest loses this disk. The image stays in its pool.",
  initial: {},
  edits: () => ({ [`disks[${disk.at}]`]: void 0 })
});
var settingsOf4 = (disk) => [
  disk.format ?? "raw",
  disk.readonly && "read-only",
  disk.cache,
  disk.iops && `${disk.iops} requests/s`,
  disk.bandwidth && rate(parseSize(disk.bandwidth))
].filter(Boolean);
function Disks2({ subject }) {
  const disks = subject.spec.disks ?? [];
  const images = useImages() ?? [];
  const pools = usePools().data?.pools;
  const rows = disks.map((disk, at) => {
    const image = disk.format === "qcow2" ? void 0 : images.find((it) => imageId(it) === disk.image);
    const replicated = subject.vm.replicated_disks.find((it) => it.image === disk.image);
    return { ...disk, at, sizeBytes: (replicated ?? image)?.size_bytes ?? parseSize(disk.size) };
  });
  const columns5 = [
    { title: "Image", wrap: true, cell: (disk) => /* @__PURE__ */ jsx121("span", { class: "name", children: disk.image }) },
    ...subject.spec.container ? [{ title: "Mount", wrap: true, cell: mountOf }] : [],
    { title: "Size", width: "20%", cell: (disk) => disk.sizeBytes ? bytes(disk.sizeBytes) : "\u2013" },
    ...subject.spec.container ? [] : [{ title: "Bus", wideOnly: true, cell: (disk) => busOf(subject.spec, disk) }],
    {
      title: "Settings",
      width: "20%",
      wideOnly: true,
      cell: (disk) => settingsOf4(disk).join(", ")
    },
    {
      title: "Actions",
      hideTitle: true,
      right: true,
      width: "56px",
      cell: (disk) => /* @__PURE__ */ jsx121(
        ActionMenu,
        {
          label: `Actions for ${disk.image}`,
          actions: [change2, grow, move, detach].map((make) => make(subject, disk))
        }
      )
    }
  ];
  const taken = [...disks.map((disk) => disk.image), ...images.map(imageId)];
  const adding = add(subject, poolOf(disks[0]) ?? pools?.[0]?.name ?? "", taken);
  return /* @__PURE__ */ jsx121(Card, { title: "Disks", actions: /* @__PURE__ */ jsx121(ActionBar, { actions: [adding] }), flush: true, children: /* @__PURE__ */ jsx121(
    Table,
    {
      label: "Disks",
      rows,
      columns: columns5,
      rowKey: (disk) => disk.image,
      empty: /* @__PURE__ */ jsx121("p", { class: "vm-none", children: "The VM has no disk." })
    }
  ) });
}

// src/screens/vms/hardware/shares.tsx
import { Folder, Plus as Plus21 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment89, jsx as jsx122, jsxs as jsxs111 } from "./lib-preact-3d10af82.js";
function editShare(subject, at, unused) {
  const { vm, spec } = subject;
  const share = spec.shares?.[at];
  const mappings = share ? [share.mapping, ...unused] : unused;
  const key2 = `shares[${at}]`;
  return edit2(subject, {
    ...share ? { label: "Edit", title: `Share ${share.mapping} of ${vm.name}` } : { label: "Add share", title: `Share a directory with ${vm.name}`, submit: "Add", icon: Plus21 },
    when: mappings.length > 0,
    description: "A VM with a share cannot migrate live. Backups and snapshots do not include the directory.",
    initial: { mapping: mappings[0] ?? "", mount: share?.mount ?? "", readonly: share ? !!share.readonly : true },
    form: (form) => /* @__PURE__ */ jsxs111(Fragment89, { children: [
      /* @__PURE__ */ jsx122(
        SelectField,
        {
          label: "Mapping",
          hint: !spec.container && "The guest mounts it by this name.",
          options: mappings,
          ...form.bind("mapping")
        }
      ),
      spec.container && /* @__PURE__ */ jsx122(TextField, { label: "Mount point", placeholder: "/mnt/media", ...form.bind("mount") }),
      /* @__PURE__ */ jsx122(CheckField, { label: "Read-only", hint: "A writable share rules out HA.", ...form.bind("readonly") })
    ] }),
    valid: (values) => !spec.container || values.mount.trim() !== "",
    edits: (values) => ({
      [`${key2}.mapping`]: values.mapping,
      [`${key2}.mount`]: values.mount.trim(),
      [`${key2}.readonly`]: values.readonly || void 0
    })
  });
}
function Shares({ subject }) {
  const shares = subject.spec.shares ?? [];
  const mappings = useResource(can("operator") && "/mappings").data?.mappings ?? [];
  const unused = mappings.filter(({ name, kind }) => kind === "directory" && !shares.some(({ mapping }) => mapping === name)).map(({ name }) => name);
  if (shares.length === 0 && unused.length === 0) return null;
  return /* @__PURE__ */ jsxs111(Card, { title: "Shares", actions: /* @__PURE__ */ jsx122(ActionBar, { actions: [editShare(subject, shares.length, unused)] }), flush: true, children: [
    shares.length === 0 && /* @__PURE__ */ jsx122("p", { class: "vm-none", children: "The VM has no share." }),
    shares.map(({ mapping, mount, readonly }, at) => /* @__PURE__ */ jsxs111("div", { class: "row vm-drive", children: [
      /* @__PURE__ */ jsx122(Folder, { class: "muted" }),
      /* @__PURE__ */ jsx122("span", { class: "grow name", children: mapping }),
      /* @__PURE__ */ jsx122("span", { class: "muted", children: [mount, readonly ? "read-only" : "writable"].filter(Boolean).join(", ") }),
      /* @__PURE__ */ jsx122(
        ActionMenu,
        {
          label: `Actions for share ${mapping}`,
          actions: [
            editShare(subject, at, unused),
            unplug(subject, `shares[${at}]`, `share ${mapping}`, "The files stay on the node.")
          ]
        }
      )
    ] }, mapping))
  ] });
}

// src/screens/vms/hardware/tab.tsx
import { jsx as jsx123, jsxs as jsxs112 } from "./lib-preact-3d10af82.js";
function Settings3(props) {
  return /* @__PURE__ */ jsx123(Card, { title: props.title, actions: /* @__PURE__ */ jsx123(ActionBar, { actions: [props.edit] }), children: /* @__PURE__ */ jsx123(Facts, { items: props.items }) });
}
function cloudInitFacts({ spec: { cloud_init: init } }) {
  if (!init) return [["State", "Not set up"]];
  const guest = guestValues(init);
  return [
    ["User", guest.user || "The image's default"],
    ["Password", init.password_hash ? "Set" : "None"],
    ["SSH keys", plural(init.ssh_keys?.length ?? 0, "key")],
    ["Host name", guest.hostname],
    ["Addresses", init.network ? "A network configuration in the document" : guest.addresses || "DHCP"],
    ["Gateway", guest.gateways],
    ["DNS", guest.dns],
    ["User data", guest.userData && plural(guest.userData.trimEnd().split("\n").length, "line")]
  ];
}
function Cards({ subject }) {
  const { vm, spec } = subject;
  const { container, boot = {}, ha = {}, startup = {}, cpu = "baseline" } = spec;
  const limit = (most) => most ? `, up to ${most} with hot-plug` : "";
  return /* @__PURE__ */ jsxs112("div", { class: "split", children: [
    /* @__PURE__ */ jsxs112("div", { class: "stack", children: [
      /* @__PURE__ */ jsx123(
        Settings3,
        {
          title: "Processors and memory",
          edit: editCompute(subject),
          items: [
            ["vCPUs", `${spec.cpus ?? 1}${limit(spec.cpus_max)}`],
            ["Memory", bytes(parseSize(spec.memory)) + limit(spec.memory_max && bytes(parseSize(spec.memory_max)))],
            ["CPU model", cpu === "host" ? "Host" : cpu === "baseline" ? "Baseline" : cpu],
            ["CPU flags", spec.cpu_flags?.join(", ")]
          ]
        }
      ),
      container ? /* @__PURE__ */ jsx123(Settings3, { title: "Container", edit: editContainer(subject, container), items: containerFacts(container) }) : /* @__PURE__ */ jsx123(Settings3, { title: "Machine", edit: editMachine(subject), items: machineFacts(spec) }),
      /* @__PURE__ */ jsx123(Disks2, { subject }),
      /* @__PURE__ */ jsx123(Shares, { subject }),
      /* @__PURE__ */ jsx123(Nics, { subject }),
      !container && /* @__PURE__ */ jsx123(Drives, { subject })
    ] }),
    /* @__PURE__ */ jsxs112("div", { class: "stack", children: [
      /* @__PURE__ */ jsx123(
        Settings3,
        {
          title: "Options",
          edit: editOptions(subject),
          items: [
            ["Boots with", !container && (boot.kernel ?? boot.firmware ?? (boot.uefi ? "UEFI" : "BIOS"))],
            ["Command line", boot.cmdline && /* @__PURE__ */ jsx123("code", { children: boot.cmdline })],
            ["At node boot", ON_BOOT.find(({ value }) => value === String(startup.on_boot ?? ""))?.label],
            ["Start order", startup.order],
            ["Keyboard layout", spec.keyboard && LAYOUTS.find(({ value }) => value === spec.keyboard)?.label],
            ["Protected", spec.protected ? "Yes" : "No"],
            ["Tags", vm.tags.length > 0 ? /* @__PURE__ */ jsx123(Tags, { tags: vm.tags }) : "None"]
          ]
        }
      ),
      /* @__PURE__ */ jsx123(
        Settings3,
        {
          title: "High availability",
          edit: editHa(subject),
          items: [
            ["State", ha.enabled ? "On" : "Off"],
            ["Priority", ha.priority],
            ["Starts after", ha.after?.join(", ")],
            ["Readiness", ha.ready],
            ["Liveness", ha.heartbeat]
          ]
        }
      ),
      !container && /* @__PURE__ */ jsx123(Settings3, { title: "cloud-init", edit: editCloudInit(subject), items: cloudInitFacts(subject) })
    ] })
  ] });
}
function Hardware({ vm }) {
  return /* @__PURE__ */ jsx123(Loaded, { from: useDocument2(vm.name), children: ({ value, revision }) => value && vm.phase !== "unreadable" ? /* @__PURE__ */ jsx123(Cards, { subject: { vm, spec: value, revision } }) : /* @__PURE__ */ jsx123(Notice, { tone: "danger", children: "The VM's document cannot be read. Repair it on the Document tab." }) });
}

// src/screens/vms/pending.tsx
import { Undo2 as Undo25 } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx124 } from "./lib-preact-3d10af82.js";
var revert = (vm, key2) => action({
  label: key2 ? "Revert" : "Revert all",
  title: `Revert ${key2 ?? "the pending changes"} of ${vm.name}`,
  icon: Undo25,
  needs: "Vms.RevertPending",
  vm,
  command: () => clusterctl("vm", "revert", vm.name, key2),
  run: () => api.post(url`/vms/${vm.name}/revert`, { keys: key2 ? [key2] : [] })
});
var shown2 = (value) => value ? /* @__PURE__ */ jsx124("code", { children: value }) : /* @__PURE__ */ jsx124("span", { class: "muted", children: "Not set" });
function PendingChanges({ vm }) {
  if (vm.pending.length === 0) return null;
  return /* @__PURE__ */ jsx124(
    Card,
    {
      flush: true,
      title: "Pending changes",
      description: "They take effect at the VM's next start or reboot. The settings below include them.",
      actions: /* @__PURE__ */ jsx124(ActionBar, { actions: [revert(vm)] }),
      children: /* @__PURE__ */ jsx124(
        Table,
        {
          label: "Pending changes",
          rows: vm.pending,
          rowKey: ({ key: key2 }) => key2,
          columns: [
            { title: "Setting", cell: ({ key: key2 }) => key2 },
            { title: "Current", wrap: true, cell: ({ current }) => shown2(current) },
            { title: "Pending", wrap: true, cell: ({ pending }) => shown2(pending) },
            {
              title: "Actions",
              hideTitle: true,
              right: true,
              cell: ({ key: key2 }) => /* @__PURE__ */ jsx124(ActionButton, { small: true, action: revert(vm, key2) })
            }
          ]
        }
      )
    }
  );
}

// src/screens/vms/placement.tsx
import { Eye, EyeOff } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment90, jsx as jsx125, jsxs as jsxs113 } from "./lib-preact-3d10af82.js";
var MOBILITY = {
  live: "It can move while it runs",
  cold: "It has to be stopped to move",
  bound: "It has files that only its node has"
};
function verdict2(place, best) {
  const notes = [
    place.denied,
    place.weight > 0 && `a rule prefers it, with weight ${place.weight}`,
    place.together > 0 && `has ${plural(place.together, "VM")} to stay with`,
    place.apart > 0 && `has ${plural(place.apart, "VM")} to stay away from`
  ].filter(Boolean);
  const other = place.denied ? /* @__PURE__ */ jsx125(Badge, { tone: "warn", children: "Excluded" }) : /* @__PURE__ */ jsx125(Badge, { children: best ? "Next choice" : "Possible" });
  return /* @__PURE__ */ jsxs113("div", { class: "row wrap", children: [
    place.here ? /* @__PURE__ */ jsx125(Badge, { tone: place.denied ? "warn" : "ok", children: "Current node" }) : other,
    /* @__PURE__ */ jsx125("span", { class: "muted", children: /* @__PURE__ */ jsx125(Prose, { text: capitalize(notes.join("; ")) }) })
  ] });
}
function columns3(places) {
  const best = places.find((place) => !place.here && !place.denied);
  const load = [
    { title: "VMs", right: true, wideOnly: true, cell: (place) => place.vms },
    { title: "vCPUs", right: true, wideOnly: true, cell: (place) => place.cpus },
    { title: "CPUs", right: true, wideOnly: true, cell: (place) => place.cpus_total },
    {
      title: "Memory reserved",
      width: "26%",
      wideOnly: true,
      cell: ({ memory_bytes: used, memory_total_bytes: all }) => /* @__PURE__ */ jsx125(MemoryMeter, { used, all })
    }
  ];
  return [
    { title: "Node", cell: (place) => /* @__PURE__ */ jsx125(NodeLink, { node: place.node }) },
    { title: "Verdict", wrap: true, cell: (place) => verdict2(place, place === best) },
    ...places.some((place) => place.cpus_total > 0) ? load : []
  ];
}
var attention = (vm, ignored) => action({
  label: ignored ? "Manage again" : "Ignore",
  title: ignored ? `Let HA manage ${vm.name} again` : `Make HA ignore ${vm.name}`,
  icon: ignored ? Eye : EyeOff,
  needs: ignored ? "Ha.Manage" : "Ha.Ignore",
  vm,
  when: vm.ha,
  description: ignored ? "HA adopts the VM's current state: a running VM is kept running." : "HA does not start, move or stop the VM. If it exits or its node fails, it stays off.",
  command: () => clusterctl("ha", ignored ? "manage" : "ignore", vm.name),
  run: () => post(vm.name, ignored ? "manage" : "ignore")
});
function Outlook({ vm, why }) {
  const next = why.places.find((place) => !place.here && !place.denied)?.node;
  const ignoredBy = why.resource?.ignored_by;
  if (!why.ha)
    return /* @__PURE__ */ jsx125(Notice, { tone: "neutral", children: "HA is off. If its node fails, the VM stays down until the node is back." });
  if (ignoredBy) return /* @__PURE__ */ jsxs113(Notice, { tone: "warn", children: [
    "HA ignores this VM, at the request of ",
    ignoredBy,
    "."
  ] });
  if (vm.phase !== "started") return null;
  return next ? /* @__PURE__ */ jsxs113(Notice, { tone: "ok", children: [
    "If ",
    vm.node,
    " fails, the best node for a restart is now ",
    next,
    "."
  ] }) : /* @__PURE__ */ jsxs113(Notice, { tone: "warn", children: [
    "If ",
    vm.node,
    " fails, no other node can take this VM."
  ] });
}
function Placement({ vm }) {
  const stored2 = useDocument2(vm.name).data;
  const settings = stored2?.value ? [editHa({ vm, spec: stored2.value, revision: stored2.revision }, "Settings")] : [];
  return /* @__PURE__ */ jsx125(Loaded, { from: useResource(url`/vms/${vm.name}/explain`, { everyMs: 1e4 }), children: (why) => /* @__PURE__ */ jsxs113(Fragment90, { children: [
    /* @__PURE__ */ jsx125(Outlook, { vm, why }),
    /* @__PURE__ */ jsx125(Card, { title: "Where it can run", description: "The best nodes come first.", flush: true, children: /* @__PURE__ */ jsx125(Table, { label: "Nodes", rows: why.places, columns: columns3(why.places), rowKey: (place) => place.node }) }),
    /* @__PURE__ */ jsxs113("div", { class: "split", children: [
      /* @__PURE__ */ jsx125(Card, { title: "What happened, and why", flush: true, children: /* @__PURE__ */ jsx125(EventList, { events: why.events }) }),
      /* @__PURE__ */ jsxs113(
        Card,
        {
          title: "Placement",
          actions: /* @__PURE__ */ jsx125(ActionBar, { actions: [...settings, attention(vm, !!why.resource?.ignored_by)] }),
          children: [
            /* @__PURE__ */ jsx125(
              Facts,
              {
                items: [
                  ["Should be", capitalize(why.resource?.requested ?? "")],
                  ["Reason", why.resource?.reason && /* @__PURE__ */ jsx125(Prose, { text: why.resource.reason })],
                  ["Mobility", MOBILITY[why.mobility] ?? why.mobility],
                  ["Rules", why.rules.length > 0 ? /* @__PURE__ */ jsx125(Lines, { lines: why.rules }) : "None"],
                  ["Returns to", why.home],
                  ["Priority", why.ha && why.priority],
                  ["Starts after", why.after.join(", ")],
                  [
                    "Retries",
                    why.ha && `${why.max_restarts} here, then on ${plural(why.max_relocations, "other node")}`
                  ],
                  ["Failed starts", why.start_failures > 0 && why.start_failures],
                  ["Next try", why.retry_at_unix_ms && /* @__PURE__ */ jsx125(Time, { unixMs: why.retry_at_unix_ms })]
                ]
              }
            ),
            /* @__PURE__ */ jsx125(Command, { text: clusterctl("ha", "explain", vm.name) })
          ]
        }
      )
    ] })
  ] }) });
}

// src/screens/vms/snapshots.tsx
import { Camera, Clock, Trash2 as Trash221, Undo2 as Undo26 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment91, jsx as jsx126, jsxs as jsxs114 } from "./lib-preact-3d10af82.js";
var take = (vm) => action({
  label: "Take snapshot",
  title: `Take a snapshot of ${vm.name}`,
  icon: Camera,
  needs: "Vms.CreateSnapshot",
  vm,
  initial: { snapshot: "", description: "", memory: false },
  form: (form) => /* @__PURE__ */ jsxs114(Fragment91, { children: [
    /* @__PURE__ */ jsx126(TextField, { label: "Name", required: true, pattern: NAME_PATTERN, hint: NAME_HINT, ...form.bind("snapshot") }),
    /* @__PURE__ */ jsx126(TextField, { label: "Description", rows: 2, ...form.bind("description") }),
    vm.phase === "started" && /* @__PURE__ */ jsx126(
      CheckField,
      {
        label: "Include memory",
        hint: "A restored VM then resumes where it was, instead of booting.",
        ...form.bind("memory")
      }
    )
  ] }),
  command: ({ snapshot, description, memory }) => clusterctl(
    ["vm", "snapshot", "create", vm.name, snapshot || "NAME"],
    [memory && "--memory", option("--description", description)]
  ),
  run: (values) => api.post(url`/vms/${vm.name}/snapshots`, values)
});
function schedule(subject) {
  const stored2 = subject.spec.snapshots;
  return edit2(subject, {
    label: "Schedule",
    title: `Schedule snapshots of ${subject.vm.name}`,
    icon: Clock,
    initial: {
      schedule: stored2?.schedule ?? "",
      timezone: stored2?.timezone ?? "",
      keep: stored2?.keep ?? NaN,
      keep_daily: stored2?.keep_daily ?? NaN,
      keep_weekly: stored2?.keep_weekly ?? NaN,
      keep_monthly: stored2?.keep_monthly ?? NaN
    },
    form: (form) => /* @__PURE__ */ jsxs114(Fragment91, { children: [
      /* @__PURE__ */ jsx126(TextField, { label: "When", hint: "Such as hourly or 02:30. Empty: never.", ...form.bind("schedule") }),
      /* @__PURE__ */ jsx126(TextField, { label: "Time zone", placeholder: "UTC", ...form.bind("timezone") }),
      /* @__PURE__ */ jsx126(NumberField, { label: "Keep newest", min: 1, max: 64, placeholder: "7", ...form.bind("keep") }),
      /* @__PURE__ */ jsx126(NumberField, { label: "Keep daily", min: 0, max: 64, placeholder: "0", ...form.bind("keep_daily") }),
      /* @__PURE__ */ jsx126(NumberField, { label: "Keep weekly", min: 0, max: 64, placeholder: "0", ...form.bind("keep_weekly") }),
      /* @__PURE__ */ jsx126(NumberField, { label: "Keep monthly", min: 0, max: 64, placeholder: "0", ...form.bind("keep_monthly") })
    ] }),
    edits: (values) => {
      if (!values.schedule) return { snapshots: void 0 };
      const keys = ["schedule", "timezone", "keep", "keep_daily", "keep_weekly", "keep_monthly"];
      return Object.fromEntries(keys.map((key2) => [`snapshots.${key2}`, values[key2]]));
    }
  });
}
function restore2(vm, { name, complete, unattributed, restores, leaves, memory_bytes, taken_unix_ms }) {
  const restoring = action({
    label: "Restore",
    title: `Restore ${vm.name} to ${name}`,
    icon: Undo26,
    needs: "Vms.RestoreSnapshot",
    vm,
    when: complete && !unattributed,
    confirm: `Everything that was written to the disks since ${dateTime(taken_unix_ms)} is lost.`,
    initial: { hardware: true, memory: true },
    form: (form) => /* @__PURE__ */ jsxs114(Fragment91, { children: [
      restores.length > 0 && /* @__PURE__ */ jsx126(CheckField, { label: "Restore the hardware settings", hint: restores.join(", "), ...form.bind("hardware") }),
      memory_bytes > 0 && form.values.hardware && /* @__PURE__ */ jsx126(CheckField, { label: "Resume from the saved memory at the next start", ...form.bind("memory") }),
      /* @__PURE__ */ jsxs114(Notice, { children: [
        "Attached disks and networks, tags, grants, firewall rules, cloud-init data and HA settings do not change.",
        leaves.length > 0 && ` These settings will still differ from the snapshot: ${leaves.join(", ")}.`
      ] })
    ] }),
    command: ({ hardware, memory }) => clusterctl("vm", "snapshot", "restore", vm.name, name, hardware ? !memory && "--no-memory" : "--disks-only"),
    run: ({ hardware, memory }) => api.post(url`/vms/${vm.name}/snapshots/${name}/restore`, {
      memory: memory && hardware,
      keep_hardware: !hardware
    })
  });
  return isStopped(vm) ? restoring : { ...restoring, blocked: "Shut the VM down first." };
}
var discard2 = (vm, { name }) => action({
  label: "Delete",
  title: `Delete the snapshot ${name}`,
  icon: Trash221,
  needs: "Vms.DeleteSnapshot",
  vm,
  confirm: `${vm.name} can no longer be restored to this snapshot. Its disks do not change.`,
  command: () => clusterctl("vm", "snapshot", "delete", vm.name, name),
  run: () => api.delete(url`/vms/${vm.name}/snapshots/${name}`)
});
function contents({ complete, running, frozen, memory_bytes }) {
  if (!complete) return /* @__PURE__ */ jsx126(Badge, { tone: "warn", children: "Incomplete" });
  if (memory_bytes > 0) return "Disks and memory";
  return !running ? "Disks of the stopped VM" : frozen ? "Disks, flushed by the guest" : "Disks, as after a power cut";
}
function tree(snapshots) {
  const visit = (snapshot, lines, indent) => {
    const children = snapshots.filter((it) => it.parent === snapshot.name);
    const below = children.flatMap((child, index) => {
      if (children.length === 1) return visit(child, `${indent}\u21B3 `, indent);
      if (index === children.length - 1) return visit(child, `${indent}\u2514\u2500 `, `${indent}   `);
      return visit(child, `${indent}\u251C\u2500 `, `${indent}\u2502  `);
    });
    return [{ ...snapshot, lines }, ...below];
  };
  const names = new Set(snapshots.map((it) => it.name));
  return snapshots.filter((it) => !names.has(it.parent)).flatMap((it) => visit(it, "", ""));
}
var columns4 = (vm) => [
  {
    title: "Snapshot",
    wrap: true,
    cell: (it) => /* @__PURE__ */ jsxs114(Fragment91, { children: [
      /* @__PURE__ */ jsxs114("div", { class: "name", title: it.parent && `Descends from ${it.parent}`, children: [
        /* @__PURE__ */ jsx126("span", { class: "mono muted vm-notes", "aria-hidden": "true", children: it.lines }),
        it.name,
        " ",
        it.unattributed ? /* @__PURE__ */ jsx126(Badge, { tone: "warn", children: "Unattributed" }) : it.current && /* @__PURE__ */ jsx126(Badge, { children: "Current" })
      ] }),
      /* @__PURE__ */ jsx126("div", { class: "muted vm-notes", children: it.description })
    ] })
  },
  { title: "Contents", wideOnly: true, cell: contents },
  {
    title: "Size",
    wideOnly: true,
    right: true,
    cell: (it) => bytes(it.memory_bytes + sum(it.disks, (disk) => disk.size_bytes))
  },
  { title: "By", wideOnly: true, cell: (it) => it.by },
  { title: "Taken", cell: (it) => /* @__PURE__ */ jsx126(Time, { unixMs: it.taken_unix_ms }) },
  {
    title: "Actions",
    hideTitle: true,
    right: true,
    width: "56px",
    cell: (it) => /* @__PURE__ */ jsx126(ActionMenu, { label: `Actions for ${it.name}`, actions: [restore2(vm, it), discard2(vm, it)] })
  }
];
function Snapshots({ vm }) {
  const { value: spec, revision = 0 } = useDocument2(vm.name).data ?? {};
  const notes = [
    spec?.snapshots && `Scheduled: ${spec.snapshots.schedule}.`,
    !isStopped(vm) && "To restore a snapshot, shut the VM down first."
  ];
  return /* @__PURE__ */ jsx126(
    Card,
    {
      title: "Snapshots",
      description: notes.filter(Boolean).join(" "),
      actions: /* @__PURE__ */ jsx126(ActionBar, { actions: [take(vm), ...spec ? [schedule({ vm, spec, revision })] : []] }),
      flush: true,
      children: /* @__PURE__ */ jsx126(Loaded, { from: useResource(url`/vms/${vm.name}/snapshots`), children: ({ snapshots }) => /* @__PURE__ */ jsx126(
        Table,
        {
          label: "Snapshots",
          rows: tree(snapshots),
          columns: columns4(vm),
          rowKey: (it) => it.name,
          empty: /* @__PURE__ */ jsx126(Empty, { icon: Camera, title: "No snapshots", children: "A snapshot keeps the VM's disks and hardware settings, so that you can go back after a risky change." })
        }
      ) })
    }
  );
}

// src/screens/vms/summary.tsx
import { Cpu as Cpu3, HardDrive as HardDrive5, MemoryStick as MemoryStick3, Network as Network3 } from "./lib-lucide-04e4c0bf.js";

// src/screens/vms/container/card.tsx
import { ArrowUpCircle, Undo2 as Undo27 } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment92, jsx as jsx127, jsxs as jsxs115 } from "./lib-preact-3d10af82.js";
var TONES6 = {
  running: "ok",
  healthy: "ok",
  restarting: "warn",
  unhealthy: "danger"
};
var RESTARTS = "A running container is shut down and started again.";
var request = (vm, body) => api.post(url`/containers/${vm.name}/update`, body);
var outcome = ({ image, changed, warnings }) => /* @__PURE__ */ jsxs115(Fragment92, { children: [
  /* @__PURE__ */ jsx127(Notice, { tone: "ok", children: /* @__PURE__ */ jsx127("p", { class: "vm-notes", children: `The container ${changed ? "now" : "already"} has ${image}` }) }),
  warnings.map((warning) => /* @__PURE__ */ jsx127(Notice, { tone: "warn", children: warning }, warning))
] });
var update = (vm, { kind }) => action({
  label: "Update",
  title: `Update ${vm.name}`,
  icon: ArrowUpCircle,
  needs: "ContainerImages.Update",
  vm,
  when: kind === "application" && !vm.template,
  description: `The volumes are kept. Files outside them stay on the previous root disk. ${RESTARTS}`,
  initial: { oci: "" },
  form: (form) => /* @__PURE__ */ jsx127(TextField, { label: "New image", mono: true, placeholder: "The same tag, pulled again", ...form.bind("oci") }),
  command: ({ oci }) => clusterctl("container", "update", vm.name, option("--oci", oci.trim())),
  run: ({ oci }) => request(vm, { oci: oci.trim() }),
  result: outcome
});
var rollBack3 = (vm, { previous_image }) => action({
  label: "Roll back",
  title: `Roll back ${vm.name}`,
  icon: Undo27,
  needs: "ContainerImages.Update",
  vm,
  when: !!previous_image && !vm.template,
  description: /* @__PURE__ */ jsx127("p", { class: "vm-notes", children: `Returns to ${previous_image}. Changes to the volumes are not undone. ${RESTARTS}` }),
  command: () => clusterctl("container", "update", vm.name, "--rollback"),
  run: () => request(vm, { rollback: true }),
  result: outcome
});
var status = (state) => state && /* @__PURE__ */ jsx127(Status, { state, tone: TONES6[state] });
var text = (value) => value && /* @__PURE__ */ jsx127("span", { class: "vm-notes", children: value });
function ContainerCard({ vm }) {
  const resource = useResource(url`/containers/${vm.name}`, { everyMs: USAGE_MS });
  const { data } = resource;
  return /* @__PURE__ */ jsx127(Card, { title: "Container", actions: data && /* @__PURE__ */ jsx127(ActionBar, { actions: [update(vm, data), rollBack3(vm, data)] }), children: /* @__PURE__ */ jsx127(Loaded, { from: resource, children: (it) => /* @__PURE__ */ jsx127(
    Facts,
    {
      items: [
        ["Kind", capitalize(it.kind)],
        ["Image", text(it.image)],
        ["Previous image", text(it.previous_image)],
        ["Process", status(it.state) || (vm.phase === "started" ? "Does not answer" : "Not running")],
        ["Start failure", text(it.message)],
        ["Health", status(it.health)],
        ["Last check", it.health === "unhealthy" && text(it.health_output)],
        ["Restarts", it.state && it.restarts],
        ["Last exit code", it.last_exit_code],
        ["Kernel", it.kernel]
      ]
    }
  ) }) });
}

// src/screens/vms/summary.tsx
import { Fragment as Fragment93, jsx as jsx128, jsxs as jsxs116 } from "./lib-preact-3d10af82.js";
function Current({ vm: { usage, cpus, memory_bytes } }) {
  if (!usage) return null;
  return /* @__PURE__ */ jsxs116("div", { class: "grid small", children: [
    /* @__PURE__ */ jsx128(Stat, { label: "CPU", icon: Cpu3, value: percent(usage.cpu_milli, 1e3 * cpus), unit: `of ${plural(cpus, "vCPU")}`, children: /* @__PURE__ */ jsx128(Meter, { label: "CPU", value: usage.cpu_milli, max: 1e3 * cpus, text: "" }) }),
    /* @__PURE__ */ jsx128(Stat, { label: "Memory", icon: MemoryStick3, value: bytes(usage.memory_used_bytes), unit: `of ${bytes(memory_bytes)}`, children: /* @__PURE__ */ jsx128(Meter, { label: "Memory", value: usage.memory_used_bytes, max: memory_bytes, text: "" }) }),
    /* @__PURE__ */ jsx128(Stat, { label: "Disk", icon: HardDrive5, value: rate(usage.disk_read_bytes_s + usage.disk_written_bytes_s), children: /* @__PURE__ */ jsxs116("span", { class: "hint", children: [
      bytes(usage.disk_read_bytes),
      " read, ",
      bytes(usage.disk_written_bytes),
      " written"
    ] }) }),
    /* @__PURE__ */ jsx128(Stat, { label: "Network", icon: Network3, value: rate(usage.network_received_bytes_s + usage.network_sent_bytes_s), children: /* @__PURE__ */ jsxs116("span", { class: "hint", children: [
      bytes(usage.network_received_bytes),
      " in, ",
      bytes(usage.network_sent_bytes),
      " out"
    ] }) })
  ] });
}
function agentOf({ guest_agent: agent }) {
  if (!agent) return void 0;
  if (agent.answers) return "Answers";
  return agent.silent_ms === void 0 ? "Not detected" : `Silent for ${duration(agent.silent_ms)}`;
}
var addressesOf2 = ({ nics, guest_agent: agent }) => [.../* @__PURE__ */ new Set([...nics.flatMap(({ ip, ip6 }) => [ip, ip6]), ...agent?.addresses ?? []])].filter(Boolean);
function Summary2({ vm }) {
  const tags = vm.tags.map((tag) => /* @__PURE__ */ jsx128("a", { class: "tag", href: url`/vms?tag=${tag}`, children: tag }, tag));
  const events2 = /* @__PURE__ */ jsx128(Card, { title: "Recent events", flush: true, children: /* @__PURE__ */ jsx128(EventList, { events: vm.events.slice(-6) }) });
  return /* @__PURE__ */ jsxs116(Fragment93, { children: [
    /* @__PURE__ */ jsx128(Current, { vm }),
    /* @__PURE__ */ jsxs116("div", { class: "split", children: [
      /* @__PURE__ */ jsxs116("div", { class: "stack", children: [
        vm.description && /* @__PURE__ */ jsx128(Card, { title: "Notes", children: /* @__PURE__ */ jsx128("p", { class: "vm-notes", children: vm.description }) }),
        vm.template ? /* @__PURE__ */ jsx128(Card, { title: "Template", children: /* @__PURE__ */ jsx128("p", { class: "muted", children: "A template never runs. Each clone of it is a new VM with its own copy of the disks." }) }) : /* @__PURE__ */ jsx128(
          UsageGraphs,
          {
            path: url`/vms/${vm.name}/usage`,
            cpus: vm.cpus,
            memoryBytes: vm.memory_bytes,
            live: !!vm.usage
          }
        ),
        !vm.usage && events2
      ] }),
      /* @__PURE__ */ jsxs116("div", { class: "stack", children: [
        vm.container && /* @__PURE__ */ jsx128(ContainerCard, { vm }),
        /* @__PURE__ */ jsx128(Card, { title: "Details", children: /* @__PURE__ */ jsx128(
          Facts,
          {
            items: [
              ["Node", vm.node && /* @__PURE__ */ jsx128(NodeLink, { node: vm.node })],
              ["Status", vm.message && /* @__PURE__ */ jsx128(Prose, { text: vm.message })],
              ["Uptime", vm.usage && duration(1e3 * Math.max(1, vm.usage.uptime_s))],
              ["Size", `${plural(vm.cpus, "vCPU")}, ${bytes(vm.memory_bytes)}`],
              ["ID", vm.vmid],
              ["Tags", tags.length > 0 && /* @__PURE__ */ jsx128("span", { class: "row wrap", children: tags })],
              ["HA", vm.ha ? "Restarts on another node if its node fails" : "Off"],
              ["Guest agent", !vm.container && agentOf(vm)],
              ["Addresses", addressesOf2(vm).join(", ")],
              ["VMM", vm.old_vmm && "An older release. Choose Refresh VMM to renew it."]
            ]
          }
        ) }),
        vm.usage && events2
      ] })
    ] })
  ] });
}

// src/screens/vms/page.tsx
import { Fragment as Fragment94, jsx as jsx129, jsxs as jsxs117 } from "./lib-preact-3d10af82.js";
var tasksOf = (vm, tasks = []) => tasks.filter((task) => /^(vm\.|backup\.(create|restore|verify)$)/.test(task.kind) && task.subject === vm.name);
function Tasks({ vm }) {
  return /* @__PURE__ */ jsx129(Card, { flush: true, children: /* @__PURE__ */ jsx129(Loaded, { from: useTasks(1e3), children: ({ tasks }) => tasksOf(vm, tasks).length > 0 ? /* @__PURE__ */ jsx129(TaskTable, { tasks: tasksOf(vm, tasks) }) : /* @__PURE__ */ jsx129(Empty, { icon: ListChecks3, title: "No recent tasks", children: "Starts, migrations and snapshots of this VM appear here with their logs." }) }) });
}
function RunningTask({ id }) {
  const task = useResource(url`/tasks/${id}`, { everyMs: 1e3 }).data;
  if (task?.state !== "running" || !task.progress?.total) return null;
  return /* @__PURE__ */ jsxs117(Notice, { title: taskTitle(task), children: [
    /* @__PURE__ */ jsxs117("p", { children: [
      capitalize(task.progress.text),
      " \xB7 ",
      /* @__PURE__ */ jsx129("a", { href: url`/tasks/${id}`, children: "View task" })
    ] }),
    /* @__PURE__ */ jsx129(Progress, { label: taskTitle(task), done: task.progress.done, total: task.progress.total })
  ] });
}
var TABS4 = [
  { id: "", label: "Summary", Content: Summary2 },
  { id: "display", label: "Display", Content: DisplayTab },
  { id: "shell", label: "Shell", Content: ShellTab },
  { id: "logs", label: "Logs", Content: LogsTab },
  { id: "console", label: "Console", Content: ConsoleTab },
  { id: "hardware", label: "Hardware", Content: Hardware },
  { id: "firewall", label: "Firewall", Content: ({ vm }) => /* @__PURE__ */ jsx129(FirewallTab, { id: `vm/${vm.name}`, vm }) },
  { id: "snapshots", label: "Snapshots", Content: Snapshots },
  { id: "backups", label: "Backups", Content: VmBackups },
  { id: "ha", label: "High availability", Content: Placement },
  { id: "history", label: "History", Content: ({ vm }) => /* @__PURE__ */ jsx129(Changes, { path: documentPath(vm.name), exact: true, vm }) },
  { id: "document", label: "Document", Content: DocumentTab },
  { id: "tasks", label: "Tasks", Content: Tasks }
];
var OF_CONTAINERS = { shell: "Containers.Exec", logs: "Containers.Logs" };
function hasTab(vm, id) {
  const need = OF_CONTAINERS[id];
  return !need || vm.container && !vm.template && can(need, vm);
}
function Body2({ vm, node, name, tab }) {
  const running = tasksOf(vm, useTasks().data?.tasks).filter((task) => task.state === "running");
  const all = TABS4.filter(({ id }) => hasTab(vm, id));
  const Content2 = all.find(({ id }) => id === tab)?.Content;
  const tabs = all.filter(({ id }) => id === "display" ? showsDisplay(vm) : !vm.template || !["console", "ha"].includes(id)).filter(({ id }) => id !== "backups" || can("Backups.List", vm));
  const tone = toneOf(vm.phase);
  return /* @__PURE__ */ jsxs117(Fragment94, { children: [
    /* @__PURE__ */ jsx129(Tabs, { current: tab, tabs: tabs.map((it) => ({ ...it, href: url`/vms/${name}` + (it.id && `/${it.id}`) })) }),
    /* @__PURE__ */ jsx129(OutageNotice, { node, vms: [vm] }),
    vm.isolated && /* @__PURE__ */ jsx129(Notice, { tone: "warn", children: "Paused because its node lost contact with the cluster. It resumes by itself, unless it has failed over." }),
    vm.guest_crash && /* @__PURE__ */ jsxs117(Notice, { tone: "danger", children: [
      "The guest crashed and has not rebooted: ",
      vm.guest_crash
    ] }),
    vm.pause_reason && !vm.isolated && /* @__PURE__ */ jsx129(Notice, { tone: "warn", children: `Paused until there is space: ${vm.pause_reason}` }),
    vm.message && !["stopped", "started", "starting", "stopping", "migrating"].includes(vm.phase) && /* @__PURE__ */ jsx129(Notice, { tone: tone === "danger" ? tone : "warn", children: vm.message }),
    running.map(({ task_id }) => /* @__PURE__ */ jsx129(RunningTask, { id: task_id }, task_id)),
    ["hardware", "document"].includes(tab) && /* @__PURE__ */ jsx129(PendingChanges, { vm }),
    Content2 ? /* @__PURE__ */ jsx129(Content2, { vm }, tab) : /* @__PURE__ */ jsx129(Empty, { icon: Compass2, title: "A VM has no such page" })
  ] });
}
function VmPage({ name, tab }) {
  const resource = useVm(name);
  const vm = resource.data;
  const nodePath = vm?.node && !vm.usage && can("Nodes.Show") && url`/nodes/${vm.node}`;
  const node = useResource(nodePath, { everyMs: USAGE_MS }).data;
  return /* @__PURE__ */ jsxs117(Fragment94, { children: [
    /* @__PURE__ */ jsx129(
      PageHeader,
      {
        title: vm?.name ?? name,
        back: { label: "Virtual machines", href: "/vms" },
        badges: vm && /* @__PURE__ */ jsxs117(Fragment94, { children: [
          /* @__PURE__ */ jsx129(VmStatus, { vm: { ...vm, unconfirmed: node && isDown(node) && isActive(vm) } }),
          vm.container && /* @__PURE__ */ jsx129(Badge, { children: "Container" }),
          vm.ha && /* @__PURE__ */ jsx129(Badge, { children: "HA" }),
          vm.protected && /* @__PURE__ */ jsx129(Badge, { title: "It cannot be deleted", children: "Protected" }),
          vm.pending.length > 0 && /* @__PURE__ */ jsx129(Badge, { tone: "warn", children: "Changes pending" }),
          vm.node && /* @__PURE__ */ jsxs117("span", { class: "muted", children: [
            "on ",
            vm.node
          ] })
        ] }),
        children: vm && /* @__PURE__ */ jsx129(ActionBar, { actions: vmActions(vm), primary: vm.phase !== "started" || vm.paused })
      }
    ),
    /* @__PURE__ */ jsx129(Loaded, { from: resource, children: (vm2) => /* @__PURE__ */ jsx129(Body2, { vm: vm2, node, name, tab }) })
  ] });
}

// src/screens/vms/index.tsx
import { jsx as jsx130 } from "./lib-preact-3d10af82.js";
var mayList = () => can("Vms.Select");
var openCreatePage = () => ({
  ...action({
    label: "Create VM",
    icon: Plus22,
    needs: "Vms.Create",
    vm: "any",
    command: () => clusterctl("vm", "create"),
    run: () => Promise.resolve()
  }),
  start: () => navigate(CREATE_PAGE)
});
var vms = {
  routes: [
    {
      path: "/vms",
      render: () => /* @__PURE__ */ jsx130(VmList, {}),
      allowed: mayList,
      nav: { label: "Virtual machines", icon: Monitor5, section: "", order: 20 }
    },
    { path: CREATE_PAGE, render: () => /* @__PURE__ */ jsx130(CreatePage, {}), allowed: () => can("Vms.Create", "any") },
    { path: "/vms/:vm/console/window", render: ({ vm = "" }) => /* @__PURE__ */ jsx130(ConsoleWindow, { name: vm }), bare: true },
    {
      path: "/vms/:vm/:tab?",
      render: ({ vm = "", tab = "" }) => /* @__PURE__ */ jsx130(VmPage, { name: vm, tab }, vm),
      allowed: mayList
    }
  ],
  actions: (found) => [openCreatePage(), ...found.vms.flatMap(vmActions)]
};

// src/screens/index.tsx
import { jsx as jsx131 } from "./lib-preact-3d10af82.js";
var general = {
  routes: [
    {
      path: "/",
      render: () => /* @__PURE__ */ jsx131(Overview, {}),
      nav: { label: "Overview", icon: LayoutDashboard, section: "", order: 10 }
    },
    {
      path: "/tasks",
      render: () => /* @__PURE__ */ jsx131(TaskList, {}),
      allowed: () => can("Tasks.List"),
      nav: { label: "Tasks", icon: ListChecks4, section: "", order: 30 }
    },
    { path: "/tasks/:id", render: ({ id = "" }) => /* @__PURE__ */ jsx131(TaskPage, { id }, id), allowed: () => can("Tasks.List") },
    {
      path: "/guide",
      render: () => /* @__PURE__ */ jsx131(GuidePage, {}),
      allowed: mayUseGuide,
      nav: { label: "Setup guide", icon: Compass3, section: "Administration", order: 55 }
    }
  ]
};
var AREAS = [general, vms, cluster, backups];
var ROUTES = AREAS.flatMap((area) => area.routes);
var isAllowed = (route) => route.allowed?.() ?? true;
var navigation = () => ROUTES.filter(isAllowed).flatMap(({ nav, path }) => nav ? [{ ...nav, href: path.replace(/\/:.*/, "") }] : []).sort((a, b) => a.order - b.order);

// src/shell/palette.tsx
import { HardDrive as HardDrive6, LogOut as LogOut2, Monitor as Monitor7, Search as Search3, Server as Server4, Zap } from "./lib-lucide-04e4c0bf.js";
import { Fragment as Fragment95 } from "./lib-preact-3d10af82.js";
import { useEffect as useEffect24, useState as useState29 } from "./lib-preact-3d10af82.js";

// src/shell/sidebar.tsx
import { ChevronsUpDown, LogOut, UserRound } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx132, jsxs as jsxs118 } from "./lib-preact-3d10af82.js";
function leave2() {
  logOut().catch((error) => toast({ title: "Logging out failed", tone: "danger", body: messageOf(error) }));
}
function Account() {
  const me = session.value;
  if (!me) return null;
  const name = me.full_name || me.user.replace(/@local$/, "");
  return /* @__PURE__ */ jsxs118(
    Menu,
    {
      label: "Account",
      named: true,
      class: "ghost account",
      items: () => [
        { label: "Your account", icon: UserRound, onSelect: () => navigate("/account") },
        "separator",
        { label: "Log out", icon: LogOut, onSelect: leave2 }
      ],
      children: [
        /* @__PURE__ */ jsx132("span", { class: "visually-hidden", children: "Account:" }),
        /* @__PURE__ */ jsx132("span", { class: "avatar", "aria-hidden": "true", children: Array.from(name)[0] }),
        /* @__PURE__ */ jsxs118("span", { class: "grow truncate", children: [
          name,
          /* @__PURE__ */ jsx132("small", { children: capitalize(me.role) || (me.grants.length > 0 ? "Granted VMs only" : "No role") })
        ] }),
        /* @__PURE__ */ jsx132(ChevronsUpDown, {})
      ]
    }
  );
}
function Sidebar() {
  const entries2 = navigation();
  const isCurrent = (href) => currentPath.value === href || currentPath.value.startsWith(`${href}/`);
  return /* @__PURE__ */ jsxs118("aside", { class: "sidebar", children: [
    /* @__PURE__ */ jsxs118("a", { class: "brand", href: "/", children: [
      /* @__PURE__ */ jsx132("img", { src: "/favicon.svg", alt: "", width: 32, height: 32 }),
      /* @__PURE__ */ jsxs118("span", { class: "grow", children: [
        /* @__PURE__ */ jsx132("strong", { children: "Holdfast" }),
        /* @__PURE__ */ jsxs118("small", { class: "truncate", children: [
          session.value?.cluster,
          " \xB7 ",
          session.value?.node
        ] })
      ] })
    ] }),
    /* @__PURE__ */ jsx132("nav", { "aria-label": "Main", children: SECTIONS.map((section) => {
      const links = entries2.filter((entry) => entry.section === section);
      return links.length > 0 && /* @__PURE__ */ jsxs118("div", { children: [
        section && /* @__PURE__ */ jsx132("div", { class: "nav-section", children: section }),
        links.map(({ href, label, icon: Icon }) => /* @__PURE__ */ jsxs118("a", { class: "nav-link", href, "aria-current": isCurrent(href) ? "page" : void 0, children: [
          /* @__PURE__ */ jsx132(Icon, {}),
          label
        ] }, href))
      ] }, section);
    }) }),
    /* @__PURE__ */ jsx132(Account, {})
  ] });
}

// src/shell/topbar.tsx
import { ListChecks as ListChecks5, LoaderCircle as LoaderCircle3, Menu as MenuIcon, Monitor as Monitor6, Moon, Search as Search2, Sun } from "./lib-lucide-04e4c0bf.js";

// src/shell/help.tsx
import { CircleQuestionMark } from "./lib-lucide-04e4c0bf.js";
import { jsx as jsx133, jsxs as jsxs119 } from "./lib-preact-3d10af82.js";
var PAGES = [
  ["/vms/_new", "how-to/vms.html#create-a-vm"],
  ["/vms/:vm/display", "how-to/console.html"],
  ["/vms/:vm/console", "how-to/web.html#virtual-machines"],
  ["/vms/:vm/shell", "how-to/containers.html#work-in-a-container"],
  ["/vms/:vm/logs", "how-to/containers.html#work-in-a-container"],
  ["/vms/:vm/hardware", "how-to/vms.html#change-a-running-vm"],
  ["/vms/:vm/snapshots", "how-to/vms.html#snapshots"],
  ["/vms/:vm/backups", "how-to/backups.html"],
  ["/vms/:vm/firewall", "how-to/firewall.html"],
  ["/vms/:vm/ha", "how-to/ha.html#settings"],
  ["/vms/:vm/history", "how-to/configuration.html#history"],
  ["/vms/:vm/document", "reference/documents.html"],
  ["/vms/:vm/tasks", "explanation/tasks.html"],
  ["/vms/:vm?", "how-to/vms.html"],
  ["/tasks/:id?", "explanation/tasks.html"],
  ["/nodes/:name/disks", "how-to/disks.html"],
  ["/nodes/:name/firewall", "how-to/firewall.html"],
  ["/nodes/:name/network", "how-to/host-network.html"],
  ["/nodes/:name?/:tab?", "how-to/nodes.html"],
  ["/ha/rules", "how-to/ha.html#placement-rules"],
  ["/ha/simulate", "how-to/ha.html#simulate-a-failure"],
  ["/ha/:tab?", "how-to/ha.html"],
  ["/storage/:name?", "how-to/storage.html"],
  ["/networks/:name?", "how-to/networks.html"],
  ["/firewall", "how-to/firewall.html"],
  ["/backups/:tab?", "how-to/backups.html"],
  ["/access/realms", "how-to/realms.html"],
  ["/access/:tab?/:name?", "how-to/users.html"],
  ["/account", "how-to/users.html"],
  ["/history", "how-to/configuration.html#history"],
  ["/audit", "how-to/access.html#audit-log"],
  ["/settings/notifications", "how-to/monitoring.html#notifications"],
  ["/settings/registries", "how-to/containers.html#use-a-private-registry"],
  ["/settings/certificates", "how-to/web.html#certificates"],
  ["/settings/updates", "how-to/updates.html"],
  ["/settings/upgrade", "how-to/upgrading.html"],
  ["/settings", "how-to/configuration.html"],
  ["/guide", "how-to/web.html#setup-guide"],
  ["/reference", "reference/rest.html"]
];
function Help() {
  const page2 = PAGES.find(([pattern]) => match(pattern, currentPath.value))?.[1] ?? "";
  return /* @__PURE__ */ jsxs119("a", { class: "button ghost", href: `/manual/${page2}`, target: "_blank", rel: "noreferrer", "aria-label": "Help", children: [
    /* @__PURE__ */ jsx133(CircleQuestionMark, {}),
    /* @__PURE__ */ jsx133("span", { class: "wide-only", children: "Help" })
  ] });
}

// src/shell/topbar.tsx
import { jsx as jsx134, jsxs as jsxs120 } from "./lib-preact-3d10af82.js";
var THEMES = [
  ["system", "System theme", Monitor6],
  ["light", "Light theme", Sun],
  ["dark", "Dark theme", Moon]
];
var themeItems = () => THEMES.map(([value, label, icon]) => ({
  label,
  icon,
  checked: theme.value === value,
  onSelect: () => theme.value = value
}));
function RunningTasks() {
  const running = useTasks().data?.tasks.filter((task) => task.state === "running") ?? [];
  if (running.length === 0) return null;
  return /* @__PURE__ */ jsxs120(
    Menu,
    {
      label: `${running.length} running`,
      items: () => [
        ...running.slice(0, 8).map((task) => ({
          label: `${taskTitle(task)} (${task.task_id})`,
          onSelect: () => navigate(url`/tasks/${task.task_id}`)
        })),
        "separator",
        { label: "All tasks", icon: ListChecks5, onSelect: () => navigate("/tasks") }
      ],
      children: [
        /* @__PURE__ */ jsx134(LoaderCircle3, { class: "spin toned tone-info" }),
        running.length,
        " ",
        /* @__PURE__ */ jsx134("span", { class: "wide-only", children: "running" })
      ]
    }
  );
}
function Topbar(props) {
  return /* @__PURE__ */ jsxs120("header", { class: "topbar", children: [
    /* @__PURE__ */ jsx134(Button, { class: "nav-toggle", variant: "ghost", icon: MenuIcon, label: "Open navigation", onClick: props.onNavigation }),
    /* @__PURE__ */ jsxs120(Button, { class: "search-button", icon: Search2, onClick: props.onSearch, children: [
      /* @__PURE__ */ jsx134("span", { class: "grow truncate", children: "Search or run a command" }),
      /* @__PURE__ */ jsx134("kbd", { class: "wide-only", children: navigator.userAgent.includes("Mac") ? "\u2318 K" : "Ctrl K" })
    ] }),
    /* @__PURE__ */ jsx134(RunningTasks, {}),
    /* @__PURE__ */ jsx134(Help, {}),
    /* @__PURE__ */ jsx134(Menu, { label: "Theme", class: "ghost icon-only", items: themeItems, children: isDark.value ? /* @__PURE__ */ jsx134(Moon, {}) : /* @__PURE__ */ jsx134(Sun, {}) })
  ] });
}

// src/shell/palette.tsx
import { jsx as jsx135, jsxs as jsxs121 } from "./lib-preact-3d10af82.js";
var PER_GROUP = 8;
var WITH_ACTIONS = 3;
var ofActions = (actions2) => actions2.filter((action2) => action2.offered && !action2.blocked).map((action2) => ({
  label: action2.title,
  icon: action2.icon ?? Zap,
  hint: action2.command(),
  onSelect: action2.start
}));
function named(objects, words2) {
  return objects.map((object) => ({
    object,
    score: Math.max(0, ...words2.map((word) => object.name.includes(word) ? word.length / object.name.length : 0))
  })).filter(({ score }) => score > 0).sort((a, b) => b.score - a.score).slice(0, WITH_ACTIONS).map(({ object }) => object);
}
function useEntries(text2) {
  const words2 = text2.toLowerCase().split(/\s+/).filter(Boolean);
  const vms2 = useVms().data?.vms ?? [];
  const nodes = useNodes().data?.nodes ?? [];
  const pools = usePools().data?.pools ?? [];
  const found = { vms: named(vms2, words2), nodes: named(nodes, words2) };
  const link = (href) => () => navigate(href);
  const searching = words2.length > 0;
  const wholeCluster = searching && can("viewer");
  const groups = {
    "On this page": ofActions([...pageActions].flat()),
    "Go to": navigation().map(({ label, icon, href }) => ({ label, icon, onSelect: link(href) })),
    "Virtual machines": searching && vms2.map((vm) => ({
      label: vm.name,
      icon: Monitor7,
      hint: [vm.template ? "template" : vm.phase, vm.node].filter(Boolean).join(" \xB7 "),
      keywords: [vm.vmid, ...vm.tags].join(" "),
      onSelect: () => navigate(url`/vms/${vm.name}`)
    })),
    Nodes: wholeCluster && nodes.map(({ name, state }) => ({ label: name, icon: Server4, hint: state, onSelect: link(url`/nodes/${name}`) })),
    Pools: wholeCluster && pools.map(({ name, kind }) => ({
      label: name,
      icon: HardDrive6,
      hint: kind,
      onSelect: link(url`/storage/${name}`)
    })),
    Actions: ofActions(AREAS.flatMap((area) => area.actions?.(found) ?? [])),
    Preferences: [...themeItems(), { label: "Log out", icon: LogOut2, onSelect: leave2 }]
  };
  const listed2 = new Set(ofActions([...pageActions].flat()).map(({ label }) => label));
  const exact = (entry) => Number(entry.label.toLowerCase() === words2.join(" "));
  return Object.entries(groups).map(
    ([group, entries2]) => (entries2 || []).filter((entry) => group !== "Actions" || !listed2.has(entry.label)).filter((entry) => words2.every((word) => `${entry.label} ${entry.keywords ?? ""}`.toLowerCase().includes(word))).sort((a, b) => exact(b) - exact(a)).slice(0, searching ? PER_GROUP : void 0).map((entry) => ({ ...entry, group }))
  ).sort((a, b) => Number(b.some(exact)) - Number(a.some(exact))).flat();
}
function Palette({ onClose }) {
  const [text2, setText] = useState29("");
  const [wanted, setWanted] = useState29(0);
  const entries2 = useEntries(text2);
  const active = Math.min(wanted, entries2.length - 1);
  useEffect24(() => document.getElementById(`palette-${active}`)?.scrollIntoView({ block: "nearest" }), [active]);
  const choose = (entry) => {
    if (!entry) return;
    onClose();
    setTimeout(entry.onSelect);
  };
  const onKeyDown = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) setWanted((active + step + entries2.length) % Math.max(1, entries2.length));
    else if (event.key === "Enter") choose(entries2[active]);
    else return;
    event.preventDefault();
  };
  return /* @__PURE__ */ jsxs121(Modal, { label: "Command palette", class: "palette", light: true, onClose, children: [
    /* @__PURE__ */ jsxs121("div", { class: "palette-input", children: [
      /* @__PURE__ */ jsx135(Search3, { class: "muted" }),
      /* @__PURE__ */ jsx135(
        "input",
        {
          type: "text",
          role: "combobox",
          "aria-label": "Search or run a command",
          "aria-expanded": entries2.length > 0,
          "aria-controls": "palette-results",
          "aria-activedescendant": active >= 0 ? `palette-${active}` : void 0,
          placeholder: "Search VMs, nodes, pages and actions",
          autocomplete: "off",
          spellcheck: false,
          value: text2,
          onKeyDown,
          onInput: (event) => {
            setText(event.currentTarget.value);
            setWanted(0);
          }
        }
      ),
      /* @__PURE__ */ jsx135("kbd", { children: "Esc" })
    ] }),
    entries2.length === 0 && /* @__PURE__ */ jsxs121("p", { class: "empty muted", role: "status", children: [
      "Nothing matches \u201C",
      text2,
      "\u201D."
    ] }),
    /* @__PURE__ */ jsx135(
      "div",
      {
        id: "palette-results",
        class: "palette-results",
        role: "listbox",
        "aria-label": "Results",
        hidden: entries2.length === 0,
        children: entries2.map((entry, index) => /* @__PURE__ */ jsxs121(Fragment95, { children: [
          entry.group !== entries2[index - 1]?.group && /* @__PURE__ */ jsx135("div", { class: "palette-group", "aria-hidden": "true", children: entry.group }),
          /* @__PURE__ */ jsxs121(
            "div",
            {
              id: `palette-${index}`,
              role: "option",
              "aria-selected": index === active,
              onPointerMove: () => setWanted(index),
              onClick: () => choose(entry),
              children: [
                entry.icon && /* @__PURE__ */ jsx135(entry.icon, {}),
                /* @__PURE__ */ jsx135("span", { class: "grow truncate", children: entry.label }),
                /* @__PURE__ */ jsx135("span", { class: "muted mono truncate wide-only", children: entry.hint })
              ]
            }
          )
        ] }, index))
      }
    )
  ] });
}

// src/shell/shell.tsx
import { Fragment as Fragment96, jsx as jsx136, jsxs as jsxs122 } from "./lib-preact-3d10af82.js";
function Banner() {
  useLiveSession();
  if (!connected.value) {
    return /* @__PURE__ */ jsx136(Notice, { tone: "warn", title: "This node does not answer", children: "You see the last known state. The page keeps trying to reconnect. Every other node serves the same UI." });
  }
  return readOnly.value ? /* @__PURE__ */ jsx136(Notice, { tone: "warn", title: "The cluster has no quorum", children: "You see what this node last knew. Nothing can be changed until most voters are back." }) : null;
}
function Boundary({ children }) {
  const [error, reset] = useErrorBoundary((thrown) => reportError(thrown));
  useEffect25(reset, [currentPath.value]);
  if (!error) return /* @__PURE__ */ jsx136(Fragment96, { children });
  return /* @__PURE__ */ jsx136(
    Empty,
    {
      icon: Bug,
      tone: "danger",
      title: "This page failed",
      action: /* @__PURE__ */ jsx136(Button, { onClick: () => location.reload(), children: "Reload" }),
      children: messageOf(error)
    }
  );
}
function currentScreen() {
  const home = /* @__PURE__ */ jsx136(Button, { href: "/", children: "Go to the overview" });
  for (const route of ROUTES) {
    const params = match(route.path, currentPath.value);
    if (!params) continue;
    if (isAllowed(route)) return { content: route.render(params), bare: route.bare };
    return {
      content: /* @__PURE__ */ jsxs122(Fragment96, { children: [
        /* @__PURE__ */ jsx136(PageHeader, { title: "No access" }),
        /* @__PURE__ */ jsx136(Empty, { icon: Lock3, title: "Your role does not allow this page", action: home })
      ] })
    };
  }
  return {
    content: /* @__PURE__ */ jsxs122(Fragment96, { children: [
      /* @__PURE__ */ jsx136(PageHeader, { title: "Page not found" }),
      /* @__PURE__ */ jsx136(Empty, { icon: Compass4, title: "There is nothing at this address", action: home })
    ] })
  };
}
var OpenDialog = () => /* @__PURE__ */ jsx136(Fragment96, { children: actionDialog.value });
function useShortcuts(openPalette) {
  useLayoutEffect8(() => {
    const onKeyDown = (event) => {
      const within = (selector) => event.target instanceof Element && event.target.closest(selector);
      if (event.defaultPrevented || within("dialog, .xterm")) return;
      const filter = document.querySelector("main input[type=search]");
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
function Shell() {
  const [overlay, setOverlay] = useState30();
  const main = useRef13(null);
  const close = () => setOverlay(void 0);
  useEffect25(followNotices, []);
  useEffect25(() => () => void (actionDialog.value = void 0), []);
  useLayoutEffect8(close, [currentPath.value]);
  useShortcuts(() => setOverlay("palette"));
  const { content, bare } = currentScreen();
  return /* @__PURE__ */ jsxs122(Fragment96, { children: [
    bare ? /* @__PURE__ */ jsxs122("main", { children: [
      /* @__PURE__ */ jsx136(Banner, {}),
      /* @__PURE__ */ jsx136(Boundary, { children: content })
    ] }) : /* @__PURE__ */ jsxs122("div", { class: "shell", children: [
      /* @__PURE__ */ jsx136(Button, { class: "skip", onClick: () => main.current?.focus(), children: "Skip to content" }),
      /* @__PURE__ */ jsx136(Sidebar, {}),
      /* @__PURE__ */ jsxs122("div", { children: [
        /* @__PURE__ */ jsx136(Topbar, { onNavigation: () => setOverlay("navigation"), onSearch: () => setOverlay("palette") }),
        /* @__PURE__ */ jsxs122("main", { ref: main, class: "page stack", tabIndex: -1, children: [
          /* @__PURE__ */ jsx136(Banner, {}),
          /* @__PURE__ */ jsx136(Boundary, { children: content })
        ] })
      ] })
    ] }),
    overlay === "palette" && /* @__PURE__ */ jsx136(Palette, { onClose: close }),
    overlay === "navigation" && /* @__PURE__ */ jsx136(Modal, { label: "Navigation", class: "drawer", light: true, onClose: close, children: /* @__PURE__ */ jsx136(Sidebar, {}) }),
    /* @__PURE__ */ jsx136(OpenDialog, {}),
    /* @__PURE__ */ jsx136(Toasts, {})
  ] });
}

// src/main.tsx
import { jsx as jsx137 } from "./lib-preact-3d10af82.js";
var user = computed3(() => session.value?.user);
function App() {
  return user.value === void 0 ? /* @__PURE__ */ jsx137(Login, {}) : /* @__PURE__ */ jsx137(Shell, {}, user.value);
}
startRouter();
render(/* @__PURE__ */ jsx137(App, {}), document.getElementById("app") ?? document.body);
