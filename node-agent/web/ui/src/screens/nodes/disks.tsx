// The physical disks of a node.

import { HardDrive } from "lucide-preact";
import { clusterctl } from "../../actions/command";
import { Command } from "../../actions/dialog";
import { url } from "../../api/client";
import type { NodeDisk, NodeDiskList } from "../../api/schema";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Empty, Loaded } from "../../components/states";
import { Status, type Tone } from "../../components/status";
import { Table, type Column } from "../../components/table";
import { bytes, capitalize } from "../../format";
import { useResource } from "../../live/resource";

const TONES: Record<string, Tone | undefined> = { worn: "warn", failing: "danger", unknown: "neutral" };

export const isUnused = (disk: NodeDisk) => !disk.usage && !disk.obstacle;

const usageOf = (disk: NodeDisk) =>
  disk.mount_points.includes("/") ? "System" : isUnused(disk) ? "Unused" : disk.usage || "–";

const notesOf = ({ smart, obstacle }: NodeDisk) =>
  capitalize([...(smart?.findings ?? []), smart?.note, obstacle].filter(Boolean).join("; ")) || "–";

const figure = (value: number | undefined, unit: string) => (value === undefined ? "–" : `${value}${unit}`);

const COLUMNS: Column<NodeDisk>[] = [
  { title: "Device", cell: (disk) => <span class="mono">{disk.name}</span> },
  { title: "ID", wideOnly: true, cell: (disk) => <span class="mono">{disk.id || "–"}</span> },
  { title: "Model", wideOnly: true, cell: (disk) => disk.model || "–" },
  { title: "Size", right: true, cell: (disk) => bytes(disk.size_bytes) },
  { title: "Use", wideOnly: true, cell: usageOf },
  {
    title: "Health",
    cell: ({ smart }) =>
      smart ? (
        <Status state={smart.health} tone={TONES[smart.health]} label={smart.health === "ok" ? "OK" : undefined} />
      ) : (
        "–"
      ),
  },
  { title: "Wear", right: true, wideOnly: true, cell: ({ smart }) => figure(smart?.wear_percent, "%") },
  { title: "Temperature", right: true, wideOnly: true, cell: ({ smart }) => figure(smart?.temperature_celsius, " °C") },
  { title: "Notes", wideOnly: true, wrap: true, cell: (disk) => <Prose text={notesOf(disk)} /> },
];

export function Disks({ name }: { name: string }) {
  // A path below /nodes would run lsblk again after each change of a VM.
  const resource = useResource<NodeDiskList>(url`/node-disks?node=${name}`, { everyMs: 30_000 });
  return (
    <>
      <Card flush>
        <Loaded from={resource}>
          {({ disks }) => (
            <Table
              label={`Disks of ${name}`}
              rows={disks}
              columns={COLUMNS}
              rowKey={(disk) => disk.name}
              empty={<Empty icon={HardDrive} title={`No disk was found on ${name}`} />}
            />
          )}
        </Loaded>
      </Card>
      <Command text={clusterctl("node", "disk", "list", name)} />
    </>
  );
}
