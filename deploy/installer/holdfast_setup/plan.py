"""Decides what to install where. Every refusal happens here, before anything is written."""

from collections.abc import Container, Iterable
from dataclasses import dataclass

from .answers import Answers
from .machine import Disk, Machine, Nic
from .system import Failure

BRIDGE = "br0"
# The partitions of each disk, by number.
BIOS, ESP, SYSTEM, POOL = 1, 2, 3, 4
ESP_LABEL = "holdfast-esp"
ESP_MIB = 512
# The GPT at both ends, the partition for the BIOS, the ESP, and room for a replacement disk that is slightly smaller.
OVERHEAD_MIB = 2 + 1 + ESP_MIB + 128
DISK_MIN_GIB, POOL_MIN_GIB = 14, 4


@dataclass(frozen=True)
class Plan:
    answers: Answers
    disks: tuple[Disk, ...]
    system_mib: int
    pool_mib: int
    nic: Nic

    @property
    def is_mirror(self) -> bool:
        return len(self.disks) == 2

    def partition_table(self) -> str:
        """The script for sfdisk, the same for each disk."""
        kind = "raid" if self.is_mirror else "linux"
        return (f'label: gpt\nsize=1MiB, type=21686148-6449-6E6F-744E-656564454649, name="holdfast-bios"\n'
                f'size={ESP_MIB}MiB, type=uefi, name="{ESP_LABEL}"\n'
                f'size={self.system_mib}MiB, type={kind}, name="holdfast-unfinished"\n'
                f'size={self.pool_mib}MiB, type={kind}, name="holdfast-pools"\n')

    def partitions(self, number: int) -> list[str]:
        return [f"{disk.path}{'p' if disk.path[-1].isdigit() else ''}{number}" for disk in self.disks]

    def summary(self) -> str:
        answers = self.answers
        cluster = f"create {answers.create}" if answers.create else "join" if answers.join else "none yet"
        return "\n".join([
            *(f"{'ERASE' if disk.contents else 'Disk':9}{disk}" for disk in self.disks),
            f"Volumes  system {self.system_mib >> 10} GiB, pools {self.pool_mib >> 10} GiB"
            + (", mirrored" if self.is_mirror else ""),
            f"Host     {answers.hostname}",
            f"Network  {answers.address} on {self.nic.name}" + (f", VLAN {answers.vlan}" if answers.vlan else ""),
            f"Cluster  {cluster}",
            *(f"Warning  {warning}" for warning in answers.warnings())])


def listing(title: str, things: Iterable[object]) -> str:
    return f"\n\n{title}:" + ("".join(f"\n  {thing}" for thing in things) or " none")


def named_disk(name: str, disks: tuple[Disk, ...]) -> Disk:
    found = [disk for disk in disks if name in (disk.path, *disk.links) or name.lower() in map(str.lower, disk.ids)]
    if len(found) != 1:
        cause = f"{len(found)} disks match" if found else "no disk matches"
        raise Failure(f"{cause} `{name}`: give a serial number, a WWN or a path in /dev/disk/by-id"
                      + listing("Disks", disks), "disks.use")
    if found[0].unfit:
        raise Failure(f"{found[0].path} {found[0].unfit}: choose another disk" + listing("Disks", disks), "disks.use")
    return found[0]


def choose_disks(names: tuple[str, ...], disks: tuple[Disk, ...]) -> tuple[Disk, ...]:
    chosen = tuple(named_disk(name, disks) for name in names) or tuple(disk for disk in disks if not disk.unfit)
    if not chosen:
        raise Failure("there is no disk to install on: check the disk controller's mode" + listing("Disks", disks))
    if not names and len(chosen) > 1:
        raise Failure("this machine has several disks: under [disks], name one in `use`, or two for a mirror"
                      + listing("Disks", disks), "disks")
    if len(chosen) > 2 or len(set(chosen)) < len(chosen):
        raise Failure("choose one disk, or two different disks for a mirror", "disks.use")
    # Two paths to one disk have the same IDs.
    if chosen[1:] and chosen[0].ids and chosen[0].ids == chosen[1].ids:
        raise Failure(f"both disks have the ID {chosen[0].ids[0]}, so they may be one: choose another", "disks.use")
    for disk in chosen:
        if disk.size_bytes < DISK_MIN_GIB << 30:
            raise Failure(f"{disk.path} is too small: choose a disk of at least {DISK_MIN_GIB} GiB", "disks.use")
    return chosen


def check_erasure(answers: Answers, chosen: tuple[Disk, ...]) -> None:
    for disk in (disk for disk in chosen if disk.contents):
        name = (*disk.ids, disk.path)[0]
        if not answers.erase:
            raise Failure(f'{disk.path} is in use ({disk.contents}). To destroy its data, set use = ["{name}"] and '
                          "erase = true under [disks]", "disks.use" if answers.use else "disks")
        if disk.ids and disk.path in answers.use:
            raise Failure(f"{disk.path} can be another disk at each boot: to erase it, write `{name}`", "disks.use")


def choose_nic(name: str, nics: tuple[Nic, ...]) -> Nic:
    found = [nic for nic in nics if name in ("", nic.name) or name.lower().replace("-", ":") == nic.mac]
    if len(found) == 1:
        return found[0]
    if not nics:
        raise Failure("this machine has no wired NIC that Debian has a driver for: add one")
    cause = f"no single NIC matches `{name}`" if name else "this machine has several NICs"
    raise Failure(f"{cause}: under [network], set `interface` to a name or a MAC address" + listing("NICs", nics),
                  "network.interface" if name else "network")


def check_timezone(name: str, timezones: Container[str]) -> None:
    if name not in timezones:
        raise Failure(f"there is no time zone `{name}`: give one such as Europe/Berlin", "timezone")


def check_keyboard(name: str, machine: Machine) -> None:
    if name not in machine.keyboards:
        raise Failure(f"there is no keyboard layout `{name}`: give one such as us, gb or de", "keyboard")


def make(answers: Answers, machine: Machine, confirmed: bool = False, reinstall: bool = False) -> Plan:
    """`confirmed`: a person will confirm the plan's summary. `reinstall`: a person has chosen that at this boot."""
    installed = [disk for disk in machine.disks if disk.has_holdfast]
    if installed and not (confirmed or reinstall):
        raise Failure("Holdfast is already installed. Remove the installation medium and reboot, or choose "
                      '"Install again" in its boot menu' + listing("Installed on", installed))
    chosen = choose_disks(answers.use, machine.disks)
    if not confirmed:
        check_erasure(answers, chosen)
    free_mib = (min(disk.size_bytes for disk in chosen) >> 20) - OVERHEAD_MIB
    system_mib = (answers.system_gib or min(max(free_mib // 4 >> 10, 8), 64)) << 10
    if free_mib - system_mib < POOL_MIN_GIB << 10:
        raise Failure(f"the pools need {POOL_MIN_GIB} GiB: set `system_gib` to at most "
                      f"{(free_mib >> 10) - POOL_MIN_GIB}", "disks.system_gib")
    check_timezone(answers.timezone, machine.timezones)
    check_keyboard(answers.keyboard, machine)
    return Plan(answers, chosen, system_mib, free_mib - system_mib, choose_nic(answers.interface, machine.nics))
