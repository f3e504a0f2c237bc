"""/metrics, the example alert rules, the usage history and the simulation."""

import os
import re
import subprocess
import time

import pytest
from cluster import HERE, Cluster, wait
from monitoring import Scrape, fail_a_task, granted

RULES = HERE.parent.parent / "deploy/prometheus"


def promtool(*args, stdin=""):
    ran = subprocess.run(["promtool", *map(str, args)], input=stdin, text=True, capture_output=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def complete(cluster):
    """A scrape with the figures that take a moment to appear."""
    def scraped():
        scrape = Scrape(cluster.admin)
        return scrape.find("node_cpu_seconds_total") and scrape.find("pool_free_bytes") and scrape
    return wait("the usage and the pools are measured", scraped)


def test_a_scrape_needs_a_token_with_a_role(cluster):
    anonymous = cluster.api().get("/metrics")
    assert (anonymous.status_code, anonymous.headers["WWW-Authenticate"]) == (401, "Bearer")
    assert cluster.api("wrong").get("/metrics").status_code == 401
    cluster.user("roleless")
    assert cluster.api(cluster.token("roleless")).get("/metrics").status_code == 403
    cluster.user("prometheus", "viewer")
    answer = cluster.api(cluster.token("prometheus")).get("/metrics")
    assert (answer.status_code, answer.headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")


def test_the_figures_are_the_clusters_and_promtool_accepts_them(cluster):
    cluster.create_vm("web", 'cpus = 2\nmemory = "128MiB"\nvmid = 4242\ntags = ["a", "b"]\ndescription = "x\\"} 1\\n"')
    scrape = complete(cluster)
    promtool("check", "metrics", stdin=scrape.text)
    assert all(sample.name.startswith("holdfast_") for sample in scrape.samples)
    [info] = scrape.find("vm_info", vm="web")
    assert info.labels == {"vm": "web", "vmid": "4242", "node": "n1", "tags": "a,b", "template": "false"}
    of_web = ["vm_cpus", "vm_memory_bytes", "vm_running", "vm_ha", "vm_cpu_seconds_total"]
    assert [scrape.value(metric, vm="web") for metric in of_web] == [2, 128 << 20, 0, 0, None]
    assert scrape.value("vm_state", vm="web", state="stopped") == 1
    assert [scrape.value("cluster_info", cluster="test"), scrape.value("cluster_quorum")] == [1, 1]
    assert [it.labels["state"] for it in scrape.find("node_state", node="n1") if it.value] == ["online"]
    [node] = cluster.admin.get("/api/v1/nodes").json()["nodes"]
    assert [scrape.value("node_cpus"), scrape.value("node_memory_bytes")] == [node["cpus"], node["memory_bytes"]]
    assert scrape.value("node_memory_total_bytes") == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    [pool] = cluster.admin.get("/api/v1/pools").json()["pools"]
    assert scrape.value("pool_capacity_bytes", node="n1", pool="shared") == pool["capacity_bytes"]
    assert scrape.value("ha_problems") == len(cluster.admin.get("/api/v1/ha").json()["degraded"])
    assert scrape.value("certificate_expiry_timestamp_seconds", kind="node", name="n1") > time.time()
    expires = wait("the HTTPS certificate is reported", lambda: Scrape(cluster.admin).value(
        "certificate_expiry_timestamp_seconds", kind="https", name="n1"))
    assert expires == cluster.json("web", "show")["certificate"]["expires_unix_s"]


def test_the_alert_rules_are_valid_and_use_metrics_that_exist(cluster):
    promtool("check", "rules", RULES / "alerts.yml")
    promtool("test", "rules", RULES / "alerts_test.yml")
    cluster.create_vm("alerted")
    cluster.put("backups.toml", f'repos.nas = {{ url = "{cluster.folder}/repo", password_secret = "nas" }}\n'
                'jobs.rare = { repo = "nas", schedule = "0 0 29 2 *", all = true }\n')
    wait("the job is scheduled", lambda: Scrape(cluster.admin).find("backup_job_failing"))
    used = set(re.findall(r"holdfast_\w+", (RULES / "alerts.yml").read_text()))
    # Only thin pools and pools with a limit have these.
    absent = {"metadata_used_ratio", "overcommit_limit_ratio"}
    exporter = (RULES / "../../node-agent/web/src/metrics/families.rs").read_text()
    assert all(f'("{name}", ' in exporter for name in absent)
    assert used - {sample.name for sample in complete(cluster).samples} == {f"holdfast_pool_{it}" for it in absent}


def test_the_lease_margin_is_measured(cluster: Cluster) -> None:
    def measured() -> bool:
        # The lease lasts 6 s, and is about 1 s old when it is renewed.
        margin = Scrape(cluster.admin).value("node_lease_margin_seconds", node="n1")
        return margin is not None and bool(margin < 5.5)
    wait("a renewal is measured", measured)


def test_a_failed_task_is_counted(cluster):
    before = Scrape(cluster.admin).value("node_tasks_failed_total", node="n1")
    fail_a_task(cluster, "broken")
    wait("it is counted", lambda: Scrape(cluster.admin).value("node_tasks_failed_total", node="n1") == before + 1)


def test_a_user_with_grants_gets_only_those_vms(cluster):
    cluster.create_vm("mine", 'tags = ["team"]')
    cluster.create_vm("theirs")
    api = granted(cluster, "ann", 'tag = "team"')
    scrape = Scrape(api)
    assert {it.labels["vm"] for it in scrape.samples if "vm" in it.labels} == {"mine"}
    assert {it.name for it in scrape.samples if "vm" not in it.labels} == {
        "holdfast_cluster_info", "holdfast_cluster_quorum"}
    paths = ["vms/mine/usage", "vms/theirs/usage", "nodes/n1/usage", "ha/losses"]
    assert [api.get("/api/v1/" + path).status_code for path in paths] == [200, 404, 403, 403]


def test_a_node_has_a_usage_history(cluster):
    def history(range):
        return cluster.admin.get("/api/v1/nodes/n1/usage", params={"range": range})
    wait("a sample is recorded", lambda: history("hour").json()["points"])
    for range, step in [("hour", 30), ("day", 900), ("week", 3600), ("month", 21600), ("year", 86400)]:
        answer = history(range).json()
        last = answer["points"][-1]
        assert (answer["step_s"], last["at_unix_s"] % step) == (step, 0)
        assert last["at_unix_s"] <= time.time() and last["memory_used_bytes"] > 0
    assert history("decade").status_code == 400
    assert cluster.admin.get("/api/v1/nodes/n9/usage").status_code == 404


def test_the_simulation_is_the_same_by_rest_and_cli_and_refuses_nonsense(cluster):
    forecast = cluster.admin.post("/api/v1/ha/simulate", json={"add_nodes": ["n2=4:4096"], "drain": ["n1"]}).json()
    assert (forecast["supposed"], forecast["violations"]) == ("n2=4:4096 joins, n1 is drained", [])
    by_cli = cluster.json("ha", "simulate", "--live", "--add-node", "n2=4:4096", "--drain", "n1")
    assert {**by_cli, "revision": 0} == {**forecast, "revision": 0}
    for wrong in [{}, {"fail": ["n9"]}, {"fail": ["n1 on"]}, {"add_nodes": [f"n2=1:{2 ** 63}"]}]:
        assert cluster.admin.post("/api/v1/ha/simulate", json=wrong).status_code == 400, wrong
    answer = cluster.admin.get("/api/v1/ha/losses").json()
    assert answer["quorum"] and [(loss["node"], loss["quorum"]) for loss in answer["losses"]] == [("n1", False)]


def test_the_usage_history_survives_a_restart_of_the_agent(cluster):
    def samples():
        points = cluster.admin.get("/api/v1/nodes/n1/usage", params={"range": "year"}).json()["points"]
        return sum(point["samples"] for point in points)
    before = wait("there are three samples", lambda: samples() >= 3 and samples())
    node = cluster.node("n1")
    node.process.terminate()
    node.process.wait(60)
    node.start()
    node.wait_serves()
    wait("the token is known", lambda: cluster.admin.get("/api/v1/nodes/n1/usage").ok)
    assert samples() >= before
    assert len(list((node.folder / "data/usage").glob("node-*.v1"))) == 1


def test_a_running_vm_is_measured_on_every_node_and_keeps_its_history_when_it_migrates(machines):
    machines.create_vm("busy", "ha = { enabled = true }", node="n2", start=True)
    api = machines.admin
    for node in machines.nodes:
        wait(f"{node.name} knows the token", lambda: api.get(node.url + "/metrics").ok)
        wait(f"{node.name} has the usage", lambda: Scrape(api, node.url).value("vm_memory_used_bytes", vm="busy"))
        scrape = Scrape(api, node.url)
        promtool("check", "metrics", stdin=scrape.text)
        assert [scrape.value("vm_running", vm="busy"), scrape.value("cluster_failures_tolerated")] == [1, 1]
    wait("all nodes report the pool", lambda: len(Scrape(api).find("pool_free_bytes", pool="shared")) == 3)

    [loss] = [loss for loss in api.get("/api/v1/ha/losses").json()["losses"] if loss["node"] == "n2"]
    assert (loss["quorum"], loss["restart"]) == (True, ["busy"])
    [move] = api.post("/api/v1/ha/simulate", json={"fail": ["n2"]}).json()["moves"]
    assert (move["vm"], move["from"], move["kind"]) == ("busy", "n2", "recover")

    def times():
        return [point["at_unix_s"] for point in api.get("/api/v1/vms/busy/usage").json()["points"]]
    before = wait("n2 has two points", lambda: len(times()) > 1 and times())
    machines.ctl("vm", "migrate", "busy", "n3")
    migrated = time.time()
    after = wait("n3 has a point", lambda: times()[-1] > migrated and times())
    assert after[0] == before[0] and after == sorted(set(after))
    machines.node("n2").kill()
    assert times()[0] == before[0], "the other nodes have copies"
    assert api.get("/api/v1/nodes/n2/usage").json()["points"]


@pytest.mark.full
def test_a_node_without_a_quorum_still_answers(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        cluster.create_vm("kept")
        wait("n2 votes", lambda: any("no further failure" in line for line in
                                     cluster.admin.get("/api/v1/ha").json()["degraded"]))
        cluster.node("n2").kill()
        wait("the quorum is lost", lambda: Scrape(cluster.admin).value("cluster_quorum") == 0)
        scrape = Scrape(cluster.admin)
        assert [scrape.value("vm_cpus", vm="kept"), scrape.value("ha_problems")] == [1, None]
        assert scrape.value("node_tasks_failed_total", node="n2") is None
