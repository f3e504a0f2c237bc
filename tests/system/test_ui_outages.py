"""Every screen of the web UI with a full pool, a node down and no quorum. The tests run in order on one cluster."""

import re
import shutil
import subprocess
import tempfile
import time

import pytest
from cluster import Cluster, run, wait
from playwright.sync_api import expect
from screens import button, field, fill, findings, look, row, shows_command, submit

pytestmark = pytest.mark.full

# A request that waited for the quorum would take twice as long as a page may.
QUICK_MS = 5000
CONFIG = f"[timing]\nquorum_wait_ms = {2 * QUICK_MS}"
NO_QUORUM = "Not available without a quorum"

# What each screen says with a quorum, and without one. `here` is a VM on n1, and `there` one on n3.
SCREENS = {
    "/": ("Needs attention", "This node does not reach a majority of the voters"),
    "/vms": ("there", "there"),
    "/vms/_new": ("Create VM", "Create VM"),
    "/vms/there": ("Details", "Details"),
    "/vms/there/console": ("Terminal", "Terminal"),
    "/vms/there/hardware": ("shared/there.raw", "shared/there.raw"),
    "/vms/there/firewall": ("Add rule", NO_QUORUM),
    "/vms/there/snapshots": ("No snapshots", NO_QUORUM),
    "/vms/there/backups": ("No backups", NO_QUORUM),
    "/vms/there/ha": ("Where it can run", NO_QUORUM),
    "/vms/there/history": ("Created", NO_QUORUM),
    "/vms/there/document": ('name = "there"', 'name = "there"'),
    "/vms/there/tasks": ("No recent tasks", "No recent tasks"),
    "/tasks": ("Running", "Running"),
    "/guide": ("Add nodes", NO_QUORUM),
    "/nodes": ("needs 2 of 3", "Lost"),
    "/nodes/n1": ("Version", "Version"),
    "/nodes/n3": ("Version", "Version"),
    "/nodes/n3/vms": ("there", "there"),
    "/nodes/n1/network": ("eth0", NO_QUORUM),
    "/nodes/n3/firewall": ("Add rule", NO_QUORUM),
    "/nodes/n3/events": ("Event", NO_QUORUM),
    "/ha": ("Protected VMs", "HA does nothing without a quorum"),
    "/ha/events": ("created by root on n3", NO_QUORUM),
    "/ha/rules": ("No rules", "No rules"),
    "/ha/simulate": ("n3", "n3"),
    "/storage": ("small", "small"),
    "/storage/shared": ("guest.bin", "guest.bin"),
    "/storage/small": ("100 % full", "100 % full"),
    "/networks": ("lan0", "lan0"),
    "/networks/lan": ("here", "here"),
    "/firewall": ("Address sets", NO_QUORUM),
    "/backups": ("2 VMs have no backup", NO_QUORUM),
    "/backups/vms": ("there", NO_QUORUM),
    "/backups/jobs": ("No jobs", NO_QUORUM),
    "/backups/repositories": ("No repositor", NO_QUORUM),
    "/access": ("boss", NO_QUORUM),
    "/access/users/boss": ("harness", NO_QUORUM),
    "/access/groups": ("No groups", "No groups"),
    "/access/realms": ("Only local users", "Only local users"),
    "/history": ("vms/there.toml", "vms/there.toml"),
    "/audit": ("Sessions.Login", NO_QUORUM),
    "/settings": ("Bandwidth", "Bandwidth"),
    "/settings/notifications": ("Add webhook", NO_QUORUM),
    "/settings/registries": ("Add registry", NO_QUORUM),
    "/settings/certificates": ("Serial number", NO_QUORUM),
    "/settings/updates": ("Check for updates", "Check for updates"),
    "/settings/upgrade": ("The cluster is at the highest level", "Highest level"),
    "/account": ("harness", "harness"),
    "/reference": ("List VMs", "List VMs"),
}
# Only the node itself can answer for these.
OF_N3 = ["/nodes/n3/network", "/nodes/n3/disks", "/nodes/n3/checks"]


@pytest.fixture(scope="module")
def cluster():
    """Three nodes. The pool `small` is full on n1."""
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        with Cluster(folder, count=3, config=CONFIG, machines=True) as cluster:
            for node in cluster.nodes:
                (node.folder / "bin/ip").symlink_to(shutil.which("ip"))
            small = cluster.folder / "small"
            small.mkdir()
            in_n1 = ["nsenter", "--mount", "--target", str(cluster.nodes[0].pid)]
            run(*in_n1, "mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", small)
            cluster.ctl("storage", "create", "small", "--kind", "local-dir", "--path", small)
            cluster.ctl("image", "import", cluster.folder / "guest.bin", "--pool", "small", "--kind", "firmware")
            filled = subprocess.run([*in_n1, "cp", "/dev/zero", small / "filler.raw"], capture_output=True, text=True)
            assert "No space left" in filled.stderr
            cluster.create_vm("here", 'nics = [{ network = "lan" }]', node="n1")
            cluster.create_vm("there", 'disks = [{ image = "shared/there.raw", size = "16MiB" }]', node="n3")
            yield cluster


