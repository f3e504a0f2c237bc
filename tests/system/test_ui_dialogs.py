"""Submits the web UI's dialogs that no other test submits, in Chromium against real agents."""

import subprocess
import tempfile
import tomllib
from contextlib import closing, contextmanager

import pytest
from browser import Ui
from cluster import LIMIT, PASSWORD, Cluster, wait
from playwright.sync_api import expect
from screens import button, choose, done, field, fill, press, row, submit
from test_host_network import make_host
from test_update import lines, start, updatable, write

pytestmark = pytest.mark.full

ISO = (bytes(32768) + b"\1CD001\1").ljust(1 << 20, b"\0")
DOCUMENT = '[interfaces.eth0]\naddresses = ["192.0.2.2/24"]\ngateway = "192.0.2.253"\n'


def document(cluster, path):
    return tomllib.loads(cluster.ctl("config", "get", path).stdout)


def card(page, title):
    return page.locator("section.card", has=page.get_by_role("heading", name=title, exact=True))


def save(page, name="Save"):
    """As `submit`, for a dialog whose command is not compared."""
    dialog = page.get_by_role("dialog")
    title = dialog.get_attribute("aria-label")
    button(dialog, name).click()
    done(page, title)


def offered(page, name):
    """Starts an action of the page's header, which is a button or in its menu."""
    header = page.locator(".page-header")
    expect(header.get_by_role("button").first).to_be_visible()
    return press(page, name) if button(header, name).count() else choose(page, "More actions", name)


@contextmanager
def own_nodes(browser, count, prepare=lambda cluster: None):
    """A browser on agents that have their own network and processes, so that they can be switched off."""
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count=count, machines=True)
        prepare(cluster)
        with cluster, closing(Ui(browser, cluster)) as ui:
            yield ui


@pytest.mark.parametrize("path, label, file", [
    ("/settings", "Edit cluster.toml", "cluster.toml"), ("/storage", "Edit TOML", "storage.toml"),
    ("/networks", "Edit TOML", "networks.toml"), ("/backups", "Edit TOML", "backups.toml"),
    ("/nodes/n1", "Edit settings", "nodes/n1.toml")])
def test_a_document_is_edited(ui, path, label, file):
    page = ui.log_in(path=path)
    ui.allow(f"status of 404.*{file}")
    expect(page.get_by_role("status", name="Loading")).to_have_count(0)
    editor = field(offered(page, label), file)
    editor.fill(f"# reviewed\n{editor.input_value()}")
    submit(ui, "Save", f"clusterctl config edit {file}")
    assert ui.cluster.ctl("config", "get", file).stdout.startswith("# reviewed\n")


def test_secrets_registries_and_the_verification(ui):
    cluster, page = ui.cluster, ui.log_in(path="/settings")
    fill(press(page, "Set a secret"), {"Name": "bmc", "Value": "open-sesame"})
    submit(ui, "Save", "clusterctl node secret set bmc")
    fill(choose(page, "More actions", "Delete a secret"), {"Name": "bmc"})
    submit(ui, "Delete", "clusterctl node secret delete bmc")
    assert cluster.ctl("node", "secret", "delete", "bmc", check=False).returncode != 0

    dialog = choose(page, "More actions", "Verify the configuration")
    submit(ui, "Verify", "clusterctl cluster verify", stays=True)
    expect(dialog).to_contain_text("n1: ")
    expect(dialog.locator(".notice.tone-ok")).to_be_visible()

    cluster.admin.put("/api/v1/registries/localhost:5000", json={"insecure": True}).raise_for_status()
    page.goto("/settings/registries")
    fill(choose(page, "Actions for localhost:5000", "Replace"), {"User": "ann", "Password or token": "hunter2"})
    submit(ui, "Save", "clusterctl container registry set localhost:5000 --user ann --insecure")
    assert [it["user"] for it in cluster.admin.get("/api/v1/registries").json()["registries"]] == ["ann"]


