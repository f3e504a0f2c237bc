"""Writes both copies of a replicated disk on light lab nodes, which have DRBD. For `write`."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

LAB = Path(__file__).resolve().parent / "../../deploy/lab"
COPIES = "/var/lib/holdfast/pools/data/.copies"
VM = b"""name = "web"
memory = "64MiB"
boot.firmware = "data/guest.bin"
disks = [{ image = "data/web.raw", size = "8MiB" }]
"""


def write_copies(release: Path, work: Path, out: Path, wait: Callable[[str, Callable[[], object]], None]) -> None:
    """The nodes run the release's programs, and the lab's own from $HOLDFAST_PROGRAMS."""
    programs = shutil.copytree(release, work / "programs")
    for name in "lab", "lab-node", "guest-probe":
        shutil.copy(Path(os.environ["HOLDFAST_PROGRAMS"], name), programs)

    def lab(*words: str, data: bytes = b"") -> bytes:
        return subprocess.run([LAB, "--dir", work / "lab", *words], input=data, stdout=subprocess.PIPE, check=True,
                              env={**os.environ, "HOLDFAST_PROGRAMS": str(programs)}).stdout

    def sh(node: int, script: str, data: bytes = b"") -> bytes:
        return lab("ssh", str(node), "sh", "-c", script, data=data)

    def record() -> bytes:
        return sh(1, "clusterctl config get status/volumes/data/web.raw")

    try:
        lab("up", "--nodes", "2", "--memory", "768")
        sh(1, "clusterctl cluster init --name golden")
        sh(2, "clusterctl cluster join -", sh(1, "clusterctl cluster token create"))
        wait("both nodes are online", lambda: sh(1, "clusterctl node list").count(b"online") == 2)
        sh(1, "clusterctl storage create data --kind replicated")
        shutil.copy(work / "guest.bin", work / "lab/shared")
        sh(1, "clusterctl image import /shared/guest.bin --pool data --kind firmware")
        sh(1, "clusterctl vm create - --node node1 --start", VM)
        wait("the guest has written", lambda: b"golden guest ready" in sh(1, "clusterctl vm log web"))
        wait("both copies are current", lambda: (it := record()).count(b'"current"') == 2 and b"unflushed" not in it)
        sh(1, "clusterctl vm stop web")
        wait("the disk is released", lambda: b"Primary" not in sh(1, "cat /proc/drbd"))
        (out / "volume.json").write_bytes(record())
        (out / "storage.toml").write_bytes(sh(1, "clusterctl config get storage.toml"))
        for node in 1, 2:
            name = sh(node, f"ls {COPIES}").decode().strip()
            copy = out / f"node{node}/.copies" / name
            copy.mkdir(parents=True)
            for file in "copy.json", "data", "meta":
                # The rest of `meta` is room for the bitmap of a larger disk.
                content = sh(node, f"dd if={COPIES}/{name}/{file} bs=1M count=8 2>/dev/null")
                (copy / file).write_bytes(content.rstrip(b"\0"))
                os.truncate(copy / file, int(sh(node, f"stat -c %s {COPIES}/{name}/{file}")))
    finally:
        lab("down")
