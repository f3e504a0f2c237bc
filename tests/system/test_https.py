"""The HTTPS listener: certificates, headers, defences against other sites, and limits."""

import hashlib
import http.client
import re
import socket
import ssl
import subprocess
from contextlib import ExitStack

import pytest
import requests
import websocket
from cluster import LIMIT, PASSWORD, Api, Cluster, free_port, wait

CSRF = {"X-Holdfast-CSRF": "1"}
NOTE = "/api/v1/documents/notes.txt"


def connect(node, source="127.0.0.1"):
    return socket.create_connection((node.host, node.port), LIMIT, (source, 0))


def secure(cluster, name="127.0.0.1", source="127.0.0.1"):
    """A verified TLS connection to the first node."""
    context = ssl.create_default_context(cafile=cluster.ca)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context.wrap_socket(connect(cluster.nodes[0], source), server_hostname=name)


def status_of(connection, request):
    connection.sendall(request.encode())
    answer = http.client.HTTPResponse(connection)
    answer.begin()
    answer.read()
    return answer.status


def is_closed(connection):
    try:
        return connection.recv(1) == b""
    except (ConnectionError, ssl.SSLError):
        return True


def fingerprint(pem):
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest()


def presented(node):
    return fingerprint(ssl.get_server_certificate((node.host, node.port)))


def self_signed(folder, name, *key):
    """The certificate and its key, as text."""
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", *key, "-nodes", "-days", "2", "-subj", f"/CN={name}",
         "-addext", f"subjectAltName=DNS:{name}", "-keyout", "made.key", "-out", "made.crt"],
        cwd=folder, check=True, capture_output=True)
    return (folder / "made.crt").read_text(), (folder / "made.key").read_text()


@pytest.fixture(scope="module")
def browser(cluster):
    """A session that holds the cookie of an administrator."""
    cluster.user("ann", "admin")
    session = cluster.api()
    session.login = session.post("/api/v1/session", json={"user": "ann", "password": PASSWORD}, headers=CSRF)
    assert session.login.status_code == 200, session.login.text
    return session


def test_the_default_certificate_is_valid_for_the_node_and_is_no_cluster_identity(cluster):
    for name in ["127.0.0.1", "localhost", "n1"]:
        with secure(cluster, name) as connection:
            names = connection.getpeercert()["subjectAltName"]
    assert not [name for kind, name in names if kind == "URI" or name.endswith(".holdfast")]
    with pytest.raises(ssl.SSLCertVerificationError):
        secure(cluster, "other.example")
    subprocess.run(["curl", "--fail", "--silent", "--cacert", cluster.ca, cluster.url], check=True, capture_output=True)

    [listener] = cluster.json("web", "list")["listeners"]
    assert (listener["node"], listener["state"], listener["url"]) == ("n1", "listening", cluster.url)
    assert (listener["certificate"]["source"], listener["problems"]) == ("cluster", [])
    assert listener["certificate"]["fingerprint"] == presented(cluster.nodes[0])
    assert cluster.url in cluster.ctl("web", "list").stdout
    assert (cluster.nodes[0].folder / "data/https/cluster.pem").stat().st_mode & 0o077 == 0


def test_plain_http_is_redirected_and_never_served(cluster):
    answer = cluster.admin.get(cluster.url.replace("https", "http") + "/api/v1/vms?tags=a", allow_redirects=False)
    assert (answer.status_code, answer.headers["Location"]) == (307, cluster.url + "/api/v1/vms?tags=a")


@pytest.mark.parametrize("path", ["/", "/vms/web/console", "/api/v1/vms", "/api/v2", "/api2/json/version", "/metrics"])
def test_every_answer_has_the_security_headers(cluster, path):
    headers = cluster.api().get(path).headers
    policy = dict(rule.strip().split(" ", 1) for rule in headers["Content-Security-Policy"].split(";"))
    assert [policy[rule] for rule in ["default-src", "frame-ancestors", "base-uri"]] == ["'none'"] * 3
    assert [policy[rule] for rule in ["script-src", "connect-src"]] == ["'self'"] * 2
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Cache-Control"] == ("no-store" if path.startswith(("/api", "/metrics")) else "no-cache")


