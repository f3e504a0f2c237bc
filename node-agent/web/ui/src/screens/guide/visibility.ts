// Whether the overview shows the guide. The browser keeps this for each cluster and user.

import { signal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { usePools, useVms } from "../../live/lists";
import { can, session } from "../../session";

const changes = signal(0);
const key = () => `holdfast-guide:${session.peek()?.cluster ?? ""}:${session.peek()?.user ?? ""}`;

export function setPinned(pinned: boolean) {
  localStorage.setItem(key(), pinned ? "open" : "closed");
  changes.value++;
}

/** The guide reads the whole cluster, and an operator can do one of its steps. */
export const mayUseGuide = () => can("operator");

/** True on a new cluster, and from then on until the user dismisses the guide. */
export function usePinned(): boolean {
  const [pools, vms] = [usePools().data?.pools, useVms().data?.vms];
  const stored = useMemo(() => localStorage.getItem(key()), [changes.value]);
  const opens = !stored && can("Storage.CreatePool") && pools?.length === 0 && vms?.length === 0;
  useEffect(() => {
    if (opens) setPinned(true);
  }, [opens]);
  return mayUseGuide() && (opens || stored === "open");
}
