"""Certificates by ACME, from pebble, which really validates the HTTP-01 and DNS-01 challenges."""

import os
import socket
import ssl

import pytest
from acme_server import HostedZone, Knot, Pebble, is_open
from cluster import LIMIT, Cluster, free_port, wait
from guests import OUTSIDE, create_lab, kernel, settle

NAMES = ["n1.example.test", "www.example.test"]
YEAR_S = 365 * 24 * 3600


def config(pebble, challenge_port=None):
    return (f'[web]\nacme_domains = {NAMES}\nacme_directory = "{pebble.directory}"\nacme_ca = "{pebble.ca}"\n'
            f'acme_email = "admin@example.com"\nacme_listen = "127.0.0.1:{challenge_port or pebble.challenge_port}"')


def serial(cluster, pebble, name=NAMES[0], node=0):
    """The serial number of the node's certificate, or None unless pebble's root verifies it for the name."""
    context = ssl.create_default_context(cadata=pebble.root)
    plain = socket.create_connection(("127.0.0.1", cluster.nodes[node].port), LIMIT)
    try:
        with context.wrap_socket(plain, server_hostname=name) as connection:
            return connection.getpeercert()["serialNumber"]
    except ssl.SSLCertVerificationError:
        return None


def test_a_certificate_is_ordered_and_kept_across_a_restart(tmp_path):
    with Pebble(tmp_path / "pebble", YEAR_S) as pebble:
        pebble.start()
        with Cluster(tmp_path, config=config(pebble)) as cluster:
            node = cluster.nodes[0]
            issued = wait("the certificate is presented", lambda: serial(cluster, pebble))
            assert serial(cluster, pebble, NAMES[1]) == issued
            shown = cluster.json("web", "show")
            assert (shown["certificate"]["source"], sorted(shown["certificate"]["names"])) == ("acme", NAMES)
            assert (shown["url"], shown["problems"]) == (f"https://{NAMES[0]}:{node.port}", [])
            assert not is_open(pebble.challenge_port)
            assert {file.stat().st_mode & 0o077 for file in (node.folder / "data/https").iterdir()} == {0}

            pebble.stop()
            node.kill()
            node.start()
            node.wait_serves()
            assert serial(cluster, pebble) == issued


def restart_with_dns(nodes, pebble, names, keys):
    """The secret must exist before the first order, which begins when the agent starts."""
    for node in nodes:
        file = node.folder / "agent.toml"
        file.write_text(
            f'{file.read_text().partition("[web]")[0]}[web]\nacme_domains = {names}\nacme_ca = "{pebble.ca}"\n'
            f'acme_directory = "{pebble.directory}"\n[web.acme_dns]\nsecret = "dns"\n{keys}\n')
        node.kill()
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_serves()


def shown_problem(cluster):
    return wait("the failure is shown", lambda: cluster.json("web", "show")["problems"])[0]


def test_two_nodes_order_a_wildcard_by_dns_at_once(tmp_path):
    names, record = ["*.example.test", "example.test"], "_acme-challenge.example.test"
    with Knot(tmp_path / "knot") as knot, Pebble(tmp_path / "pebble", YEAR_S, knot.port) as pebble, \
            Cluster(tmp_path, count=2) as cluster:
        pebble.start()
        knot.add(record, "foreign")
        keys = f'provider = "rfc2136"\nserver = "127.0.0.1:{knot.port}"\nwait_s = '
        cluster.ctl("node", "secret", "set", "dns", stdin=Knot.KEY)
        restart_with_dns(cluster.nodes, pebble, names, keys + "3600")
        wait("both orders have their records", lambda: len(knot.query(record)) == 5)
        assert not is_open(80)

        # The next agents remove the records of the orders that were interrupted.
        restart_with_dns(cluster.nodes, pebble, names, keys + "1")
        for node in 0, 1:
            wait("the certificate is presented", lambda: serial(cluster, pebble, "any.example.test", node))
        assert knot.query(record) == ["foreign"]
        assert cluster.json("web", "show")["url"] == f"https://example.test:{cluster.nodes[0].port}"

        wrong = Knot.SECRET.swapcase()[:40]
        cluster.ctl("node", "secret", "set", "dns", stdin=f"hmac-sha256:acme:{wrong}")
        restart_with_dns(cluster.nodes[:1], pebble, ["other.example.test"], keys + "0")
        assert "cannot add the TXT record _acme-challenge.other.example.test" in shown_problem(cluster)
        wait("ha status lists it", lambda: "by ACME" in cluster.ctl("ha", "status", "-o", "json", check=False).stdout)
        assert not any(key in node.log() for key in (Knot.SECRET.rstrip("="), wrong) for node in cluster.nodes)


