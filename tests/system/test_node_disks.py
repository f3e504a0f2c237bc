"""`node disk list` and `storage create --disk`.

lsblk, smartctl and lvm are stand-ins, and the only block devices are loop devices on temporary files. The outputs are
written from the programs' formats, not recorded. The lab test `smoke` runs the real lsblk and lvm.
"""

import json
import os
import subprocess
import tempfile
from contextlib import ExitStack

import pytest
from cluster import Cluster, run, wait
from monitoring import Scrape, granted
from playwright.sync_api import expect
from screens import fill, look, press, row, shows_command
from test_notifications import configure, webhook  # noqa: F401

PROGRAMS = {
    "lsblk": "cat lsblk.json",
    # The exit status has a bit for a failing disk.
    "smartctl": """case "$*" in
        *--nocheck=standby*/system) cat failing.json; exit 8 ;;
        *--nocheck=standby*) cat good.json ;;
    esac""",
    # It has one physical volume, and fails at the command in the file `fail`.
    "lvm": """echo "$1" >>lvm.log
    case $1 in
        "$(cat fail)") echo interrupted >&2; exit 5 ;;
        pvs) [ -s pv ] || exit 5; echo "  $(cat pv)|$(cat vg)" ;;
        vgs) cat vg ;;
        lvs) echo '  data|1073741824|||twi-a-tz--|0.00|1.00' ;;
        pvcreate) echo "$4" >pv ;;
        vgcreate) echo "$2" >vg ;;
        vgrename) echo "$3" >vg ;;
    esac""",
}
FAULT = "disk sda (SYS-n2) of node n2 is failing: its reliability is degraded; replace it"


def smart(warning, used):
    log = {"critical_warning": warning, "percentage_used": used}
    return json.dumps({"smart_status": {"passed": not warning}, "nvme_smart_health_information_log": log})


def equip(node, stack):
    """Gives a node a system disk, a blank disk, a LUN that all nodes see, and a disk with data of no known type."""
    def loop(name, end):
        (node.folder / name).write_bytes(bytes(16 << 20)[len(end):] + end)
        device = subprocess.check_output(["losetup", "--find", "--show", node.folder / name], text=True).strip()
        stack.callback(run, "losetup", "--detach", device)
        return device

    def disk(name, serial, path, **more):
        return {"name": name, "path": str(path), "type": "disk", "size": 2 << 40, "serial": serial, **more}
    disks = [
        disk("sda", f"SYS-{node.name}", node.folder / "system", children=[{"type": "part", "mountpoints": ["/"]}]),
        disk("sdb", f"NEW-{node.name}", loop("blank", b"")),
        disk("sdc", "LUN", node.folder / "lun", tran="sas"),
        disk("sdd", f"OLD-{node.name}", loop("old", b"precious")),
    ]
    tools = node.folder / "tools"
    tools.mkdir()
    files = {"lsblk.json": json.dumps({"blockdevices": disks}), "good.json": smart(0, 3), "fail": "", "vg": "",
             "failing.json": smart(4, 97) if node.name == "n2" else smart(0, 3), "lvm.log": ""}
    for name, text in files.items():
        (tools / name).write_text(text)
    for name, script in PROGRAMS.items():
        (tools / name).write_text(f"#!/bin/sh\ncd {tools}\n{script}\n")
        (tools / name).chmod(0o755)
    node.wrapper = ["env", f"PATH={tools}:{os.environ['PATH']}"]


@pytest.fixture(scope="module")
def cluster():
    with ExitStack() as stack:
        cluster = Cluster(stack.enter_context(tempfile.TemporaryDirectory(prefix="hf-")), 2, "scan_disks = true")
        for node in cluster.nodes:
            equip(node, stack)
        yield stack.enter_context(cluster)


def writes(node):
    commands = (node.folder / "tools/lvm.log").read_text().split()
    return [command for command in commands if command not in ("pvs", "vgs", "lvs")]


