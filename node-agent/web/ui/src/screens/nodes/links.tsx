// The redundant cluster links of a node. They are set in its document.

import type { NodeLink } from "../../api/schema";
import { Card } from "../../components/layout";
import { Status, type Tone } from "../../components/status";
import { Table, type Column } from "../../components/table";

const TONES: Record<string, Tone | undefined> = { up: "ok", down: "danger" };

const COLUMNS: Column<NodeLink>[] = [
  { title: "Link", cell: (link) => link.name },
  { title: "Address", cell: (link) => <span class="mono">{link.address}</span> },
  { title: "Interface", wideOnly: true, cell: (link) => link.interface || "–" },
  { title: "State", cell: (link) => <Status state={link.state} tone={TONES[link.state]} /> },
  { title: "No answer from", wideOnly: true, cell: (link) => [...link.down, ...link.silent].join(", ") || "–" },
  { title: "Replaces a link to", wideOnly: true, cell: (link) => link.carries.join(", ") || "–" },
];

export function Links({ links }: { links: NodeLink[] }) {
  return (
    <Card title="Cluster links" flush>
      <Table label="Cluster links" rows={links} columns={COLUMNS} rowKey={(link) => link.name} />
    </Card>
  );
}
