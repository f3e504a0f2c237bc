"""The VM screens of the web UI, in Chromium against real agents."""

import os
import re
import subprocess
import tarfile
import threading
import tomllib
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from browser import PHONE
from cluster import PASSWORD, PROGRAMS, free_port, wait
from playwright.sync_api import expect

MARKUP = """<img src=x onerror="console.error('ran')"> & 'quotes' $(id)"""
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann@example"
# The boot signature makes it a disk image.
DISK = (b"the first sector".ljust(510) + b"\x55\xaa").ljust(1 << 20, b"\0")
ISO = (bytes(32768) + b"\1CD001\1").ljust(1 << 20, b"\0")
TABS = ["", "/console", "/hardware", "/firewall", "/snapshots", "/ha", "/history", "/document", "/tasks"]


@pytest.fixture(scope="module")
def site(cluster):
    """The cluster with a second pool, a network, a disk image and an ISO."""
    for name, content in [("base.raw", DISK), ("installer.iso", ISO)]:
        (cluster.folder / name).write_bytes(content)
        cluster.ctl("image", "import", cluster.folder / name, "--pool", "shared")
    cluster.ctl("storage", "create", "spare", "--kind", "shared-dir", "--create", "--path", cluster.folder / "spare")
    cluster.ctl("network", "create", "lan", "--bridge", "lan0")
    return cluster


def document(cluster, vm):
    return tomllib.loads(cluster.ctl("config", "get", f"vms/{vm}").stdout)


def names(cluster):
    return {vm["name"] for vm in cluster.admin.get("/api/v1/vms?fields=name").json()["vms"]}


def with_disk(cluster, name, more=""):
    cluster.create_vm(name, f'disks = [{{ image = "shared/{name}.raw", size = "16MiB" }}]\n{more}')


def field(within, label):
    return within.get_by_label(label, exact=True).and_(within.locator("input, select, textarea"))


def fill(within, values):
    for label, value in values.items():
        control = field(within, label)
        if control.evaluate("control => control.tagName") == "SELECT":
            control.select_option(value)
        else:
            control.fill(value)


def button(within, name):
    return within.get_by_role("button", name=name, exact=True)


def card(page, title):
    return page.locator("section.card").filter(has=page.get_by_role("heading", name=title, exact=True))


def tab(page, name):
    page.get_by_role("navigation", name="Sections").get_by_role("link", name=name).click()


def choose(page, menu, item):
    button(page, menu).click()
    page.get_by_role("menuitem", name=item, exact=True).click()


def command(within):
    return within.locator(".field", has_text="Equivalent command").locator("pre").inner_text()


def shell(cluster, script):
    """Runs a command that the UI shows, as a user who pastes it would."""
    environment = {**cluster.nodes[0].environment(), "PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", script], env=environment, cwd=cluster.folder, check=True, stdin=subprocess.DEVNULL)


@contextmanager
def dialog(ui, picture, submit, stays=False):
    """The open dialog, which is then checked and submitted."""
    opened = ui.page.get_by_role("dialog")
    yield opened
    expect(button(opened, submit)).to_be_enabled()
    ui.check(f"vm-{picture}")
    button(opened, submit).click()
    if not stays:
        expect(opened).to_be_hidden()
        dismiss(ui.page)


def dismiss(page):
    """Waits for the success that a toast reports, and closes the toast."""
    toast = page.locator(".toast.tone-ok").last
    button(toast, "Dismiss").click()


def create(ui, picture, name, submit="Create VM"):
    expect(ui.page.get_by_text("The VM can be created.")).to_be_visible()
    ui.check(f"vm-create-{picture}")
    shown = command(ui.page)
    button(ui.page, submit).click()
    expect(ui.page.get_by_role("heading", level=1)).to_have_text(name)
    return shown


