"""Redundant cluster links. Each node has `eth0` on the first switch and `eth2` on a second one."""

import json
import os
import shutil
import signal
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from cluster import Cluster, descendants, wait
from guests import OUTSIDE, connection, exchange, is_open, kernel, process_of
from rules import confirm, write

INTERFACES = {"main": "eth0", "spare": "eth2"}
IPV4 = {"main": "192.0.2.", "spare": "198.51.100."}
IPV6 = {"main": "2001:db8::", "spare": "2001:db8:1::"}
LEASE_S = 10


@contextmanager
def linked(prefixes):
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count=3, machines=True)
        for node in cluster.nodes:
            node.on = {link: f"{prefix}{node.number}" for link, prefix in prefixes.items()}
            if prefixes is IPV6:
                config = node.folder / "agent.toml"
                config.write_text(config.read_text().replace(node.host, f"[{node.on['main']}]", 2))
                add = f"{shutil.which('ip')} address replace {node.on['main']}/64 dev eth0 nodad"
                node.wrapper = ["/bin/sh", "-c", f'{add} && exec "$@"', "sh"]
        OUTSIDE.ip("link add switch2 up type bridge")
        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("RESTART_AGENT", "1")
                with cluster:
                    for node in cluster.nodes:
                        plug_in(node, "/64 nodad" if prefixes is IPV6 else "/24")
                        cluster.ctl("node", "link", "add", node.name, "spare", node.on["spare"])
                    wait_healthy(cluster)
                    yield cluster
        finally:
            OUTSIDE.ip("link delete switch2")


def plug_in(node, suffix):
    port = f"spare{node.pid}"
    OUTSIDE.ip(f"link add {port} up master switch2 type veth peer name eth2 netns {node.pid}")
    kernel(node).ip(f"address add {node.on['spare']}{suffix} dev eth2", "link set eth2 up")
    # A strict filter would drop rerouted packets.
    kernel(node).run("sysctl", "-w", *(f"net.ipv4.conf.{name}.rp_filter=1" for name in ["all", *INTERFACES.values()]))


@pytest.fixture
def site(request):
    with linked(getattr(request, "param", IPV4)) as cluster:
        yield cluster


def links(asked):
    listed = asked.ctl("node", "link", "list", "-o", "json", check=False)
    rows = json.loads(listed.stdout)["links"] if listed.returncode == 0 else []
    return {(row["node"], row["name"]): row for row in rows}


def wait_state(asked, node, link, state):
    wait(f"{link} of {node.name} is {state}", lambda: links(asked).get((node.name, link), {}).get("state") == state)


def detours(node):
    listed = [kernel(node).run("ip", "-json", family, "route", "show", "proto", 104) for family in ["-4", "-6"]]
    return {route["dst"]: route["gateway"] for text in listed for route in json.loads(text)}


def saved(node):
    file = node.folder / "data/links.json"
    return file.read_text() if file.exists() else ""


def over_spare(*peers):
    return {peer.on["main"]: peer.on["spare"] for peer in peers}


def warnings(cluster):
    status = cluster.ctl("ha", "status", "-o", "json", check=False).stdout
    return [line for line in json.loads(status or "{}").get("degraded", []) if "link" in line]


def wait_healthy(cluster):
    wait("all links are up", lambda: [len(row["up"]) for row in links(cluster).values()] == [2] * 6)
    wait("no detour is left", lambda: not any(map(detours, cluster.nodes)))


def cable(node, link, state):
    """Sets the switch's port, so the node loses or gains the carrier."""
    index = kernel(node).links()[INTERFACES[link]]["link_index"]
    port = next(name for name, it in OUTSIDE.links().items() if it["ifindex"] == index)
    OUTSIDE.ip(f"link set {port} {state}")


@contextmanager
def dropping(node, match):
    kernel(node).run("nft", f"table inet loss {{ chain c {{ type filter hook input priority 0; {match} drop; }}; }}")
    yield
    kernel(node).run("nft", "delete table inet loss")


