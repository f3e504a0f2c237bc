import { CircleAlert, CircleCheck, Inbox, Info, TriangleAlert, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { messageOf } from "../api/client";
import type { Resource } from "../live/resource";
import { readOnly } from "../session";
import { Button } from "./button";
import { Prose } from "./prose";
import type { Tone } from "./status";

export const TONE_ICONS: Record<Tone, LucideIcon> = {
  neutral: Info,
  info: Info,
  ok: CircleCheck,
  warn: TriangleAlert,
  danger: CircleAlert,
};

export function Notice({
  tone = "info",
  title,
  children,
}: {
  tone?: Tone;
  title?: string;
  children?: ComponentChildren;
}) {
  const Icon = TONE_ICONS[tone];
  return (
    <div class={`notice tone-${tone}`} role={tone === "danger" ? "alert" : "status"}>
      <Icon />
      <div class="grow">
        {title && <strong>{title}</strong>}
        {typeof children === "string" ? <Prose text={children} /> : children}
      </div>
    </div>
  );
}

/** Shows a failed request, and nothing while `error` is absent. */
export function ErrorNotice({ error }: { error: unknown }) {
  return error ? <Notice tone="danger">{messageOf(error)}</Notice> : null;
}

/** Says why there is nothing to show, and offers the next step. */
export function Empty({
  icon: Icon = Inbox,
  ...props
}: {
  icon?: LucideIcon;
  tone?: Tone;
  title: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}) {
  return (
    <div class="empty">
      <div class={`empty-icon tone-${props.tone ?? "neutral"}`}>
        <Icon />
      </div>
      <strong>{props.title}</strong>
      {props.children && <p>{typeof props.children === "string" ? <Prose text={props.children} /> : props.children}</p>}
      {props.action && <div class="row">{props.action}</div>}
    </div>
  );
}

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <div />
      <div />
      <div />
    </div>
  );
}

export function NoQuorum({ children }: { children?: string }) {
  return (
    <Empty icon={TriangleAlert} tone="warn" title="Not available without a quorum">
      {children ?? "This appears by itself when most voters are back."}
    </Empty>
  );
}

/** Renders a resource's last value, or else its loading or error state. */
export function Loaded<T>({ from, children }: { from: Resource<T>; children: (data: T) => ComponentChildren }) {
  if (from.data !== undefined) return <>{children(from.data)}</>;
  if (!from.error) return <Loading />;
  if (from.error.status === 503 && readOnly.value) return <NoQuorum />;
  const title = { 403: "Your role does not allow this", 404: "Not found" }[from.error.status];
  return (
    <Empty
      icon={CircleAlert}
      tone={title ? "neutral" : "danger"}
      title={title ?? "This could not be loaded"}
      action={!title && <Button onClick={from.reload}>Try again</Button>}
    >
      {messageOf(from.error)}
    </Empty>
  );
}
