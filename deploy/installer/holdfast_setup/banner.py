"""The text above the console's login prompt."""

import subprocess
import textwrap
from pathlib import Path
from typing import Any

from .system import log, write

ISSUE = Path("/etc/issue.d/holdfast.issue")
# In one pipeline, both ssh would ask for a password at once. The last line has room for an IPv6 address.
ADD_NODE = ("  token=$(ssh root@MEMBER clusterctl cluster token create)\n"
            '  echo "$token" |\n    ssh root@{0} clusterctl cluster join -')


def member(cluster: str, web: dict[str, Any]) -> str:
    if web["state"] != "listening":
        return f"This node is in the cluster {cluster}. Its web UI is {web['state']}: see `clusterctl web show`."
    return (f"This node is in the cluster {cluster}. Open the web UI:\n\n  {web['url']}\n\n"
            f"Certificate SHA-256:\n  {web['certificate']['fingerprint']}\n"
            "For a login link, run `clusterctl ui` as root.")


def alone(address: str, problem: str = "") -> str:
    if problem:
        return (f"Setup has failed:\n{problem}\n\nCheck the clock with `timedatectl`. To join with a new token, run:\n"
                + ADD_NODE.format(address))
    return (f"This node ({address}) is in no cluster yet. To join one, run:\n{ADD_NODE.format(address)}\n"
            "To create one, run `clusterctl cluster init` as root.")


def offline() -> str:
    return ("Setup is waiting for the network: this node has no default route.\n"
            "Check the cable and the DHCP server, or log in and see `clusterctl node network show`.")


def issue(text: str) -> str:
    """agetty takes a backslash for an escape, and a message can quote another machine."""
    lines = ("".join(filter(str.isprintable, line)) for line in text.splitlines())
    wrapped = (part for line in lines for part in textwrap.wrap(line, 79, subsequent_indent="    ") or [""])
    return "Holdfast\n\n" + "\n".join(wrapped).replace("\\", "\\\\") + "\n\n"


def show(text: str) -> None:
    if not ISSUE.exists() or ISSUE.read_text(encoding="utf-8") != issue(text):
        log.info("%s", text)
        write(ISSUE, issue(text))
        subprocess.call(["agetty", "--reload"])
