"""One machine with two disks."""

import json

import pytest
from emulated import BOOT, INSTALL, Machine
from lan import run
from three_nodes import ISO, REBOOTS

MIRROR = '[disks]\nuse = ["left", "right"]\nerase = true\n[cluster]\ncreate = "mirror"'


@pytest.fixture(scope="module")
def node(lan):
    return Machine(lan, 1)


@pytest.fixture(scope="module")
def mirror(node):
    """The installed disks. One had data, and the ISO and the answers were still there at the next boot."""
    node.cut_power()
    disks = [node.disk("left"), node.disk("right")]
    run("qemu-io", "-c", "write -P 7 0 1M", disks[1])
    node.power_on(disks, [ISO, node.answers(MIRROR)])
    node.expect(REBOOTS, BOOT + INSTALL)
    node.wait_for_console("in the cluster mirror", "banner")
    assert node.serial.read_bytes().count(b"[Installing] Partitioning") == 1
    assert node.ssh("cat /proc/mdstat").count("[UU]") == 2
    node.ssh("echo kept >/var/lib/holdfast/pools/marker")
    node.shut_down()
    return disks


def test_bad_answers_name_their_line_and_touch_no_disk(node):
    disks = [node.disk("blank1"), node.disk("blank2")]
    node.power_on(disks, [ISO, node.answers('[disks]\nuse = ["blank1", "blank3"]')])
    node.expect(r"\[Not installed\] answers.toml, line 6: no disk matches", BOOT)
    node.screen.wait_for("line 6", "bad-answers")
    node.cut_power()
    for disk in disks:
        assert not any(extent["data"] for extent in json.loads(run("qemu-img", "map", "--output=json", disk)))


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
@pytest.mark.parametrize("remaining", [0, 1])
def test_a_mirror_boots_with_either_disk_gone(node, mirror, remaining, firmware):
    node.cut_power()
    node.variables.unlink(missing_ok=True)
    node.power_on([node.disk("alone", mirror[remaining])], uefi=firmware == "uefi")
    node.until("clusterctl cluster status", "mirror")
    assert node.ssh("cat /var/lib/holdfast/pools/marker") == "kept\n"
    assert node.ssh("cat /proc/mdstat").count(["[U_]", "[_U]"][remaining]) == 2
    node.until("clusterctl ha status", r"RAID array md\d+ of node \S+ is degraded")
    assert node.has_secure_boot() == (firmware == "uefi")