def visit_all(ui, day, screens):
    """Each screen says its text, shows no raw backtick, and waits long for no request."""
    page, timings, began_ms = ui.page, [], time.time() * 1000
    page.on("requestfinished", lambda request: timings.append((request.url, request.timing)))
    for path, text in screens.items():
        page.goto(path)
        main = page.get_by_role("main")
        expect(main, path).to_contain_text(text)
        expect(page.get_by_role("status", name="Loading"), path).to_have_count(0)
        expect(page.locator("figure.graph:not(:has(canvas))"), path).to_have_count(0)
        assert "`" not in main.inner_text(), path
        ui.check(day + path.replace("/", "-"))
    # An earlier request may be the one that found the outage.
    assert not [url for url, it in timings if it["startTime"] >= began_ms and it["responseStart"] > QUICK_MS]


def finding(page, title):
    entry = page.get_by_role("listitem", name=title, exact=True)
    wait(title, lambda: findings(page) and entry.is_visible())
    page.evaluate("scrollTo(0, 0)")
    return entry


def test_a_full_pool(ui):
    page = ui.log_in()
    entry = finding(page, "Pool small is full")
    expect(entry.locator("svg.tone-danger")).to_be_visible()
    expect(entry).to_contain_text("may grow to 101 % of its capacity")
    expect(entry).to_contain_text("pool small on node n1 is 100 % full")
    look(ui, "full-findings")
    entry.get_by_role("link", name="Free space").click()
    expect(row(page, "n1")).to_contain_text("Full")
    expect(row(page, "filler.raw")).to_be_visible()
    expect(page.get_by_role("alert")).to_contain_text(re.compile("100 % full.*overcommitted"))
    page.goto("/storage")
    expect(row(page, "small")).to_contain_text("Full")
    visit_all(ui, "full", {path: texts[0] for path, texts in SCREENS.items()})

    # The list of pools as it is on a node where the pool has room.
    pools = [{**pool, "free_bytes": pool["capacity_bytes"], "space_warnings": []}
             for pool in ui.cluster.admin.get("/api/v1/pools").json()["pools"]]
    page.route("**/api/v1/pools", lambda route: route.fulfill(json={"pools": pools}))
    page.goto("/storage")
    expect(row(page, "small")).to_contain_text("Full on a node")


def test_a_node_is_down(ui, cluster):
    page = ui.log_in()
    ui.allow(r"status of 50[34].*(n3|there)")
    cluster.node("n3").kill()
    entry = finding(page, "Node n3 is down")
    expect(entry).to_contain_text("If one more voter fails, the quorum is lost")
    # A stopped VM needs no release.
    expect(entry).not_to_contain_text("there")
    expect(button(entry, "Confirm it is off")).to_have_count(0)
    expect(findings(page).get_by_role("listitem").filter(has_text=re.compile("^[^:]*n3"))).to_have_count(1)
    expect(page.get_by_text("Would lose the quorum")).to_have_count(2)
    look(ui, "down-findings")
    visit_all(ui, "down", {
        **{path: texts[0] for path, texts in SCREENS.items()}, **dict.fromkeys(OF_N3, "n3 does not answer"),
        "/": "2 of 3 nodes online", "/nodes": "Fenced", "/storage/shared": "The node is fenced",
        **dict.fromkeys(["/ha", "/nodes/n3", "/vms/there"], "Node n3 is down")})
    figures = ["cpu_milli", "memory_used_bytes", "disk_read_bytes_s", "disk_written_bytes_s",
               "network_received_bytes_s", "network_sent_bytes_s"]
    points = [{"at_unix_s": int(time.time()) - age_s, **dict.fromkeys(figures, 500)} for age_s in (90, 60)]
    page.route("**/api/v1/nodes/n3/usage*", lambda route: route.fulfill(json={"step_s": 30, "points": points}))
    page.goto("/nodes/n3")
    expect(page.locator("figcaption").filter(has_text="CPU")).to_contain_text("Used –")
    page.goto("/vms/there/ha")
    expect(page.get_by_text("Current node", exact=True)).to_have_class(re.compile("tone-warn"))

    # These agents run no VMs, so the browser is told that the VMs are started. That is the record of a VM without HA
    # that ran when its node died.
    def started(route):
        answer = cluster.admin.get(route.request.url[route.request.url.index("/api/"):]).json()
        for vm in answer.get("vms", [answer]):
            vm["phase"] = "started"
        route.fulfill(json=answer)
    page.route(re.compile(r"/api/v1/vms(\?fields=.*|/there)$"), started)
    page.goto("/vms")
    expect(row(page, "there")).to_contain_text("Unknown")
    expect(row(page, "here")).to_contain_text("Started")
    expect(page.get_by_text("2 VMs, 1 running")).to_be_visible()
    for path in ["/vms/there", "/nodes/n3/vms"]:
        page.goto(path)
        expect(page.get_by_role("main").get_by_text("Unknown", exact=True), path).to_be_visible()
        expect(button(page, "Confirm it is off"), path).to_be_visible()
        look(ui, "down-started" + path.replace("/", "-"))

    page.goto("/")
    expect(entry).to_contain_text("1 VM without HA stays on it: there")
    button(entry, "Confirm it is off").click()
    fill(page.get_by_role("dialog"), {"Type n3 to confirm": "n3"})
    submit(ui, "Release its VMs", "clusterctl node fence n3 --yes-it-is-off", stays=True)
    expect(page.get_by_role("dialog")).to_contain_text("n3 is fenced")


