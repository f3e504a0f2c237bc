"""An emulated PC with one NIC, which starts from its firmware. The tests have its screen, its keyboard and SSH."""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from lab import wait
from lan import BUILT, SERVER, mac, run
from PIL import Image
from screen import Screen

# In seconds: for a command, for a boot, and for an installation.
COMMAND, BOOT, INSTALL = 300, 900, 2400
PASSWORD = "correct horse battery"
PUBLIC_KEY = (BUILT / "key.pub").read_text().strip()
OVMF = Path("/usr/share/OVMF")
KEYS = {" ": "spc", "\n": "ret", "\t": "tab", "\b": "backspace", ".": "dot", "/": "slash", "-": "minus", "=": "equal",
        "+": "shift equal"}


def cpu_arguments():
    """As in tests/src/lab/host.rs, which gives the reasons."""
    nested = [file.read_text().strip() for file in Path("/sys/module").glob("kvm_*/parameters/nested")]
    if {"1", "Y"} & set(nested) and os.access("/dev/kvm", os.W_OK):
        return ["-accel", "kvm", "-cpu", "host"]
    # The initramfs loads raid6_pq, which uses AVX if CPUID has it, and faults without XSAVE.
    return ["-accel", "tcg,thread=multi,tb-size=1024",
            "-cpu", "EPYC,+svm,+npt,-xsave,-avx,-avx2,-aes,-pclmulqdq,-ssse3,-sse4.1,-sse4.2,-sha-ni"]


