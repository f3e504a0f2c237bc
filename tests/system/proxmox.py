"""Runs the real Proxmox clients against a cluster."""

import json
import os
import subprocess
import sys
import tomllib

from cluster import LIMIT, PASSWORD, wait
from proxmoxer import ProxmoxAPI


class Clients:
    """The clients of the user `name`, who is created here."""

    def __init__(self, cluster, name="ann", role="operator"):
        self.cluster, self.user, self.node = cluster, f"{name}@pve", cluster.nodes[0]
        cluster.user(name, role)
        self.secret = cluster.token(name, "ci")
        self.api = self.connect(token_name="ci", token_value=self.secret)

    def connect(self, user=None, **credential):
        api = ProxmoxAPI(self.node.host, port=self.node.port, user=user or self.user, verify_ssl=self.cluster.ca,
                         timeout=LIMIT, **credential)
        api._store["session"].trust_env = False
        return api

    def vm(self, vmid):
        return self.api.nodes("n1").qemu(vmid)

    def finish(self, upid):
        """Waits until a task has succeeded."""
        task = self.api.nodes(upid.split(":")[1]).tasks(upid).status
        wait(f"{upid} ends", lambda: task.get()["status"] == "stopped")
        assert task.get()["exitstatus"] == "OK"

    def document(self, name):
        return tomllib.loads(self.cluster.json("vm", "show", name)["document"])

    def environment(self):
        kept = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        return {**kept, "REQUESTS_CA_BUNDLE": self.cluster.ca, "LC_ALL": "C.UTF-8",
                "ANSIBLE_HOME": str(self.cluster.folder / "ansible"), "ANSIBLE_PIPELINING": "1",
                "ANSIBLE_REMOTE_TMP": str(self.cluster.folder / "ansible"), "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1"}

    def run(self, *command, stdin=""):
        return subprocess.run([str(word) for word in command], input=stdin, text=True, capture_output=True,
                              env=self.environment(), timeout=10 * LIMIT)

    def play(self, *steps):
        """Runs steps of (module, arguments, whether it must report a change), and returns their results."""
        login = {"api_host": self.node.host, "api_port": self.node.port, "api_user": self.user,
                 "api_token_id": "ci", "api_token_secret": self.secret, "validate_certs": True}
        results, playbook = self.cluster.folder / "results.json", self.cluster.folder / "playbook.yml"
        tasks = [{f"community.proxmox.proxmox_{module}": {**login, **arguments}, "register": f"step{number}"}
                 for number, (module, arguments, _) in enumerate(steps)]
        names = ", ".join(task["register"] for task in tasks)
        tasks.append({"copy": {"content": "{{ [%s] | to_json }}" % names, "dest": str(results)}})
        playbook.write_text(json.dumps([{"hosts": "all", "gather_facts": False, "tasks": tasks}]))
        ran = self.run("ansible-playbook", "-i", "localhost,", "-c", "local", "-e",
                       f"ansible_python_interpreter={sys.executable}", playbook)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        found = json.loads(results.read_text())
        for step, result in zip(steps, found):
            assert result["changed"] == step[2], (step, result)
        return found

    def inventory(self, **options):
        file = self.cluster.folder / "inventory.proxmox.yml"
        file.write_text(json.dumps(
            {"plugin": "community.proxmox.proxmox", "url": self.node.url, "user": self.user, **options}))
        ran = self.run("ansible-inventory", "-i", file, "--list")
        assert ran.returncode == 0, ran.stderr
        return json.loads(ran.stdout, object_hook=lambda value: value.get("__ansible_unsafe", value))

    def fence(self, action, vmid, **options):
        options = {"ip": self.node.host, "ipport": self.node.port, "ssl_insecure": 1, "username": self.user,
                   "password": PASSWORD, "pve_node": "n1", "plug": vmid, "action": action, "shell_timeout": 30,
                   **options}
        return self.run("/usr/sbin/fence_pve", stdin="".join(f"{key}={value}\n" for key, value in options.items()))
