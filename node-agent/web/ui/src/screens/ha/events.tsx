import { Activity } from "lucide-preact";
import { withQuery } from "../../api/client";
import type { HaEvent, ListHaEventsResponse } from "../../api/schema";
import { SearchBox } from "../../components/form";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Empty, Loaded } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { dateTime } from "../../format";
import { useResource } from "../../live/resource";
import { query, setQuery } from "../../router";

const LIMIT = 200;

const COLUMNS: Column<HaEvent>[] = [
  { title: "Subject", cell: (event) => <span class="name">{event.subject || "Cluster"}</span> },
  { title: "Event", wrap: true, width: "55%", cell: (event) => <Prose text={event.event} /> },
  { title: "By", wideOnly: true, cell: (event) => event.author },
  { title: "Time", right: true, cell: (event) => <span class="muted">{dateTime(event.at_ms)}</span> },
];

/** What happened to VMs and nodes, or to one of them, newest first. */
export function HaEvents({ subject }: { subject?: string }) {
  const resource = useResource<ListHaEventsResponse>(withQuery("/ha/events", { subject, limit: LIMIT }));
  const words = query("q").toLowerCase().split(/\s+/);
  const matches = (it: HaEvent) =>
    words.every((word) => `${it.subject} ${it.event} ${it.author}`.toLowerCase().includes(word));
  return (
    <>
      {!subject && (
        <div class="row">
          <SearchBox label="Filter events" value={query("q")} onChange={(text) => setQuery("q", text)} />
        </div>
      )}
      <Card flush>
        <Loaded from={resource}>
          {({ events }) => (
            <>
              <Table
                label="Events"
                rows={events.filter(matches).reverse()}
                columns={subject ? COLUMNS.slice(1) : COLUMNS}
                rowKey={(it) => `${it.revision} ${it.subject} ${it.event}`}
                empty={<Empty icon={Activity} title={events.length > 0 ? "No event matches" : "No events yet"} />}
              />
              {events.length >= LIMIT && <p class="card-foot hint">Only the newest {LIMIT} events are read.</p>}
            </>
          )}
        </Loaded>
      </Card>
    </>
  );
}