def test_a_plugin_of_acme_sh_and_a_hook_write_to_an_alias(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['HOLDFAST_CACHE']}/packages/acme.sh/usr/bin", prepend=os.pathsep)
    with Knot(tmp_path / "knot") as knot, Pebble(tmp_path / "pebble", YEAR_S, knot.port) as pebble, \
            HostedZone(knot) as hosted, Cluster(tmp_path) as cluster:
        pebble.start()
        alias = 'alias = "proofs.example.test"\nwait_s = 0\n'
        cluster.ctl("node", "secret", "set", "dns", stdin=hosted.secret)
        restart_with_dns(cluster.nodes, pebble, ["aliased.example.test"], alias + 'provider = "acmedns"')
        wait("the certificate is presented", lambda: serial(cluster, pebble, "aliased.example.test"))
        assert "curl --config /dev/fd/" in hosted.command_lines and hosted.KEY not in hosted.command_lines

        hook = tmp_path / "hook"
        hook.write_text(f'#!/bin/sh\necho "$1 $2" >>{tmp_path}/calls\necho "refused: $(cat)"\nexit 1\n')
        hook.chmod(0o755)
        cluster.ctl("node", "secret", "set", "dns", stdin="token=confidential")
        restart_with_dns(cluster.nodes, pebble, ["*.aliased.example.test"], alias + f'provider = "{hook}"')
        assert "refused: token=***" in shown_problem(cluster)
        assert (tmp_path / "calls").read_text().splitlines()[:2] == [
            f"{verb} _acme-challenge.proofs.example.test." for verb in ("present", "cleanup")]


@pytest.mark.full
def test_a_certificate_is_renewed_also_after_the_server_has_lost_the_account(tmp_path):
    with Pebble(tmp_path / "pebble", 15) as pebble:
        pebble.start()
        with Cluster(tmp_path, config=config(pebble)) as cluster:
            first = wait("the first certificate is presented", lambda: serial(cluster, pebble))
            wait("it is renewed", lambda: serial(cluster, pebble) not in (None, first))
            pebble.stop()
            pebble.start()
            wait("a certificate under the new root is presented", lambda: serial(cluster, pebble))
            assert cluster.nodes[0].process.poll() is None


def test_a_failed_validation_is_explained_and_the_clusters_certificate_is_presented(tmp_path):
    with Pebble(tmp_path / "pebble", YEAR_S) as pebble:
        pebble.start()
        with Cluster(tmp_path, config=config(pebble, challenge_port=free_port())) as cluster:
            [problem] = wait("the failure is shown", lambda: cluster.json("web", "show")["problems"])
            assert "cannot validate" in problem and "example.test" in problem
            assert serial(cluster, pebble) is None
            assert cluster.api().get("/").ok
            wait("ha status lists it", lambda: "by ACME" in str(cluster.admin.get("/api/v1/ha").json()["degraded"]))


@pytest.mark.full
def test_an_unreachable_server_is_tried_again(tmp_path):
    with Pebble(tmp_path / "pebble", YEAR_S) as pebble, Cluster(tmp_path, config=config(pebble)) as cluster:
        [problem] = wait("the failure is shown", lambda: cluster.json("web", "show")["problems"])
        assert pebble.directory in problem
        pebble.start()
        wait("the certificate is presented", lambda: serial(cluster, pebble))
        assert cluster.json("web", "show")["problems"] == []


@pytest.mark.full
def test_an_order_has_port_80_despite_a_forward_and_a_node_rule(tmp_path):
    port = free_port()
    settings = f'[web]\nacme_domains = {NAMES}\nacme_directory = "https://192.0.2.254:{port}/dir"'
    with Cluster(tmp_path, config=settings, machines=True) as cluster:
        node = cluster.nodes[0]
        create_lab(cluster)
        cluster.create_vm("web", 'nics = [{ network = "lab" }]')
        cluster.ctl("network", "forward", "add", "lab", 80, "web")
        cluster.ctl("firewall", "add", "--all-nodes", "in", "drop", "--protocol", "tcp", "--port", 80)
        cluster.ctl("firewall", "confirm")
        settle(cluster)
        node.kill()
        # A server that never answers keeps the order open.
        with OUTSIDE.listen("192.0.2.254", port) as server:
            node.start()
            with server.accept()[0]:
                wait("the rules are back", lambda: "dport 80 dnat" in kernel(node).run("nft", "list", "ruleset"))
                wait("the challenge port answers", lambda: OUTSIDE.reaches(node.host, 80))
                during = kernel(node).run("nft", "list", "ruleset")
        assert "dport 80 dnat" in during and "dport 80 return" in during
        wait("the forward has the port again",
             lambda: "dport 80 return" not in kernel(node).run("nft", "list", "ruleset"))
