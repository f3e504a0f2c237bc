"""Every route with every role, and the ways in which a token could get more rights than it has."""

import json
import re
import subprocess

import pytest
import websocket
from cluster import LIMIT, PASSWORD, Cluster, wait

ROLES = ["viewer", "operator", "admin"]
UNKNOWN = "hft-" + "0" * 64
RANK = {"none": 0, "login": 1, "viewer": 2, "operator": 3, "admin": 4}
# A user's own credentials: the service refuses another user's, whatever the access table says.
OWN = re.compile(r"Sessions\.|Users\.(Show|SetPassword|\w+Totp|\w+Tokens?|\w+Passkeys?)$")
# Should one of them ignore the unknown node's name, it would reset the machine that runs the tests.
RESETS = {"Nodes.Reset", "Nodes.Shutdown", "HaOperations.Rehearse", "ClusterShutdown.Start"}


def connect(cluster, path, secret, node=None):
    url = (node or cluster).url.replace("https", "wss") + "/api/v1" + path
    header = [f"Authorization: Bearer {secret}"] if secret else []
    return websocket.create_connection(
        url, header=header, sslopt={"ca_certs": cluster.ca}, suppress_origin=True, timeout=LIMIT)


def closed_with(socket):
    """Reads until the node closes the socket, and returns the HTTP status in the close code."""
    while True:
        opcode, data = socket.recv_data()
        if opcode == websocket.ABNF.OPCODE_CLOSE:
            socket.close()
            return int.from_bytes(data[:2], "big") - 4000


def status_of(cluster, secret, user, verb, template, operation):
    values = {"user": user, "port": "1", "pid": "1", "position": "1", "task_id": "1-999999", "path": "notes%2Fnope"}
    path = re.sub(r"{(\w+)}", lambda match: values.get(match[1], "nope"), template)
    if operation.get("x-websocket") and secret not in (None, UNKNOWN):
        socket = connect(cluster, path, secret)
        if "x-websocket-messages" in operation:
            socket.send("{}")
        return closed_with(socket)
    body = {"put": {"text": ""}, "patch": {"a": 2}}.get(verb) if "{path}" in template else None
    query = {"pool": "nope", "file": "nope"} if verb == "post" and path in ("/imports/image", "/imports/vm") else None
    with cluster.api(secret) as api:
        with api.request(verb, "/api/v1" + path, json=body, params=query, stream=True) as answer:
            return answer.status_code


@pytest.mark.full
def test_every_route_with_every_role_and_with_none(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("a")) as cluster:
        callers = [(None, "nobody", 0), (UNKNOWN, "nobody", 0)]
        for role in [None, *ROLES]:
            name = f"user-{role or 'bare'}"
            cluster.user(name, role)
            callers.append((cluster.token(name), name, RANK[role or "login"]))
        paths = cluster.api().get("/api/v1/openapi.json").json()["paths"]
        operations = [
            (verb, path, operation) for path, verbs in paths.items() for verb, operation in verbs.items()
            if isinstance(operation, dict) and "x-call" in operation]
        assert len(operations) > 100
        # Last, because it replaces the certificate that the test trusts.
        operations.sort(key=lambda row: row[2]["x-call"] == "Membership.RotateCa")
        cluster.put("notes/nope", "a = 1\n")
        wrong = []
        for secret, user, rank in callers:
            for verb, path, operation in operations:
                call, needs = operation["x-call"], RANK[operation["x-role"]]
                if needs == 0 or (rank >= needs and call in RESETS):
                    continue
                status = status_of(cluster, secret, user if OWN.match(call) else "nope", verb, path, operation)
                if call == "Tasks.Get" and rank == RANK["login"]:
                    holds = status == 404  # a user's own task stays visible after the last grant is gone
                elif rank < needs:
                    holds = status == (403 if rank else 401)
                elif verb != "get" and (OWN.match(call) or call == "Membership.IssueClient"):
                    holds = status != 401  # a token may not change its user's credentials
                else:
                    holds = status not in (401, 403)
                if not holds:
                    wrong.append((user, verb, path, status))
        assert not wrong
        # The roles in the file come from the table under test, so pin the ones that matter most.
        calls = {role: {op["x-call"] for _, _, op in operations if op["x-role"] == role} for role in RANK}
        assert {call for call in calls["none"] if "Oidc" not in call} == {
            "Sessions.Login", "Sessions.Methods", "Sessions.BeginPasskeyLogin"}
        assert all(OWN.match(call) or call == "Membership.WhoAmI" for call in calls["login"])
        open_to_viewers = {op["x-call"] for verb, _, op in operations if verb != "get" and op["x-role"] == "viewer"}
        assert open_to_viewers == {"Monitoring.Simulate"}


def test_a_user_is_no_administrator_for_lack_of_access_documents(cluster):
    cluster.user("bare")
    assert all(doc["path"].count("/") != 1 for doc in documents(cluster.admin, "access/") if ".toml" in doc["path"])
    api = cluster.api(cluster.token("bare"))
    assert api.get("/api/v1/vms").status_code == 403
    assert api.put("/api/v1/documents/notes%2Fa", json={"text": "a"}).status_code == 403
    # The headers with which nodes forward a request mean nothing here.
    assert api.get("/api/v1/vms", headers={"holdfast-user": "root", "holdfast-hops": "1"}).status_code == 403