def test_groups_realms_and_credentials(ui):
    cluster = ui.cluster
    cluster.ctl("group", "create", "ops", "--role", "viewer")
    page = ui.log_in(path="/access/groups")
    fill(choose(page, "Actions for ops", "Edit"), {"Role on the whole cluster": "operator"})
    submit(ui, "Save", "clusterctl group set ops --role operator")
    assert document(cluster, "access/groups/ops")["role"] == "operator"
    choose(page, "Actions for ops", "Delete")
    submit(ui, "Delete", "clusterctl group delete ops")
    assert cluster.admin.get("/api/v1/groups").json()["groups"] == []

    cluster.ctl("realm", "create", "corp", "--kind", "ldap", "--server", "ldaps://localhost:1", "--base-dn", "dc=old")
    page.goto("/access/realms")
    fill(choose(page, "Actions for corp", "Edit"), {"Base DN": "dc=new"})
    save(page)
    assert document(cluster, "access/realms/corp")["base_dn"] == "dc=new"
    cluster.ctl("realm", "delete", "corp")

    secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"
    (cluster.folder / "seed").write_text(secret)

    def code(when):
        return subprocess.check_output(["oathtool", "--totp", "-b", "-N", when, secret], text=True).strip()

    def enable_totp(user):
        cluster.ctl("user", "totp", "enable", user, "--secret-file", cluster.folder / "seed", "--code", code("now"))
    cluster.user("ann", "viewer")
    enable_totp("ann")
    page.goto("/access")
    choose(page, "Actions for ann", "Remove second factor")
    submit(ui, "Remove second factor", "clusterctl user totp disable ann")
    new = f"not {PASSWORD}"
    fill(choose(page, "Actions for ann", "Set password"), {"New password": new, "Repeat it": new})
    submit(ui, "Set password", "clusterctl user password ann")
    assert cluster.api().post("/api/v1/session", json={"user": "ann", "password": new}).json()["secret"]

    enable_totp("ann")
    dialog = choose(page, "Actions for ann", "Create login link")
    submit(ui, "Create login link", "clusterctl ui --user ann", stays=True)
    expect(button(dialog, "Copy link")).to_be_visible()
    link = dialog.locator("pre").first.inner_text()
    page.goto("about:blank")
    ui.context.clear_cookies()
    page.goto(link)
    expect(page.get_by_role("heading", level=1)).to_have_text("Overview")
    page.goto("/account")
    # Enabling used up the current code.
    fill(press(page, "Turn off"), {"Code": code("+30 seconds")})
    submit(ui, "Turn off", "clusterctl user totp disable ann")
    assert not cluster.admin.get("/api/v1/users/ann").json()["totp"]


def test_an_address_set_and_a_group_of_rules_are_deleted(ui):
    cluster = ui.cluster
    cluster.ctl("firewall", "address-set", "put", "office", "198.51.100.0/24")
    cluster.ctl("firewall", "add", "--group", "ssh", "in", "accept", "--protocol", "tcp", "--port", "22")
    page = ui.log_in(path="/firewall")
    fill(choose(page, "Actions for office", "Edit"), {"Addresses": "203.0.113.0/24"})
    submit(ui, "Save", "clusterctl firewall address-set put office 203.0.113.0/24")
    expect(row(page, "office")).to_contain_text("203.0.113.0/24")
    choose(page, "Actions for office", "Delete")
    submit(ui, "Delete", "clusterctl firewall address-set delete office")
    button(card(page, "Group ssh"), "More actions").click()
    page.get_by_role("menuitem", name="Delete").click()
    submit(ui, "Delete", "clusterctl firewall group delete ssh")
    left = cluster.admin.get("/api/v1/firewall").text
    assert "office" not in left and "group/ssh" not in left


def test_a_repository_is_pruned_and_a_task_is_cancelled(browser):
    with own_nodes(browser, 1) as ui:
        cluster, restic = ui.cluster, ui.cluster.nodes[0].folder / "bin/restic"
        cluster.ctl("backup", "repo", "create", "nas", "--url", cluster.folder / "nas", "--password-file", "-",
                    stdin=PASSWORD)
        page = ui.log_in(path="/backups/repositories")
        fill(choose(page, "Actions for nas", "Prune"), {"Last": "3"})
        submit(ui, "Prune", "clusterctl backup repo prune nas --keep-last 3", stays=True)
        expect(page.get_by_role("dialog")).to_contain_text("Done in")

        restic.unlink()
        restic.write_text("#!/bin/sh\nexec /bin/sleep 600\n")
        restic.chmod(0o755)
        task = cluster.admin.post("/api/v1/backup-repos/nas/check", json={}).json()["task_id"]
        page.goto(f"/tasks/{task}")
        press(page, "Cancel task")
        submit(ui, "Cancel task", f"clusterctl task cancel {task}")
        wait("it is cancelled", lambda: cluster.admin.get(f"/api/v1/tasks/{task}").json()["state"] == "cancelled")


