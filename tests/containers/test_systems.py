"""System containers: an unmodified Debian with systemd, and a small system with BusyBox's init."""

import fcntl
import os
import re
import select
import subprocess
import termios
import time
from types import SimpleNamespace

import pytest
from browser import Ui, chromium
from cluster import PASSWORD
from container import IMAGES, MIB, SYSTEMD, Container
from lab import CLUSTERCTL, LONG, SERVER, SERVER_ADDRESS, SHORT, TOP, wait
from playwright.sync_api import expect


@pytest.fixture(scope="module")
def box(lab, small):
    with Container(lab, "box", "--rootfs", small, address="10.77.0.111", memory="512MiB") as container:
        yield container


def test_debian_boots_with_its_name_address_dns_and_key(lab, create, tmp_path):
    key, template = tmp_path / "key", IMAGES / "system.tar.zst"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    debian = create("debian", "--rootfs", template, "--hostname", "shop", "--gateway", SERVER_ADDRESS,
                    "--dns", "10.77.0.53", "--ssh-key", f"{key}.pub", "--stop-timeout", "4min",
                    address="10.77.0.110", disk="512MiB")
    state = debian.until("systemctl is-system-running | grep -xE 'running|degraded'", SYSTEMD)
    assert state == "running", debian.sh("systemctl --failed; journalctl -b -p warning --no-pager")

    def ssh(command):
        return subprocess.run(
            ["ssh", "-F", "none", "-i", key, "-o", "BatchMode=yes", "-o", "IdentitiesOnly=yes",
             "-o", "StrictHostKeyChecking=no", "-o", f"UserKnownHostsFile={tmp_path}/hosts",
             "-o", f"ProxyCommand={TOP}/deploy/lab --dir {lab.directory} ssh {SERVER} nc %h %p",
             f"root@{debian.address}", command], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LONG)
    ran = ssh("hostname; cat /proc/1/comm; ip -4 -o address show eth0; ip route; cat /etc/resolv.conf")
    assert ran.returncode == 0, ran.stderr
    assert ran.stdout.startswith("shop\nsystemd\n")
    for text in (f"inet {debian.address}/24", f"default via {SERVER_ADDRESS}", "nameserver 10.77.0.53"):
        assert text in ran.stdout
    assert any(debian.address in address for address in debian.status()["addresses"])
    assert re.fullmatch("[0-9a-f]{32}", debian.sh("cat /etc/machine-id"))
    host_key = "/etc/ssh/ssh_host_ed25519_key.pub"
    shipped = subprocess.check_output(["tar", "-xOf", template, "--occurrence", f".{host_key}"], text=True)
    assert debian.sh(f"cat {host_key}").split()[1] != shipped.split()[1]

    debian.sh("systemd-run --unit=farewell -r -p ExecStop='/bin/touch /farewell' /bin/true")
    debian.shut_down()
    assert "farewell" in subprocess.check_output(["debugfs", "-R", "ls /", debian.root_file()], text=True)
    subprocess.run(["e2fsck", "-fn", debian.root_file()], check=True)


def test_another_init_boots_and_shuts_down(lab, box):
    assert wait("its web server answers", lambda: lab.fetch(box.address), pause=2) == "small"
    assert box.sh("hostname; cat /proc/1/comm").split() == [box.name, "init"]
    assert [it["kind"] for it in lab.json("container", "list")["containers"] if it["vm"]["name"] == box.name] == [
        "system"]
    box.shut_down()
    box.boot()
    assert box.until("tail -n 1 /boots | grep -q up; tail -n 3 /boots").split() == ["up", "down", "up"]


