"""The memory that a node keeps for the host, on a new node and on one that an earlier release set up."""

import json
import tempfile

from cluster import Cluster, wait

MIB, GIB = 1 << 20, 1 << 30


def test_a_new_node_scales_its_reserve_and_an_upgraded_one_warns():
    with tempfile.TemporaryDirectory(prefix="hf-") as folder:
        cluster = Cluster(folder, config='web_listen = "off"')
        node, meminfo = cluster.nodes[0], cluster.folder / "meminfo"
        meminfo.write_text(f"MemTotal: {64 << 20} kB\nMemAvailable: {60 << 20} kB\n")
        node.wrapper = ["unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /proc/meminfo; exec "$@"', meminfo]

        def shown():
            return cluster.json("node", "show", "n1")

        def check():
            checks = json.loads(node.ctl("node", "check", "-o", "json", check=False).stdout)["checks"]
            [found] = [it for it in checks if it["name"] == "memory"]
            return found

        with cluster:
            assert (shown()["memory_bytes"], shown()["troubles"]) == (64 * GIB - 2816 * MIB, [])
            assert check()["status"] == "ok"

            node.kill()
            (node.folder / "data/scaled-memory-reserve").unlink()
            node.start()
            wait("it reserves 128 MiB", lambda: shown()["memory_bytes"] == 64 * GIB - 128 * MIB)
            remedy = "config set nodes/n1 reserved_memory=2688MiB"
            assert check()["status"] == "warning" and remedy in check()["remedy"]
            assert remedy in shown()["troubles"][0]

            cluster.ctl(*remedy.split())
            assert (check()["status"], shown()["troubles"]) == ("ok", [])
            assert (shown()["memory_bytes"], shown()["extra_reserve_bytes"]) == (64 * GIB - 128 * MIB, 2688 * MIB)
            table = node.ctl("node", "show", "n1").stdout
            assert "2.6 GiB besides the agent's own" in table and "0 B of 61." in table
            usage = wait("it reports its usage", lambda: shown().get("usage"))
            assert (usage["memory_used_bytes"], usage["memory_total_bytes"]) == (4 * GIB, 64 * GIB)
