import { RefreshCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { clusterctl } from "../../actions/command";
import { Command } from "../../actions/dialog";
import { api, messageOf, url } from "../../api/client";
import type { CheckNodeResponse } from "../../api/schema";
import { Button } from "../../components/button";
import { useDryRun } from "../../components/editor";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Empty, Loading, NoQuorum, TONE_ICONS } from "../../components/states";
import { Status } from "../../components/status";
import { capitalize } from "../../format";
import { readOnly } from "../../session";

const titleOf = (check: string) => (["kvm", "cpu"].includes(check) ? check.toUpperCase() : capitalize(check));

export function Checks({ name }: { name: string }) {
  const [run, setRun] = useState(0);
  const { answer, error } = useDryRun(!readOnly.value && String(run), (signal) =>
    api.post<CheckNodeResponse>(url`/nodes/${name}/check`, {}, { signal }),
  );
  return (
    <>
      <Card
        title="Checks"
        description="What VMs, migration and failover need of this node."
        flush
        actions={
          !readOnly.value && (
            <Button small icon={RefreshCw} busy={!answer && !error} onClick={() => setRun(run + 1)}>
              Check again
            </Button>
          )
        }
      >
        {readOnly.value ? (
          <NoQuorum>Run the command below as root on the node.</NoQuorum>
        ) : answer ? (
          <ul class="list">
            {answer.checks.map(({ name, status, found, remedy }) => (
              <li key={name + found}>
                <span class="status-slot">
                  <Status state={status} label={status === "ok" ? "OK" : undefined} />
                </span>
                <div class="grow">
                  <strong>{titleOf(name)}</strong>
                  <p class="hint">
                    <Prose text={found} />
                  </p>
                  <p class="small-text">
                    <Prose text={capitalize(remedy)} />
                  </p>
                </div>
              </li>
            ))}
          </ul>
        ) : error ? (
          <Empty icon={TONE_ICONS.danger} tone="danger" title="The node could not be checked">
            {messageOf(error)}
          </Empty>
        ) : (
          <Loading />
        )}
      </Card>
      <Command text={clusterctl("node", "check", name)} />
    </>
  );
}