def test_the_ui_is_embedded_compressed_and_revalidated(cluster):
    api = cluster.api()
    page = api.get("/")
    assert page.headers["Content-Type"].startswith("text/html")
    assert api.get("/vms/web/console").text == page.text
    script = re.search(r'<script[^>]* src="([^"]+)"', page.text)[1]
    packed, plain = api.get(script), api.get(script, headers={"Accept-Encoding": "gzip;q=0"})
    assert packed.headers["Content-Type"].startswith("text/javascript")
    assert (packed.headers["Content-Encoding"], plain.headers.get("Content-Encoding")) == ("gzip", None)
    assert packed.content == plain.content
    assert api.get(script, headers={"If-None-Match": packed.headers["ETag"]}).status_code == 304
    assert api.get(script, headers={"If-None-Match": page.headers["ETag"]}).status_code == 200
    assert api.get("/api/v2").json()["reason"] == "not-found"
    assert api.get("/assets/app-gone.js").status_code == 404
    assert api.post("/vms").status_code == 405
    with secure(cluster) as connection:
        connection.sendall(b"GET /../../../../etc/passwd HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n")
        assert connection.makefile("rb").read().endswith(page.content)


def test_large_answers_are_compressed(cluster):
    answer = cluster.api().get("/api/v1/openapi.json")
    assert answer.headers["Content-Encoding"] == "gzip" and answer.json()["openapi"]


def test_the_cookie_is_hidden_from_scripts_and_other_sites(browser):
    name, *attributes = browser.login.headers["Set-Cookie"].split("; ")
    assert name.startswith("__Host-holdfast=")
    assert {"Path=/", "Secure", "HttpOnly", "SameSite=Strict"} <= set(attributes)


def test_a_change_with_the_cookie_needs_the_header_and_the_own_origin(cluster, browser):
    other_port = f"https://127.0.0.1:{free_port()}"
    for origin in ["https://other.example", other_port, cluster.url.replace("https", "http"), "null"]:
        assert browser.put(NOTE, json={"text": "x"}, headers={**CSRF, "Origin": origin}).status_code == 403
    assert browser.put(NOTE, json={"text": "x"}).status_code == 403
    assert browser.get(NOTE).status_code == 404
    assert browser.put(NOTE, json={"text": "x"}, headers={**CSRF, "Origin": cluster.url}).ok
    assert browser.get(NOTE).json()["text"] == "x"


def test_another_site_can_neither_log_in_nor_read(cluster, browser):
    foreign = {"Origin": "https://other.example"}
    login = cluster.api().post("/api/v1/session", json={"user": "ann", "password": PASSWORD}, headers=foreign)
    assert login.status_code == 403 and "Set-Cookie" not in login.headers
    for answer in [browser.get("/api/v1/vms", headers=foreign), browser.options(NOTE, headers=foreign)]:
        assert "Access-Control-Allow-Origin" not in answer.headers


def test_a_websocket_from_another_origin_is_refused(cluster, browser):
    def handshake(origin):
        return websocket.create_connection(
            cluster.url.replace("https", "wss") + "/api/v1/vms/web/console", timeout=LIMIT, origin=origin,
            cookie=browser.login.headers["Set-Cookie"].split(";")[0], sslopt={"ca_certs": cluster.ca})

    with pytest.raises(websocket.WebSocketBadStatusException) as refused:
        handshake("https://other.example")
    assert refused.value.status_code == 403
    own = handshake(cluster.url)
    assert own.getstatus() == 101
    own.close()


def test_oversized_requests_are_refused(cluster):
    assert cluster.api().get("/", headers={"X-Padding": "x" * 40_000}).status_code == 431
    assert cluster.api().post("/api/v1/session", data=b" " * (65 << 10)).status_code == 413
    assert cluster.admin.put(NOTE, data=b" " * (5 << 20)).status_code == 413
    assert cluster.admin.put(NOTE, data=iter([b" " * (1 << 20)] * 5)).status_code == 413
    # The answer comes although the body never does.
    with secure(cluster) as connection:
        head = f"POST /api/v1/session HTTP/1.1\r\nHost: n1\r\nContent-Length: {1 << 40}\r\n\r\n"
        assert status_of(connection, head) == 413


@pytest.mark.full
def test_slow_and_idle_clients_are_disconnected(cluster):
    node = cluster.nodes[0]
    with connect(node) as silent, connect(node) as handshake, secure(cluster) as head, secure(cluster) as idle, \
            secure(cluster) as body:
        handshake.sendall(b"\x16\x03\x01")
        head.sendall(b"GET / HTTP/1.1\r\nHost: n1\r\n")
        assert status_of(idle, "GET / HTTP/1.1\r\nHost: n1\r\n\r\n") == 200
        assert status_of(body, "POST /api/v1/session HTTP/1.1\r\nHost: n1\r\nContent-Length: 9\r\n\r\n{") == 408
        assert [is_closed(connection) for connection in [silent, handshake, head, idle]] == [True] * 4


