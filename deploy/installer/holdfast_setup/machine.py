"""Reads a machine's disks and NICs. It changes nothing."""

import json
import os
import zoneinfo
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .system import run

# The file system labels of the ISO and of the volume with answers.toml.
MEDIUM_LABEL, ANSWERS_LABEL = "HOLDFAST", "HF-ANSWERS"
# The name and the label of the system's partition, from the end of the installation on.
INSTALLED_LABEL = "holdfast-root"
COLUMNS = "PATH,TYPE,SIZE,RO,TRAN,MODEL,SERIAL,WWN,PTTYPE,FSTYPE,LABEL,PARTLABEL,MOUNTPOINT"
# As for `clusterctl storage create --disk`.
BLANK_BYTES = 4 << 20

Device = dict[str, Any]


@dataclass(frozen=True)
class Disk:
    path: str
    size_bytes: int
    model: str = ""
    # The serial number and the WWN, as far as it has them.
    ids: tuple[str, ...] = ()
    # Its names in /dev/disk/by-id.
    links: tuple[str, ...] = ()
    # Empty for an unused disk.
    contents: str = ""
    # Why it cannot be installed on.
    unfit: str = ""
    has_holdfast: bool = False

    def __str__(self) -> str:
        parts = self.path, f"{self.size_bytes / 2**30:.0f} GiB", *self.ids[:1], self.model
        return ", ".join(filter(None, [*parts, self.unfit or self.contents or "empty"]))


@dataclass(frozen=True)
class Nic:
    name: str
    mac: str
    has_link: bool = False

    def __str__(self) -> str:
        return f"{self.name}, {self.mac}, {'link' if self.has_link else 'no link'}"


@dataclass(frozen=True)
class Machine:
    disks: tuple[Disk, ...]
    nics: tuple[Nic, ...]
    timezones: frozenset[str]
    keyboards: frozenset[str]


def block_devices(*arguments: str) -> list[Device]:
    listed: list[Device] = json.loads(
        run("lsblk", "--json", "--tree", "--bytes", "--output", COLUMNS, *arguments))["blockdevices"]
    return listed


def walk(device: Device) -> Iterator[Device]:
    """A device and all that are built on it, the topmost first."""
    for child in device.get("children", []):
        yield from walk(child)
    yield device


def unrecognized_contents(path: str) -> str:
    try:
        with open(path, "rb") as disk:
            ends = disk.read(BLANK_BYTES)
            disk.seek(max(0, disk.seek(0, os.SEEK_END) - BLANK_BYTES))
            ends += disk.read()
    except OSError as error:
        return f"unreadable data ({error.strerror})"
    return "unknown data" if ends.count(0) < len(ends) else ""


def describe(device: Device, links: tuple[str, ...] = ()) -> Disk:
    """From a disk in the output of lsblk."""
    tree = list(walk(device))
    labels = {part["label"] for part in tree}
    reasons = {
        "holds the installer": MEDIUM_LABEL in labels,
        "holds the answers": ANSWERS_LABEL in {label.upper() for label in labels if label},
        "is mounted": any(part["mountpoint"] for part in tree),
        "is read-only": device["ro"],
        "is a SAN LUN": device["tran"] in ("iscsi", "fc", "fcoe") or any(part["type"] == "mpath" for part in tree),
    }
    has_holdfast = any(part["partlabel"] == INSTALLED_LABEL for part in tree)
    signatures = ", ".join(sorted({part["fstype"] for part in tree if part["fstype"]}))
    contents = "Holdfast" if has_holdfast else signatures or ("partitions" if device["pttype"] or tree[1:] else "")
    return Disk(
        path=device["path"], size_bytes=device["size"], model=(device["model"] or "").strip(),
        ids=tuple(filter(None, ((device[key] or "").strip() for key in ("serial", "wwn")))), links=links,
        contents=contents or unrecognized_contents(device["path"]),
        unfit=next((reason for reason, holds in reasons.items() if holds), ""), has_holdfast=has_holdfast)


def disks() -> tuple[Disk, ...]:
    links = sorted(Path("/dev/disk/by-id").glob("*"))
    # The major numbers of RAM disks and floppy drives, whose type is also `disk`.
    return tuple(describe(device, tuple(str(link) for link in links if str(link.resolve()) == device["path"]))
                 for device in block_devices("--exclude", "1,2") if device["type"] == "disk" and device["size"])


def nics() -> tuple[Nic, ...]:
    def is_wired(link: dict[str, Any]) -> bool:
        sysfs = Path("/sys/class/net", link["ifname"])
        return link["link_type"] == "ether" and (sysfs / "device").exists() and not (sysfs / "wireless").exists()
    return tuple(Nic(link["ifname"], link["address"], "LOWER_UP" in link["flags"])
                 for link in json.loads(run("ip", "-json", "link")) if is_wired(link))


def scan() -> Machine:
    rules = Path("/usr/share/X11/xkb/rules/base.lst").read_text(encoding="utf-8")
    layouts = rules.partition("! layout\n")[2].partition("\n\n")[0].splitlines()
    return Machine(disks(), nics(), frozenset(zoneinfo.available_timezones()),
                   frozenset(line.split()[0] for line in layouts))
