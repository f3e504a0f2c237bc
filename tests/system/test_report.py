"""`clusterctl report` has what support needs and no secret, also on a bad day."""

import http.server
import json
import os
import signal
import stat
import tarfile
import threading
import tomllib

import pytest
from cluster import PASSWORD, free_port
from conftest import formed
from monitoring import fail_a_task

MARK = "s3cr3t"
VM = f"""# {MARK}-comment
name = "web"
memory = "64MiB"
description = "{MARK}-description"
disks = [{{ image = "shared/web.raw", size = "1MiB" }}]
boot = {{ kernel = "shared/kernel", cmdline = "key={MARK}-cmdline" }}
proxmox = {{ cipassword = "{MARK}-proxmox" }}
[cloud_init]
password_hash = "$6$salt${MARK}"
user_data = "#!/bin/sh\\necho {MARK}-user-data"
network = "{{version: 2, wifis: {{a: {{password: {MARK}-wifi}}}}}}"
"""
# What a verification that fails, a library's debugging and a download add to the agent's log.
JOURNAL = f"""INFO task: console: password {MARK}-console
DEBUG h2: frame {MARK}-frame
INFO resuming the download url=https://ann:{MARK}@mirror.example/{MARK}/a.iso
"""


class NotFound(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(404)


@pytest.fixture
def three():
    yield from formed(count=3)


@pytest.fixture
def server():
    """The address of a server that refuses each request."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), NotFound) as made:
        threading.Thread(target=made.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{made.server_port}"
        made.shutdown()


def plant(cluster, server):
    """Puts a secret in each kind of place. Returns the texts that must not be in a bundle."""
    kernel = cluster.folder / "kernel"
    kernel.write_bytes(b"\x7fELF" + bytes(4092))
    cluster.ctl("image", "import", kernel, "--pool", "shared", "--kind", "kernel")
    cluster.ctl("vm", "create", "-", stdin=VM)
    # The result of its task is a whole document.
    cluster.ctl("vm", "clone", "web", "twin")
    cluster.ctl("node", "secret", "set", "shared-key", stdin=f"{MARK}-secret")
    for path, text in {
        "nodes/n1.toml": f'notes = "{MARK}-notes"\nlabels = {{ name = "{MARK}-label" }}\n',
        "cluster.toml": f'[notifications.webhooks.chat]\nurl = "http://{server}/{MARK}-hook"\nevents = []\n',
        "backups.toml": f'[repos.nas]\nurl = "rest:http://{server}/{MARK}-repo"\npassword_secret = "shared-key"\n'
                        f'user = "{MARK}-user"\nsecret = "shared-key"\n',
        "access/realms/corp.toml": f'kind = "ldap"\nservers = ["ldap://{server}"]\nbase_dn = "dc=example"\n'
                                   f'bind_dn = "cn={MARK}"\nsecret = "shared-key"\n',
        "firewall/passwords.txt": f"{MARK}-plain-file\n",
    }.items():
        cluster.put(path, text)
    url = f"http://ann:{MARK}@{server}/{MARK}/a.raw?token={MARK}"
    assert cluster.ctl("image", "import", url, "--pool", "shared", check=False).returncode != 0
    cluster.user("ann", "viewer")
    join_token = cluster.ctl("cluster", "token", "create").stdout.strip()
    return [MARK, PASSWORD, cluster.token("ann"), join_token, "PRIVATE KEY", "$argon2"]


def test_a_report_has_no_secret_and_collects_what_it_can(three, server, tmp_path, monkeypatch):
    n1, n2, n3 = three.nodes
    secrets = plant(three, server)
    task = fail_a_task(three, "broken")
    (tmp_path / "journal").write_text(JOURNAL)
    (tmp_path / "journalctl").write_text(f"#!/bin/sh\nexec cat {n1.folder}/log {tmp_path}/journal\n")
    (tmp_path / "journalctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    def report(name, *flags):
        path = tmp_path / f"{name}.tar.gz"
        missing = three.json("report", path, *flags)["missing"]
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        with tarfile.open(path, "r:gz") as archive:
            files = {it.name.split("/", 1)[1]: archive.extractfile(it).read().decode() for it in archive}
        assert [(file, secret) for file, text in files.items() for secret in secrets if secret in text] == []
        assert json.loads(files["summary.json"])["missing"] == missing
        assert "https://mirror.example/" in files["host/agent.log"]
        return files, missing

    files, missing = report("healthy")
    assert [name for name in missing if not name.startswith("host/")] == [], missing
    assert {node["name"] for node in json.loads(files["cluster/nodes.json"])["nodes"]} == {"n1", "n2", "n3"}
    assert {vm["name"] for vm in json.loads(files["cluster/vms.json"])["vms"]} == {"web", "twin", "broken"}
    assert "kvm" in {check["name"] for check in json.loads(files["cluster/checks/n3.json"])["checks"]}
    assert json.loads(files["cluster/pools/shared.json"])["kind"] == "shared-dir"
    assert task["error"] in files[f"cluster/tasks/{task['task_id']}.log"]
    web = tomllib.loads(files["config/vms/web.toml"])
    assert (web["memory"], web["boot"]) == ("64MiB", {"kernel": "shared/kernel", "cmdline": "[removed]"})
    assert server in files["config/backups.toml"] and "dc=example" in files["config/access/realms/corp.toml"]
    assert three.ctl("report", tmp_path / "healthy.tar.gz", check=False).returncode == 4

    n2.kill()
    n3.kill()
    files, missing = report("no-quorum", "--timeout", "3s")
    assert "config/vms/web.toml" in files and "cluster/events.json" in missing

    n1.process.send_signal(signal.SIGSTOP)
    files, missing = report("hung", "--timeout", "2s")
    assert "no answer within the time limit" in missing.values() and "cluster/status.json" not in files

    n1.kill()
    directory = n1.folder / "run/vms/web"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "process.log").write_text("WARN a request failed\n")
    (directory / "console.log").write_text(f"{MARK}-console-log\n")
    files, missing = report("no-agent")
    assert "no agent is listening" in missing["cluster/"]
    assert files["host/vms/web.log"] == "WARN a request failed\n"
