import { useMemo } from "preact/hooks";
import type { UsageHistoryResponse, UsagePoint } from "../api/schema";
import { bytes, rate } from "../format";
import { useResource } from "../live/resource";
import { query, setQuery } from "../router";
import { Segmented } from "./form";
import { Graph } from "./graph";
import { Card } from "./layout";
import { Loaded } from "./states";

const RANGES = [
  { value: "", label: "Hour" },
  { value: "day", label: "Day" },
  { value: "week", label: "Week" },
  { value: "month", label: "Month" },
  { value: "year", label: "Year" },
] as const;

interface Subject {
  cpus: number;
  memoryBytes: number;
  /** It reports its usage now, so the last point is current. */
  live: boolean;
}

function Graphs({ history, cpus, memoryBytes, live }: Subject & { history: UsageHistoryResponse }) {
  // A step without a point becomes a gap in the line. So does the time since a stop or a failure.
  const steps = useMemo(
    () =>
      history.points.flatMap((point, index): { at: number; point?: UsagePoint }[] => {
        const next = point.at_unix_s + history.step_s;
        const following = history.points[index + 1];
        const gap = following ? following.at_unix_s > next : !live && index > 0;
        const at = following ? next : Math.max(next, Date.now() / 1000);
        return [{ at: point.at_unix_s, point }, ...(gap ? [{ at }] : [])];
      }),
    [history, live],
  );
  const times = steps.map(({ at }) => 1000 * at);
  const line = (label: string, key: keyof UsagePoint, scale = 1) => ({
    label,
    values: steps.map(({ point }) => (point ? point[key] * scale : null)),
  });
  return (
    <div class="grid graphs">
      <Graph
        title="CPU"
        times={times}
        series={[line("Used", "cpu_milli", 0.1 / (cpus || 1))]}
        format={(value) => `${Math.round(value)}%`}
        max={100}
      />
      <Graph
        title="Memory"
        times={times}
        series={[line("Used", "memory_used_bytes")]}
        format={bytes}
        max={memoryBytes || undefined}
        binary
      />
      <Graph
        title="Disks"
        times={times}
        series={[line("Read", "disk_read_bytes_s"), line("Written", "disk_written_bytes_s")]}
        format={rate}
        binary
      />
      <Graph
        title="Network"
        times={times}
        series={[line("Received", "network_received_bytes_s"), line("Sent", "network_sent_bytes_s")]}
        format={rate}
        binary
      />
    </div>
  );
}

/** The usage history at `path`, which is that of a VM or a node. */
export function UsageGraphs({ path, ...subject }: Subject & { path: string }) {
  const range = RANGES.find(({ value }) => value === query("range"))?.value ?? "";
  const everyMs = range === "" || range === "day" ? 15_000 : 60_000;
  const history = useResource<UsageHistoryResponse>(`${path}?range=${range || "hour"}`, { everyMs });
  return (
    <Card
      title="Usage"
      actions={<Segmented label="Period" options={RANGES} value={range} onChange={(to) => setQuery("range", to)} />}
    >
      <Loaded from={history}>
        {(history) =>
          history.points.length === 0 ? (
            <p class="muted">No usage was recorded in the last {range || "hour"}.</p>
          ) : (
            <Graphs history={history} {...subject} />
          )
        }
      </Loaded>
    </Card>
  );
}