class Machine:
    def __init__(self, lan, number):
        # `Screen` takes the directory for its pictures from `lab`.
        self.lab = self.lan = lan
        self.number, self.name, self.address = number, f"node{number}", f"192.0.2.{number}"
        self.url = f"https://{self.address}:8006"
        self.serial, self.seen = lan.results / f"{self.name}-serial.log", 0
        self.serial.touch()
        self.screen = Screen(self, self.screenshot)
        self.variables = lan.disks / f"{self.name}.vars"
        self.process = None
        run("ip", "tuntap", "add", self.name, "mode", "tap")
        lan.callback(run, "ip", "link", "delete", self.name)
        run("ip", "link", "set", self.name, "master", "lan", "up")
        lan.machines.append(self)

    def disk(self, name, base=None):
        """An empty disk, or a copy of `base`. Its serial number is its name."""
        file = self.lan.disks / f"{name}.qcow2"
        run("qemu-img", "create", "-f", "qcow2", *(["-F", "qcow2", "-b", base, file] if base else [file, "16G"]))
        return file

    def answers(self, more, dhcp=False):
        """A CD with answers as Notepad saves them. `more` begins in line 5."""
        network = 'address = "dhcp"' if dhcp else f'address = "{self.address}/24"\ngateway = "{SERVER}"'
        text = f'hostname = "{self.name}"\n[login]\nssh_keys = ["{PUBLIC_KEY}"]\n\n{more}\n[network]\n{network}\n'
        file, image = self.lan.disks / "answers.toml", self.lan.disks / f"{self.name}-answers.iso"
        file.write_text(text, encoding="utf-8-sig", newline="\r\n")
        run("xorriso", "-as", "mkisofs", "-r", "-V", "HF-ANSWERS", "-o", image, file)
        return image

    def power_on(self, disks, cds=(), uefi=False, runs_guests=False):
        """The first CD comes first in the boot order. UEFI has Secure Boot, with Microsoft's keys.

        Guests need the patched QEMU, which takes no screenshots.
        """
        arguments = [
            "-nodefaults", "-machine", f"q35,smm={'on' if uefi else 'off'}", *cpu_arguments(), "-m", "2048",
            "-display", "none", "-device", "VGA", "-device", "virtio-rng-pci", "-device", "i6300esb",
            "-chardev", f"file,id=serial,path={self.serial},append=on", "-serial", "chardev:serial",
            "-qmp", f"unix:{self.lan.sockets / self.name},server=on,wait=off",
            "-netdev", f"tap,id=lan,ifname={self.name},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=lan,mac={mac(self.number)},romfile=,addr=8"]
        for index, cd in enumerate(cds):
            arguments += ["-drive", f"if=none,id=cd{index},file={cd},format=raw,readonly=on", "-device",
                          f"ide-cd,drive=cd{index},bus=ide.{index}" + ("" if index else ",bootindex=0")]
        for index, disk in enumerate(disks):
            arguments += ["-drive", f"if=none,id=disk{index},file={disk},format=qcow2,cache=unsafe,discard=unmap,"
                          "detect-zeroes=unmap",
                          "-device", f"virtio-blk-pci,drive=disk{index},serial={disk.stem},bootindex={index + 1}"]
        if uefi:
            if not self.variables.exists():
                shutil.copy(OVMF / "OVMF_VARS_4M.ms.fd", self.variables)
            arguments += ["-global", "driver=cfi.pflash01,property=secure,value=on",
                          "-drive", f"if=pflash,format=raw,readonly=on,file={OVMF}/OVMF_CODE_4M.secboot.fd",
                          "-drive", f"if=pflash,format=raw,file={self.variables}"]
        self.seen = self.serial.stat().st_size
        qemu = os.environ["HOLDFAST_PATCHED_QEMU" if runs_guests else "HOLDFAST_QEMU"]
        self.process = self.lan.spawn(f"{self.name}-qemu", qemu, *arguments)

    def check_power(self):
        assert self.process.poll() is None, (self.lan.results / f"{self.name}-qemu.log").read_text()

    def cut_power(self):
        if self.process:
            self.process.terminate()
            self.process.wait()
        self.try_ssh(None, "-O", "exit")

    def shut_down(self):
        self.try_ssh("systemctl --no-block poweroff")
        self.process.wait(BOOT)
        self.cut_power()

    def qmp(self, command, **arguments):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(COMMAND)
            connection.connect(str(self.lan.sockets / self.name))
            with connection.makefile() as lines:
                for request in {"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments}:
                    connection.sendall(json.dumps(request).encode() + b"\n")
                    reply = next(it for it in map(json.loads, lines) if "return" in it or "error" in it)
                    assert "return" in reply, reply

    def screenshot(self):
        file = self.lan.disks / f"{self.name}.ppm"
        self.qmp("screendump", filename=str(file))
        with Image.open(file) as image:
            return image.copy()

    def type(self, text):
        for letter in text:
            names = KEYS.get(letter) or (f"shift {letter.lower()}" if letter.isupper() else letter)
            self.qmp("send-key", keys=[{"type": "qcode", "data": name} for name in names.split()], **{"hold-time": 30})
            # The keyboard controller's queue is short.
            time.sleep(0.15)

    def expect(self, pattern, limit=COMMAND):
        """Waits for a line on the serial port, where the installer logs each of its screens."""
        def found():
            self.check_power()
            new = self.serial.read_bytes()[self.seen:]
            match = re.search(pattern.encode(), new)
            refusal = re.search(rb"\[Not (installed|accepted)\].*\n", new)
            assert match or not refusal, new[-2000:].decode(errors="replace")
            return match
        self.seen += wait(f"{self.name} logs `{pattern}`", found, limit, 1).end()

    def reply(self, title, words, keys, limit=COMMAND):
        """Types once the installer's screen with that title shows the words. A picture of it is kept."""
        self.expect(rf"\[{title}\]", limit)
        self.screen.wait_for(words, title.lower().replace(" ", "-"), COMMAND)
        self.type(keys)

    def try_ssh(self, command, *options, stdin=b"", limit=COMMAND):
        settings = ["BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=accept-new", "ConnectTimeout=60",
                    f"UserKnownHostsFile={self.lan.sockets}/known_hosts", "KexAlgorithms=curve25519-sha256",
                    "ControlMaster=auto", f"ControlPath={self.lan.sockets / self.name}.ssh", "ControlPersist=120",
                    "ServerAliveInterval=30", "LogLevel=error"]
        return subprocess.run(["ssh", "-F", "none", "-i", BUILT / "key", *(f"-o{it}" for it in settings), *options,
                               f"root@{self.address}", *filter(None, [command])],
                              input=stdin, capture_output=True, timeout=limit)

    def ssh(self, command, **options):
        done = self.try_ssh(command, **options)
        assert done.returncode == 0, f"{self.name}: {command}: {(done.stdout + done.stderr).decode(errors='replace')}"
        return done.stdout.decode(errors="replace")

    def ctl(self, *arguments, **options):
        return self.ssh(shlex.join(["clusterctl", *arguments]), **options)

    def until(self, command, pattern, limit=BOOT):
        """Repeats a command until it succeeds with matching output."""
        last = None

        def matches():
            nonlocal last
            self.check_power()
            try:
                last = self.try_ssh(command)
            except subprocess.TimeoutExpired as expired:
                last = expired
                return None
            return last.returncode == 0 and re.search(pattern, last.stdout.decode(errors="replace"))
        return wait(lambda: f"{self.name}: `{command}` prints `{pattern}`: {last}", matches, limit, 10)

    def wait_for_console(self, pattern, label, limit=BOOT):
        """/dev/vcs1 has the exact text of the first virtual terminal."""
        found = self.until("cat /dev/vcs1", pattern, limit)
        self.screenshot().save(self.lan.results / f"{self.name}-{label}.png")
        return found

    def has_secure_boot(self):
        return b"SecureBoot enabled" in self.try_ssh("mokutil --sb-state").stdout

    def keep_evidence(self):
        with suppress(AssertionError):
            self.screenshot().save(self.lan.results / f"{self.name}-failed.png")
        journal = self.try_ssh("journalctl --no-pager --lines 5000").stdout
        (self.lan.results / f"{self.name}-journal.log").write_bytes(journal)