def test_a_disk_is_unavailable(ui):
    """These agents have no DRBD, so the browser is told of the disks, and the agent refuses the remedies."""
    def disk(name, state, copy):
        copies = [{"node": "n3", "standing": "current", "state": "unreachable", "problem": ""},
                  {"node": "n2", "standing": "stale", "state": copy, "problem": ""}]
        return {"image": f"shared/{name}", "vm": "", "size_bytes": 1 << 30, "state": state, "copies": copies,
                "risk": "see `clusterctl storage show`", "retired": []}
    disks = [disk("old.raw", "unavailable", "waiting"), disk("torn.raw", "unavailable", "inconsistent")]

    def amend(path, change):
        ui.page.route(f"**/api/v1{path}", lambda route: route.fulfill(
            json=change(ui.cluster.admin.get(f"/api/v1{path}").json())))
    amend("/ha", lambda ha: {**ha, "replicated_disks": disks})
    amend("/disks", lambda _: {"disks": disks})
    amend("/pools/shared", lambda pool: {**pool, "disks": disks})
    amend("/pools", lambda listed: {"pools": [{**pool, "kind": "replicated"} for pool in listed["pools"]]})
    ui.allow(r"status of 40[049].*/disks/")

    page = ui.log_in()
    entry = finding(page, "Node n3 is down")
    expect(entry).to_contain_text("2 disks are unavailable: shared/old.raw, shared/torn.raw")
    expect(entry.get_by_role("button", name="stale copy")).to_have_text(["Use the stale copy on n2 for shared/old.raw"])
    look(ui, "unavailable-findings")
    entry.get_by_role("button", name="stale copy").click()
    dialog = page.get_by_role("dialog")
    field(dialog, "Type shared/old.raw to confirm").fill("shared/old.raw")
    shows_command(ui, dialog, "clusterctl storage copy use-stale shared/old.raw n2 --accept-data-loss")
    button(dialog, "Use the stale copy on n2").click()
    expect(dialog.get_by_role("alert").filter(has_text="shared/old.raw")).to_have_count(2)

    visit_all(ui, "unavailable", {"/storage": "2 disks unavailable", "/storage/shared": "n2: inconsistent"})
    expect(page.get_by_text("2 disks unavailable")).to_be_visible()
    button(page, "Actions for shared/old.raw").click()
    page.get_by_role("menuitem", name="Move a copy").click()
    submit(ui, "Move a copy", "clusterctl storage copy move shared/old.raw n1", stays=True)
    expect(dialog.get_by_role("alert")).to_contain_text("shared/old.raw")


def test_there_is_no_quorum(ui, cluster):
    page = ui.log_in()
    ui.allow("status of 50[34]")
    cluster.node("n2").kill()
    # By then, a read has waited for the quorum in vain.
    wait("reads fail", lambda: cluster.admin.get("/api/v1/ha/events").status_code == 503)
    screens = {path: texts[1] for path, texts in SCREENS.items()}
    visit_all(ui, "no-quorum", {**screens, **dict.fromkeys(OF_N3, NO_QUORUM)})
    page.goto("/vms")
    expect(button(page, "Create VM")).to_be_disabled()
    page.goto("/nodes")
    expect(row(page, "n2")).to_contain_text("Unknown")
    expect(row(page, "n1")).not_to_contain_text("Leader")
    page.goto("/")
    expect(page.get_by_text("The cluster has no quorum")).to_be_visible()
    expect(finding(page, "Pool small is full")).to_be_visible()
    expect(findings(page)).not_to_contain_text("Node n")
    look(ui, "no-quorum-findings")

    page.goto("/access")
    expect(page.get_by_text(NO_QUORUM)).to_be_visible()
    cluster.node("n2").start()
    expect(row(page, "boss")).to_be_visible()
    expect(page.get_by_text("The cluster has no quorum")).to_have_count(0)
