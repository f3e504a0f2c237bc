"""What the holdfast package brings with it, and its checks before a rollback or a downgrade."""

import os
import re

import pytest
from cluster import PROGRAMS
from debs import DEPLOY, Machine, build, call, ok, refused, write

PACKAGING = DEPLOY / "packaging"
ROLLBACK = "usr/libexec/holdfast/rollback"
CONFIG = "etc/holdfast/node-agent.toml"
UNIT = "etc/systemd/system/holdfast-node-agent.service"
BACKUP = "var/backups/holdfast/manual"
NEEDED = {"drbd-utils", "dmsetup", "thin-provisioning-tools", "wireguard-tools", "linux-image-amd64", "seabios", "ovmf",
          "swtpm", "restic", "tzdata", "nftables", "smartmontools"}
# This build stands in for the earlier release, so these keys are of a later one.
LATER = """\
# comment = "is no setting"
node_name = "node1" # nor = "this"
"quoted" = 1
log.dotted = [
    "a",
    "b",
]
limits = { client_watches = 10, inline = 1 }
uid_base = "now a string"
[table]
key = 1
[timing]
lease_ms = 10000
'added' = 2
[tree.nested]
key = 1
"""


@pytest.mark.parametrize("release", ["12", "13"])
def test_one_install_brings_the_default_setup_and_no_mail_server(release, tmp_path):
    env = {**os.environ, "APT_CONFIG": ok(call(DEPLOY / "debian/lists", release)).splitlines()[-1]}
    control = (PACKAGING / "holdfast.control").read_text().replace("@LIBRARIES@", "libc6").replace("@VERSION@", "1")
    package = build(tmp_path, "holdfast", "1", control=control)
    plan = ok(call("apt-get", "--simulate", "--install-recommends", "install", package, env=env))
    installed = set(re.findall(r"^Inst (\S+)", plan, re.MULTILINE))
    assert NEEDED <= installed
    # drbd-utils recommends a mail client, which needs a sendmail command. esmtp's has no daemon. apt follows
    # the order of Recommends, so esmtp-run must come first.
    providers = ok(call("apt-cache", "showpkg", "mail-transport-agent", env=env)).partition("Reverse Provides:")[2]
    assert installed & set(providers.split()) == {"esmtp-run"}
    # wireguard-tools recommends any kernel, and apt's own choice is the real-time one.
    assert not [name for name in installed if "-rt-" in name]


def agent(release):
    return f'#!/bin/sh\n[ "$1" != --version ] || exec echo node-agent {release}\nexec {PROGRAMS}/node-agent "$@"\n'


def set_level(node, level):
    write(node.root / "bin/clusterctl", f"#!/bin/sh\necho '{{\"level\": {level}}}'\n")


@pytest.fixture
def node(tmp_path):
    node = Machine(tmp_path / "node")
    hook = (PACKAGING / "apt.conf").read_text().replace("/usr/", f"{node.root}/usr/")
    files = {"usr/bin/node-agent": "packaged", ROLLBACK: (PACKAGING / "rollback").read_text(),
             "etc/apt/apt.conf.d/50holdfast": hook, "usr/share/holdfast/apt.conf": hook}
    ok(node.apt("install", build(tmp_path, "holdfast", "0.3.0", files)))
    write(node.root / BACKUP / UNIT, "manual")
    (node.root / UNIT).parent.mkdir(parents=True)
    set_level(node, 0)
    return node


def test_a_rollback_names_every_setting_that_the_saved_agent_refuses(node):
    write(node.root / BACKUP / "usr/bin/node-agent", agent("0.2.0"))
    write(node.root / CONFIG, LATER)
    said = refused(node.run(node.root / ROLLBACK, "--force"), "release 0.2.0 would not start", "Delete or correct")
    assert re.findall(r"^  (.*)", said, re.MULTILINE) == [
        "line 3: unknown field `quoted`", "line 4: unknown field `dotted`", "line 8: unknown field `inline`",
        'line 9: invalid type: string "now a string", expected u32', "line 10: unknown field `table`",
        "line 14: unknown field `added`", "line 15: unknown field `nested`"]
    for text, cause in ("[timing\n", "line 1: "), ("timing.hang_limit_ms = 1\n", "timing.hang_limit_ms = 1"):
        write(node.root / CONFIG, text)
        refused(node.run(node.root / ROLLBACK), cause)
    assert node.read("usr/bin/node-agent") == "packaged" and not (node.root / UNIT).exists()

    valid = f'data_dir = "{node.root}/data"\nrun_dir = "{node.root}/run"\n# later = 1\n'
    write(node.root / CONFIG, valid)
    assert "cannot check" not in ok(node.run(node.root / ROLLBACK))
    assert (node.read("usr/bin/node-agent"), node.read(CONFIG)) == (agent("0.2.0"), valid)
    assert not (node.root / "data").exists() and not (node.root / "run").exists()


def test_a_saved_agent_that_cannot_run_is_held_to_the_keys_of_the_first_release(node):
    write(node.root / BACKUP / "usr/bin/node-agent", "#!/bin/sh\nexit 126\n")
    later = ['web_listen = "off"', ' "web".url = ""', "timing = { guest_shutdown_ms = 1 }", "[ web ]"]
    write(node.root / CONFIG, "\n".join(['node_name = "web.a"', "#= [web]", "# guest_shutdown_ms = 1", *later]))
    said = refused(node.run(node.root / ROLLBACK), "release 0.1.0 would not start")
    assert re.findall(r"line (\d+)", said) == ["4", "5", "6", "7"]


def test_apt_refuses_a_downgrade_that_the_earlier_agent_would_not_survive(node, tmp_path):
    earlier = build(tmp_path, "holdfast", "0.2.0", {"usr/bin/node-agent": agent("0.2.0")})
    downgrade = ["install", "--allow-downgrades", earlier]
    write(node.root / CONFIG, "later = 1\n")
    refused(node.apt(*downgrade), "line 1: unknown field `later`")
    ok(node.apt("install", build(tmp_path, "other", "1")))
    write(node.root / CONFIG, "")
    set_level(node, 2)
    refused(node.apt(*downgrade), "level 2, which release 0.2.0 does not support")
    assert node.read("usr/bin/node-agent") == "packaged"

    set_level(node, 1)
    ok(node.apt(*downgrade))
    assert node.read("usr/bin/node-agent") == agent("0.2.0")
    assert not list(node.root.glob("var/lib/holdfast*"))


def test_an_unconfirmed_network_change_blocks_a_rollback_and_a_downgrade(node, tmp_path):
    trial = node.root / "run/holdfast-network"
    write(trial / "started", "")
    earlier = build(tmp_path, "holdfast", "0.2.0", {"usr/bin/node-agent": agent("0.2.0")})
    write(node.root / BACKUP / "usr/bin/node-agent", agent("0.2.0"))
    refused(node.run(node.root / ROLLBACK, "--force"), "HA would stay disarmed", "node network confirm")
    refused(node.apt("install", "--allow-downgrades", earlier), "HA would stay disarmed")
    ok(node.apt("install", build(tmp_path, "other", "1")))
    assert node.read("usr/bin/node-agent") == "packaged"

    write(trial / "result", "confirmed\n")
    ok(node.run(node.root / ROLLBACK))


def test_a_hook_that_was_read_before_the_removal_blocks_nothing(node, tmp_path):
    write(tmp_path / "hook", node.read("usr/share/holdfast/apt.conf"))
    ok(node.apt("remove", "holdfast"))
    ok(node.apt("--config-file", tmp_path / "hook", "install", build(tmp_path, "other", "1")))