def test_the_machine_drives_and_shares_of_a_vm(ui):
    cluster = ui.cluster
    (cluster.folder / "disc.iso").write_bytes(ISO)
    cluster.ctl("image", "import", cluster.folder / "disc.iso", "--pool", "shared")
    (cluster.folder / "media").mkdir()
    cluster.ctl("mapping", "create", "media", f"--directory=n1={cluster.folder / 'media'}")
    cluster.create_vm("desk", 'cdroms = ["none"]')
    page = ui.log_in(path="/vms/desk/hardware")
    # A form's dry run can arrive after its change.
    ui.allow("status of 412.*dry_run")

    def saved(key, value, shown, name="Save"):
        save(page, name)
        assert document(cluster, "vms/desk").get(key) == value
        # The next form must start from the new revision.
        expect(page.get_by_role("main")).to_contain_text(shown)
    fill(choose(page, "Actions for drive 0", "Change disc"), {"Disc": "shared/disc.iso"})
    saved("cdroms", ["shared/disc.iso"], "shared/disc.iso")
    choose(page, "Actions for drive 0", "Remove")
    saved("cdroms", None, "no CD-ROM drive", "Remove")
    press(page, "Add share")
    saved("shares", [{"mapping": "media", "readonly": True}], "read-only", "Add")
    choose(page, "Actions for share media", "Edit").get_by_label("Read-only").uncheck()
    saved("shares", [{"mapping": "media"}], "writable")
    choose(page, "Actions for share media", "Remove")
    saved("shares", None, "no share", "Remove")
    button(card(page, "Machine"), "Edit").click()
    fill(page.get_by_role("dialog"), {"Machine type": "q35-2"})
    saved("machine", "q35-2", "q35-2")


def test_a_template_becomes_a_vm_that_ha_ignores_for_a_while(ui):
    cluster = ui.cluster
    cluster.create_vm("golden", "template = true")
    page = ui.log_in(path="/vms/golden")
    choose(page, "More actions", "Convert to VM")
    submit(ui, "Convert", "clusterctl vm set golden template=false")
    cluster.ctl("vm", "set", "golden", "ha.enabled=true")
    page.goto("/vms/golden/ha")
    for label, verb, by in [("Ignore", "ignore", "boss@local"), ("Manage again", "manage", "")]:
        press(page, label)
        submit(ui, label, f"clusterctl ha {verb} golden")
        assert cluster.json("ha", "explain", "golden")["resource"]["ignored_by"] == by


def test_a_pool_warns_once_and_a_conversion_is_requested(ui):
    """These agents have no DRBD, so the browser is told of a warning, and that the pool is replicated."""
    admin, directory = ui.cluster.admin, ui.cluster.folder / "half"

    def warn(route):
        answer = admin.request(route.request.method, "/api/v1/pools", json=route.request.post_data_json)
        route.fulfill(json={**answer.json(), "warnings": ["n2 cannot use it"]})
    ui.page.route("**/api/v1/pools", warn)
    ui.page.route("**/api/v1/pools/half", lambda route: route.fulfill(
        json={**admin.get("/api/v1/pools/half").json(), "kind": "replicated"}))
    page = ui.log_in(path="/storage")
    fill(press(page, "Create pool"), {"Name": "half", "Type": "shared-dir", "Directory": str(directory),
                                      "Create the directory if it is missing": True})
    button(page.get_by_role("dialog"), "Create pool").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("half")
    assert page.locator(".toast", has_text="n2 cannot use it").count() == 1

    ui.allow("status of 40[09].*/convert")
    dialog = choose(page, "More actions", "Convert to thin")
    submit(ui, "Convert to thin", "clusterctl storage convert half", stays=True)
    expect(dialog.get_by_role("alert")).to_contain_text("replicated")


def test_an_upgrade_is_finished(ui):
    """A new cluster has the highest level, so the browser is told of a lower one."""
    status = ui.cluster.admin.get("/api/v1/cluster/upgrade").json()
    ui.page.route("**/api/v1/cluster/upgrade", lambda route: route.fulfill(json={**status, "level": 1}))
    press(ui.log_in(path="/settings/upgrade"), "Finish the upgrade")
    submit(ui, "Finish the upgrade", "clusterctl cluster upgrade finish")
    wait("it is recorded", lambda: "Upgrades.Finish" in ui.cluster.admin.get("/api/v1/audit").text)


def test_a_certificate_is_revoked_and_the_ca_is_rotated(browser):
    with own_nodes(browser, 1) as ui:
        cluster = ui.cluster
        cluster.ctl("context", "create-admin", "carl", "--client-name", "carl")
        page = ui.log_in(path="/settings/certificates")
        choose(page, "Actions for client carl", "Revoke")
        save(page, "Revoke")
        expect(row(page, "carl")).to_contain_text("Revoked")
        before = cluster.ctl("web", "ca").stdout
        press(page, "Rotate")
        submit(ui, "Rotate", "clusterctl cluster ca rotate")
        press(page, "Finish the rotation")
        submit(ui, "Finish the rotation", "clusterctl cluster ca rotate --finish")
        wait("the node drops the old CA", lambda: before.strip() not in cluster.ctl("web", "ca").stdout)


