"""The installer's decisions, its files and its first boot. Only lab_install builds the ISO and boots it."""

import base64
import json
import os
import re
import stat
import sys
import tempfile
import threading
import tomllib
from dataclasses import replace
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest
from cluster import PASSWORD, PROGRAMS, Api, Node, wait
from debs import DEPLOY, call, ok, refused

sys.path.insert(0, str(DEPLOY / "installer"))

from holdfast_setup import banner, bootloader, first_boot, install, live, machine, plan, sources, target  # noqa: E402
from holdfast_setup.answers import AnswersFile  # noqa: E402
from holdfast_setup.dialogue import Dialogue  # noqa: E402
from holdfast_setup.machine import Disk, Machine, Nic  # noqa: E402
from holdfast_setup.screen import Back, Screen  # noqa: E402
from holdfast_setup.system import Failure, run  # noqa: E402

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann@example"
ANSWERS = f"""\
hostname = "node1.example.com"  # Büro
[login]
password = "pässword #1"
ssh_keys = [
    "{KEY}",
]
[network]
address = "192.0.2.11/24"
gateway = "192.0.2.254"
dns = ["192.0.2.53"]
[cluster]
create = "prod"
[disks]
"""
GIB = 1 << 30
A, B = Disk("/dev/sda", 100 * GIB, ids=("SER-A", "0x5000a")), Disk("/dev/nvme0n1", 2000 * GIB, ids=("SER-B",))
USED = replace(A, contents="ntfs")
STICK = Disk("/dev/sdz", 32 * GIB, contents="iso9660", unfit="holds the installer")
NIC, OTHER_NIC = Nic("eno1", "52:54:00:12:34:ab"), Nic("eno2", "52:54:00:12:34:cd")


def having(*disks, nics=(NIC,)):
    return Machine((*disks, STICK), nics, frozenset(["UTC", "Europe/Berlin"]), frozenset(["us", "de"]))


def planned(disks_table, *disks, text=ANSWERS, cmdline=(), **more):
    return live.plan_from(AnswersFile("answers.toml", (text + disks_table).encode()), having(*disks, **more), cmdline)


def test_answers_are_read_as_editors_save_them(tmp_path):
    crlf = ANSWERS.replace("\n", "\r\n")
    for data in (ANSWERS.encode(), crlf.encode("utf-8-sig"), crlf.encode("utf-16"), f"\ufeff{crlf}".encode("utf-16-be"),
                 ANSWERS.replace("\n", "\r").encode(), ANSWERS.replace("node1", "Node1").rstrip().encode()):
        (tmp_path / "ANSWERS.TOML.txt").write_bytes(data)
        answers = sources.from_directory(tmp_path).parse()
        assert (answers.hostname, answers.password, answers.ssh_keys) == ("node1.example.com", "pässword #1", (KEY,))
    with pytest.raises(Failure, match="line 1: the text is not UTF-8"):
        AnswersFile("answers.toml", ANSWERS.encode("cp1252"))


