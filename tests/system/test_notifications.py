"""Notifications, sent to a real HTTP server and a real SMTP server."""

import email
import email.policy
import http.server
import json
import ssl
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from cluster import Cluster, free_port, wait
from monitoring import fail_a_task

PASSWORD = 'p"a\\ss: word'


class Webhook(http.server.ThreadingHTTPServer):
    """Answers with the `statuses`, then with 204."""

    def __init__(self):
        super().__init__(("127.0.0.1", free_port()), Receiver)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.statuses, self.requests = [], []

    def messages(self, event):
        return [body for _, _, body in self.requests if body["event"] == event]

    def titled(self, text):
        return [body for _, _, body in self.requests if text in body["title"]]


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        body = json.loads(text) if self.headers["Content-Type"] == "application/json" else text
        self.server.requests.append((self.path, self.headers, body))
        self.send_response(self.server.statuses.pop(0) if self.server.statuses else 204)
        self.send_header("Location", "/elsewhere")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def webhook():
    with Webhook() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def certificate():
    """The path of a certificate that curl can read as the user nobody, and a server's context with it."""
    with tempfile.TemporaryDirectory() as folder:
        pem, key = Path(folder, "ca.pem"), Path(folder, "key.pem")
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=test"
        subprocess.run(
            ["openssl", "req", *options.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", pem],
            check=True, capture_output=True)
        Path(folder).chmod(0o755)
        pem.chmod(0o644)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem, key)
        yield pem, context


@contextmanager
def smtp(**options):
    """Yields the server's address and the envelopes that it receives. It refuses recipients named `gone`."""
    received = []

    class Handler:
        async def handle_RCPT(self, server, session, envelope, address, options):
            if address.startswith("gone@"):
                return "550 no such user"
            envelope.rcpt_tos.append(address)
            return "250 OK"

        async def handle_DATA(self, server, session, envelope):
            envelope.greeting = session.host_name
            received.append(envelope)
            return "250 OK"
    server = Controller(Handler(), hostname="127.0.0.1", port=free_port(), **options)
    server.start()
    try:
        yield f"127.0.0.1:{server.port}", received
    finally:
        server.stop()


def configure(cluster, table, **keys):
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
    cluster.put("cluster.toml", f"[notifications.{table}]\n{lines}")


def mail_to(cluster, server, **keys):
    keys = {"from": "holdfast@example.org", "to": ["a@example.org", "b@example.org"], "events": [], **keys}
    configure(cluster, "mail.ops", server=server, **keys)


def refusal(cluster, target):
    ran = cluster.ctl("notification", "test", target, check=False)
    assert ran.returncode == 1, ran.stdout + ran.stderr
    return ran.stderr


def test_a_webhook_gets_its_secret_as_a_token_or_in_the_url_and_nobody_else_does(cluster, webhook):
    cluster.ctl("node", "secret", "set", "hook", stdin="T0/s3cr3t\n")
    configure(cluster, "webhooks.chat", url=webhook.url + "/a", secret="hook", events=[])
    assert cluster.json("notification", "test", "chat")["state"] == "sent"
    configure(cluster, "webhooks.chat", url=webhook.url + "/b/{secret}", secret="hook", events=[])
    assert cluster.admin.post("/api/v1/notifications/chat/test").json()["delivery"]["state"] == "sent"
    sent = [(path, headers["Authorization"], headers["Content-Type"]) for path, headers, _ in webhook.requests]
    assert sent == [("/a", "Bearer T0/s3cr3t", "application/json"), ("/b/T0/s3cr3t", None, "application/json")]
    body = webhook.requests[1][2]
    assert [body[key] for key in ["event", "cluster", "node"]] == ["test", "test", "n1"]
    assert "boss@local" in body["text"]

    webhook.statuses = [302]
    said = refusal(cluster, "chat")
    assert "status 302" in said and len(webhook.requests) == 3
    listed = cluster.json("notification", "list")
    assert [(it["name"], it["destination"]) for it in listed["targets"]] == [("chat", webhook.url[7:])]
    assert [it["state"] for it in listed["deliveries"][:3]] == ["failed", "sent", "sent"]
    assert "s3cr3t" not in said + json.dumps(listed) + cluster.nodes[0].log()


def test_each_service_gets_its_own_format(cluster, webhook):
    def sent(service, path):
        configure(cluster, "webhooks.chat", url=webhook.url + path, format=service, events=[])
        cluster.ctl("notification", "test", "chat")
        return webhook.requests[-1]
    title, text = "[Holdfast test] Test notification", "root requested this test of the target chat."
    assert sent("slack", "/a")[2] == {"text": f"{title}\n{text}"}
    assert sent("gotify", "/message")[2] == {"title": title, "message": text, "priority": 5}
    path, _, body = sent("discord", "/1/a?thread_id=2")
    assert (path, body["allowed_mentions"]) == ("/1/a?thread_id=2&wait=true", {"parse": []})
    assert body["content"].endswith(text)
    path, headers, body = sent("ntfy", "/topic")
    assert (path, headers["X-Title"], body) == ("/topic?priority=3", title, text)

    configure(cluster, "webhooks.chat", url=webhook.url, events=[])
    webhook.statuses = [400]
    assert "set the webhook's `format`" in refusal(cluster, "chat")