def test_nodes_are_renamed_rebooted_and_shut_down(browser):
    with own_nodes(browser, 3) as ui:
        cluster, (n1, n2, n3) = ui.cluster, ui.cluster.nodes
        page = ui.log_in(path="/nodes")
        # Without a watchdog, an agent does not reset its machine.
        ui.allow("status of 4.*/rehearse|status of 50[34]|net::ERR_")
        dialog = choose(page, "Actions for n3", "Rehearse a failure")
        fill(dialog, {"Type n3 to confirm": "n3"})
        submit(ui, "Reset the node", "clusterctl ha rehearse n3", stays=True)
        expect(dialog.get_by_role("alert")).to_contain_text("watchdog")
        button(dialog, "Cancel").click()

        for label, verb in [("Reboot", "reboot"), ("Shut down", "shutdown")]:
            choose(page, "Actions for n3", label)
            submit(ui, label, f"clusterctl node {verb} n3", stays=True)
            n3.process.wait(LIMIT)
            n3.start()
            cluster.wait_online()
            page.reload()

        fill(choose(page, "Actions for n2", "Rename"), {"Name": "second"})
        submit(ui, "Rename", "clusterctl node rename n2 second")
        expect(row(page, "second")).to_contain_text("Online")

        fill(offered(page, "Shut down cluster"), {"Type test to confirm": "test"})
        submit(ui, "Shut down cluster", "clusterctl cluster shutdown --limit 5min", stays=True)
        for node in (n1, n2, n3):
            node.process.wait(LIMIT)


def test_the_network_of_a_node_is_bridged_and_edited(browser):
    with own_nodes(browser, 2, lambda cluster: make_host(cluster.nodes[1])) as ui:
        page = ui.log_in(path="/nodes/n2/network")
        ui.allow("status of 50[34]")
        fill(press(page, "Edit"), {"Network document": DOCUMENT})
        save(page, "Apply")
        press(page, "Roll back")
        done(page, "Roll back the network of n2")
        expect(page.get_by_text("The last network change was rolled back")).to_be_visible()
        wait("HA is armed", lambda: ui.cluster.json("ha", "status")["disarmed"] == "")
        # On a kernel without VLAN filtering, the node then rolls this back by itself.
        button(row(page, "eth0"), "Bridge").click()
        submit(ui, "Bridge", "clusterctl node network bridge eth0 --name br0 --node n2")


def test_an_update_is_cancelled(browser):
    with updatable() as cluster, closing(Ui(browser, cluster)) as ui:
        for node in cluster.nodes:
            write(node, hold="yes")
        start(cluster, "--no-wait")
        wait("apt runs", lambda: any(lines(node, "installs") for node in cluster.nodes))
        press(ui.log_in(path="/settings/updates"), "Cancel the update")
        submit(ui, "Cancel the update", "clusterctl cluster update cancel")
        assert cluster.admin.get("/api/v1/cluster/update").json()["state"] == "cancelled"


def test_running_vms_are_refreshed_and_handled_in_bulk(machines, ui):
    names = ["one", "two"]
    for name in names:
        machines.create_vm(name, node="n1")

    def vms():
        listed = machines.admin.get("/api/v1/vms").json()["vms"]
        return {("paused" if vm["paused"] else vm["phase"], vm["node"]) for vm in listed}

    def bulk(label, state, node="n1", values={}):
        bar = page.get_by_role("group", name="Selected VMs")
        page.get_by_label("Select all").check()
        expect(bar).to_contain_text("2 selected")
        if button(bar, label).count():
            button(bar, label).click()
        else:
            choose(page, "More actions", label)
        dialog = page.get_by_role("dialog")
        fill(dialog, values)
        button(dialog, label).click()
        expect(dialog).to_contain_text("Done for 2 VMs")
        button(dialog, "Close").click()
        wait(f"the VMs are {state}", lambda: vms() == {(state, node)})
        for name in names:
            expect(row(page, name)).to_contain_text(state.capitalize())

    def booted():
        for name in names:
            wait(f"{name} has booted", lambda: "guest ready" in machines.ctl("vm", "log", name).stdout)
    page = ui.log_in(path="/vms")
    bulk("Start", "started")
    booted()
    bulk("Pause", "paused")
    bulk("Resume", "started")
    choose(page, "Actions for one", "Refresh VMM")
    submit(ui, "Refresh VMM", "clusterctl vm refresh one")
    bulk("Migrate", "started", "n2", {"Target node": "n2"})
    bulk("Reboot", "started", "n2")
    bulk("Stop", "stopped", "n2")
    bulk("Start", "started", "n2")
    bulk("Shut down", "stopped", "n2")