@pytest.mark.parametrize("old, new, message", [
    ('"prod"', "prod", "line 12: Invalid value"),
    ('"prod"', "“prod”", "line 12: .*typographic quotes"),
    ('"prod"', '"""prod', "line 12: Unterminated"),
    ("#1", r"C:\users", "line 3: Invalid hex value.*single quotes"),
    ("#1", r"C:\temp", "line 3: .*invisible characters.*single quotes"),
    ("hostname", "fqdn", "line 1: .*Proxmox.*`hostname`"),
    ("hostname", "[global]\nfqdn", "line 1: .*Proxmox.*`hostname`"),
    ("address", "cidr", "line 8: .*Proxmox.*`address`"),
    ("gateway", "gatway", r"line 9: unknown key .*`gateway` under \[network\]"),
    ("[disks]", '[disks]\ntimezone = "UTC"', "line 14: .*before the first table"),
    ("[disks]", '[disks]\nerase = "no"', "line 14: .*true or false"),
    ("[disks]", '[disks]\nuse = "SER-C"', "line 14: no disk matches.*SER-A"),
    ("[disks]", "[disks]\nsystem_gib = 99", "line 14: .*at most 95"),
    ("11/24", "11", "line 8: .*prefix length"),
    ("2.254", "3.254", "line 9: .*192.0.2.0/24"),
    ("GKJl", "", "line 4: .*whole line of a public key"),
    ("pässword #1", "päss", "line 3: .*at least 8"),
    ("node1.", "node_1.", "line 1: `hostname`"),
    ('create = "prod"', 'join = "hf1-DGQ1Njc3YmQ0"', "line 12: .*whole output"),
    ("[login]", 'timezone = "Berlin"\n[login]', "line 2: there is no time zone"),
    ("[network]", '[network]\ninterface = "eth0"', "line 8: no single NIC.*eno1"),
])
def test_a_bad_answer_names_its_line(old, new, message):
    with pytest.raises(Failure, match=f"(?s)^answers.toml, {message}") as it:
        planned("", A, text=ANSWERS.replace(old, new).replace("\n", "\r\n"))
    assert "päss" not in str(it.value) and "hf1-" not in str(it.value)


def test_check_finds_the_mistakes_that_need_no_machine(tmp_path):
    def check(text, **more):
        (tmp_path / "answers.toml").write_text(text)
        return call(DEPLOY / "installer/holdfast-setup", "check", tmp_path / "answers.toml", **more)
    refused(check(f'timezone = "Europe/Berln"\n{ANSWERS}'), "line 1: there is no time zone")
    refused(check(ANSWERS + 'use = ["SER-A", "ser-a"]'), "line 14: `use` names one disk twice")
    assert "warning" not in ok(check(ANSWERS))
    assert "no name server" in ok(check(ANSWERS.replace("dns =", "# dns =")))
    without_zones = {**os.environ, "PYTHONTZPATH": ""}
    assert "install tzdata" in ok(check(f'timezone = "Europe/Berlin"\n{ANSWERS}', env=without_zones))


def test_the_summary_warns_of_a_static_address_without_dns():
    static = ANSWERS.replace("dns =", "# dns =")
    dhcp = static.replace("192.0.2.11/24", "dhcp").replace("gateway =", "# gateway =")
    warned = ["no name server" in planned("", A, text=text).summary() for text in (static, dhcp, ANSWERS)]
    assert warned == [True, False, False]


def test_the_banners_join_command_runs_one_ssh_at_a_time():
    shown = banner.issue(banner.alone("2001:db8:1111:2222:3333:4444:5555:6666"))
    command = re.search(r"(?s)run:\n(.*)\nTo create", shown)[1]
    ssh = 'ssh() { if [ "$4" = token ]; then sleep 0.1; echo 1 >&2; echo hf1-x; else echo 2 $4 $5 >&2; cat >&2; fi; }'
    assert call("sh", "-c", f"exec 2>&1; {ssh}\n{command}").stdout == "1\n2 join -\nhf1-x\n"


class Scripted(Screen):
    """Answers each box from a list of (title, answer). Progress boxes need none."""

    def __init__(self, *script):
        self.script, self.texts = list(script), []

    def box(self, title, kind, text, *_, **__):
        if kind == "infobox":
            return ""
        self.texts.append(text)
        wanted, answer = self.script.pop(0)
        assert title == wanted, text
        if answer is Back:
            raise Back
        return answer


