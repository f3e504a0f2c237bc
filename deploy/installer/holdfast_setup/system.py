"""Running programs, and the error that every step reports."""

import logging
import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

log = logging.getLogger("holdfast-setup")


class Failure(Exception):
    """A cause and a remedy for the console. `key` is the answer at fault, such as `disks.use`."""

    def __init__(self, message: str, key: str = "") -> None:
        super().__init__(message)
        self.key = key


def run(*command: str | Path, stdin: str = "") -> str:
    """The command is logged, so secrets go in `stdin`."""
    shown = shlex.join(map(str, command))
    log.debug("$ %s", shown)
    done = subprocess.run(command, input=stdin, capture_output=True, encoding="utf-8", errors="replace")
    if done.stderr.strip():
        log.debug("%s", done.stderr.strip())
    if done.returncode != 0:
        raise Failure(f"`{shown}` failed: {(done.stderr or done.stdout).strip()[-400:]}")
    return done.stdout


@contextmanager
def mounted(source: str, at: Path, *options: str) -> Iterator[Path]:
    at.mkdir(parents=True, exist_ok=True)
    run("mount", *options, source, at)
    try:
        yield at
    finally:
        run("umount", "--recursive", at)


def write(path: Path, text: str, mode: int = 0o644) -> None:
    """Replaces a file atomically. Nobody else can read it before it has its mode."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, prefix=".", delete=False) as file:
        file.write(text)
        os.fchmod(file.fileno(), mode)
    os.replace(file.name, path)