def test_one_address_cannot_take_all_connections(cluster):
    def is_served(source):
        try:
            with secure(cluster, source=source) as connection:
                return status_of(connection, "GET / HTTP/1.1\r\nHost: n1\r\n\r\n") == 200
        except (ConnectionError, ssl.SSLError):
            return False

    with ExitStack() as held:
        for _ in range(128):
            held.enter_context(connect(cluster.nodes[0], "127.0.0.2"))
        assert (is_served("127.0.0.2"), is_served("127.0.0.3")) == (False, True)
    wait("the address is served again", lambda: is_served("127.0.0.2"))


def test_a_taken_port_is_a_warning_and_is_tried_again(tmp_path):
    port = free_port()
    with socket.create_server(("127.0.0.1", port)) as other, \
            Cluster(tmp_path, config=f'web_listen = "127.0.0.1:{port}"') as cluster:
        problems = wait("the problem is shown", lambda: cluster.json("web", "show")["problems"])
        assert f"cannot listen on 127.0.0.1:{port}" in problems[0]
        assert re.search("WARN.*cannot listen", cluster.nodes[0].log())
        assert "cannot listen" in cluster.ctl("ui", check=False).stderr
        cluster.create_vm("works")
        other.close()
        wait("the port opens", lambda: cluster.json("web", "show")["state"] == "listening")
        assert Api(f"https://127.0.0.1:{port}", cluster.ca).get("/").ok


def test_the_default_port_is_8006_and_off_closes_it(tmp_path):
    with Cluster(tmp_path / "default", config="# web_listen is not set") as cluster:
        assert wait("the port opens", lambda: cluster.json("web", "show")["url"]) == "https://127.0.0.1:8006"
        assert Api("https://127.0.0.1:8006", cluster.ca).get("/").ok
    with Cluster(tmp_path / "off", config='web_listen = "off"') as cluster:
        assert cluster.json("web", "show")["state"] == "off"
        assert "web_listen" in cluster.ctl("ui", check=False).stderr
        with pytest.raises(requests.ConnectionError):
            Api("https://127.0.0.1:8006", cluster.ca).get("/")


@pytest.mark.full
def test_the_operators_certificate_is_loaded_and_replaced_without_a_restart(tmp_path):
    chain, key = tmp_path / "web.crt", tmp_path / "web.key"
    with Cluster(tmp_path, config=f'[web]\ncertificate = "{chain}"\nkey = "{key}"') as cluster:
        node = cluster.nodes[0]
        shown = cluster.json("web", "show")
        assert shown["certificate"]["source"] == "cluster" and str(chain) in shown["problems"][0]

        first, first_key = self_signed(tmp_path, "one.example", "rsa:2048")
        chain.write_bytes(("\ufeff" + first.replace("\n", "\r\n")).encode())
        key.write_text(first_key)
        wait("the certificate is presented", lambda: presented(node) == fingerprint(first))
        shown = cluster.json("web", "show")
        assert (shown["certificate"]["source"], shown["certificate"]["names"]) == ("file", ["one.example"])
        assert shown["problems"] == []

        second, second_key = self_signed(tmp_path, "two.example", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")
        chain.write_text(second)
        wait("the mismatch is shown", lambda: "does not belong" in str(cluster.json("web", "show")["problems"]))
        assert presented(node) == fingerprint(first)
        key.write_text(second_key)
        wait("the next certificate is presented", lambda: presented(node) == fingerprint(second))


@pytest.mark.full
def test_the_certificate_survives_a_restart_without_quorum_and_follows_the_ca(tmp_path):
    with Cluster(tmp_path, count=3, config='[web]\nnames = ["cluster.example"]') as cluster:
        first, *others = cluster.nodes
        secure(cluster, "cluster.example").close()
        urls = [listener["url"] for listener in cluster.json("web", "list")["listeners"]]
        assert urls == [f"https://cluster.example:{node.port}" for node in cluster.nodes]

        before = presented(first)
        for node in cluster.nodes:
            node.kill()
        first.start()
        first.wait_serves()
        assert presented(first) == before
        states = [listener["state"] for listener in cluster.json("web", "list")["listeners"]]
        assert states == ["listening", "unknown", "unknown"]

        for node in others:
            node.start()
        cluster.wait_online()
        cluster.ctl("cluster", "ca", "rotate", "--yes")
        wait("the new CA signs a certificate", lambda: presented(first) != before)
        # Clients that trust only the previous CA, or only the new one, both accept it.
        secure(cluster).close()
        cluster.ca = str(tmp_path / "new-ca.pem")
        end = "-----END CERTIFICATE-----\n"
        (tmp_path / "new-ca.pem").write_text(cluster.ctl("web", "ca").stdout.split(end)[0] + end)
        secure(cluster).close()
