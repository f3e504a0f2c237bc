"""The contents of the installed system's configuration files."""

import json
import re

from .plan import BRIDGE, Plan

# Replicated pools are below it by default.
POOLS = "/var/lib/holdfast/pools"
# The agent needs that mount, and systemd does not try again after a timeout.
WAITS = "x-systemd.device-timeout=5min,x-systemd.mount-timeout=30min"
# What the first boot has to do, with its secrets.
PENDING = "/var/lib/holdfast-setup/first-boot.json"


def network_document(plan: Plan) -> str:
    """For `node-agent render-network`. The answers have no character that JSON and TOML would escape differently."""
    answers = plan.answers
    bridge: dict[str, object] = {"kind": "bridge", "ports": [plan.nic.name], "vlans": ["2-4094"], "mac": plan.nic.mac}
    tables, addressed = {BRIDGE: bridge}, bridge
    if answers.vlan:
        addressed = tables[f"vlan{answers.vlan}"] = {"kind": "vlan", "parent": BRIDGE, "id": answers.vlan}
    if answers.address == "dhcp":
        addressed["dhcp"] = True
    else:
        addressed["addresses"] = [answers.address]
        addressed["gateway6" if ":" in answers.gateway else "gateway"] = answers.gateway
    domain = answers.hostname.partition(".")[2]
    addressed.update(dns=answers.dns, domains=[domain] if domain else [])
    return "".join(f"[interfaces.{name}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in table.items())
                   for name, table in tables.items())


def kernel_options(cmdline: list[str]) -> list[str]:
    """As with Debian's installer, the words after `---` are also for the installed system."""
    words = cmdline[cmdline.index("---") + 1:] if "---" in cmdline else []
    return [word for word in words if re.fullmatch(r"(?!holdfast\.)[\w.,:=/@+-]+", word)]


def files(plan: Plan, system_uuid: str, pool_uuid: str, cmdline: list[str]) -> dict[str, str]:
    answers = plan.answers
    name = answers.hostname.partition(".")[0]
    made = {
        "/etc/hostname": f"{name}\n",
        "/etc/hosts": "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"
                      f"127.0.1.1 {' '.join(dict.fromkeys([answers.hostname, name]))}\n",
        # No ESP: a missing disk must not stop the boot. Without the pools, the node still starts its SSH server.
        "/etc/fstab": f"UUID={system_uuid} / ext4 errors=remount-ro 0 1\n"
                      f"UUID={pool_uuid} {POOLS} ext4 noatime,nofail,{WAITS} 0 2\n",
        "/etc/systemd/system/holdfast-node-agent.service.d/pools.conf":
            f"# Otherwise the pools could fill the system's volume.\n[Unit]\nRequiresMountsFor={POOLS}\n",
        "/etc/default/grub": 'GRUB_DISTRIBUTOR=Holdfast\nGRUB_TIMEOUT=2\nGRUB_TERMINAL=console\n'
                             'GRUB_CMDLINE_LINUX_DEFAULT="quiet"\n'
                             f'GRUB_CMDLINE_LINUX="{" ".join(kernel_options(cmdline))}"\n',
        "/etc/default/keyboard": keyboard_file(answers.keyboard),
    }
    if answers.ntp:
        made["/etc/systemd/timesyncd.conf.d/holdfast.conf"] = f"[Time]\nNTP={' '.join(answers.ntp)}\n"
    if not answers.ssh_keys:
        made["/etc/ssh/sshd_config.d/holdfast.conf"] = "# No SSH key was given at installation.\nPermitRootLogin yes\n"
    return made


def keyboard_file(layout: str) -> str:
    return f'XKBMODEL="pc105"\nXKBLAYOUT="{layout}"\nXKBVARIANT=""\nXKBOPTIONS=""\nBACKSPACE="guess"\n'


def private_files(plan: Plan) -> dict[str, str]:
    answers = plan.answers
    pending = {"create": answers.create, "join": answers.join, "password": answers.password if answers.create else ""}
    return {PENDING: json.dumps(pending), "/root/.ssh/authorized_keys": "".join(f"{key}\n" for key in answers.ssh_keys)}
