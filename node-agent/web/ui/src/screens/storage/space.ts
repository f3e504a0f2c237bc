/** From this use on, a pool counts as full. */
export const FULL_PERCENT = 99;

/** Whether a warning about a pool's space says that writes fail now. Those about VMs without room have no figure. */
export function saysFull(warning: string): boolean {
  const used = /(\d+) % full/.exec(warning)?.[1];
  return used ? Number(used) >= FULL_PERCENT : !warning.includes("is overcommitted");
}
