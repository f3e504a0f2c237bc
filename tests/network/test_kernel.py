"""Runs the tests in tests/system that need connection tracking on bridges in an emulated node, with Debian's kernel."""

import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from lab import CACHE, CLUSTERCTL, TOP


def test_vm_rules_on_debians_kernel():
    # tests/in-node expects the verdict in the words of a Rust test. A skip counts as a failure.
    script = f"""#!/bin/bash
set -eo pipefail
export HOLDFAST_PROGRAMS={shlex.quote(str(CLUSTERCTL.parent))}
export PYTHONPYCACHEPREFIX={shlex.quote(os.environ["PYTHONPYCACHEPREFIX"])}
unshare --net sh -c 'ip link set lo up && exec "$@"' sh \\
    {shlex.quote(sys.executable)} -m pytest -x test_firewall_vms.py | tee /tmp/report
tail -n 1 /tmp/report | grep passed | grep -qv skipped
echo 'test result: ok. 1 passed'
"""
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        program, queue = Path(directory, "test"), Path(directory, "queue")
        program.write_text(script)
        program.chmod(0o755)
        queue.write_text(f"test_firewall_vms.py\t{program}\t{TOP / 'tests/system'}\n")
        subprocess.run([TOP / "tests/in-node", queue], env={**os.environ, "HOLDFAST_NODE_LIMIT": "540"}, check=True)
