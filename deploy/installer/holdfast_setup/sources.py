"""Finds the answers file: at the URL on the kernel's command line, or on a labelled volume."""

import time
import urllib.error
import urllib.request
from http.client import HTTPException
from pathlib import Path

from . import machine
from .answers import BYTES_MAX, AnswersFile
from .system import Failure, mounted, run, write

DOWNLOAD_LIMIT_S = 120


def from_directory(directory: Path) -> AnswersFile:
    # Windows hides the extension that Notepad adds.
    found = [path for path in directory.iterdir() if path.name.lower() in ("answers.toml", "answers.toml.txt")]
    if len(found) != 1:
        raise Failure(f"the volume {machine.ANSWERS_LABEL} must have one file answers.toml in its top directory")
    with found[0].open("rb") as file:
        return AnswersFile(found[0].name, file.read(BYTES_MAX + 1))


def from_volume() -> AnswersFile | None:
    volumes = {part["path"]: part["fstype"] for device in machine.block_devices() for part in machine.walk(device)
               if (part["label"] or "").upper() == machine.ANSWERS_LABEL}
    if len(volumes) > 1:
        raise Failure(f"{' and '.join(volumes)} have the label {machine.ANSWERS_LABEL}: remove all but one")
    for path, kind in volumes.items():
        with mounted(path, Path("/run/holdfast-answers"), "-t", kind, "-o", "ro") as directory:
            return from_directory(directory)
    return None


def start_dhcp() -> None:
    write(Path("/run/systemd/network/installer.network"),
          "[Match]\nType=ether\n\n[Network]\nDHCP=yes\n\n[DHCPv4]\nClientIdentifier=mac\n")
    run("systemctl", "start", "systemd-networkd.service", "systemd-resolved.service")


def from_url(url: str, limit_s: float = DOWNLOAD_LIMIT_S) -> AnswersFile:
    """Keeps trying while the network comes up."""
    if not url.startswith(("http://", "https://")):
        raise Failure("holdfast.answers must be an http:// or https:// URL: correct it in the boot menu")
    # The query may hold a secret.
    name, deadline = url.partition("?")[0], time.monotonic() + limit_s
    while True:
        try:
            with urllib.request.urlopen(url, timeout=20) as response:
                data = response.read(BYTES_MAX + 1)
                if response.length and len(data) <= BYTES_MAX:
                    raise OSError("the download is incomplete")
                return AnswersFile(name, data)
        except (OSError, HTTPException, ValueError) as error:
            is_final = isinstance(error, urllib.error.HTTPError) and error.code < 500
            if is_final or time.monotonic() >= deadline:
                raise Failure(f"cannot download {name}: {error}. Check the URL, the cable and DHCP") from None
        time.sleep(2)