def test_the_empty_list_leads_to_a_vm_from_a_pool_image(site, ui):
    page = ui.log_in(path="/vms?q=first")
    page.get_by_role("link", name="Create VM").click()
    button(page, "Pool").click()
    page.get_by_text("Notes and ID").click()
    fill(page, {
        "Image": "shared/base.raw", "Name": "first", "Tags": "prod, web", "Notes": MARKUP, "vCPUs": "1",
        "Memory": "128M", "Disk size": "8MiB", "VLAN": "7", "Guest user": "ann", "SSH public keys": KEY,
        "IP addresses": "192.0.2.10/24", "Gateway": "192.0.2.1"})
    page.get_by_label("Start the VM").uncheck()
    shown = create(ui, "image", "first")
    expect(card(page, "Notes")).to_contain_text(MARKUP)
    assert (site.folder / "shared/first.raw").read_bytes() == DISK.ljust(8 << 20, b"\0")
    made = document(site, "first")
    assert made["nics"] == [{"network": "lan", "vlan": 7}]
    assert made["cloud_init"] == {
        "user": "ann", "ssh_keys": [KEY], "addresses": [{"address": "192.0.2.10/24", "gateway": "192.0.2.1"}]}

    site.ctl("vm", "delete", "first", "--with-disks")
    ui.allow("404.*first")
    shell(site, shown)
    assert document(site, "first") == {**made, "memory": "128MiB"}


