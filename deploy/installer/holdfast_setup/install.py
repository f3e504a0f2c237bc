"""Carries out a plan: partitions the disks, unpacks the live system's own images and configures the result."""

import json
import os
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from . import machine, target
from .plan import ESP, POOL, SYSTEM, Plan
from .system import Failure, mounted, run, write

IMAGES = Path("/run/live/medium/live")
ROOT = Path("/target")


def install(plan: Plan, cmdline: list[str], progress: Callable[[str], None]) -> None:
    progress("Checking the installation medium")
    network: dict[str, str] = json.loads(run("node-agent", "render-network", stdin=target.network_document(plan)))
    try:
        run("env", "--chdir", IMAGES, "md5sum", "--quiet", "--check", "md5sums")
    except Failure:
        raise Failure("the installation medium is damaged: write it again. No disk was changed") from None
    claim(plan)

    progress("Partitioning")
    partition(plan)
    with ExitStack() as arrays:
        system, pool = (volume(plan, number, name, arrays) for number, name in ((SYSTEM, "system"), (POOL, "pools")))
        system_uuid, pool_uuid = str(uuid.uuid4()), str(uuid.uuid4())
        run("mkfs.ext4", "-q", "-F", "-U", system_uuid, system)
        run("mkfs.ext4", "-q", "-F", "-U", pool_uuid, "-L", "holdfast-pools", "-m", "0", pool)
        for esp in plan.partitions(ESP):
            run("mkfs.vfat", "-F", "32", esp)
        # update-grub names the root by its UUID only if udev has made the link.
        run("udevadm", "trigger", "--settle", "--subsystem-match=block")
        with mounted(system, ROOT, "-t", "ext4"), ExitStack() as mounts:
            progress("Copying the system")
            for image in sorted(IMAGES.glob("*.squashfs")):
                run("unsquashfs", "-force", "-no-progress", "-dest", ROOT, image)
            for directory in "dev", "proc", "sys":
                mounts.enter_context(mounted(f"/{directory}", ROOT / directory, "--rbind", "--make-rslave"))
            # For udev's database. Without the mounts below it: umount cannot reach those of systemd's credentials.
            mounts.enter_context(mounted("/run", ROOT / "run", "--bind", "--make-private"))
            progress("Configuring the system")
            write_files(ROOT, plan, {**network, **target.files(plan, system_uuid, pool_uuid, cmdline)})
            configure(plan, [system, pool])
            progress("Installing the boot loader")
            run("chroot", ROOT, "holdfast-setup", "bootloader", "--register")
            run("chroot", ROOT, "update-grub")
            if f"root=UUID={system_uuid}" not in (ROOT / "boot/grub/grub.cfg").read_text():
                raise Failure("GRUB did not find the system's volume by its UUID: install again")
        # From here on, the ISO's boot menu starts this system.
        run("e2label", system, machine.INSTALLED_LABEL)
    for disk in plan.disks:
        run("sfdisk", "--lock", "--no-reread", "--no-tell-kernel", "--part-label", disk.path, str(SYSTEM),
            machine.INSTALLED_LABEL)
    os.sync()


def claim(plan: Plan) -> None:
    """Makes sure that the disks are still those of the plan, and that nothing else uses any of them."""
    def identity(disk: machine.Disk) -> object:
        return disk.path, disk.ids, disk.size_bytes, disk.unfit, bool(disk.contents)
    if not set(map(identity, plan.disks)) <= set(map(identity, machine.disks())):
        raise Failure("the disks have changed since they were listed: start again. No disk was changed")
    for disk in plan.disks:
        # udev has started the arrays and volume groups that it found.
        holders = {part["path"]: part["type"] for part in machine.walk(machine.block_devices(disk.path)[0])}
        for path, kind in holders.items():
            if Path(path).is_relative_to("/dev/mapper"):
                run("dmsetup", "remove", "--retry", path)
            elif path.startswith("/dev/md") and kind != "part":
                run("mdadm", "--stop", path)
    run("udevadm", "settle")
    for disk in plan.disks:
        try:
            os.close(os.open(disk.path, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            raise Failure(f"cannot open {disk.path} exclusively: {error.strerror}. See `lsblk` in a shell for what "
                          "uses it. No disk was changed") from None


def partition(plan: Plan) -> None:
    for disk in plan.disks:
        tree = machine.walk(machine.block_devices(disk.path)[0])
        old = [part["path"] for part in tree if part["type"] == "part"]
        # With the partitions first, so that no old array or volume group appears again.
        run("wipefs", "--all", "--force", "--lock", *old, disk.path)
        run("udevadm", "settle")
        run("sfdisk", "--lock", "--wipe", "always", "--wipe-partitions", "always", disk.path,
            stdin=plan.partition_table())
    # udev rereads a table after sfdisk has closed the disk, which removes the partitions for a moment.
    run("udevadm", "settle")
    wait_for(*(path for number in (ESP, SYSTEM, POOL) for path in plan.partitions(number)))


def wait_for(*devices: str) -> None:
    run("udevadm", "wait", "--settle", "--timeout=120", *devices)


def volume(plan: Plan, number: int, name: str, arrays: ExitStack) -> str:
    if not plan.is_mirror:
        return plan.partitions(number)[0]
    # Other disks may hold the arrays of an earlier installation.
    array = f"/dev/md/{name}-{uuid.uuid4().hex[:6]}"
    # The initramfs is the ISO's and lists no array, so any host must accept it. No first resync is needed, because
    # ext4 reads only blocks that it has written.
    run("mdadm", "--create", array, "--run", "--level=1", "--raid-devices=2", "--metadata=1.2", "--bitmap=internal",
        "--homehost=any", "--assume-clean", *plan.partitions(number))
    arrays.callback(stop_array, array)
    # mdadm waits only a few seconds for udev to make this link, and succeeds without it.
    wait_for(array)
    return array


def stop_array(array: str) -> None:
    """The shutdown or the next attempt stops an array that is still busy."""
    with suppress(Failure):
        run("udevadm", "settle")
        run("mdadm", "--stop", array)


def write_files(root: Path, plan: Plan, public: dict[str, str]) -> None:
    for path, text in {**public, "/etc/machine-id": f"{uuid.uuid4().hex}\n"}.items():
        write(root / path[1:], text)
    for path, text in target.private_files(plan).items():
        (root / path[1:]).parent.mkdir(0o700, parents=True, exist_ok=True)
        write(root / path[1:], text, 0o600)
    (root / target.POOLS[1:]).mkdir(parents=True, exist_ok=True)
    (root / "etc/localtime").unlink(missing_ok=True)
    (root / "etc/localtime").symlink_to(f"/usr/share/zoneinfo/{plan.answers.timezone}")


def configure(plan: Plan, volumes: list[str]) -> None:
    answers = plan.answers
    run("chroot", ROOT, "ssh-keygen", "-A")
    if answers.password:
        run("chroot", ROOT, "chpasswd", stdin=f"root:{answers.password}\n")
    if answers.password_hash:
        run("chroot", ROOT, "chpasswd", "--encrypted", stdin=f"root:{answers.password_hash}\n")
    if answers.keyboard != "us":
        run("chroot", ROOT, "setupcon", "--save-only")
    config = ROOT / "etc/mdadm/mdadm.conf"
    arrays = run("mdadm", "--detail", "--brief", *volumes) if plan.is_mirror else ""
    write(config, f"{config.read_text()}# Do not start the arrays on guests' disks.\nAUTO homehost -all\n{arrays}")
