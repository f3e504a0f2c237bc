import { ShieldQuestionMark } from "lucide-preact";
import { url } from "../../api/client";
import type { ListLossesResponse, NodeFailure } from "../../api/schema";
import { Button } from "../../components/button";
import { Card } from "../../components/layout";
import { Empty, Loaded } from "../../components/states";
import { Badge } from "../../components/status";
import { plural, someOf } from "../../format";
import { useResource } from "../../live/resource";

function Verdict({ loss }: { loss: NodeFailure }) {
  if (!loss.quorum) return <Badge tone="danger">Would lose the quorum</Badge>;
  const down = loss.unplaceable.length + loss.wait.length;
  if (down > 0)
    return (
      <Badge tone={loss.unplaceable.length > 0 ? "danger" : "warn"}>{plural(down, "VM stays", "VMs stay")} down</Badge>
    );
  return <Badge tone="ok">{loss.restart.length > 0 ? "All VMs recover" : "No VM is affected"}</Badge>;
}

function Loss({ loss }: { loss: NodeFailure }) {
  const groups: [string, string[]][] = [
    ["Restart elsewhere", loss.restart],
    ["No other node can take", loss.unplaceable],
    ["Not covered by HA", loss.wait],
  ];
  return (
    <li>
      <div class="grow">
        <div class="row spread">
          <a class="name" href={url`/nodes/${loss.node}`}>
            {loss.node}
          </a>
          <Verdict loss={loss} />
        </div>
        <p class="hint">
          {loss.voters_left} of {plural(loss.voters, "voter")} would be left
          {!loss.quorum && ": nothing could be changed or recovered"}
        </p>
        {groups.map(
          ([label, vms]) =>
            vms.length > 0 && (
              <p key={label} class="small-text">
                <span class="muted">{label}:</span> {someOf(vms)}
              </p>
            ),
        )}
      </div>
    </li>
  );
}

export function Losses() {
  const resource = useResource<ListLossesResponse>("/ha/losses");
  return (
    <Card
      title="If a node fails"
      flush
      actions={
        <Button small href="/ha/simulate">
          Simulate
        </Button>
      }
    >
      <Loaded from={resource}>
        {({ quorum, losses }) =>
          quorum ? (
            <ul class="list">
              {losses.map((loss) => (
                <Loss key={loss.node} loss={loss} />
              ))}
            </ul>
          ) : (
            <Empty icon={ShieldQuestionMark} title="No forecast without a quorum">
              HA recovers nothing until most voters are back.
            </Empty>
          )
        }
      </Loaded>
    </Card>
  );
}