def test_bad_answers_touch_no_disk(monkeypatch):
    commands, installed = [], []
    monkeypatch.setattr(live, "DETECTION_S", 0)
    monkeypatch.setattr(live, "run", lambda *command: commands.append(command[0]))
    monkeypatch.setattr(machine, "nics", tuple)
    monkeypatch.setattr(machine, "scan", lambda: having(A))
    monkeypatch.setattr(install, "install", lambda made, *_: installed.append(made.disks))
    monkeypatch.setattr(sources, "from_volume", lambda: AnswersFile("answers.toml", text.encode()))
    text = ANSWERS + "erase = yes\n"
    with pytest.raises(Failure, match="(?s)line 14.*No disk was changed"):
        live.attempt(Scripted(), [], use_file=True)
    assert (set(commands), installed) == ({"udevadm"}, [])
    text = ANSWERS
    assert (live.attempt(Scripted(), [], use_file=True), installed) == ("reboot", [(A,)])


def test_the_manuals_answers_are_valid_and_can_be_downloaded(tmp_path):
    manual = (DEPLOY.parent / "docs/how-to/installer.md").read_text()
    (tmp_path / "answers.toml").write_text(re.search(r"(?s)```toml\n(.*?)```", manual)[1])
    assert "node1.example.com" in ok(call(DEPLOY / "installer/holdfast-setup", "check", tmp_path / "answers.toml"))
    refused(call(DEPLOY / "installer/holdfast-setup", "check", DEPLOY / "node-agent.toml"), "`hostname` is missing")
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        assert len(sources.from_url(f"{url}/answers.toml").parse().use) == 2
        with pytest.raises(Failure, match="absent: HTTP Error 404"):
            sources.from_url(f"{url}/absent?secret")
        server.shutdown()


def test_the_installer_never_guesses_among_disks_or_nics():
    assert planned("", A).disks == (A,)
    assert planned('use = "ser-b"', A, B).disks == (B,)
    twin = replace(A, path="/dev/sdb")
    for table, disks, message in [
        ("", (A, B), "several disks"), ("", (USED, B), "several disks"), ("", (), "no disk to install on"),
        ('use = "SER-A"', (A, twin), "2 disks match"), ('use = ["SER-A", "/dev/sda"]', (A, B), "two different"),
        ('use = ["/dev/sda", "/dev/sdb"]', (A, twin), "may be one"),
        ('use = "/dev/sdz"\nerase = true', (A,), "holds the installer"),
        ("", (replace(A, size_bytes=8 * GIB),), "too small"),
    ]:
        with pytest.raises(Failure, match=message):
            planned(table, *disks)
    with pytest.raises(Failure, match="several NICs"):
        planned("", A, nics=(NIC, OTHER_NIC))
    by_mac = ANSWERS.replace("[network]", '[network]\ninterface = "52-54-00-12-34-CD"')
    assert planned("", A, text=by_mac, nics=(NIC, OTHER_NIC)).nic == OTHER_NIC


def test_a_used_disk_is_erased_only_when_asked():
    erase = 'use = "SER-A"\nerase = true'
    assert planned(erase, USED).disks == (USED,)
    for table, message in [("", "in use .ntfs"), ('use = "SER-A"', "in use"), ("erase = true", "only to disks that"),
                           ('use = "/dev/sda"\nerase = true', "write `SER-A`")]:
        with pytest.raises(Failure, match=message):
            planned(table, USED)

    # The ISO and the answers are still there at the next boot.
    done = replace(A, contents="Holdfast", has_holdfast=True)
    for table in erase, 'use = "SER-B"':
        with pytest.raises(Failure, match="already installed"):
            planned(table, done, B)
    assert planned(erase, done, cmdline=["holdfast.reinstall"]).disks == (done,)
    with pytest.raises(Failure, match="in use"):
        planned("", done, cmdline=["holdfast.reinstall"])


def device(path, kind="disk", *children, **columns):
    return {**dict.fromkeys(machine.COLUMNS.lower().split(",")), "path": str(path), "type": kind, "size": 16 * GIB,
            "children": list(children), **columns}


