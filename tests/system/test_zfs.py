"""`storage create --kind zfs`: the zpool, the pool's dataset and its passphrase.

zfs and zpool are stand-ins, written from the manual and the messages of OpenZFS. The lab test `zfs_pools` runs the
real ones, with a guest.
"""

import tempfile
from contextlib import ExitStack

import pytest
from cluster import Cluster, wait
from monitoring import granted
from screens import fill, press, shows_command
from test_node_disks import equip

PROGRAMS = {
    "modprobe": "true",
    "dmsetup": "exit 1",
    "zpool": r"""case "$*" in
        "list -H -o name,comment") cat zpools ;;
        "list -H -o health $5") cut -f1 zpools | grep -qx "$5" && exec cat health
            echo "cannot open '$5': no such pool" >&2; exit 1 ;;
        "create -n "*) ;;
        create*) echo "zpool create ${10}" >>changes; printf '%s\t%s\n' "${10}" "${7#comment=}" >>zpools ;;
        *) exit 2 ;;
    esac""",
    # Each dataset is a file with its line of `zfs list`.
    "zfs": r"""for name; do :; done
    file=$(echo "$name" | tr / _)
    case "$*" in
        "list -H -p -d "*) cat zvols ;;
        list*) [ -e "$file" ] && exec cat "$file"
            echo "cannot open '$name': dataset does not exist" >&2; exit 1 ;;
        create*) echo "zfs create $name" >>changes; root=- key=-
            case "$*" in *encryption=on*) root=$name key=available; cat >"$file.key" ;; esac
            printf '1024\t1073740800\tstandard\t%s\t%s\t%s\n' "$root" "$key" "${3#holdfast:pool=}" >"$file" ;;
        load-key*) [ "$(cat)" = "$(cat "$file.key")" ] && exec sed -i s/unavailable/available/ "$file"
            echo "Key load error: Incorrect key provided for '$name'." >&2; exit 255 ;;
        *) echo "zfs $*" >>changes; exit 2 ;;
    esac""",
}
FILES = {
    "changes": "",
    "health": "ONLINE\n",
    "zpools": "hfold\t-\n",
    "hfold_home": "9\t9\tstandard\t-\t-\t-\n",
    "hfold_fast": "9\t9\tdisabled\t-\t-\tfast\n",
    "zvols": f"hfnew/holdfast/hf.web.raw.{'0' * 32}\t7\t-\t0\t-\tstandard\t540672\thfnew/web.raw\n"
             "hfnew/holdfast/vm-100-disk-0\t8\t-\t0\t-\tstandard\t-\t-\n",
}
PASSPHRASE = "correct horse"


@pytest.fixture(scope="module")
def cluster():
    with ExitStack() as stack:
        cluster = Cluster(stack.enter_context(tempfile.TemporaryDirectory(prefix="hf-")), 1, "scan_disks = true")
        equip(cluster.nodes[0], stack)
        tools = cluster.nodes[0].folder / "tools"
        for name, text in FILES.items():
            (tools / name).write_text(text)
        for name, script in PROGRAMS.items():
            (tools / name).write_text(f"#!/bin/sh\ncd {tools}\n{script}\n")
            (tools / name).chmod(0o755)
        yield stack.enter_context(cluster)


def test_a_zfs_pool_uses_only_its_own_dataset_and_unlocks_it(cluster):
    node = cluster.nodes[0]
    tools = node.folder / "tools"

    def create(name, *flags, key=None, check=True):
        secret = ["--key-file", "-", "--secret", f"key-{len(key)}"] if key else []
        return cluster.ctl("storage", "create", name, "--kind", "zfs", *flags, *secret, stdin=key, check=check)

    def refusal(*args, key=None):
        ran = create(*args, key=key, check=False)
        assert ran.returncode != 0, ran.stdout
        return ran.stderr
    assert "`dataset` is refused" in refusal("a", "--dataset", "hfold")
    assert "zpool import hfgone" in refusal("a", "--dataset", "hfgone/a")
    assert "was not created by Holdfast" in refusal("a", "--dataset", "hfold/home")
    assert "belongs to pool `fast`" in refusal("a", "--dataset", "hfold/fast")
    assert "sync=disabled" in refusal("fast", "--dataset", "hfold/fast")
    assert "8 to 512 bytes" in refusal("a", "--dataset", "hfold/a", key="first line\nsecond line")
    assert "zpool `hfold` already exists" in refusal("hfold", "--disk", "NEW-n1")
    assert "data of an unknown type" in refusal("hfnew", "--disk", "OLD-n1")
    assert (tools / "changes").read_text() == ""

    create("hfnew", "--disk", "NEW-n1", key=PASSPHRASE)
    assert (tools / "hfnew_holdfast.key").read_text() == PASSPHRASE
    cluster.ctl("storage", "delete", "hfnew")
    assert "is not the passphrase" in refusal("hfnew", "--disk", "NEW-n1", key="a wrong one")
    create("hfnew", "--disk", "NEW-n1", key=PASSPHRASE)
    images = cluster.ctl("image", "list", "--pool", "hfnew").stdout
    assert "web.raw" in images and "vm-100" not in images

    request = {"pool": {"name": "plain", "kind": "zfs", "dataset": "hfold/plain"}}
    cluster.user("olga", "operator")
    assert cluster.api(cluster.token("olga")).post("/api/v1/pools", json=request).status_code == 403
    answer = cluster.admin.post("/api/v1/pools", json=request)
    assert answer.ok and answer.json()["dataset"] == "hfold/plain", answer.text
    assert "hfold/plain" in cluster.ctl("storage", "list").stdout
    limited = granted(cluster, "ann", 'tag = "a"').get("/api/v1/pools").text
    assert "plain" in limited and "hfold" not in limited

    # As after a reboot with a failed disk.
    node.kill()
    dataset = tools / "hfnew_holdfast"
    dataset.write_text(dataset.read_text().replace("available", "unavailable"))
    (tools / "health").write_text("DEGRADED\n")
    node.start()
    wait("the key is loaded", lambda: "unavailable" not in dataset.read_text())
    wait("the check warns", lambda: "`hfnew` is degraded" in cluster.ctl("node", "check", check=False).stdout)
    assert (tools / "changes").read_text().splitlines() == [
        "zpool create hfnew", "zfs create hfnew/holdfast", "zfs create hfold/plain"]

    def is_reported():
        return "zpool `hfnew` of node n1 is degraded" in str(cluster.admin.get("/api/v1/ha").json()["degraded"])
    wait("the zpool is reported", is_reported)
    (tools / "health").write_text("ONLINE\n")
    wait("the report ends", lambda: not is_reported())


@pytest.mark.full
def test_the_ui_offers_zfs_with_a_passphrase(ui):
    dialog = press(ui.log_in(path="/storage"), "Create pool")
    fill(dialog, {"Name": "vms", "Type": "zfs", "Dataset": "tank/vms", "Encryption passphrase": PASSPHRASE})
    shows_command(ui, dialog, "clusterctl storage create vms --kind zfs --dataset tank/vms --key-file -")
