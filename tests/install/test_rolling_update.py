"""A browser puts an HA VM on the installed cluster's LAN, and the cluster is updated under that VM."""

import json
import re
import shutil
import socket
import subprocess
import tomllib
import uuid
from types import SimpleNamespace

import pytest
import three_nodes
from browser import Ui, chromium
from emulated import BOOT, COMMAND, PASSWORD
from lab import TOP, wait
from lan import BUILT, SERVER, run
from playwright.sync_api import expect
from screens import button, fill, press


@pytest.fixture(scope="module")
def nodes(lan):
    return three_nodes.start(lan)


@pytest.fixture(scope="module")
def guest(lan, nodes):
    """The address of the VM `web`."""
    with chromium() as browser:
        expect.set_options(timeout=COMMAND * 1000)
        ui = Ui(browser, SimpleNamespace(url=nodes[0].url, nodes=nodes))
        ui.context.set_default_timeout(COMMAND * 1000)
        try:
            page = ui.log_in("admin", PASSWORD, "/storage")
            dialog = press(page, "Create pool")
            fill(dialog, {"Name": "data", "Type": "replicated"})
            button(dialog, "Create pool").click()
            page.wait_for_url("**/storage/data")
            # After 30 s, the pool is created with only a warning for the nodes that are not ready.
            for node in nodes:
                node.until("wg show holdfast-wg peers | wc -l", "^2$")

            page.goto("/vms/_new")
            button(page, "URL").click()
            fill(page, {"Image URL": f"{lan.url}/guest.raw", "Name": "web", "vCPUs": "1", "Memory": "256M",
                        "Disk size": "64M", "Network": "lan"})
            page.get_by_role("checkbox", name="High availability").check()
            expect(page.get_by_text("The VM can be created.")).to_be_visible()
            button(page, "Create VM").click()
            expect(page.get_by_role("heading", level=1)).to_have_text("web", timeout=BOOT * 1000)
        finally:
            ui.page.screenshot(path=lan.results / "browser.png")
    nodes[0].until("clusterctl vm log web", "guest-probe: serving")
    return nodes[0].until("clusterctl vm log web", rf"leased (\S+) from {re.escape(SERVER)}")[1]


def ping(address):
    """busybox sends its one request only once, and gives up after 10 s."""
    command = ["busybox", "ping", "-c", "1", address]
    wait(f"{address} answers a ping", lambda: subprocess.run(command, capture_output=True).returncode == 0, 60)


def guest_boot_id(address):
    """From guest-probe, over the LAN."""
    ping(address)
    with socket.create_connection((address, 7777), COMMAND) as connection, connection.makefile() as lines:
        connection.sendall(b"boot-id\n")
        return uuid.UUID(lines.readline().strip())


def boot_ids(nodes):
    return [node.until("cat /proc/sys/kernel/random/boot_id", r"\S+")[0] for node in nodes]


def publish_newer_package(lan):
    """Returns its version."""
    tree, home, repository = lan.disks / "package", lan.sockets / "gnupg", BUILT / "www/apt"
    [package] = BUILT.glob("holdfast_*.deb")
    version = run("dpkg-deb", "--field", package, "Version").strip() + "+lab1"
    run("dpkg-deb", "--raw-extract", package, tree)
    run("sed", "-i", f"s/^Version: .*/Version: {version}/", tree / "DEBIAN/control")
    run("dpkg-deb", "-Zgzip", "-z1", "--build", tree)
    home.mkdir(0o700)
    shutil.rmtree(repository, ignore_errors=True)
    with_key = "env", f"GNUPGHOME={home}"
    lan.callback(run, *with_key, "gpgconf", "--kill", "all")
    run(*with_key, "gpg", "--batch", "--passphrase", "", "--quick-generate-key", "lab", "ed25519", "sign", "1y")
    run(*with_key, TOP / "deploy/repo", "--key", "lab", "--url", f"{lan.url}/apt", repository, f"{tree}.deb")
    return version


def test_a_browser_puts_an_ha_vm_on_the_lan(lan, nodes, guest):
    assert 150 <= int(guest.rpartition(".")[2]) <= 199
    ping(guest)
    assert tomllib.loads(nodes[0].ctl("config", "get", "vms/web"))["ha"]["enabled"]


def test_an_update_reboots_every_node_and_the_guest_keeps_its_boot_id(lan, nodes, guest):
    version = publish_newer_package(lan)
    for node in nodes:
        # The LAN has no Debian mirror.
        node.ssh("rm /etc/apt/sources.list.d/debian.sources && cat >keyring.deb && dpkg --install keyring.deb",
                 stdin=(BUILT / "www/apt/holdfast-archive-keyring.deb").read_bytes())
    nodes[0].until("clusterctl storage show data", r"web.*in-sync")
    before, guest_before = boot_ids(nodes), guest_boot_id(guest)

    assert version in nodes[0].ctl("cluster", "update", "--dry-run")
    nodes[0].ctl("cluster", "update", "--yes", "--no-wait", "--reboot", "always")
    ended = nodes[0].until("clusterctl cluster update status -o json", r'"state": "(?!running|none)', 6 * BOOT)
    assert json.loads(ended.string)["error"] == ""

    for node in nodes:
        assert node.ssh("dpkg-query --show --showformat='${Version}' holdfast") == version
    assert not set(before) & set(boot_ids(nodes))
    assert guest_boot_id(guest) == guest_before