def test_disks_are_monitored_and_only_empty_ones_become_a_pool(cluster):
    def listed():
        disks = cluster.json("node", "disk", "list")["disks"]
        return all(disk["smart"] for disk in disks) and {(disk["node"], disk["name"]): disk for disk in disks}
    disks = wait("SMART is read", listed)
    assert len(disks) == 8 and [it for it in disks if disks[it]["smart"]["health"] != "ok"] == [("n2", "sda")]
    assert "sdc of node n2" in disks["n1", "sdc"]["obstacle"]
    table = cluster.ctl("node", "disk", "list", "n2").stdout
    assert all(word in table for word in ["system", "failing", "97 %", "unused"]) and "SYS-n1" not in table
    wait("the fault is reported", lambda: FAULT in str(cluster.admin.get("/api/v1/ha").json()["degraded"]))
    wait("it is measured", lambda: Scrape(cluster.admin).value("disk_wear_ratio", node="n2", id="SYS-n2") == 0.97)
    wait("so is the health", lambda: Scrape(cluster.admin).value("disk_health", id="SYS-n2", health="failing") == 1)

    cluster.user("olga", "operator")
    operator = cluster.api(cluster.token("olga"))
    assert [disk["node"] for disk in operator.get("/api/v1/nodes/n2/disks").json()["disks"]] == ["n2"] * 4
    assert granted(cluster, "ann", 'tag = "a"').get("/api/v1/node-disks").status_code == 403
    request = {"pool": {"name": "fast", "kind": "lvm-thin"}, "disks": ["NEW-n1", "NEW-n2"]}
    assert operator.post("/api/v1/node-disks/create-pool", json=request).status_code == 403

    def refusal(ids, name="fast", kind="lvm-thin"):
        ran = cluster.ctl("storage", "create", name, "--kind", kind, "--disk", ids, check=False)
        assert ran.returncode != 0, ran.stdout
        return ran.stderr
    n1, n2 = cluster.nodes
    assert "in use (partitions)" in refusal("NEW-n1,SYS-n2")
    assert "data of an unknown type" in refusal("NEW-n1,OLD-n2")
    assert "may be a shared LUN" in refusal("LUN")
    assert "no node has a disk" in refusal("/dev/sdb")
    assert "has a disk already" in refusal("NEW-n1,OLD-n1")
    assert "no disk of node n2" in refusal("NEW-n1", kind="replicated")
    assert "already exists" in refusal("NEW-n1,NEW-n2", name="shared")
    assert writes(n1) == writes(n2) == []

    for step in ["vgcreate", "lvchange"]:
        (n2.folder / "tools/fail").write_text(step)
        assert "interrupted" in refusal("NEW-n1,NEW-n2")
    (n2.folder / "tools/fail").write_text("")
    assert "volume group `fast`" in refusal("NEW-n1,NEW-n2", name="other")
    assert writes(n1) == ["pvcreate", "vgcreate", "lvcreate", "lvchange", "vgchange", "vgrename"]
    answer = cluster.admin.post("/api/v1/node-disks/create-pool", json=request)
    assert answer.ok and (answer.json()["vg"], answer.json()["thin_pool"]) == ("fast", "data"), answer.text
    assert writes(n1).count("pvcreate") == writes(n1).count("vgrename") == 1
    assert writes(n2)[:10] == [
        "pvcreate", "vgcreate", "vgcreate", "lvcreate", "lvchange",
        "lvremove", "lvcreate", "lvchange", "vgchange", "vgrename"]
    assert "fast" in [pool["name"] for pool in cluster.json("storage", "list")["pools"]]


@pytest.mark.full
def test_a_failing_disk_is_notified(cluster, webhook):  # noqa: F811
    configure(cluster, "webhooks.chat", url=webhook.url, events=["degraded"])
    wait("the message arrives", lambda: FAULT in str(webhook.messages("degraded")))


@pytest.mark.full
def test_the_ui_shows_disks_and_offers_the_empty_ones(ui):
    page = ui.log_in(path="/nodes/n2/disks")
    expect(row(page, "SYS-n2")).to_contain_text("Failing")
    look(ui, "node-disks")
    page.goto("/storage")
    dialog = press(page, "Create pool")
    fill(dialog, {"Name": "mirror"})
    for node in ["n1", "n2"]:
        dialog.get_by_text(f"NEW-{node} ({node},").click()
    expect(dialog.get_by_text("SYS-n1")).to_have_count(0)
    shows_command(ui, dialog, "clusterctl storage create mirror --kind replicated --disk NEW-n1,NEW-n2")