def test_the_shell_is_a_real_terminal(lab, box):
    master, slave = os.openpty()
    termios.tcsetwinsize(master, (31, 97))
    before, seen = termios.tcgetattr(slave), ""
    shell = subprocess.Popen(
        [CLUSTERCTL, "container", "shell", box.name], stdin=slave, stdout=slave, stderr=slave, env=lab.environment,
        start_new_session=True, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0))

    def answer(keys, pattern):
        nonlocal seen
        os.write(master, keys.encode())
        end, start = time.monotonic() + SHORT, len(seen)
        while not re.search(pattern, seen[start:]):
            assert select.select([master], [], [], max(0, end - time.monotonic()))[0], f"no `{pattern}` in {seen!r}"
            seen += os.read(master, 4096).decode(errors="replace")
    try:
        answer("", "# ")
        answer("tty; stty size\r", r"/dev/pts/\d+\r\n31 97\r\n")
        termios.tcsetwinsize(master, (40, 120))
        answer("until stty size | grep -v 31; do sleep 1; done\r", r"40 120\r\n")
        answer("sh -c 'echo $((6 * 7)); exec sleep 1000'\r", r"42\r\n")
        answer("\x03", "# ")
        answer("echo status $?\r", "status 130")
        os.write(master, b"exit 7\r")
        assert shell.wait(SHORT) == 7
        assert termios.tcgetattr(slave) == before
    finally:
        shell.kill()
        shell.wait()
        os.close(master)
        os.close(slave)


def test_the_web_ui_has_a_shell(lab, box):
    lab.ctl("user", "create", "typist", "--grant", f"operator:vm={box.name}", "--password-file", "-", stdin=PASSWORD)
    url = lab.nodes[SERVER]["web"]
    with chromium() as browser:
        expect.set_options(timeout=SHORT * 1000)
        ui = Ui(browser, SimpleNamespace(url=url, nodes=[SimpleNamespace(url=url)]))
        try:
            page = ui.log_in("typist", path=f"/vms/{box.name}/shell")
            screen = page.locator(".xterm-rows")
            expect(screen).to_contain_text("#")
            page.locator(".xterm").click()
            page.keyboard.type("tty; echo $((6 * 7))-$(hostname) | tee /typed\n")
            expect(screen).to_contain_text(re.compile(rf"/dev/pts/\d+\s*42-{box.name}"))
            page.keyboard.type("exit\n")
            expect(page.get_by_role("status").get_by_text("Ended")).to_be_visible()
            page.get_by_role("button", name="New shell").click()
            expect(page.get_by_role("status").get_by_text("Connected")).to_be_visible()
            assert not ui.problems
        finally:
            ui.page.screenshot(path=lab.results / "shell.png")
            lab.ctl("user", "delete", "typist", check=False)
    assert box.sh("cat /typed") == f"42-{box.name}"


def test_freed_memory_returns_to_the_node(lab, box):
    node = box.show()["node"]

    def resident_mib():
        """Of the node's only VM, by the node's kernel."""
        return int(lab.sh(node, "grep VmRSS /proc/$(pidof holdfast-vm)/status").split()[1]) >> 10
    idle = resident_mib()
    box.sh("mkdir -p /ram; mount -t tmpfs -o size=256m ram /ram; dd if=/dev/zero of=/ram/file bs=1M count=200")
    try:
        used = resident_mib()
        assert used > idle + 150
    finally:
        box.sh("umount /ram")
    wait(lambda: f"the memory returns: {idle} MiB at first, {used} MiB in use, {resident_mib()} MiB now",
         lambda: resident_mib() < idle + 50, 180, pause=3)


def test_the_file_system_grows_online_to_2_tib(box):
    """This is the last test of `box`: a node would take days to copy its disk."""
    def size_bytes():
        blocks, each = box.sh("stat -f -c '%b %S' /").split()
        return int(blocks) * int(each)
    boot = box.boot_id()
    assert box.run("dd if=/dev/zero of=/fill bs=1M count=80").returncode != 0
    box.sh("rm /fill")
    for size in (256 * MIB, 2 << 40):
        box.ctl("disk resize", "0", f"{size // MIB}MiB")
        wait(lambda: f"the file system grows from {size_bytes()} to {size} bytes", lambda: size_bytes() > 0.8 * size,
             900, pause=5)
        box.sh("dd if=/dev/zero of=/fill bs=1M count=80 conv=fsync; rm /fill")
    assert box.boot_id() == boot
    assert box.root_file().stat().st_blocks * 512 < 1024 * MIB, "the disk is no longer sparse"
