"""schemathesis against the OpenAPI file: no request gives a 5xx, and no answer violates its schema."""

import itertools
import json
import os
import re
import subprocess
import sys
import tomllib
from urllib.parse import quote

import pytest
import requests
from cluster import PASSWORD, Cluster, wait

pytestmark = pytest.mark.full

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
# Their answers never end.
ENDLESS = {"Config.Watch", "Monitoring.Events"}
# Generated requests must not reboot this machine, mount or create things on it, or contact other hosts. They make
# these calls only as a viewer: the gateway converts the request, and the access table refuses it.
REACH_OUTSIDE = {
    "Nodes.Shutdown", "Nodes.Reset", "Nodes.TestFencing", "HaOperations.Rehearse", "Storage.CreatePool",
    "Storage.CreateNetwork", "Imports.CreateVm", "Notifications.Test", "Users.CheckRealm",
    "ClusterShutdown.Start",
    "Firewall.AddRule", "Firewall.Update",
    "NodeDisks.CreatePool",
    "HostImports.Import", "Imports.Download", "Imports.InspectUrl",
    "ContainerImages.Create", "ContainerImages.Update", "ContainerImages.SetRegistry",
    "Updates.Check", "Updates.Start",
    "HostNetworks.Apply", "HostNetworks.Bridge", "HostNetworks.Confirm", "HostNetworks.Rollback",
    "Mappings.Create", "Mappings.ListDevices", "Backups.CreateRepo", "Networks.Update", "Networks.AddForward",
    "Mappings.CheckDirectory",
}
# After these, the rest of the run would test a node that is out of service, or has another certificate.
DISRUPT = {"Nodes.Drain", "Nodes.Fence", "Nodes.Rename", "Membership.RemoveNode", "Membership.RotateCa"}
# These would take the existing objects away, or start a guest that outlives the agent.
SPOIL = {"Vms.Delete", "Vms.Rename", "Vms.Start", "Vms.Reboot", "Users.Delete"}
# Even if the access table were wrong, no request may name the node that runs on this machine.
NO_NODE = """
[parameters]
"path.node" = "absent"
"""
# With generated names, most requests end at "not found".
EXISTING = """
[parameters]
"path.vm" = "target"
"path.node" = "n1"
"path.pool" = "shared"
"query.pool" = "shared"
"path.user" = "other"
"path.path" = "notes.toml"
"""
HOOKS = """
import schemathesis
schemathesis.serializer.alias("application/x-tar", "application/octet-stream")
"""


def operations(description):
    return [operation for path in description["paths"].values() for operation in path.values()]


def assert_refused(api, description, calls):
    for path, methods in description["paths"].items():
        for method, operation in methods.items():
            if operation["x-call"] in calls and "x-websocket" not in operation:
                answer = api.request(method, "/api/v1" + re.sub("{.*?}", "absent", path))
                assert answer.status_code == 403, f"{method} {path}: {answer.text}"


def describe_each_event(stream):
    """Our schema is that of the whole body, but schemathesis applies it to each event."""
    data = {"type": "string", "contentMediaType": "application/json", "contentSchema": stream["x-event"]}
    stream["schema"] = {"type": "object", "required": ["event", "data"], "anyOf": [
        {"properties": {"event": {"const": "message"}, "data": data}},
        {"properties": {"event": {"enum": ["end", "problem"]}}},
    ]}


def fuzz(cluster, secret, folder, skipped, config=""):
    description = cluster.api().get("/api/v1/openapi.json").json()
    assert_refused(cluster.api(secret), description, REACH_OUTSIDE - skipped)
    for operation in operations(description):
        operation["parameters"] = [parameter for parameter in operation["parameters"] if parameter["name"] != "url"]
        if stream := operation["responses"].get("200", {}).get("content", {}).get("text/event-stream"):
            describe_each_event(stream)
    excluded = [operation["operationId"] for operation in operations(description) if operation["x-call"] in skipped]
    assert {operation["x-call"] for operation in operations(description)} >= skipped
    (folder / "openapi.json").write_text(json.dumps(description))
    (folder / "schemathesis.toml").write_text(
        'headers = { Authorization = "Bearer ${SECRET}" }\n[phases.coverage]\nunexpected-methods = []\n' + config)
    (folder / "hooks.py").write_text(HOOKS)
    ran = subprocess.run(
        [sys.executable, "-m", "schemathesis.cli", "run", "openapi.json", "--url", f"{cluster.url}/api/v1",
         "--tls-verify", cluster.ca, "--checks", CHECKS, "--phases", "coverage,fuzzing", "--max-examples", "15",
         "--seed", "1", "--generation-database", "none", "--generation-with-security-parameters", "false",
         "--suppress-health-check", "all", "--request-timeout", "60", "--no-color",
         *(word for name in excluded for word in ("--exclude-operation-id", name))],
        cwd=folder, env={**os.environ, "SECRET": secret, "SCHEMATHESIS_HOOKS": "hooks"}, text=True, capture_output=True)
    assert ran.returncode == 0, ran.stdout[-30000:] + ran.stderr
    assert f"Tested: {len(operations(description)) - len(excluded)}\n" in ran.stdout, ran.stdout[-3000:]
    assert cluster.api(secret).get("/api/v1/vms").status_code == 200, "the session must last for the whole run"


