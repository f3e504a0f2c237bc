import { History } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { ActionButton } from "../../actions/controls";
import { api, ApiError, fromBase64, url, withQuery } from "../../api/client";
import type { Change, HistoryResponse } from "../../api/schema";
import { Button } from "../../components/button";
import { Diff } from "../../components/diff";
import { Fold } from "../../components/fold";
import { Card } from "../../components/layout";
import { Empty, Loaded, Notice } from "../../components/states";
import { Badge, Time } from "../../components/status";
import { dateTime } from "../../format";
import { useResource, type Resource } from "../../live/resource";
import type { VmRef } from "../../session";
import { rollBack } from "./rollback";

const PAGE = 50;
/** System records share the history, and are skipped. One page reads at most this many answers. */
const READS_PER_PAGE = 10;

const historyOf = (path: string, exact: boolean, limit: number, before?: number, follow = false) =>
  withQuery("/history", { prefix: path, exact, limit, before_revision: before, follow });

const documentOf = (vm: VmRef) => `vms/${vm.name}.toml`;

interface Found {
  changes: Change[];
  more: boolean;
  compacted: number;
}

async function find(path: string, exact: boolean, follow: boolean, pages: number, signal: AbortSignal): Promise<Found> {
  const found: Found = { changes: [], more: true, compacted: 0 };
  let before: number | undefined;
  for (let reads = pages * READS_PER_PAGE; reads > 0 && found.more && found.changes.length < pages * PAGE; reads--) {
    const answer = await api.get<HistoryResponse>(historyOf(path, exact, 4 * PAGE, before, follow), { signal });
    found.changes.push(...answer.changes.filter((change) => !change.path.startsWith("status/")));
    found.more = answer.more;
    found.compacted = answer.compacted_revision;
    before = answer.next_before_revision;
  }
  found.more ||= found.changes.length > pages * PAGE;
  return { ...found, changes: found.changes.slice(0, pages * PAGE) };
}

function useChanges(path: string, exact: boolean, follow: boolean, pages: number): Resource<Found> {
  const newest = useResource<HistoryResponse>(historyOf(path, exact, 1));
  const revision = newest.data && (newest.data.changes[0]?.revision ?? newest.data.next_before_revision);
  const [state, setState] = useState<{ data?: Found; error?: ApiError }>({});
  const [attempt, setAttempt] = useState(0);
  useEffect(() => {
    if (revision === undefined) return;
    const stop = new AbortController();
    find(path, exact, follow, pages, stop.signal).then(
      (data) => setState({ data }),
      (error: unknown) => {
        if (!stop.signal.aborted && error instanceof ApiError) setState({ error });
      },
    );
    return () => stop.abort();
  }, [path, exact, follow, pages, revision, attempt]);
  const reload = () => {
    newest.reload();
    setAttempt(attempt + 1);
  };
  return { data: newest.data && state.data, error: newest.error ?? state.error, reload };
}

function Details({ change, latest, vm }: { change: Change; latest: boolean; vm?: VmRef }) {
  const { path, revision, content, previous_revision: previous } = change;
  // A rollback under a former name would write another VM's document.
  const renamed = vm !== undefined && path.startsWith("vms/") && path !== documentOf(vm);
  const query = historyOf(renamed ? documentOf(vm) : path, true, 1, revision, renamed);
  const older = useResource<HistoryResponse>(previous > 0 && query);
  const before = older.data?.changes.find((it) => it.revision === previous);
  const diff = <Diff before={fromBase64(before?.content ?? "")} after={fromBase64(content ?? "")} />;
  return (
    <>
      {previous === 0 ? (
        diff
      ) : (
        <Loaded from={older}>
          {() => (
            <>
              {!before && <Notice>The version before this one is no longer kept, so the whole file is shown.</Notice>}
              {diff}
            </>
          )}
        </Loaded>
      )}
      <div class="row wrap">
        <span class="grow hint">
          Revision {revision} by {change.author}, {dateTime(change.at_ms)}
        </span>
        {content !== undefined && !latest && !renamed && (
          <ActionButton small action={rollBack("Roll back to this version", { path, revision, content }, vm)} />
        )}
        {before?.content !== undefined && latest && !renamed && (
          <ActionButton
            small
            action={rollBack("Undo this change", { path, revision: previous, content: before.content }, vm)}
          />
        )}
      </div>
    </>
  );
}

function Verb({ change }: { change: Change }) {
  if (change.content === undefined) return <Badge tone="danger">Removed</Badge>;
  return change.previous_revision === 0 ? <Badge tone="ok">Created</Badge> : <Badge tone="info">Changed</Badge>;
}

/** The changes of the files whose paths begin with `path`, or of that one file. Grants on `vm` allow a rollback. */
export function Changes({ path, exact = false, vm }: { path: string; exact?: boolean; vm?: VmRef }) {
  const [pages, setPages] = useState(1);
  const follow = vm !== undefined && path === documentOf(vm);
  const resource = useChanges(path, exact, follow, pages);
  return (
    <Card flush>
      <Loaded from={resource}>
        {({ changes, more, compacted }) => (
          <>
            {changes.length === 0 && (
              <Empty icon={History} title={more ? "No recent changes" : "No changes"}>
                {path && `No change of ${path} is recorded.`}
              </Empty>
            )}
            {changes.map((change) => (
              <Fold
                key={url`${change.path}@${change.revision}`}
                summary={
                  <>
                    <Verb change={change} />
                    <span class="grow name">{change.path}</span>
                    <span class="fold-cell truncate wide-only">{change.author}</span>
                    <span class="fold-cell short muted number wide-only">rev. {change.revision}</span>
                    <span class="fold-cell short muted">
                      <Time unixMs={change.at_ms} />
                    </span>
                  </>
                }
              >
                {() => (
                  <Details change={change} latest={changes.find((it) => it.path === change.path) === change} vm={vm} />
                )}
              </Fold>
            ))}
            {more && (
              <div class="card-foot">
                <Button small onClick={() => setPages(pages + 1)}>
                  Show older changes
                </Button>
              </div>
            )}
            {!more && compacted > 1 && (
              <p class="card-foot hint">Changes before revision {compacted} may be missing.</p>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}