def between(client, server, link="main"):
    return connection(kernel(client), kernel(server), server.on[link])


def wait_writes(node):
    command = ["config", "set", f"nodes/{node.name}.toml", f"notes={time.monotonic()}"]
    wait(f"{node.name} commits a change", lambda: node.ctl(*command, check=False).returncode == 0)


def agent_of(node):
    return next(pid for pid in descendants(node.pid) if Path(f"/proc/{pid}/comm").read_text() == "node-agent\n")


@contextmanager
def guarded_vm(cluster, node):
    """An HA VM, which must keep its process."""
    cluster.create_vm("guarded", "ha = { enabled = true }", node=node.name, start=True)
    process = wait("the VM runs", lambda: process_of(node, "holdfast-vm"))
    yield
    assert process_of(node, "holdfast-vm") == process
    assert "lease ran out" not in node.log()
    shown = cluster.json("vm", "show", "guarded")
    assert (shown["phase"], shown["node"]) == ("started", node.name)


def test_a_failed_link_is_replaced_and_reported(site):
    n1, n2, n3 = site.nodes
    for name, address, why in [("main", "198.51.100.9", "cluster address"), ("third", "127.0.0.1", "loopback")]:
        assert why in site.ctl("node", "link", "add", "n2", name, address, check=False).stderr
    with between(n1, n2) as ends:
        cable(n2, "main", "down")
        exchange(*ends)
        wait_writes(n2)
        wait("n2 uses the spare", lambda: detours(n2) == over_spare(n1, n3))
        wait("it is reported once", lambda: warnings(site) == ["link main of node n2 does not reach n1, n3"])
        shown = site.admin.get("/api/v1/nodes/n2").json()["links"]
        assert [(it["state"], it["carries"]) for it in shown] == [("down", []), ("up", ["n1", "n3"])]
        assert "replaces a failed link" in site.ctl("node", "link", "remove", "n2", "spare", check=False).stderr
        cable(n2, "main", "up")
        wait_healthy(site)
        exchange(*ends)


@pytest.mark.full
@pytest.mark.needs("kvm")
@pytest.mark.parametrize("site", [IPV4, IPV6], ids=["ipv4", "ipv6"], indirect=True)
def test_either_switch_can_fail_behind_a_closed_firewall(site):
    n1, n2, _ = site.nodes
    rules = [{"direction": way, "action": "accept", "protocol": "tcp"} for way in ["in", "out"]]
    write(site, {"cluster": {"nodes": {"default_in": "drop", "default_out": "drop", "rules": rules}}})
    with guarded_vm(site, n2):
        for link in INTERFACES:
            with between(n1, n2, link) as old:
                for node in site.nodes:
                    cable(node, link, "down")
                exchange(*old)
            wait("all nodes report it", lambda: sum(f"link {link} " in line for line in warnings(site)) == 3)
            checks = json.loads(n2.ctl("node", "check", "-o", "json", check=False).stdout)["checks"]
            assert {it["name"]: it["status"] for it in checks}[f"link {link}"] == "warning"
            with between(n1, n2, link) as new:
                assert new[0].getsockname()[0] == n1.on[link]
                time.sleep(1.5 * LEASE_S)
                for node in site.nodes:
                    cable(node, link, "up")
                wait_healthy(site)
                exchange(*new)


@pytest.mark.full
@pytest.mark.needs("kvm")
def test_a_link_flaps_and_loses_packets_one_way(site):
    n1, n2, n3 = site.nodes
    with guarded_vm(site, n2), between(n1, n2) as ends:
        for pause in [0.2, 0.5, 1, 2] * 2:
            for state in ["down", "up"]:
                cable(n2, "main", state)
                exchange(*ends)
                time.sleep(pause)
        for loss in ["", "meta random < 2147483648"]:
            wait_healthy(site)
            with dropping(n2, f"iifname eth0 {loss}"):
                wait("both ends use the spare",
                     lambda: (detours(n1), detours(n2)) == (over_spare(n2), over_spare(n1, n3)))
                exchange(*ends)
                time.sleep(1.5 * LEASE_S)


