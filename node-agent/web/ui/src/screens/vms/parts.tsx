// Small pieces that several VM screens share.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { ApiError, url } from "../../api/client";
import type { Image, ListImagesResponse, Pool, Vm } from "../../api/schema";
import { TextField, type Bound } from "../../components/form";
import { Prose } from "../../components/prose";
import { Meter, Status, Time } from "../../components/status";
import { bytes } from "../../format";
import { USAGE_MS, type VmSummary } from "../../live/lists";
import { useResource } from "../../live/resource";
import { can } from "../../session";
import { SIZE_PATTERN } from "./spec";

export const CREATE_PAGE = "/vms/_new";

export const useVm = (name: string) => useResource<Vm>(url`/vms/${name}`, { everyMs: USAGE_MS });

export function stateOf(vm: VmSummary) {
  if (vm.template) return "template";
  if (vm.unconfirmed) return "unknown";
  return vm.isolated ? "isolated" : vm.paused && vm.phase === "started" ? "paused" : vm.phase;
}

export function VmStatus({ vm }: { vm: VmSummary }) {
  return <Status state={stateOf(vm)} tone={stateOf(vm) === "relocating" ? "info" : undefined} />;
}

export function NodeLink({ node }: { node: string }) {
  return node && can("viewer") ? <a href={url`/nodes/${node}`}>{node}</a> : <>{node}</>;
}

export function MemoryMeter({ used, all }: { used: number; all: number }) {
  return (
    <div class="vm-memory">
      <Meter label="Memory" value={used} max={all} text={`${bytes(used)} of ${bytes(all)}`} />
    </div>
  );
}

/** A VM's events, which come oldest first, each as a time and a text. */
export function EventList({ events }: { events: readonly string[] }) {
  if (events.length === 0) return <p class="vm-none">Nothing has happened to this VM yet.</p>;
  return (
    <ul class="list">
      {events.toReversed().map((event, index) => {
        const [, time, text = event] = /^(\d{4}-\S+Z) (.*)/s.exec(event) ?? [];
        return (
          <li key={index} class="small-text">
            <span class="grow">
              <Prose text={text} />
            </span>
            <span class="muted">{time && <Time unixMs={Date.parse(time)} />}</span>
          </li>
        );
      })}
    </ul>
  );
}

/** Fields side by side, as far as they fit. */
export const Columns = ({ children }: { children: ComponentChildren }) => <div class="grid vm-fields">{children}</div>;

/** Fields that few people need. */
export function More({ label = "Advanced", children }: { label?: string; children: ComponentChildren }) {
  return (
    <details class="vm-more">
      <summary>{label}</summary>
      <div class="stack">{children}</div>
    </details>
  );
}

export function SizeField(
  props: Bound<string> & { label: string; hint?: string; placeholder?: string; required?: boolean },
) {
  const wrong = props.value && !new RegExp(`^${SIZE_PATTERN}$`).test(props.value);
  return <TextField {...props} pattern={SIZE_PATTERN} error={wrong ? "Write a size such as 4GiB." : undefined} />;
}

export const poolOption = ({ name, kind, free_bytes }: Pool) => ({
  value: name,
  label: `${name} (${[kind, free_bytes !== undefined && `${bytes(free_bytes)} free`].filter(Boolean).join(", ")})`,
});

export const imageId = (image: Image) => `${image.pool}/${image.name}`;

export const useImages = (wanted = true) => useResource<ListImagesResponse>(wanted && "/images").data?.images;

/** The images that can go into a CD-ROM drive, or else those that can be a disk. */
export function imageOptions(images: readonly Image[] | undefined, use: "iso" | "disk") {
  const isIso = (image: Image) => image.kind === "iso" || image.name.endsWith(".iso");
  const isDisk = (image: Image) => ["disk", "qcow2", ""].includes(image.kind) && !image.name.endsWith(".efivars");
  return (images ?? [])
    .filter((image) => (use === "iso" ? isIso(image) : isDisk(image) && !isIso(image)))
    .filter((image) => can("operator") || image.unchanged || isIso(image))
    .map((image) => ({ value: imageId(image), label: `${imageId(image)} (${bytes(image.size_bytes)})` }));
}

/** The cluster has refused the request as it is, so that sending it again is of no use. */
export const isRefusal = (error: unknown) => error instanceof ApiError && error.status >= 400 && error.status < 429;

/** Copies something that a dialog's fields have found out into its values. */
export function useReport<T>(value: T, report: (value: T) => void) {
  useEffect(() => report(value), [value]);
}

export const Lines = ({ lines }: { lines: readonly string[] }) => (
  <>
    {lines.map(
      (line) =>
        line && (
          <p key={line}>
            <Prose text={line} />
          </p>
        ),
    )}
  </>
);