def test_a_disk_is_unused_only_without_signatures_and_data(tmp_path):
    file = tmp_path / "disk"
    with file.open("wb") as disk:
        disk.truncate(64 << 20)
        assert machine.describe(device(file)).contents == ""
        os.pwrite(disk.fileno(), b"x", 63 << 20)
    assert machine.describe(device(file)).contents == "unknown data"
    assert machine.describe(device(tmp_path / "absent")).contents.startswith("unreadable")

    def holding(**columns):
        return machine.describe(device("/dev/x", "disk", device("/dev/x1", "part", **columns)))
    assert (holding().contents, holding(fstype="LVM2_member").contents) == ("partitions", "LVM2_member")
    assert holding(partlabel="holdfast-root").has_holdfast and not holding(partlabel="holdfast-unfinished").has_holdfast
    assert all(holding(**it).unfit for it in ({"label": "HOLDFAST"}, {"label": "hf-answers"}, {"mountpoint": "/mnt"}))


def test_a_mirror_has_an_esp_on_each_disk(tmp_path):
    made = planned('use = ["SER-A", "SER-B"]', A, B)
    assert made.partitions(plan.ESP) == ["/dev/sda2", "/dev/nvme0n1p2"]
    tables = []
    for disk in made.disks:
        file = tmp_path / disk.ids[0]
        with file.open("wb") as opened:
            opened.truncate(disk.size_bytes)
        run("sfdisk", "--no-reread", "--no-tell-kernel", file, stdin=made.partition_table())
        tables.append(json.loads(run("sfdisk", "--json", file))["partitiontable"]["partitions"])
    for table in tables:
        assert [part["type"][:8] for part in table] == ["21686148", "C12A7328", "A19D880F", "A19D880F"]
        assert [part["size"] >> 21 for part in table[2:]] == [24, 75]

    array = device("/dev/md127", "raid1")
    devices = [device(path, "disk", device(f"{path}2", "part", partlabel=tables[0][1]["name"]),
                      device(f"{path}3", "part", *arrays))
               for path, arrays in [("/dev/sda", [array]), ("/dev/sdb", []), ("/dev/sdc", [array])]]
    assert bootloader.boot_disks(devices, "/dev/md127") == [("/dev/sda", "/dev/sda2"), ("/dev/sdc", "/dev/sdc2")]


def test_the_dialogue_gives_the_plan_of_a_file():
    screen, layouts = Scripted(
        ("Keyboard", "xx"), ("Not accepted", ""), ("Keyboard", "de"), ("Disk", "/dev/sda"), ("Mirror", "none"),
        ("Host name", Back), ("Disk", "/dev/sda"), ("Mirror", "/dev/nvme0n1"), ("Host name", "node1.example.com"),
        ("Time zone", "UTC"), ("Address", "192.0.2.11/24"), ("Gateway", "10.0.0.1"), ("Not accepted", ""),
        ("Gateway", "192.0.2.254"), ("DNS", "192.0.2.53"), ("VLAN", ""), ("Password", "pässword #1"),
        ("Repeat the password", "other"), ("Not accepted", ""), ("Password", "pässword #1"),
        ("Repeat the password", "pässword #1"), ("SSH key", KEY), ("Cluster", "create"), ("Cluster name", "other"),
        ("Summary", Back), ("Cluster", "create"), ("Cluster name", "prod"), ("Summary", "")), []
    made = Dialogue(screen, having(USED, B), layouts.append).run()
    file = planned('use = ["SER-A", "SER-B"]\nerase = true', USED, B, text=f'keyboard = "de"\n{ANSWERS}')
    assert replace(made, answers=replace(made.answers, use=("SER-A", "SER-B"), erase=True)) == file
    assert (screen.script, layouts) == ([], ["de"])
    assert re.search(r"(?s)ERASE +/dev/sda.*Disk +/dev/nvme0n1.*destroyed", screen.texts[-1])


