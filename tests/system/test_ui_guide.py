"""The web UI's setup guide, in Chromium against real agents."""

import tomllib

import pytest
from browser import Ui
from cluster import Node, run
from playwright.sync_api import expect
from screens import button, field, fill, look, shows_command, submit

STEPS = ["Add nodes", "Create a pool", "Put VMs on the LAN", "Create a VM", "Set up backups"]
# The boot signature makes it a disk image.
DISK = (b"the first sector".ljust(510) + b"\x55\xaa").ljust(1 << 20, b"\0")


@pytest.fixture
def nic():
    """A NIC with an address. All agents see it, because they share the tests' network namespace."""
    run("ip", "link", "add", "guide0", "type", "veth", "peer", "name", "guide1")
    run("ip", "address", "add", "198.51.100.1/24", "dev", "guide0")
    yield "guide0"
    run("ip", "link", "delete", "guide0")


def guide(page):
    return page.get_by_role("list", name="Setup steps")


def step(page, title):
    return guide(page).get_by_role("listitem", name=title, exact=True)


def open_dialog(page, title, name):
    button(step(page, title), name).click()
    return page.get_by_role("dialog")


def expect_done(page, count):
    expect(guide(page).locator(".status-slot")).to_have_text(
        ["Done"] * count + ["To do"] * (len(STEPS) - count) + ["Optional"])


def add_node(ui, number):
    dialog = open_dialog(ui.page, "Add nodes", "Add node")
    button(dialog, "Create token").click()
    node = Node(ui.cluster.folder, number)
    ui.cluster.nodes.append(node)
    node.start()
    button(dialog, "Copy token").click()
    node.ctl("cluster", "join", ui.page.evaluate("navigator.clipboard.readText()"))
    button(dialog, "Close").click()


def test_the_guide_leads_from_one_node_to_an_ha_vm_with_backups(browser, cluster, ui, nic, request):
    with ui.page.expect_response("**/api/v1/pools"):
        page = ui.log_in()
    expect(page.get_by_role("status", name="Loading")).to_have_count(0)
    expect(button(page, "Dismiss guide")).to_have_count(0)
    cluster.admin.delete("/api/v1/pools/shared").raise_for_status()
    expect_done(page, 0)
    look(ui, "guide")

    # A node that has just joined may not answer yet.
    ui.allow(r"status of 50[34].*/nodes/n[23]/network$")
    for number in [2, 3]:
        add_node(ui, number)
    expect_done(page, 1)
    cluster.wait_online()

    # These agents have no DRBD.
    dialog = open_dialog(page, "Create a pool", "Create pool")
    shows_command(ui, dialog, "clusterctl storage create data --kind replicated")
    directory = cluster.folder / "data"
    fill(dialog, {"Type": "shared-dir", "Directory": str(directory), "Create the directory if it is missing": True})
    submit(ui, "Create pool", f"clusterctl storage create data --kind shared-dir --path {directory} --create")
    expect_done(page, 2)

    # Submitting this would change the host's own files. test_host_network.py has a node for that.
    button(page.get_by_role("group", name="Bridge of n2"), "Bridge").click()
    shows_command(ui, page.get_by_role("dialog"), f"clusterctl node network bridge {nic} --name br0 --node n2")
    button(page.get_by_role("dialog"), "Cancel").click()
    run("ip", "link", "add", "guidebr", "type", "bridge")
    request.addfinalizer(lambda: run("ip", "link", "delete", "guidebr"))
    run("ip", "link", "set", nic, "master", "guidebr")
    # A network that leads nowhere does not complete the step.
    cluster.ctl("network", "create", "inside", "--bridge", "inside0")
    page.reload()
    expect(step(page, "Put VMs on the LAN").get_by_text("guidebr is ready")).to_have_count(3)
    open_dialog(page, "Put VMs on the LAN", "Create network")
    submit(ui, "Create network", "clusterctl network create lan --bridge guidebr")
    expect_done(page, 3)

    (cluster.folder / "base.raw").write_bytes(DISK)
    cluster.ctl("image", "import", cluster.folder / "base.raw", "--pool", "data")
    step(page, "Create a VM").get_by_role("link", name="Create VM").click()
    button(page, "Pool").click()
    fill(page, {"Image": "data/base.raw", "Name": "first", "vCPUs": "1", "Memory": "128M", "Disk size": "8MiB"})
    field(page, "Start the VM").uncheck()
    expect(page.get_by_text("The VM can be created.")).to_be_visible()
    button(page, "Create VM").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("first")
    button(page.locator(".toast", has_text="Created first"), "Dismiss").click()
    made = tomllib.loads(cluster.ctl("config", "get", "vms/first").stdout)
    assert (made["ha"]["enabled"], made["nics"][0]["network"]) == (True, "lan")
    page.get_by_role("navigation", name="Main").get_by_role("link", name="Overview").click()
    expect_done(page, 4)

    dialog = open_dialog(page, "Set up backups", "Add repository")
    fill(dialog, {"Name": "nas", "Location": str(cluster.folder / "nas"), "Encryption password": "a passphrase",
                  "Repeat the password": "a passphrase"})
    button(dialog, "Add repository").click()
    expect(dialog).to_contain_text("A new repository was initialized")
    page.keyboard.press("Escape")
    open_dialog(page, "Set up backups", "Create job")
    submit(ui, "Create job", "clusterctl backup job create nightly --repo nas --schedule 02:30 --all --cluster-config "
           "--keep-daily 7 --keep-weekly 4")
    expect_done(page, 5)
    assert cluster.json("backup", "job", "show", "nightly")["selected_vms"] == ["first"]
    shows_command(ui, step(page, "Test the cluster"), "clusterctl node selftest --pool data")

    button(page, "Dismiss guide").click()
    expect(guide(page)).to_have_count(0)
    page.get_by_role("link", name="Setup guide").click()
    page.reload()
    button(page, "Show on the overview").click()
    page.get_by_role("navigation", name="Main").get_by_role("link", name="Overview").click()
    expect(button(page, "Dismiss guide")).to_be_visible()

    cluster.user("olga", "operator")
    other = Ui(browser, cluster)
    expect(guide(other.log_in("olga", path="/guide")).locator("strong")).to_have_text(["Create a VM"])
    other.close()
