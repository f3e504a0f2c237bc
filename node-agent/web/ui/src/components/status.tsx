import { signal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { capitalize, classes, dateTime, percent, relative } from "../format";

export type Tone = "neutral" | "ok" | "warn" | "danger" | "info";

export function Badge(props: { tone?: Tone; title?: string; children: ComponentChildren }) {
  return (
    <span class={`badge tone-${props.tone ?? "neutral"}`} title={props.title}>
      {props.children}
    </span>
  );
}

const STATES: [Tone, string[]][] = [
  ["ok", ["started", "online", "done", "ok", "available", "armed", "active"]],
  ["info", ["running", "starting", "stopping", "migrating", "recovering", "draining"]],
  ["warn", ["paused", "isolated", "maintenance", "unknown", "warning", "degraded", "disarmed", "offline"]],
  ["danger", ["error", "failed", "unplaceable", "fencing", "fenced", "unavailable"]],
];

export const toneOf = (state: string) => STATES.find(([, states]) => states.includes(state))?.[0] ?? "neutral";

/** The state of a VM, node, task or check, in its usual colour. */
export function Status({ state, label, tone }: { state: string; label?: string; tone?: Tone }) {
  return <span class={`badge status tone-${tone ?? toneOf(state)}`}>{label ?? capitalize(state)}</span>;
}

export function Tags({ tags }: { tags: readonly string[] }) {
  return (
    <span class="row wrap">
      {tags.map((tag) => (
        <span key={tag} class="tag">
          {tag}
        </span>
      ))}
    </span>
  );
}

/** How much of a capacity is used. `text` replaces the percentage, and "" hides it. */
export function Meter({ label, value, max, text }: { label: string; value: number; max: number; text?: string }) {
  const share = max > 0 ? Math.min(1, value / max) : 0;
  const shown = text ?? percent(value, max);
  return (
    <div class="meter">
      <div class="meter-track" role="meter" aria-label={label} aria-valuenow={Math.round(100 * share)}>
        <div
          class={classes("meter-fill", share >= 0.92 ? "full" : share >= 0.8 && "high")}
          style={{ width: `${100 * share}%` }}
        />
      </div>
      {shown && <span class="meter-text">{shown}</span>}
    </div>
  );
}

/** The progress of work. A total of 0 means that the total is not known. */
export function Progress({ label, done, total }: { label: string; done: number; total: number }) {
  const share = total > 0 ? Math.min(100, Math.round((100 * done) / total)) : undefined;
  return (
    <div class="meter">
      <div class="meter-track" role="progressbar" aria-label={label} aria-valuenow={share}>
        <div class={classes("meter-fill", share === undefined && "unknown")} style={{ width: `${share ?? 100}%` }} />
      </div>
      {share !== undefined && <span class="meter-text">{share}%</span>}
    </div>
  );
}

/** The time, updated every second. */
export const now = signal(Date.now());
setInterval(() => (now.value = Date.now()), 1000);

/** A time relative to now, with the date as its tooltip. */
export function Time({ unixMs }: { unixMs: number }) {
  return (
    <time class="nowrap" dateTime={new Date(unixMs).toISOString()} title={dateTime(unixMs)}>
      {relative(unixMs, now.value)}
    </time>
  );
}
