"""Creates or joins the cluster, and keeps the console's banner current. Each step can be repeated after a crash."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

from . import banner, target
from .plan import BRIDGE
from .system import Failure, run

PAUSE_S = 15
# At each boot. A switch or a member may start later than this node, but a refused token stays refused.
JOIN_ATTEMPTS = 40
CLOCK_WAIT_S = 30


def clusterctl(*arguments: str, stdin: str = "") -> tuple[dict[str, Any], str]:
    """The answer, and the error with its cause and remedy. `cluster status` can give both."""
    done = subprocess.run(["clusterctl", "--output", "json", "--timeout", "2m", *arguments], input=stdin,
                          capture_output=True, encoding="utf-8", errors="replace")
    try:
        answer = json.JSONDecoder().raw_decode(done.stdout)[0]
    except ValueError:
        answer = {}
    return answer, (done.stderr.strip() or f"clusterctl ended with {done.returncode}") if done.returncode else ""


def create(*arguments: str, stdin: str = "") -> None:
    answer, error = clusterctl(*arguments, stdin=stdin)
    if error and answer.get("error", {}).get("reason") != "already-exists":
        raise Failure(error)


class FirstBoot:
    def __init__(self, pending: Path) -> None:
        self.pending, self.attempts, self.problem = pending, 0, ""

    def step(self, address: str) -> tuple[str, bool]:
        """Returns the banner, and whether the node is set up."""
        wanted = json.loads(self.pending.read_text()) if self.pending.exists() else {}
        status, error = clusterctl("cluster", "status")
        if "initialized" not in status:
            return f"The agent is not ready: see `systemctl status holdfast-node-agent`.\n{error}", False
        if not status["initialized"]:
            # The agent would advertise its loopback address.
            if not address:
                return banner.offline(), False
            if not self.enter(wanted):
                return banner.alone(address, self.problem), False
            status, _ = clusterctl("cluster", "status")
        if "cluster_name" not in status:
            return "The agent is starting.", False
        try:
            # Not in a cluster that somebody has joined by hand meanwhile.
            if wanted.get("create") == status["cluster_name"] and len(status["members"]) == 1:
                if wanted["password"]:
                    create("user", "create", "admin", "--role", "admin", "--password-file", "-",
                           stdin=wanted["password"] + "\n")
                create("network", "create", "lan", "--bridge", BRIDGE)
        except Failure as failure:
            return f"Setup has failed, and will try again:\n{failure}", False
        self.pending.unlink(missing_ok=True)
        web, error = clusterctl("web", "show")
        if error:
            return f"This node is in the cluster {status['cluster_name']}.\n{error}", False
        return banner.member(status["cluster_name"], web), web["state"] in ("listening", "off")

    def enter(self, wanted: dict[str, str]) -> bool:
        if wanted.get("create"):
            self.problem = clusterctl("cluster", "init", "--name", wanted["create"])[1]
        elif wanted.get("join") and self.attempts < JOIN_ATTEMPTS:
            self.attempts += 1
            self.problem = clusterctl("cluster", "join", "-", stdin=wanted["join"])[1]
        else:
            return False
        return not self.problem


def own_address() -> str:
    """An address of the default route's interface, or nothing."""
    for family in "-4", "-6":
        for route in json.loads(run("ip", family, "-json", "route", "show", "default")):
            for link in json.loads(run("ip", family, "-json", "address", "show", "scope", "global")):
                if link.get("ifname") == route.get("dev"):
                    return str(next((it["local"] for it in link.get("addr_info", []) if "local" in it), ""))
    return ""


def main() -> None:
    setup = FirstBoot(Path(target.PENDING))
    if setup.pending.exists():
        banner.show("Setup is running.")
        # Certificates need the right time. A site may have no time server, so the wait is limited.
        deadline = time.monotonic() + CLOCK_WAIT_S
        while time.monotonic() < deadline and not Path("/run/systemd/timesync/synchronized").exists():
            time.sleep(1)
    while True:
        text, done = setup.step(own_address())
        banner.show(text)
        if done:
            return
        time.sleep(PAUSE_S)
