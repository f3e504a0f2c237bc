"""Installs GRUB for the BIOS and for UEFI on each disk of the root file system. dpkg runs this after GRUB's updates."""

from collections.abc import Callable
from pathlib import Path

from . import machine
from .plan import ESP, ESP_LABEL
from .system import Failure, log, mounted, run

# The signed GRUB looks for its configuration in this directory of the ESP.
VENDOR = "debian"


def boot_disks(devices: list[machine.Device], root: str) -> list[tuple[str, str]]:
    """Each disk below the device `root`, with its ESP."""
    return [(disk["path"], part["path"]) for disk in devices if any(it["path"] == root for it in machine.walk(disk))
            for part in disk.get("children", []) if part["partlabel"] == ESP_LABEL]


def for_bios(disk: str, _esp: str) -> None:
    run("grub-install", "--target=i386-pc", disk)


def for_uefi(_disk: str, esp: str) -> None:
    with mounted(esp, Path("/run/holdfast-esp"), "-t", "vfat") as directory:
        # With the removable path, a disk also boots in a machine that has no entry for it.
        run("grub-install", "--target=x86_64-efi", f"--efi-directory={directory}", f"--bootloader-id={VENDOR}",
            "--uefi-secure-boot", "--force-extra-removable", "--no-nvram")


def register_entry(disk: str, _esp: str) -> None:
    run("efibootmgr", "--create", "--disk", disk, "--part", str(ESP), "--label", "Holdfast",
        "--loader", rf"\EFI\{VENDOR}\shimx64.efi")


def install(register: bool) -> None:
    root = str(Path(run("findmnt", "--noheadings", "--output", "SOURCE", "/").strip()).resolve())
    if not (disks := boot_disks(machine.block_devices(), root)):
        raise Failure(f"no disk below {root} has a partition named {ESP_LABEL}: run grub-install yourself")
    is_uefi = Path("/sys/firmware/efi").exists()
    steps: list[Callable[[str, str], None]] = [for_bios, for_uefi, *([register_entry] if register and is_uefi else [])]
    failures = []
    for disk, esp in disks:
        for step in steps:
            try:
                step(disk, esp)
            except Failure as failure:
                # This machine boots without the other firmware's loader, and usually without an entry.
                if step is (for_uefi if is_uefi else for_bios):
                    failures.append(str(failure))
                else:
                    log.warning("warning: %s", failure)
    if failures:
        raise Failure("\n".join(failures))
