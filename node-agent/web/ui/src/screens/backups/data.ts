// What the backup screens read, and the units of their forms.

import { useEffect, useRef } from "preact/hooks";
import { withQuery } from "../../api/client";
import type { BackupCoverage, BackupJobList, BackupList, BackupRepoList } from "../../api/schema";
import { useTasks } from "../../live/lists";
import { useResource } from "../../live/resource";
import { can } from "../../session";

export const useRepos = () => useResource<BackupRepoList>(can("Backups.ListRepos") && "/backup-repos");

export const useJobs = () => useResource<BackupJobList>(can("Backups.ListJobs") && "/backup-jobs", { everyMs: 15_000 });

export const useCoverage = () => useResource<BackupCoverage>("/backup-coverage", { everyMs: 30_000 });

/** Each read contacts the repositories, so it is repeated only when a backup task has ended. */
export function useBackups(vm?: string) {
  const resource = useResource<BackupList>(withQuery("/backups", { vm }));
  const tasks = useTasks().data?.tasks.filter((task) => task.kind.startsWith("backup."));
  const lastEnd = tasks && Math.max(0, ...tasks.map((task) => task.ended_unix_ms ?? 0));
  const seen = useRef(lastEnd);
  useEffect(() => {
    if (lastEnd !== undefined && seen.current !== undefined && lastEnd > seen.current) resource.reload();
    seen.current = lastEnd;
  }, [lastEnd]);
  return resource;
}

export const MIB = 1 << 20;

/** Bytes per second from a field in MiB/s. An empty field is 0, which is no limit. */
export const bytesPerSecond = (mib: number) => Math.round((mib || 0) * MIB);

/** The same as a value of `--bandwidth`. */
export const rateWord = (mib: number) => mib > 0 && (Number.isInteger(mib) ? `${mib}MiB` : `${bytesPerSecond(mib)}B`);

/** The start of a backup's ID, as restic shows it. */
export const shortId = (id: string) => id.slice(0, 8);