@pytest.mark.full
def test_links_fail_over_without_a_quorum(site):
    n1, n2, n3 = site.nodes
    n3.kill()
    with between(n1, n2) as ends:
        with dropping(n2, "tcp dport 20000-32000"), dropping(n1, "tcp dport 20000-32000"):
            wait("the quorum is lost", lambda: n2.ctl("config", "get", "nodes/n2.toml", check=False).returncode)
            cable(n2, "main", "down")
            exchange(*ends)
            wait_state(n2, n2, "main", "down")
        wait_writes(n2)


@pytest.mark.full
def test_the_cluster_returns_from_a_power_cut_without_its_main_switch(site):
    for node in site.nodes:
        wait("the links are saved", lambda: all(it.on["spare"] in saved(node) for it in site.nodes))
    for node in site.nodes:
        node.kill()
    OUTSIDE.ip("link set switch down")
    for node in site.nodes:
        node.start()
        plug_in(node, "/24")
    for node in site.nodes:
        wait_writes(node)


@pytest.mark.full
def test_detours_outlast_restarts_and_renames_and_end_with_the_member(site):
    n1, n2, n3 = site.nodes
    cable(n2, "main", "down")
    wait("n2 uses the spare", lambda: detours(n2) == over_spare(n1, n3))
    for how in [signal.SIGKILL, signal.SIGTERM]:
        starts = n2.log().count("link main to node n1 is down")
        os.kill(agent_of(n2), how)

        def probes_again():
            assert n1.on["main"] in detours(n2) and n2.on["main"] in detours(n1)
            return n2.log().count("link main to node n1 is down") > starts
        wait("the next agent probes", probes_again, longest_pause=0.05)
        wait_writes(n2)

    kernel(n2).ip("route flush proto 104")
    wait("deleted routes return", lambda: detours(n2) == over_spare(n1, n3))

    site.ctl("node", "rename", "n2", "other")
    n2.name = "other"
    wait_writes(n2)
    cable(n2, "main", "up")
    wait_healthy(site)
    cable(n3, "spare", "down")
    wait("n3 has detours", lambda: detours(n3) and detours(n1))
    site.ctl("cluster", "remove", "n3")
    wait("they end with its membership", lambda: not any(map(detours, site.nodes)))


@pytest.mark.full
def test_mistakes_are_reported_and_removed_links_leave_nothing(site):
    n1, n2, _ = site.nodes
    port = int(site.json("node", "show", "n2")["api_address"].rpartition(":")[2])
    with dropping(n2, f"udp dport {port}"):
        wait("blocked probes are reported", lambda: any("n2 gets no answer" in it for it in warnings(site)))
    wait_healthy(site)
    site.ctl("node", "link", "add", "n2", "spare", "198.51.100.99")
    wait("the wrong address is reported", lambda: any("no interface has" in it for it in warnings(site)))
    wait_state(site, n1, "spare", "degraded")
    assert "198.51.100.99" not in detours(n1)

    site.ctl("firewall", "add", "--node", "n2", "in", "drop", "--protocol", "udp", "--port", port)
    confirm(site)
    cable(n1, "spare", "down")
    wait("n1 has a detour", lambda: detours(n1))
    assert is_open(n2, port)
    for node in site.nodes:
        site.ctl("node", "link", "remove", node.name, "spare")
    wait("no link or detour is left", lambda: not links(site) and not any(map(detours, site.nodes)))
    wait("the rule applies to the port", lambda: not is_open(n2, port))
    wait("the file is deleted", lambda: not saved(n2))
    assert kernel(n2).run("ss", "-Hlun") == ""