def test_a_wrong_target_is_explained(cluster, webhook):
    configure(cluster, "webhooks.chat", url=webhook.url, secret="absent", events=[])
    assert "clusterctl node secret set absent" in refusal(cluster, "chat")
    assert cluster.admin.post("/api/v1/notifications/other/test").status_code == 404
    document = '[notifications.webhooks.chat]\nurl = "ftp://127.0.0.1/"\n'
    refused = cluster.ctl("config", "put", "cluster.toml", "-f", "-", stdin=document, check=False)
    assert "`url` is refused" in refused.stderr
    assert not webhook.requests


def test_a_failed_task_is_reported_and_retried_with_the_same_id(cluster, webhook):
    configure(cluster, "webhooks.chat", url=webhook.url, events=["task-failed"])
    webhook.statuses = [503]
    task = fail_a_task(cluster, "broken")

    def delivered():
        deliveries = cluster.json("notification", "list")["deliveries"]
        return [it for it in deliveries if (it["event"], it["state"]) == ("task-failed", "sent")]
    [delivery] = wait("the second attempt succeeds", delivered)
    first, second = [body for _, _, body in webhook.requests]
    assert first == second and delivery["attempts"] == 2
    assert (first["title"], first["severity"]) == ("Task vm.snapshot of broken failed", "error")
    assert task["task_id"] in first["details"][0]


def test_mail_is_sent_with_starttls_and_a_login(cluster, certificate):
    pem, context = certificate

    def login(server, session, envelope, mechanism, given):
        expected = (b"holdfast@example.org", PASSWORD.encode())
        return AuthResult(success=(given.login, given.password) == expected, handled=False)
    strict = {"require_starttls": True, "auth_required": True}
    with smtp(tls_context=context, authenticator=login, **strict) as (server, received):
        cluster.ctl("node", "secret", "set", "smtp", stdin=PASSWORD)
        mail_to(cluster, server, secret="smtp")
        assert "certificate" in refusal(cluster, "ops")
        mail_to(cluster, server, secret="smtp", ca_file=str(pem), user="other")
        assert "Login denied" in refusal(cluster, "ops")
        mail_to(cluster, server, secret="smtp", ca_file=str(pem))
        cluster.ctl("notification", "test", "ops")
    [envelope] = received
    assert (envelope.mail_from, envelope.rcpt_tos) == ("holdfast@example.org", ["a@example.org", "b@example.org"])
    mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
    assert (mail["Subject"], mail["To"]) == ("[Holdfast test] Test notification", "a@example.org, b@example.org")
    assert mail["Date"].datetime and "root requested this test" in mail.get_content()


def test_mail_is_unencrypted_only_on_request(cluster, certificate):
    pem, context = certificate
    with smtp() as (server, received):
        mail_to(cluster, server)
        assert "STARTTLS" in refusal(cluster, "ops") and not received
        mail_to(cluster, server, security="none")
        cluster.ctl("notification", "test", "ops")
        assert len(received) == 1
    with smtp(ssl_context=context) as (server, received):
        mail_to(cluster, server, security="tls", ca_file=str(pem))
        cluster.ctl("notification", "test", "ops")
        assert len(received) == 1


def test_refused_recipients_are_named_and_the_greeting_is_a_full_name(cluster):
    refused = "the server refused gone@example.org (550 no such user)"
    with smtp() as (server, received):
        mail_to(cluster, server, security="none", to=["gone@example.org", "a@example.org"])
        assert f"warning: {refused}" in cluster.ctl("notification", "test", "ops").stderr
        newest = cluster.json("notification", "list")["deliveries"][0]
        assert (newest["state"], newest["error"]) == ("sent", refused)
        mail_to(cluster, server, security="none", to=["gone@example.org"])
        assert refused in refusal(cluster, "ops")
        mail_to(cluster, server, security="none", helo="vms.example.org")
        assert "warning" not in cluster.ctl("notification", "test", "ops").stderr
    first, second = received
    assert first.rcpt_tos == ["a@example.org"]
    assert "." in first.greeting, "neither a full name nor an address"
    assert second.greeting == "vms.example.org"


@pytest.mark.full
def test_fencing_degradation_and_a_lost_quorum_are_each_reported_once(tmp_path, webhook):
    with Cluster(tmp_path, count=3) as cluster:
        def lines(text):
            return [line for body in webhook.messages("degraded") for line in body["details"] if line.startswith(text)]
        configure(cluster, "webhooks.chat", url=webhook.url)
        wait("the missing watchdog is reported", lambda: lines("New: n1 has no watchdog"))
        cluster.ctl("cluster", "transfer-leader", "n2")

        cluster.node("n3").kill()
        wait("n3 is reported as fenced", lambda: lines("New: n3 is fenced"))
        cluster.node("n3").start()
        wait("its return is reported", lambda: lines("Resolved: n3 is fenced"))
        assert [(it["title"], it["node"]) for it in webhook.messages("fencing")] == [("Node n3 was fenced", "n2")]
        assert len(lines("New: n1 has no watchdog")) == len(lines("New: n3 is fenced")) == 1

        for name in ["n2", "n3"]:
            cluster.node(name).kill()
        [lost] = wait("the lost quorum is reported", lambda: webhook.titled("n1 has no quorum"))
        assert lost["details"][:2] == ["n2 does not answer.", "n3 does not answer."]
        cluster.node("n2").start()
        wait("the quorum's return is reported", lambda: webhook.titled("The quorum is restored"))
        assert len(webhook.titled("n1 has no quorum")) == 1
