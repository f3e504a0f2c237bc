"""An OCI image from a registry runs as a container. The suite lab_containers has the longer tests."""

import json
import os
import shutil
import subprocess
import time
import tomllib

import oci
import pytest
from cluster import free_port, run, wait
from conftest import formed

# For Linux under nested emulation, in seconds.
LONG = 600
SERVE = """\
#!/bin/sh
trap 'echo stopped by USR1; exit' USR1
echo "$1 $GREETING $PLACE as $(id -u):$(id -g) in $(pwd)"
echo complaint >&2
while :; do sleep 1; done
"""


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=1, machines=True)


@pytest.fixture
def registry(machines):
    # skopeo runs under a user of its own, which must reach the link.
    machines.folder.chmod(0o711)
    skopeo = machines.nodes[0].folder / "bin/skopeo"
    if not skopeo.exists():
        skopeo.symlink_to(shutil.which("skopeo"))
    # The address of the switch, in the tests' own network namespace. A machine's loopback interface is its own.
    with oci.Registry(machines.folder / "registry", f"192.0.2.254:{free_port()}") as registry:
        yield registry


@pytest.fixture
def console(machines):
    """pytest shows this if the test has failed."""
    yield
    print(machines.ctl("vm", "log", "app", check=False).stdout[-6000:])


@pytest.mark.quick
@pytest.mark.needs("virtualization")
def test_an_oci_image_runs_as_a_container(machines, registry, console, tmp_path):
    def container(*args, **options):
        return machines.ctl("container", *args, limit=LONG, **options)

    def refused(code, text, *args):
        ran = container(*args, stdin="\n", check=False)
        assert ran.returncode == code and text in ran.stderr, ran
        return ran

    def wait_for(key, value):
        def holds():
            time.sleep(2)
            status = json.loads(container("show", "app", "-o", "json").stdout)
            assert status["vm"]["phase"] not in ("stopped", "error"), status
            return status.get(key) == value and status
        return wait(f"its {key} is {value}", holds, LONG)

    layer = [oci.file("serve", SERVE), oci.directory("data", uid=1000, gid=1001), oci.file("data/seed", "seed\n")]
    check = {"Test": ["CMD-SHELL", "test -e /data/ready"], "Interval": 2 * 10**9, "Timeout": 60 * 10**9, "Retries": 1}
    _, digest = registry.push(
        "app:1", [oci.busybox(), layer], Entrypoint=["/serve"], Cmd=["says"], Env=["GREETING=hello", "PLACE=image"],
        User="app", WorkingDir="/data", Volumes={"/data": {}}, StopSignal="SIGUSR1", Healthcheck=check)
    container("registry", "set", registry.address, "--insecure", "--user", oci.USER, "--password-file", "-",
              stdin=oci.PASSWORD)
    assert oci.PASSWORD not in container("registry", "list", "-o", "json").stdout
    assert "none or not verified" in container("registry", "list").stdout
    made = container("create", "app", "--oci", f"{registry.address}/app:1", "--disk", "64MiB", "--volume",
                     "/data=32MiB", "--memory", "256MiB", "--env", "PLACE=cluster", "--no-network", "--start")
    assert made.stderr.count("unpacking ") == 1, made.stderr

    status = wait_for("health", "unhealthy")
    assert (status["kind"], status["state"]) == ("application", "running") and status["image"].endswith(digest)
    script = "cat seed -; grep -c ' /data ext4 ' /proc/mounts; echo $PLACE >&2; touch ready; exit 3"
    ran = container("exec", "app", "-i", "--", "sh", "-c", script, stdin="input\n", check=False)
    # Under load, an init that is slow to answer looks like one that boots.
    stderr = ran.stderr.removeprefix("waiting for app to answer\n")
    assert (ran.returncode, ran.stdout, stderr) == (3, "seed\ninput\n1\n", "cluster\n")
    refused(2, "leave out -t", "exec", "app", "-it", "sh")
    assert "error" in json.loads(refused(3, "cannot run absent", "exec", "app", "-o", "json", "--", "absent").stdout)
    refused(4, "cannot run /data/ready", "exec", "app", "--", "/data/ready")
    wait_for("health", "healthy")
    assert container("logs", "app").stdout.splitlines() == ["says hello cluster as 1000:1001 in /data", "complaint"]

    (tmp_path / "in").write_bytes(os.urandom(100_000))
    container("cp", tmp_path / "in", "app:/data/copy")
    container("cp", "app:/data/copy", tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == (tmp_path / "in").read_bytes()
    refused(2, "`app:PATH`", "cp", tmp_path / "in", "app")
    (tmp_path / "empty").mkdir()
    refused(4, "cannot copy a directory onto a file", "cp", tmp_path / "empty", "app:/data/copy")
    assert "grows by itself" in machines.ctl("vm", "disk", "resize", "app", "1", "+8MiB", limit=LONG).stderr

    machines.ctl("vm", "shutdown", "app", "--limit", "300s", limit=LONG)
    assert "stopped by USR1" in container("logs", "app").stdout
    refused(4, "cannot open a shell", "shell", "app")


@pytest.mark.needs("virtualization")
def test_a_renamed_container_gets_a_share_and_new_volumes(machines, registry, tmp_path):
    def ctl(*args, **options):
        return machines.ctl(*args, limit=LONG, **options)

    layer = [oci.file("serve", SERVE)]
    for name in ("blank", "cut"):
        layer += [oci.directory(name, uid=1000), oci.file(f"{name}/seed", "whole\n")]
    registry.push("seeded:1", [oci.busybox(), layer], Entrypoint=["/serve"], StopSignal="SIGUSR1")
    ctl("container", "registry", "set", registry.address, "--insecure", "--user", oci.USER, "--password-file", "-",
        stdin=oci.PASSWORD)
    ctl("container", "create", "before", "--oci", f"{registry.address}/seeded:1", "--disk", "64MiB",
        "--memory", "256MiB", "--no-network")
    ctl("vm", "rename", "before", "after")

    exported = machines.folder / "exports/media"
    exported.mkdir(parents=True)
    (exported / "film").write_text("film\n")
    ctl("mapping", "create", "media", f"--directory=n1={exported}")
    # This is what a power cut leaves while the init fills a new volume.
    (tmp_path / "seed").write_text("wh")
    cut = machines.folder / "shared/cut.raw"
    run("mke2fs", "-q", "-t", "ext4", "-L", "holdfast-filling", "-d", tmp_path, cut, "32M")
    root = tomllib.loads(machines.json("vm", "show", "after")["document"])["disks"][0]["image"]
    disks = (f'disks=[{{ image = "{root}", mount = "/" }}, {{ image = "shared/cut.raw", mount = "/cut" }}, '
             '{ image = "shared/blank.raw", size = "32MiB", mount = "/blank" }]')
    ctl("vm", "set", "after", disks, "--share", "media:/media")
    ctl("vm", "start", "after")
    try:
        wait("it runs", lambda: time.sleep(2) or machines.json("container", "show", "after").get("state") == "running",
             LONG)
        script = "hostname; cat /blank/seed /cut/seed /media/film; stat -c %u /blank /cut; echo back >/media/answer"
        assert ctl("container", "exec", "after", "--", "sh", "-ec", script).stdout.split() == [
            "after", "whole", "whole", "film", "1000", "1000"]
        assert (exported / "answer").read_text() == "back\n"
        ctl("vm", "shutdown", "after", "--limit", "300s")
    finally:
        print(ctl("vm", "log", "after", check=False).stdout[-6000:])
    assert subprocess.check_output(["e2label", cut], text=True).strip() == "", "the next boot must not fill it again"
