"""A node's own network, with the real systemd-networkd in the node's namespaces. `lab_install` has real systemd."""

import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest
from cluster import HERE, Cluster, descendants, wait
from guests import kernel

INTERFACES = "auto eth0\niface eth0 inet static\n    address 192.0.2.2/24\n    gateway 192.0.2.254\n"


def make_host(node):
    etc, script = node.folder / "etc", HERE / "networkd_host.sh"
    (etc / "network").mkdir(parents=True)
    (etc / "network/interfaces").write_text(INTERFACES)
    (etc / "resolv.conf").write_text("nameserver 192.0.2.254\n")
    (etc / "machine-id").write_text("1" * 32 + "\n")
    (etc / "passwd").write_text("root:x:0:0::/:/bin/sh\nsystemd-network:x:998:998::/:/bin/false\n")
    (etc / "group").write_text("root:x:0:\nsystemd-network:x:998:\n")
    etc.chmod(0o755)
    (node.folder / "backups").mkdir()
    (node.folder / "bin/ip").symlink_to(shutil.which("ip"))
    for program in ["systemctl", "systemd-run", "ifup", "ifdown"]:
        (node.folder / "bin" / program).symlink_to(script)
    node.wrapper = [script, "boot", node.folder]


@pytest.fixture
def site():
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count=2, machines=True)
        make_host(cluster.nodes[1])
        with cluster:
            yield cluster


def test_the_only_nic_becomes_a_bridge_and_unconfirmed_changes_roll_back(site):
    node = site.nodes[1]
    interfaces = node.folder / "etc/network/interfaces"
    trial = Path(f"/proc/{descendants(node.pid)[0]}/root/run/holdfast-network")
    # Through the other node, and so over the network. This kernel may lack VLAN filtering.
    bridge = ["node", "network", "bridge", "eth0", "--node", "n2", "--no-vlans"]

    def refusal(*words):
        ran = site.ctl(*words, check=False)
        assert ran.returncode != 0, ran.stdout
        return " ".join(ran.stderr.split())

    def wait_route(route):
        wait(route, lambda: kernel(node).run("ip", "route", "show", "default").startswith(f"default via {route} "))

    def wait_armed():
        wait("HA is armed", lambda: '"disarmed": ""' in site.ctl("ha", "status", "-o", "json", check=False).stdout)

    assert "node network bridge eth0" in refusal("network", "create", "out", "--bridge", "out0", "--uplink", "eth0")
    interfaces.write_text(INTERFACES + "    post-up /bin/true\n")
    assert "cannot express `post-up`" in refusal(*bridge)
    interfaces.write_text(INTERFACES)

    # The agent is stopped while the time runs out.
    site.ctl(*bridge, "--confirm-within", "3s")
    agent = descendants(node.pid)[0]
    os.kill(agent, signal.SIGSTOP)
    wait_route("192.0.2.254 dev br0")
    wait("the change has ended", (trial / "result").exists)
    wait_route("192.0.2.254 dev eth0")
    assert "br0" not in kernel(node).links()
    os.kill(agent, signal.SIGCONT)
    wait_armed()
    assert "awaits confirmation" in refusal("node", "network", "confirm", "--node", "n2")

    site.ctl(*bridge)
    wait_route("192.0.2.254 dev br0")
    assert site.json("ha", "status")["disarmed"] == "freeze"
    assert "in progress" in refusal(*bridge)
    assert "network change of n2 is in progress" in refusal("ha", "arm")
    assert interfaces.read_text() == INTERFACES
    own_document = node.folder / "etc/holdfast/network.toml"
    own_document.parent.mkdir(exist_ok=True)
    for file, edit in [(own_document, "# mine\n"), (interfaces, INTERFACES + "auto eth1\n")]:
        file.write_text(edit)
        assert f"{file.name} was edited" in refusal("node", "network", "confirm", "--node", "n2")
        assert file.read_text() == edit
        file.unlink()
    interfaces.write_text(INTERFACES)
    shown = site.json("node", "network", "confirm", "--node", "n2")
    links = {link["name"]: link for link in shown["interfaces"]}
    assert (links["br0"]["addresses"], links["br0"]["mac"]) == (["192.0.2.2/24"], "02:00:00:00:00:02")
    assert (links["eth0"]["addresses"], links["eth0"]["master"]) == ([], "br0")
    assert all(line.startswith("#") for line in interfaces.read_text().splitlines())
    assert [file.read_text() for file in node.folder.glob("backups/*/*/etc/network/interfaces")] == [INTERFACES]

    path, document = "/api/v1/nodes/n2/network", shown["document"]
    site.user("olga", "operator")
    assert site.api(site.token("olga")).put(path, json={"document": document}).status_code == 403
    assert "lacks 192.0.2.2" in site.admin.put(path, json={"document": document.replace(".2/", ".9/")}).text
    site.admin.put(path, json={"document": document.replace(".254", ".253")}).raise_for_status()
    wait_route("192.0.2.253 dev br0")
    assert "192.0.2.253 does not answer" in refusal("node", "network", "confirm", "--node", "n2")
    # An operator who takes the disarming over cannot arm HA either.
    site.ctl("ha", "disarm")
    assert "network change of n2 is in progress" in refusal("ha", "arm")

    # A power cut in the middle of that change.
    node.kill()
    node.start()
    wait_route("192.0.2.254 dev br0")
    wait("HA can be armed", lambda: site.ctl("ha", "arm", check=False).returncode == 0)
    wait_armed()
    assert site.admin.get(path).json()["document"] == document