def documents(api, prefix):
    return api.get("/api/v1/documents", params={"prefix": prefix}).json()["documents"]


def test_only_an_administrators_session_gets_a_certificate(cluster, tmp_path):
    request = subprocess.run(
        ["openssl", "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=x",
         "-keyout", tmp_path / "key"], check=True, capture_output=True, text=True).stdout

    def issue(api, name):
        return api.post("/api/v1/cluster/certificates", json={"name": name, "csr_pem": request}).status_code

    def session(name):
        login = cluster.api().post("/api/v1/session", json={"user": name, "password": PASSWORD})
        return cluster.api(login.json()["secret"])

    cluster.user("vera", "viewer")
    assert issue(cluster.api(cluster.token("vera")), "vera") == 403
    assert issue(session("vera"), "vera") == 403
    assert issue(cluster.admin, "boss") == 403
    assert issue(session("boss"), "boss") == 200


def test_a_token_has_no_more_than_its_role_and_its_user(cluster):
    cluster.user("olga", "operator")
    full, capped = (cluster.api(cluster.token("olga", *args)) for args in [["full"], ["low", "--role", "viewer"]])

    def write(api):
        put = {"put": {"key": "notes/b", "value": "YQ=="}}
        return api.post("/api/v1/txn", json={"writes": [put]}).status_code

    assert (write(full), write(capped)) == (200, 403)
    cluster.put("access/users/olga.toml", 'role = "viewer"\n')
    assert write(full) == 403
    assert full.get("/api/v1/vms").status_code == 200


def test_nobody_reads_hashes(cluster):
    cluster.user("reader", "viewer")
    secret = cluster.token("reader")
    api = cluster.api(secret)
    assert cluster.admin.get("/api/v1/keys", params={"prefix": "priv/"}).status_code == 403
    keys = [kv["key"] for kv in api.get("/api/v1/keys").json()["kvs"]]
    changed = [change["path"] for change in api.get("/api/v1/history").json()["changes"]]
    assert "access/users/reader.toml" in keys and "access/users/reader.toml" in changed
    assert not [key for key in keys + changed if key.startswith("priv/")]
    text = json.dumps(documents(api, "access/"))
    assert "reader" in text and "argon2" not in text and secret not in text


@pytest.mark.parametrize("how", ["revoked", "disabled", "demoted", "deleted", "logout"])
def test_a_stream_ends_with_its_right(cluster, how):
    cluster.user(how, "viewer")
    if how == "logout":
        secret = cluster.api().post("/api/v1/session", json={"user": how, "password": PASSWORD}).json()["secret"]
    else:
        secret = cluster.token(how)
    api = cluster.api(secret)
    streams = [api.get(f"/api/v1/{path}", stream=True) for path in ("events", "watch?prefix=notes/")]
    assert [stream.status_code for stream in streams] == [200, 200]
    {
        "revoked": lambda: cluster.ctl("user", "token", "revoke", how, "test"),
        "disabled": lambda: cluster.put(f"access/users/{how}.toml", 'role = "viewer"\ndisabled = true\n'),
        "demoted": lambda: cluster.put(f"access/users/{how}.toml", 'full_name = "No role"\n'),
        "deleted": lambda: cluster.admin.delete(f"/api/v1/users/{how}").raise_for_status(),
        "logout": lambda: cluster.api(secret).delete("/api/v1/session").raise_for_status(),
    }[how]()
    for stream in streams:
        assert_ends(stream, "permission-denied" if how == "demoted" else "unauthenticated")


def assert_ends(stream, reason):
    lines = stream.iter_lines(chunk_size=1, decode_unicode=False)
    wait(f"the stream ends with {reason}", lambda: reason.encode() in next(lines), longest_pause=0.05)
    assert not any(line.startswith(b"data") for line in lines)


def test_a_stream_ends_when_its_token_expires(cluster):
    cluster.user("brief", "viewer")
    stream = cluster.api(cluster.token("brief", "test", "--ttl", "5s")).get("/api/v1/events", stream=True)
    assert stream.status_code == 200
    assert_ends(stream, "unauthenticated")


def test_a_console_on_another_node_ends_with_its_token_or_its_tag(machines):
    machines.create_vm("guest", 'tags = ["lab"]', node="n2", start=True)
    machines.user("ann")
    machines.put("access/users/ann.toml", 'grants = [{ role = "operator", tag = "lab" }]\n')
    entry = machines.node("n3")

    def console(secret):
        with machines.api(secret) as api:
            wait("n3 knows the grant", lambda: api.get(entry.url + "/api/v1/vms/guest").ok)
        socket, echoed = connect(machines, "/vms/guest/console", secret, entry), bytearray()

        def echoes():
            socket.send_binary(b"Q")
            echoed.extend(socket.recv_data()[1])
            return b"Q" in echoed
        wait("the guest echoes", echoes)
        return socket

    socket = console(machines.token("ann", "first"))
    machines.ctl("user", "token", "revoke", "ann", "first")
    assert closed_with(socket) == 401
    socket = console(machines.token("ann", "second"))
    machines.admin.patch("/api/v1/documents/vms%2Fguest.toml", json={"tags": []}).raise_for_status()
    assert closed_with(socket) == 403
