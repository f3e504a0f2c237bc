"""The installer's main loop on the live system."""

import logging
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from . import install, machine, plan, sources, target
from .answers import AnswersFile
from .dialogue import Dialogue
from .screen import Back, Screen
from .system import Failure, log, run, write

LOG = "/run/holdfast-setup.log"
KEYBOARD = Path("/etc/default/keyboard")
# USB drives and some disk controllers report their devices seconds after udev has settled.
DETECTION_S = 5
# udev loads all drivers first, which can take a slow machine longer than the 120 s that udevadm waits by default.
COLDPLUG_S = 900


def option(cmdline: list[str], name: str) -> str:
    return next((word.partition("=")[2] for word in reversed(cmdline) if word.startswith(f"holdfast.{name}=")), "")


def load_keyboard(layout: str) -> None:
    if f'XKBLAYOUT="{layout}"' not in KEYBOARD.read_text():
        write(KEYBOARD, target.keyboard_file(layout))
        run("setupcon", "--keyboard-only", "--force")


def plan_from(file: AnswersFile, found: machine.Machine, cmdline: list[str]) -> plan.Plan:
    answers = file.parse()
    try:
        return plan.make(answers, found, reinstall="holdfast.reinstall" in cmdline)
    except Failure as failure:
        raise file.located(failure) from None


def attempt(screen: Screen, cmdline: list[str], use_file: bool) -> str:
    """Installs, and returns the command for systemctl."""
    screen.progress("Detecting disks and NICs")
    run("udevadm", "settle", f"--timeout={COLDPLUG_S}")
    for nic in machine.nics():
        # Only then does it report its link. One broken NIC must not stop the installation.
        with suppress(Failure):
            run("ip", "link", "set", nic.name, "up")
    time.sleep(DETECTION_S)
    run("udevadm", "settle", f"--timeout={COLDPLUG_S}")
    file = None
    try:
        if use_file and (url := option(cmdline, "answers")):
            screen.progress("Downloading the answers")
            sources.start_dhcp()
            file = sources.from_url(url)
        elif use_file:
            file = sources.from_volume()
        found = machine.scan()
        made = plan_from(file, found, cmdline) if file else Dialogue(screen, found, load_keyboard).run()
    except Failure as failure:
        raise Failure(f"{failure}\n\nNo disk was changed.") from None
    log.info("%s", made.summary())
    install.install(made, cmdline, screen.progress)
    if not file:
        with suppress(Back):
            screen.tell("Finished", "Holdfast is installed. After the reboot, this console shows what to do next.")
    return "poweroff" if made.answers.power_off else "reboot"


def main() -> None:
    cmdline = Path("/proc/cmdline").read_text().split()
    if "boot=live" not in cmdline:
        raise Failure("the installer runs only on the installation medium: boot from that")
    log.handlers = [logging.FileHandler(LOG, encoding="utf-8")]
    if device := option(cmdline, "log"):
        with suppress(OSError):
            log.addHandler(logging.StreamHandler(open(device, "w", encoding="utf-8")))
    log.setLevel(logging.DEBUG)
    screen, choice, problem = Screen(), "retry", ""
    while choice not in ("reboot", "poweroff"):
        if choice == "shell":
            subprocess.call(["bash", "--login"])
        elif choice:
            try:
                choice = attempt(screen, cmdline, use_file=choice == "retry")
                break
            except Back:
                problem = "The installation was cancelled. No disk was changed."
            except (Failure, OSError) as error:
                problem = str(error)
        try:
            choice = screen.choose("Not installed", problem, {
                "retry": "Try again", "dialogue": "Install with the dialogue",
                "shell": f"Open a shell (the log is {LOG})", "reboot": "Reboot", "poweroff": "Power off"})
        except Back:
            choice = ""
    log.info("The installer ends with: %s", choice)
    run("systemctl", "--no-block", choice)