@pytest.fixture
def downloads(site):
    address = ("127.0.0.1", free_port())
    with ThreadingHTTPServer(address, partial(SimpleHTTPRequestHandler, directory=site.folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield "http://%s:%d" % address
        server.shutdown()


@pytest.mark.parametrize("source", ["Catalogue", "URL", "Upload"])
def test_a_vm_is_created_from_an_image_outside_the_cluster(site, ui, downloads, source):
    name = source.lower()
    digest = subprocess.check_output(["sha256sum", site.folder / "base.raw"], text=True).split()[0]
    site.put("catalogue.toml", f'[images.ours]\nurl = "{downloads}/base.raw"\nsha256 = "{digest}"\n')
    page = ui.log_in(path="/vms/_new")
    button(page, source).click()
    if source == "Upload":
        page.get_by_label("Image file").set_input_files(site.folder / "base.raw")
    else:
        fill(page, {"Image": "ours"} if source == "Catalogue" else {"Image URL": f"{downloads}/base.raw"})
    fill(page, {"Name": name, "Disk size": "", "Pool for the disk": "spare", "Guest password": "pass wörd"})
    page.get_by_label("Start the VM").uncheck()
    assert "wörd" not in create(ui, name, name)
    assert (site.folder / f"spare/{name}.raw").read_bytes() == DISK
    hashed = document(site, name)["cloud_init"]["password_hash"]
    openssl = ["openssl", "passwd", "-6", "-salt", hashed.split("$")[2], "pass wörd"]
    assert subprocess.check_output(openssl, text=True).strip() == hashed


def test_a_vm_is_created_from_an_iso(site, ui):
    page = ui.log_in(path="/vms/_new?from=iso")
    fill(page, {"ISO": "shared/installer.iso", "Name": "blank", "Disk size": "1G", "Network": "-"})
    page.get_by_label("Start the VM").uncheck()
    create(ui, "iso", "blank")
    made = document(site, "blank")
    assert (made["cdroms"], made["disks"][0]["size"], made.get("nics")) == (["shared/installer.iso"], "1GiB", None)


def test_a_document_is_checked_before_it_becomes_a_vm(site, ui):
    page = ui.log_in(path="/vms/_new?from=document")
    ui.allow("400.*/vms$")
    page.get_by_label("VM document").fill('name = "written"\nmemory = "64MiB"\ncolour = 1\n')
    expect(page.get_by_role("alert")).to_contain_text("colour")
    expect(button(page, "Create VM")).to_be_disabled()
    ui.check("vm-create-refused")
    text = '# mine\nname = "written"\nmemory = "64MiB"\n\n[boot]\nfirmware = "shared/guest.bin"\n'
    page.get_by_label("VM document").fill(text)
    expect(page.get_by_text("The VM can be created.")).to_be_visible()
    assert "written" not in names(site)
    create(ui, "document", "written")
    assert site.ctl("config", "get", "vms/written").stdout == text


def test_an_import_reports_what_blocks_it(site, ui, tmp_path):
    (tmp_path / "vm-300-disk-0.raw").write_bytes(DISK)
    (tmp_path / "300.conf").write_text(
        "name: legacy\ncores: 2\nmemory: 512\nscsi0: local:300/vm-300-disk-0.raw,size=1M\n"
        "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nhostpci0: 0000:01:00.0\n")
    page = ui.log_in(path="/vms/_new?from=import")
    page.get_by_label("Files").set_input_files([tmp_path / "300.conf", tmp_path / "vm-300-disk-0.raw"])
    expect(page.get_by_role("alert")).to_contain_text("hostpci0")
    ui.check("vm-import-blocked")
    fill(page, {"Networks": "vmbr0=lan", "hostpci0": "/drop"})
    create(ui, "import", "legacy", "Import VM")
    made = document(site, "legacy")
    assert (made["cpus"], made["nics"][0]["network"]) == (2, "lan")
    assert (site.folder / made["disks"][0]["image"]).read_bytes() == DISK


@pytest.mark.full
def test_a_vm_is_renamed_cloned_exported_and_deleted(site, ui):
    with_disk(site, "draft")
    page = ui.log_in(path="/vms/draft")
    # The page reads the VM once more when it hears of the change.
    ui.allow("404.*/vms/(draft|child)")
    choose(page, "More actions", "Rename")
    with dialog(ui, "rename", "Rename") as form:
        fill(form, {"New name": "golden"})
    expect(page.get_by_role("heading", level=1)).to_have_text("golden")
    button(page, "Clone").click()
    with dialog(ui, "clone", "Clone"):
        pass
    assert "golden-copy" in names(site)

    choose(page, "More actions", "Export")
    with page.expect_download() as download, dialog(ui, "export", "Download", stays=True):
        pass
    with tarfile.open(download.value.path()) as ova:
        assert "golden.ovf" in ova.getnames()
    button(page, "Close").click()

    choose(page, "More actions", "Convert to template")
    with dialog(ui, "template", "Convert"):
        pass
    expect(button(page, "Start")).to_be_hidden()
    ui.check("vm-summary-template")
    page.goto("/vms/_new?from=template")
    fill(page, {"Template": "golden", "Name": "child"})
    page.get_by_label("Start the VM").uncheck()
    create(ui, "template", "child")
    dismiss(page)
    disk = site.folder / document(site, "child")["disks"][0]["image"]
    assert disk.exists()

    choose(page, "More actions", "Delete")
    with dialog(ui, "delete", "Delete") as form:
        form.get_by_label("Also delete the disks").check()
        expect(button(form, "Delete")).to_be_disabled()
        fill(form, {"Type child to confirm": "child"})
    expect(page.get_by_role("heading", level=1)).to_have_text("Virtual machines")
    assert "child" not in names(site) and not disk.exists()


@pytest.mark.full
def test_each_hardware_form_does_what_its_command_does(site, ui):
    for name in ("edited", "twin"):
        site.create_vm(name, "# a comment")
    page = ui.log_in(path="/vms/edited/hardware")

    def change(picture, submit, values, ticks=()):
        with dialog(ui, picture, submit) as form:
            fill(form, values)
            for label in ticks:
                form.get_by_label(label).check()
            shell(site, command(form).replace("edited", "twin"))
        ours, theirs = (repr(sorted(flat(document(site, name)))) for name in ("edited", "twin"))
        assert ours.replace("edited", "twin") == theirs

    def flat(tree, path=""):
        if not isinstance(tree, (dict, list)):
            return [(path, tree)]
        entries = tree.items() if isinstance(tree, dict) else enumerate(tree)
        return [leaf for key, value in entries for leaf in flat(value, f"{path}/{key}")]

    def edit(title, shows, label="Edit"):
        """Opens a card's form, once the page shows the previous change."""
        expect(page.get_by_role("main")).to_contain_text(shows)
        button(card(page, title), label).click()

    edit("Processors and memory", "64 MiB")
    change("compute", "Save", {"vCPUs": "2", "Memory": "256MiB"})
    edit("Disks", "256 MiB", "Add disk")
    change("disk-add", "Add", {"Size": "16MiB"})
    choose(page, "Actions for shared/edited-disk0.raw", "Edit")
    change("disk-edit", "Save", {"Requests per second": "500"})
    edit("Network interfaces", "500 requests/s", "Add NIC")
    change("nic", "Add", {"VLAN": "7", "Tagged VLANs": "10, 20-29"})
    edit("CD-ROM drives", "VLAN 7", "Add drive")
    change("cdrom", "Add", {"Disc": "shared/installer.iso"})
    edit("cloud-init", "installer.iso", "Set up")
    change("cloud-init", "Save", {"Guest user": "ann", "SSH public keys": KEY, "IP addresses": "dhcp, dhcp6"})
    edit("High availability", "dhcp6")
    change("ha", "Save", {"Priority": "-5"}, ["Restart on another node"])
    edit("Options", "-5")
    change("options", "Save", {"Notes": f"{MARKUP}\nsecond line", "Tags": "blue, 2024"}, ["Protect against"])
    expect(card(page, "Options")).to_contain_text("2024")
    ui.check("vm-hardware")
    choose(page, "Actions for drive 0", "Eject")
    change("eject", "Eject", {})
    edit("Network interfaces", "No disc", "Add NIC")
    change("nic-plain", "Add", {})
    choose(page, "Actions for NIC 1", "Remove")
    change("nic-remove", "Remove", {})

    made = document(site, "edited")
    assert (made["cpus"], made["memory"], made["cdroms"], len(made["nics"])) == (2, "256MiB", ["none"], 1)
    assert made["ha"] == {"enabled": True, "priority": -5} and made["description"].startswith(MARKUP)
    assert "# a comment" in site.ctl("config", "get", "vms/edited").stdout


def test_a_disk_is_grown_moved_and_detached(site, ui):
    with_disk(site, "store")
    page = ui.log_in(path="/vms/store/hardware")
    choose(page, "Actions for shared/store.raw", "Grow")
    with dialog(ui, "disk-grow", "Grow") as form:
        fill(form, {"Size to add": "8M"})
    expect(card(page, "Disks")).to_contain_text("24 MiBvirtio-blk")
    choose(page, "Actions for shared/store.raw", "Move to another pool")
    with dialog(ui, "disk-move", "Move", stays=True) as form:
        fill(form, {"Pool": "spare"})
    expect(form).to_contain_text("Done in")
    button(form, "Close").click()
    dismiss(page)
    choose(page, "Actions for spare/store.raw", "Detach")
    with dialog(ui, "disk-detach", "Detach"):
        pass
    assert "disks" not in document(site, "store")
    assert (site.folder / "spare/store.raw").stat().st_size == 24 << 20


def test_a_form_does_not_overwrite_a_newer_change(site, ui):
    site.create_vm("shared-work")
    page = ui.log_in(path="/vms/shared-work/hardware")
    ui.allow("412")
    button(card(page, "Processors and memory"), "Edit").click()
    site.ctl("vm", "set", "shared-work", "cpus=3")
    form = page.get_by_role("dialog")
    fill(form, {"vCPUs": "2"})
    expect(form.get_by_role("alert")).to_contain_text("changed meanwhile")
    expect(button(form, "Save")).to_be_disabled()
    ui.check("vm-conflict")


@pytest.mark.parametrize("name", ["hasty", "rechecked"])
def test_a_slow_save_is_no_conflict_with_itself(site, ui, name):
    site.create_vm(name)
    page, held = ui.log_in(path=f"/vms/{name}/hardware"), []

    def hold_answer(route):
        if route.request.method != "PATCH":
            return route.fallback()
        held.append((route, route.fetch()))
    page.route(lambda url: f"{name}.toml" in url and "dry_run=true" not in url, hold_answer)
    button(card(page, "Processors and memory"), "Edit").click()
    form = page.get_by_role("dialog")
    if name == "rechecked":
        # Each return to a value checks it again, unless the form is saved first.
        for _ in range(2):
            with page.expect_request_finished(lambda request: "dry_run=true" in request.url):
                fill(form, {"vCPUs": "2"})
            page.wait_for_timeout(200)
            fill(form, {"vCPUs": "3"})
    fill(form, {"vCPUs": "2"})
    page.keyboard.press("Enter")
    # Longer than the pause after which the form would check what was typed.
    page.wait_for_timeout(2000)
    expect(form.get_by_role("alert")).to_have_count(0)
    wait("the change is saved", lambda: page.wait_for_timeout(100) or held)
    [(route, response)] = held
    route.fulfill(response=response)
    expect(form).to_be_hidden()
    assert document(site, name)["cpus"] == 2


def test_a_snapshot_is_taken_restored_and_deleted(site, ui):
    with_disk(site, "ledger")
    page = ui.log_in(path="/vms/ledger/snapshots")
    button(page, "Take snapshot").click()
    with dialog(ui, "snapshot", "Take snapshot") as form:
        fill(form, {"Name": "before", "Description": MARKUP})
    expect(page.get_by_role("row", name="before")).to_contain_text(MARKUP)
    ui.check("vm-snapshots")
    with open(site.folder / "shared/ledger.raw", "r+b") as disk:
        disk.write(b"later")
    choose(page, "Actions for before", "Restore")
    with dialog(ui, "snapshot-restore", "Restore"):
        pass
    assert not any((site.folder / "shared/ledger.raw").read_bytes()[:5])
    choose(page, "Actions for before", "Delete")
    with dialog(ui, "snapshot-delete", "Delete"):
        pass
    expect(page.get_by_text("No snapshots")).to_be_visible()
    button(page, "Schedule").click()
    with dialog(ui, "snapshot-schedule", "Save") as form:
        fill(form, {"When": "monthly", "Keep newest": "3"})
    expect(page.get_by_text("Scheduled: monthly.")).to_be_visible()


def test_bulk_actions_reach_only_the_selected_vms_that_the_filter_shows(site, ui):
    for name, more in [("a", 'tags = ["old"]'), ("b", 'tags = ["old"]'), ("c", ""), ("d", "protected = true")]:
        site.create_vm(f"batch-{name}", more)
    page = ui.log_in(path="/vms")
    page.get_by_label("Search VMs").fill("BATCH")
    rows = page.locator("tbody a.name")
    expect(rows).to_have_text(["batch-a", "batch-b", "batch-c", "batch-d"])
    button(page, "Name").click()
    expect(rows.first).to_have_text("batch-d")
    page.get_by_label("Select all").check()
    ui.check("vm-list-selected")
    button(page, "Add tag").click()
    with dialog(ui, "bulk-tag", "Add tag", stays=True) as form:
        fill(form, {"Tag": "seen"})
    expect(form).to_contain_text("Done for 4 VMs")
    button(form, "Close").click()
    assert [document(site, f"batch-{name}")["tags"] for name in "ad"] == [["old", "seen"], ["seen"]]

    button(page, "old").first.click()
    expect(rows).to_have_count(2)
    expect(page.get_by_role("group", name="Selected VMs")).to_contain_text("2 selected")
    choose(page, "More actions", "Delete")
    with dialog(ui, "bulk-delete", "Delete", stays=True) as form:
        assert command(form) == "clusterctl vm delete batch-a batch-b"
        fill(form, {"Type delete to confirm": "delete"})
    expect(form).to_contain_text("Done for 2 VMs")
    button(form, "Close").click()
    assert {name for name in names(site) if "batch" in name} == {"batch-c", "batch-d"}
    expect(page.get_by_text("No VM matches")).to_be_visible()


@pytest.mark.full
def test_a_viewer_on_a_phone_reads_every_tab_and_can_change_nothing(site, ui):
    with_disk(site, "watched", 'tags = ["prod"]\nnics = [{ network = "lan" }]')
    site.ctl("vm", "snapshot", "create", "watched", "monday")
    site.user("vera", "viewer")
    ui.page.set_viewport_size(PHONE)
    ui.page.emulate_media(color_scheme="dark")
    page = ui.log_in("vera", path="/vms?q=watched")
    changes = re.compile("Create|Start$|Edit|Add|Take |Set up|Settings|Paste|[Aa]ctions")
    expect(page.get_by_role("link", name="watched")).to_be_visible()
    expect(page.get_by_role("checkbox")).to_have_count(0)
    for path in ["/vms", *(f"/vms/watched{tab}" for tab in TABS)]:
        page.goto(path)
        expect(page.locator("main .card").first).to_be_visible()
        expect(page.get_by_role("status", name="Loading")).to_have_count(0)
        expect(page.get_by_role("main").get_by_role("button", name=changes)).to_have_count(0)
        ui.check("vm-viewer" + path.replace("/", "-"))
    page.goto("/vms/_new")
    expect(page.get_by_text("Your role does not allow this page")).to_be_visible()


@pytest.mark.full
def test_a_user_with_a_grant_creates_vms_within_the_quota(site, ui):
    site.create_vm("foreign")
    site.user("sam")
    site.put("access/users/sam.toml",
             'grants = [{ role = "operator", tag = "team" }]\nquota = { cpus = 2, memory = "4GiB", disk = "30GiB" }\n')
    page = ui.log_in("sam", path="/vms")
    expect(page.get_by_text("No VMs yet")).to_be_visible()
    ui.check("vm-list-empty")
    page.get_by_role("link", name="Create VM").click()
    button(page, "Pool").click()
    expect(page.get_by_role("button", name=re.compile("Upload|URL|Import"))).to_have_count(0)
    fill(page, {"Image": "shared/base.raw", "Name": "mine", "vCPUs": "3"})
    page.get_by_label("Start the VM").uncheck()
    expect(card(page, "Your quota")).to_contain_text("3 of 2")
    expect(page.get_by_role("alert")).to_contain_text("quota")
    ui.check("vm-create-over-quota")
    fill(page, {"vCPUs": "2"})
    create(ui, "quota", "mine")
    assert document(site, "mine")["tags"] == ["team"]
    for path in TABS:
        page.goto(f"/vms/mine{path}")
        expect(page.locator("main :is(.card, .vm-screen)").first).to_be_visible()
        expect(page.get_by_role("status", name="Loading")).to_have_count(0)
    page.goto("/vms")
    expect(page.locator("tbody a.name")).to_have_text(["mine"])


def totp(secret, when="now"):
    return subprocess.check_output(["oathtool", "--totp", "-b", "-N", when, secret], text=True).strip()


def type_line(page, text):
    expect(page.get_by_text("Connected to")).to_be_visible()
    page.locator(".xterm").click()
    page.keyboard.type(text + "\n")
    expect(page.locator(".xterm-rows")).to_contain_text(text)


def test_power_actions(machines, ui):
    machines.create_vm("lamp")
    page = ui.log_in(path="/vms/lamp")
    state = page.locator(".page-header .status")
    button(page, "Start").click()
    dismiss(page)
    for label, becomes in [("Pause", "Paused"), ("Reset", "Started"), ("Stop", "Stopped")]:
        expect(state).to_have_text("Started")
        choose(page, "More actions", label)
        with dialog(ui, label.lower(), label):
            pass
        expect(state).to_have_text(becomes)
        if label == "Pause":
            button(page, "Resume").click()
            dismiss(page)
    button(page, "Start").click()
    dismiss(page)
    for label, becomes in [("Reboot", "Started"), ("Shut down", "Stopped")]:
        tab(page, "Console")
        expect(page.locator(".xterm-rows")).to_contain_text("guest ready")
        tab(page, "Tasks")
        if label == "Reboot":
            choose(page, "More actions", label)
        else:
            button(page, label).click()
        with dialog(ui, label.lower().replace(" ", ""), label):
            pass
        expect(state).to_have_text(becomes)
    for title in ("Start", "Pause", "Resume", "Reset", "Stop", "Reboot", "Shut down"):
        expect(page.get_by_role("row", name=f"{title} lamp").first).to_contain_text("Done")
    ui.check("vm-tasks")


def test_a_vm_from_login_to_failover_and_rollback(machines, ui):
    secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"
    machines.user("olga", "operator")
    (machines.folder / "seed").write_text(secret)
    machines.ctl("user", "totp", "enable", "olga", "--secret-file", machines.folder / "seed", "--code", totp(secret))
    page = ui.page
    page.goto("/vms/_new?from=document")
    fill(page, {"User name": "olga", "Password": PASSWORD})
    button(page, "Log in").click()
    # Enabling used up the current code.
    fill(page, {"Code": totp(secret, "+30 seconds")})
    page.keyboard.press("Enter")

    fill(page, {"Node": "n2", "VM document": (
        'name = "shop"\nmemory = "64MiB"\ntags = ["prod", "web"]\n\n[boot]\nfirmware = "shared/guest.bin"\n\n'
        '[[disks]]\nimage = "shared/shop.raw"\nsize = "1GiB"\n\n[[nics]]\nnetwork = "lan"\n\n[ha]\nenabled = true\n')})
    page.get_by_label("Start the VM").check()
    create(ui, "ha", "shop")
    dismiss(page)
    page.evaluate("window.neverReloaded = true")

    tab(page, "Console")
    screen = page.locator(".xterm-rows")
    expect(screen).to_contain_text("guest ready")
    type_line(page, "typed on n2")
    page.evaluate("text => navigator.clipboard.writeText(text)", MARKUP + "\n")
    button(page, "Paste").click()
    expect(screen).to_contain_text(MARKUP)
    ui.check("vm-console")
    page.keyboard.press("Control+]")
    expect(button(page, "Terminal")).to_be_focused()
    with page.expect_popup() as popup:
        button(page, "Pop out").click()
    type_line(popup.value, "typed in the window")
    popup.value.close()
    expect(screen).to_contain_text("typed in the window")
    button(page, "Log").click()
    expect(page.get_by_role("log")).to_contain_text(MARKUP)
    ui.check("vm-console-log")
    button(page, "Terminal").click()

    button(page, "Migrate").click()
    with dialog(ui, "migrate", "Migrate", stays=True) as form:
        fill(form, {"Target node": "n3"})
        expect(form).to_contain_text("It can move from n2 to n3")
        assert command(form) == "clusterctl vm migrate shop n3"
    expect(form).to_contain_text("Done in")
    expect(form).to_contain_text("Downtime")
    ui.check("vm-migrated")
    button(form, "Close").click()
    dismiss(page)
    expect(page.get_by_text("Connected to n3")).to_be_visible()
    type_line(page, "typed on n3")
    expect(screen).to_contain_text("typed on n2")

    tab(page, "High availability")
    expect(page.get_by_text("If n3 fails, the best node")).to_be_visible()
    ui.check("vm-placement")
    tab(page, "Console")
    expect(page.get_by_text("Connected to n3")).to_be_visible()
    ui.allow("50[34].*/vms/shop")
    machines.node("n3").kill()
    wait("the console follows the VM", page.get_by_text(re.compile("Connected to n[12]")).is_visible)
    expect(screen).to_contain_text("guest ready")
    type_line(page, "typed after the failover")
    tab(page, "Summary")
    expect(card(page, "Recent events")).to_contain_text("n3")
    expect(page.get_by_role("meter", name="Memory")).to_be_visible()
    ui.check("vm-summary")

    before = machines.ctl("config", "get", "vms/shop").stdout
    tab(page, "Document")
    button(page, "Edit TOML").click()
    with dialog(ui, "document-edit", "Save") as form:
        field(form, "vms/shop.toml").fill(before.replace('"web"', '"mistake"'))
    expect(card(page, "vms/shop.toml")).to_contain_text("mistake")
    ui.check("vm-document")
    tab(page, "History")
    page.get_by_text("Changed", exact=True).first.click()
    expect(page.locator("ins")).to_contain_text("mistake")
    ui.check("vm-history")
    button(page, "Undo this change").click()
    with dialog(ui, "rollback", "Roll back") as form:
        expect(form.locator("del")).to_contain_text("mistake")
    assert machines.ctl("config", "get", "vms/shop").stdout == before
    assert page.evaluate("window.neverReloaded")