@pytest.mark.parametrize("role, skipped, config", [
    pytest.param("viewer", ENDLESS, NO_NODE, id="viewer"),
    pytest.param("admin", ENDLESS | REACH_OUTSIDE | DISRUPT, "", id="admin"),
    pytest.param("admin", ENDLESS | REACH_OUTSIDE | DISRUPT | SPOIL, EXISTING, id="existing"),
])
def test_no_server_error_and_no_schema_violation(tmp_path_factory, role, skipped, config):
    folder = tmp_path_factory.mktemp("st")
    with Cluster(folder) as cluster:
        cluster.create_vm("target")
        cluster.user("other", "viewer")
        # schemathesis reuses names from answers, so it would revoke its own token or delete its own user.
        cluster.user("fuzz", "viewer")
        link = re.search("#link=([A-Za-z0-9-]+)", cluster.ctl("ui").stdout)[1]
        login = {"link": link} if role == "admin" else {"user": "fuzz", "password": PASSWORD}
        secret = cluster.api().post("/api/v1/session", json=login).json()["secret"]
        fuzz(cluster, secret, folder, skipped | {"Sessions.Logout"}, config)


def test_a_valid_request_with_one_extreme_field_gives_no_server_error(cluster):
    """Generated requests seldom get past the first check, so these start from ones that succeed."""
    api, names = cluster.admin, (f"x{number}" for number in itertools.count())
    texts = ["", "\0", "a\0b", "a\nb", "..", "é", "a" * 63, "a" * 200, "a" * 250, "a" * 5000, "shared/" + "a" * 300]
    numbers = [0, 1, 2**32 - 1, 2**63 - 1, 2**63, 2**64 - 1]
    failed = []

    def send(method, path, **more):
        try:
            answer = api.request(method, f"/api/v1{path}", **more)
            status, text = answer.status_code, answer.text
        except requests.ConnectionError as error:
            status, text = 599, str(error)
        if status >= 500:
            failed.append(f"{method} {path[:60]} {str(more)[-150:]}: {text[:120]} {text[-150:]}")
        if status == 202:
            wait("the task ends", lambda: api.get(answer.headers["Location"]).json()["state"] != "running")
        return status, text

    def vary(method, path, place, fields, fresh=None, **more):
        """`fresh` is the field that needs a new name each time."""
        changes = [{}] + [{key: value} for key, valid in fields.items() if type(valid) in (str, int)
                          for value in (texts if isinstance(valid, str) else numbers)]
        for change in changes:
            new = {fresh: fields[fresh].replace("NEW", next(names))} if fresh else {}
            status, text = send(method, path, **{place: {**fields, **new, **change}}, **more)
            assert change or status < 300, f"{method} {path}: {text}"

    vm = 'name = "NEW"\ncpus = 1\nmemory = "64MiB"\n[boot]\nfirmware = "shared/guest.bin"\n'
    image = {"pool": "shared", "name": "NEW.raw", "kind": "disk", "file": "f", "sha256": "", "backing": ""}
    vary("POST", "/imports/image", "params", {**image, "max_bytes": 1 << 20}, "name", data=b"\1" * 4096)
    create = {"document": vm, "pool": "shared", "network": "", "node": "", "disk_bytes": 1 << 20}
    vary("POST", "/imports/create-vm", "json", create, "document")
    vary("POST", "/vms", "json", {"document": vm, "id": "", "node": ""}, "document")
    assert send("POST", "/imports/create-vm", json={**create, "document": vm.replace("NEW", "a")})[0] == 200
    vary("POST", "/vms/a/clone", "json", {"name": "NEW", "create": True, "description": "", "node": ""}, "name")
    vary("POST", "/vms/a/snapshots", "json", {"snapshot": "NEW", "alias": "", "description": ""}, "snapshot")
    ova = api.get("/api/v1/vms/a/export").content
    vary("POST", "/imports/vm", "params", {"pool": "shared", "file": "a.ova", "name": "NEW", "vmid": 0}, "name",
         data=ova)
    assert send("POST", "/imports/create-vm", json={**create, "document": vm.replace("NEW", "b")})[0] == 200
    vary("POST", "/vms/b/resize-disk", "json", {"disk": "shared/b.raw", "size_bytes": 1 << 20, "relative": True})
    vary("POST", "/users/boss/tokens", "json", {"name": "NEW", "ttl_s": 60, "role": "", "description": ""}, "name",
         headers={"Authorization": "Bearer " + api.post(
             "/api/v1/session", json={"user": "boss", "password": PASSWORD}).json()["secret"]})
    vary("POST", "/cluster/join-tokens", "json", {"ttl_s": 60})
    for text in map(quote, texts):
        send("DELETE", f"/pools/shared/images/{text.replace('/', '%2F')}")
        send("PUT", f"/secrets/{text}", json={"value": "YQ=="})
        send("PUT", f"/documents/notes/{text}", json={"text": "a"})
    for text in texts:
        for more in ({"disks": [{"image": f"shared/{text}", "size": "1MiB"}]}, {"cdroms": [{"image": text}]},
                     {"boot": {"firmware": f"shared/{text}"}}):
            send("POST", "/vms", json={"document": {**tomllib.loads(vm.replace("NEW", next(names))), **more}})
    assert not failed, "\n".join(failed)
    assert "panicked" not in cluster.nodes[0].log()
