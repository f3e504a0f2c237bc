"""Installs a cluster on three empty machines, and keeps its disks for the tests that need one."""

import re
import shutil

from emulated import BOOT, INSTALL, PASSWORD, PUBLIC_KEY, Machine
from lan import BUILT, SERVER

ISO, KEPT = BUILT / "holdfast.iso", BUILT / "cluster"
REBOOTS = "The installer ends with: reboot"
# Three emulated machines on a small host stall for seconds.
TIMING = ("\n[timing]\nlease_ms = 30000\nraft_heartbeat_ms = 750\nelection_min_ms = 1500\nelection_max_ms = 3000\n"
          "quorum_wait_ms = 10500\n")


def go_through_dialogue(node):
    node.reply("Keyboard", "layout", "\n", BOOT)
    node.reply("Disk", "volume", "\n")
    node.reply("Host name", "this node", f"{node.name}\n")
    node.reply("Time zone", "Berlin", "\n")
    node.reply("Address", "prefix", f"\b\b\b\b{node.address}/24\n")
    node.reply("Gateway", "the gateway", f"{SERVER}\n")
    node.reply("DNS", "of the DNS", "\n")
    node.reply("VLAN", "untagged", "\n")
    node.reply("Password", "admin", f"{PASSWORD}\n")
    node.reply("Repeat the password", "again", f"{PASSWORD}\n")
    node.reply("SSH key", "Public", f"{PUBLIC_KEY}\n")
    node.reply("Cluster", "first boot", "\n")
    node.reply("Cluster name", "changed", "\n")
    # The cursor is on Back.
    node.reply("Summary", "Volumes", "\t\n")
    node.reply("Finished", "reboot", "\n", INSTALL)


def wait_online(node):
    node.until("""clusterctl node list -o json | grep -c '"online"'""", "^3$")


def install(lan):
    """node1 by the dialogue, the others from answers, node3 with Secure Boot and DHCP. The CDs stay in the drives."""
    nodes = first, *others = [Machine(lan, number) for number in (1, 2, 3)]
    first.power_on([first.disk(first.name)], [ISO])
    go_through_dialogue(first)
    first.wait_for_console(re.escape(first.url), "banner")
    for node in others:
        token = first.ctl("cluster", "token", "create", "--ttl", "3h").strip()
        answers = node.answers(f'[cluster]\njoin = "{token}"', dhcp=node.number == 3)
        node.power_on([node.disk(node.name)], [ISO, answers], uefi=node.number == 3)
    for node in others:
        node.expect(REBOOTS, BOOT + INSTALL)
    for node in others:
        # With Secure Boot, the boot alone can take ten minutes, and the join follows it.
        node.wait_for_console(re.escape(node.url), "banner", 2 * BOOT)
    wait_online(first)
    return nodes


def keep(lan, nodes):
    # A cluster accepts another lease time only while HA is disarmed.
    nodes[0].until("clusterctl ha disarm", "")
    for node in nodes:
        node.ssh("cat >>/etc/holdfast/node-agent.toml", stdin=TIMING.encode())
    for node in nodes:
        node.shut_down()
    shutil.rmtree(KEPT, ignore_errors=True)
    (new := lan.disks / "kept").mkdir()
    for node in nodes:
        (lan.disks / f"{node.name}.qcow2").rename(new / f"{node.name}.qcow2")
    new.rename(KEPT)


def start(lan):
    """Boots copies of the kept disks. All start by BIOS, because SMM slows an emulated node."""
    if KEPT.exists():
        nodes = [Machine(lan, number) for number in (1, 2, 3)]
    else:
        keep(lan, nodes := install(lan))
    for node in nodes:
        node.power_on([node.disk(node.name, KEPT / f"{node.name}.qcow2")], runs_guests=True)
    wait_online(nodes[0])
    nodes[0].until("clusterctl ha arm", "")
    return nodes