def test_the_installed_system_has_its_own_identity_and_hides_its_secrets(tmp_path):
    made, cmdline = planned("", A), "boot=live --- console=ttyS0,115200 holdfast.answers=http://x $(id)".split()
    for root in "one", "two":
        install.write_files(tmp_path / root, made, target.files(made, "1111", "2222", cmdline))
    one = tmp_path / "one"
    assert (one / "etc/machine-id").read_text() != (tmp_path / "two/etc/machine-id").read_text()
    assert "UUID=2222 /var/lib/holdfast/pools ext4" in (one / "etc/fstab").read_text()
    assert 'GRUB_CMDLINE_LINUX="console=ttyS0,115200"' in (one / "etc/default/grub").read_text()
    assert (one / "root/.ssh/authorized_keys").read_text() == KEY + "\n" and not (one / "etc/ssh").exists()
    secret = [file for file in one.rglob("*") if file.is_file() and b"ssword #1" in file.read_bytes()]
    assert [stat.S_IMODE(file.stat().st_mode) for file in secret] == [0o600]


def test_the_agent_renders_the_installers_bridge():
    def rendered(text):
        document = target.network_document(planned("", A, text=text))
        files = json.loads(run(PROGRAMS / "node-agent", "render-network", stdin=document))
        assert tomllib.loads(files["/etc/holdfast/network.toml"])["interfaces"]["br0"]["mac"] == NIC.mac
        return lambda name: files[f"/etc/systemd/network/05-holdfast-{name}.network"]
    static = rendered(ANSWERS)
    assert "Bridge=br0" in static("eno1")
    assert all(it in static("br0") for it in ("Address=192.0.2.11/24", "Gateway=192.0.2.254", "DNS=192.0.2.53"))
    tagged = rendered(ANSWERS.replace('"192.0.2.11/24"\ngateway = "192.0.2.254"', '"dhcp"\nvlan = 20'))
    assert "DHCP=ipv4" in tagged("vlan20") and "DHCP" not in tagged("br0")


@pytest.fixture
def nodes():
    with tempfile.TemporaryDirectory(prefix="hf-") as folder:
        started = [Node(Path(folder), number) for number in (1, 2)]
        try:
            for node in started:
                node.start()
            yield started
        finally:
            for node in started:
                node.kill()


def test_the_first_boot_forms_a_cluster_and_shows_a_failed_join(nodes, monkeypatch):
    def boot(node, **wanted):
        for key, value in {**node.environment(), "PATH": str(PROGRAMS)}.items():
            monkeypatch.setenv(key, value)
        (node.folder / "pending").write_text(json.dumps(wanted))
        return first_boot.FirstBoot(node.folder / "pending")

    def finish(setup):
        text = wait("the setup ends", lambda: (result := setup.step("192.0.2.1"))[1] and result[0])
        assert not setup.pending.exists()
        return banner.issue(text)

    first, second = nodes
    setup = boot(first, create="prod", password=PASSWORD)
    assert setup.step("") == (banner.offline(), False)
    assert first.url in finish(setup)
    # As after a power cut just before the end.
    assert first.url in finish(boot(first, create="prod", password=PASSWORD))
    assert "br0" in first.ctl("network", "show", "lan").stdout
    (first.folder / "ca.pem").write_text(first.ctl("web", "ca").stdout)
    api = Api(first.url, first.folder / "ca.pem")
    login = api.post("/api/v1/session", json={"user": "admin", "password": PASSWORD})
    assert login.ok, login.text

    token = first.ctl("cluster", "token", "create").stdout.strip()
    data = base64.urlsafe_b64decode(token[4:] + "==")
    wrong = "hf1-" + base64.urlsafe_b64encode(data[:14] + data[14:46].swapcase() + data[46:]).decode().rstrip("=")
    setup = boot(second, join=wrong)
    text, done = setup.step("192.0.2.2")
    shown = banner.issue(text)
    assert not done and "cannot join the cluster" in shown and wrong not in shown
    assert 'echo "$token" |\n    ssh root@192.0.2.2 clusterctl cluster join -' in shown

    answers = planned("", A, text=ANSWERS.replace('create = "prod"', f'join = "{token}"'))
    assert second.url in finish(boot(second, **json.loads(target.private_files(answers)[target.PENDING])))
