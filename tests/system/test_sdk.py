"""The Python SDK, built by deploy/sdk/build and installed from its wheel."""

import asyncio
import importlib
import io
import json
import subprocess
import sys

import httpx
import pytest
from cluster import HERE, LIMIT, run
from conftest import formed

BUILD = HERE.parents[1] / "deploy/sdk/build"


@pytest.fixture(scope="module")
def cluster():
    yield from formed(count=2)


@pytest.fixture(scope="module")
def holdfast(tmp_path_factory):
    prefix = tmp_path_factory.mktemp("sdk")
    wheel = subprocess.check_output([BUILD], text=True).strip()
    run(sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--no-compile", "--prefix", prefix, wheel)
    [marker] = prefix.rglob("holdfast/py.typed")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(marker.parents[1])
        yield importlib.import_module("holdfast")


def test_the_sdk_creates_migrates_and_deletes_a_vm(cluster, holdfast):
    from holdfast import models
    from holdfast.api.documents import patch_documents_by_path
    from holdfast.api.snapshots import delete_vms_snapshots_by_snapshot
    from holdfast.api.storage import put_pools_images_by_name
    from holdfast.api.vms import delete_vms_by_vm, get_vms, get_vms_by_vm, post_vms, post_vms_migrate
    from holdfast.api.vms import post_vms_resize_disk
    from holdfast.types import File

    api = cluster.api().get("/api/v1/openapi.json").json()
    assert holdfast.__version__ == api["info"]["version"]
    for operation in (operation for methods in api["paths"].values() for operation in methods.values()):
        tag = operation["tags"][0].lower().replace(" ", "_")
        assert importlib.import_module(f"holdfast.api.{tag}.{operation['operationId']}").sync_detailed

    cluster.user("ci", "operator")
    token, image, data = cluster.token("ci"), cluster.folder / "shared/web.raw", b"disk" * 4096
    with holdfast.connect(cluster.url, token, ca=cluster.ca, timeout=LIMIT) as client:
        assert token not in repr(client)
        put_pools_images_by_name.sync("shared", "web.raw", client=client, kind="disk", body=File(io.BytesIO(data)))
        document = models.VmDocument(
            name="web", memory="64MiB", disks=[models.VmDocumentDisksItem(image="shared/web.raw")])
        assert document.to_dict() == {"name": "web", "memory": "64MiB", "disks": [{"image": "shared/web.raw"}]}
        created = post_vms.sync(client=client, body=models.CreateVmRequest(document=document, node="n1"))
        assert (created.vm.node, created.vm.memory_bytes) == ("n1", 64 << 20)
        with pytest.raises(ValueError, match="no task to wait for"):
            holdfast.wait(created, client=client)

        migration = post_vms_migrate.sync("web", client=client, body=models.MigrateVmRequest(target="n2"))
        assert holdfast.wait(migration, client=client, timeout=LIMIT).state == "done"
        patch_documents_by_path.sync("vms/web.toml", client=client, body=models.DocumentPatch.from_dict({"cpus": 2}))
        assert [(vm.name, vm.node, vm.cpus) for vm in get_vms.sync(client=client).vms] == [("web", "n2", 2)]
        assert get_vms.sync(client=client, fields="name")["vms"] == [{"name": "web"}]

        shrink = models.ResizeDiskRequest(disk="shared/web.raw", size_bytes=512)
        task = post_vms_resize_disk.sync("web", client=client, body=shrink)
        with pytest.raises(holdfast.TaskFailed) as failed:
            holdfast.wait(task, client=client, timeout=LIMIT)
        assert failed.value.task.state == "failed" and failed.value.reason
        with pytest.raises(holdfast.ApiError):
            delete_vms_snapshots_by_snapshot.sync("web", "..", client=client)
        assert image.read_bytes() == data

        async def delete():
            async with client:
                task = await delete_vms_by_vm.asyncio("web", client=client, with_disks=True)
                return await holdfast.wait_async(task.task_id, client=client, timeout=LIMIT)
        assert asyncio.run(delete()).state == "done" and not image.exists()
        with pytest.raises(holdfast.ApiError) as refused:
            get_vms_by_vm.sync("web", client=client)
        assert (refused.value.status, refused.value.reason) == (404, "vm-not-found")


def test_a_client_needs_https_and_a_token(holdfast):
    for url, token, cause in [("http://n1:8006", "t", "https"), ("n1", "t", "https"), ("https://n1", "\n", "empty")]:
        with pytest.raises(ValueError, match=cause):
            holdfast.connect(url, token)


def scripted(holdfast, *answers):
    """A client that gets these answers in turn. An answer is a response, an exception, or the state of a task."""
    answers = iter(answers)

    def handle(request):
        answer = next(answers)
        if isinstance(answer, Exception):
            raise answer
        task = dict.fromkeys(["task_id", "kind", "subject", "node", "error", "result", "user", "reason"], "")
        if isinstance(answer, str):
            return httpx.Response(200, json={**task, "state": answer, "started_unix_ms": 1})
        return answer
    return holdfast.AuthenticatedClient("https://n1", "secret", httpx_args={"transport": httpx.MockTransport(handle)})


def test_a_wait_outlasts_an_outage_but_not_its_limits(holdfast, monkeypatch):
    def wait(*answers, **more):
        return holdfast.wait("1-1", client=scripted(holdfast, *answers), **more)
    down, proxy = httpx.ConnectError("refused"), httpx.Response(502, text="<html>")
    assert wait("running", down, proxy, "done").state == "done"
    with pytest.raises(holdfast.TaskFailed, match="cancelled"):
        wait("cancelled")
    with pytest.raises(holdfast.ApiError, match="401"):
        wait(httpx.Response(401))
    with pytest.raises(holdfast.TaskTimeout, match="still running"):
        wait(*["running"] * 5, timeout=0.1)
    monkeypatch.setattr(holdfast.tasks, "OUTAGE_LIMIT_S", 0.1)
    with pytest.raises(holdfast.TaskTimeout, match="refused"):
        wait(*[down] * 5)


def test_a_map_in_a_query_is_written_with_brackets(holdfast):
    from holdfast.api.imports import post_imports_vm
    from holdfast.models import PostImportsVmNetworks
    answer, networks = httpx.Response(400), PostImportsVmNetworks.from_dict({"vmbr0": "lan"})
    with pytest.raises(holdfast.ApiError):
        post_imports_vm.sync(client=scripted(holdfast, answer), networks=networks)
    assert dict(answer.request.url.params) == {"networks[vmbr0]": "lan"}


def test_a_dropped_operation_fails_the_build(tmp_path):
    body = {"content": {"video/mp4": {"schema": {"type": "string"}}}}
    operation = {"operationId": "put_film", "tags": ["VMs"], "requestBody": body, "responses": {}}
    (tmp_path / "openapi.json").write_text(json.dumps({
        "openapi": "3.1.0", "info": {"title": "Holdfast", "version": "1"}, "paths": {"/film": {"put": operation}},
        "components": {"schemas": {}}}))
    built = subprocess.run([BUILD, tmp_path / "openapi.json"], text=True, capture_output=True)
    assert built.returncode and not built.stdout and "dropped vms/put_film" in built.stderr, built.stderr
