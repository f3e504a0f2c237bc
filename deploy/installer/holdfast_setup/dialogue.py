"""Asks for the answers on the console. They pass the same checks as those of a file."""

import re
from collections.abc import Callable
from contextlib import suppress

from . import answers, plan
from .machine import Machine
from .screen import Back, Screen
from .system import Failure


class Dialogue:
    def __init__(self, screen: Screen, machine: Machine, load_keyboard: Callable[[str], None]) -> None:
        self.screen, self.machine, self.load_keyboard = screen, machine, load_keyboard
        self.values: dict[str, object] = {}

    def run(self) -> plan.Plan:
        """Returns once the user has confirmed a plan. Raises Back from the first screen."""
        # These fail on a machine that lacks a disk or a NIC, before any question.
        if all(disk.unfit for disk in self.machine.disks):
            plan.choose_disks((), self.machine.disks)
        if not self.machine.nics:
            plan.choose_nic("", ())
        steps = [self.keyboard, self.disks, self.hostname, self.timezone, self.network, self.login, self.cluster]
        index = 0
        while True:
            try:
                if index == len(steps):
                    return self.confirm()
                steps[index]()
                index += 1
            except Back:
                if index == 0:
                    raise
                index -= 1
            except Failure as failure:
                self.refuse(failure)
                index = min(index, len(steps) - 1)

    def refuse(self, failure: Failure) -> None:
        with suppress(Back):
            self.screen.tell("Not accepted", str(failure))

    def ask(self, key: str, title: str, text: str, default: str = "", optional: bool = False,
            check: Callable[[str], None] = lambda _: None) -> str:
        """Asks until the answer is valid, and offers the last one for correction."""
        typed = str(self.values.get(key, default))
        while True:
            typed = self.screen.ask(title, text, typed)
            if optional and not typed:
                self.values.pop(key, None)
                return ""
            try:
                value = answers.checked(key, typed)
                check(str(value))
            except Failure as failure:
                self.refuse(failure)
                continue
            self.values[key] = typed
            return str(value)

    def keyboard(self) -> None:
        layout = self.ask("keyboard", "Keyboard", "Keyboard layout, such as us, gb, de or fr:", "us",
                          check=lambda name: plan.check_keyboard(name, self.machine))
        self.load_keyboard(layout)

    def disks(self) -> None:
        fit = {disk.path: str(disk) for disk in self.machine.disks if not disk.unfit}
        use = [self.screen.choose("Disk", "Install on this disk. It also gets a volume for the VMs' disks.", fit)]
        del fit[use[0]]
        if fit and (second := self.screen.choose("Mirror", "Mirror it to:", {"none": "No mirror", **fit})) != "none":
            use.append(second)
        plan.choose_disks(tuple(use), self.machine.disks)
        self.values["disks.use"] = use

    def hostname(self) -> None:
        self.ask("hostname", "Host name", "Name of this node, such as node1 or node1.example.com:")

    def timezone(self) -> None:
        self.ask("timezone", "Time zone", "Time zone, such as Europe/Berlin or America/New_York:", "UTC",
                 check=lambda name: plan.check_timezone(name, self.machine.timezones))

    def network(self) -> None:
        nics = {nic.name: str(nic) for nic in sorted(self.machine.nics, key=lambda nic: not nic.has_link)}
        if len(nics) > 1:
            self.values["network.interface"] = self.screen.choose("NIC", "The node and its VMs use this NIC:", nics)
        address = self.ask("network.address", "Address", "Address with its prefix length, such as 192.0.2.11/24.\n"
                           "With dhcp, reserve the address on the DHCP server.", "dhcp")
        if address == "dhcp":
            for key in "network.gateway", "network.dns":
                self.values.pop(key, None)
        else:
            gateway = self.ask("network.gateway", "Gateway", "Address of the gateway:",
                               check=lambda gateway: answers.check_gateway(address, gateway))
            self.ask("network.dns", "DNS", "Address of the DNS server:", gateway, optional=True)
        typed = self.screen.ask("VLAN", "VLAN ID of that address. Leave it empty for an untagged network.")
        self.values.pop("network.vlan", None)
        if typed:
            vlan = int(typed) if re.fullmatch(r"[0-9]{1,4}", typed) else typed
            self.values["network.vlan"] = answers.checked("network.vlan", vlan)

    def login(self) -> None:
        typed = self.screen.ask_secret("Password", "Password of root, and of the web UI's user admin in a new cluster:")
        answers.checked("login.password", typed)
        if typed != self.screen.ask_secret("Repeat the password", "The same password again:"):
            raise Failure("the passwords differ: type them again")
        self.values["login.password"] = typed
        self.ask("login.ssh_keys", "SSH key", "Public SSH key for root. Without one, SSH accepts the password.",
                 optional=True)

    def cluster(self) -> None:
        choice = self.screen.choose("Cluster", "At its first boot, this node will:", {
            "create": "Create a new cluster", "join": "Join a cluster with a token",
            "later": "Wait, so that you can paste a token over SSH"})
        for other in {"create", "join"} - {choice}:
            self.values.pop(f"cluster.{other}", None)
        if choice == "create":
            self.ask("cluster.create", "Cluster name", "Name of the cluster. It cannot be changed later.", "holdfast")
        elif choice == "join":
            self.ask("cluster.join", "Join token", "Output of `clusterctl cluster token create` on a member:")

    def confirm(self) -> plan.Plan:
        made = plan.make(answers.from_values(self.values), self.machine, confirmed=True)
        erases = any(disk.contents for disk in made.disks)
        warning = "\n\nAll data on the disks marked ERASE will be destroyed." if erases else ""
        self.screen.confirm("Summary", made.summary() + warning, "Erase and install" if erases else "Install")
        return made
