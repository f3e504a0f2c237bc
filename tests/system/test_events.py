"""The stream of notices."""

import json
import time

import pytest
from cluster import LIMIT, Cluster, wait
from monitoring import fail_a_task, granted


class Events:
    def __init__(self, api):
        self.answer = api.get("/api/v1/events", stream=True)
        assert self.answer.status_code == 200, self.answer.text
        self.lines = self.answer.iter_lines(chunk_size=1)
        self.seen = []
        self.until("all")
        assert len(self.seen) == 1

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.answer.close()

    def until(self, kind, name=""):
        """Reads until there is this notice, and returns it."""
        end = time.monotonic() + LIMIT
        while not (found := [it for it in self.seen if (it["kind"], it["name"]) == (kind, name)]):
            assert time.monotonic() < end, f"no notice of {kind} {name} in {self.seen}"
            line = next(self.lines).decode()
            if line.startswith("data: "):
                self.seen.append(json.loads(line.removeprefix("data: ")))
        return found[0]


def test_changes_of_vms_documents_pools_and_tasks_are_announced(cluster):
    with Events(cluster.admin) as events:
        cluster.create_vm("web")
        events.until("vm", "web")
        events.until("document", "vms/web.toml")
        cluster.ctl("storage", "create", "more", "--kind", "shared-dir", "--create", "--path", cluster.folder / "more")
        events.until("pool")
        cluster.put("nodes/n1.toml", 'notes = "rack 4"\n')
        events.until("node", "n1")
        task = fail_a_task(cluster, "broken")
        assert events.until("task", task["task_id"])["subject"] == "broken"


def test_a_user_with_grants_hears_only_of_those_vms_also_when_they_go(cluster):
    with Events(granted(cluster, "ann", 'tag = "team"')) as events:
        fail_a_task(cluster, "theirs")
        cluster.put("notes.txt", "hello\n")
        cluster.create_vm("mine", 'tags = ["team"]')
        events.until("vm", "mine")
        assert {it["name"] for it in events.seen} <= {"", "mine", "vms/mine.toml"}
    with Events(cluster.api(cluster.token("ann", "second"))) as events:
        cluster.ctl("vm", "delete", "mine", "--yes")
        events.until("document", "vms/mine.toml")


def test_the_stream_needs_a_credential(cluster):
    assert cluster.api().get("/api/v1/events").status_code == 401


def test_another_nodes_task_is_announced(machines):
    with Events(machines.admin) as events:
        # n1 says that any task may have changed when it has connected to another node.
        events.until("task")
        task = fail_a_task(machines, "remote", node="n2")
        assert (task["node"], events.until("task", task["task_id"])["subject"]) == ("n2", "remote")


@pytest.mark.full
def test_the_loss_of_a_node_is_announced_and_the_stream_opens_without_a_quorum(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        api = cluster.admin
        wait("n2 votes", lambda: any("no further failure" in it for it in api.get("/api/v1/ha").json()["degraded"]))
        with Events(api) as events:
            events.until("task")
            events.seen.clear()
            cluster.node("n2").kill()
            events.until("node")
        wait("the quorum is lost", lambda: not api.get("/api/v1/cluster/measurements").json()["quorum"])
        with Events(api):
            pass
