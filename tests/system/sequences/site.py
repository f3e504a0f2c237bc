"""The real cluster of a sequence, seen through the REST API of release 0.2.0 and the files of its pools."""

import os
import time
import tomllib
from unittest.mock import patch

from cluster import LIMIT, PASSWORD, Api, wait

from . import repository
from .model import ADMIN, BASE, POOLS, USERS, Disk

SNAPSHOTS, LAST_BACKUPS = "status/snapshots/", "status/last-backups/"
# Keys that belong to no VM, and whose number is bounded.
CLUSTER_KEYS = ("status/tasks/", "status/ha/", "status/history-age", "status/verification", "status/notified",
                "status/firewall/changed", "status/addresses", "status/image-locks/")


class Site:
    def __init__(self, cluster):
        self.cluster, self.node, self.folder = cluster, cluster.nodes[0], cluster.folder
        self.crash_file, self.repository = self.folder / "crash", self.folder / "nas"
        cluster.ctl("storage", "create", "local", "--kind", "local-dir", "--create", "--path", self.folder / "local")
        self.api = {}
        for user in (ADMIN, *USERS):
            cluster.user(user, "admin" if user == ADMIN else None)
            self.api[user] = Api(cluster.url + "/api/v1", cluster.ca, cluster.token(user))
        self.admin = self.api[ADMIN]
        repository.create(self.repository)
        self._add_repository()
        self.upload("shared/base.raw", BASE)
        self.restart()
        self.first_files, self.first_keys = self.files(), self.keys()
        self.listed_backups = {(): []}
        self.clear()

    def _add_repository(self):
        self.must(self.admin.post("/backup-repos", json={
            "name": "nas", "url": str(self.repository), "password": PASSWORD}))

    def get(self, path, **params):
        answer = self.admin.get(path, params=params)
        assert answer.ok, f"GET {path}: {answer.text}"
        return answer.json()

    def error_of(self, answer):
        """Waits for the answer's task, if it has one. None is success."""
        if answer.status_code != 202:
            return None if answer.ok else answer.text
        end, pause = time.monotonic() + LIMIT, 0.004
        while (task := self.get(f"/tasks/{answer.json()['task_id']}"))["state"] == "running":
            assert time.monotonic() < end, f"does not end: {task}"
            time.sleep(pause := min(1.3 * pause, 0.05))
        return None if task["state"] == "done" else f"{task['state']}: {task['error']}"

    def must(self, answer):
        error = self.error_of(answer)
        assert error is None, f"{answer.request.method} {answer.url}: {error}"

    def upload(self, image, disk):
        self.must(self.admin.put("/pools/" + image.replace("/", "/images/"), params={"kind": "disk"},
                                 data=disk.content(), headers={"Content-Type": "application/octet-stream"}))

    def delete_image(self, image):
        self.must(self.admin.delete("/pools/" + image.replace("/", "/images/")))

    def write(self, image, disk):
        """Stands in for a guest."""
        with open(self.folder / image, "r+b") as file:
            file.write(disk.content())

    def restart(self):
        self.node.kill()
        self.crash_file.unlink(missing_ok=True)
        for api in self.api.values():
            api.close()
        with patch.dict(os.environ, HOLDFAST_CRASH_FILE=str(self.crash_file)):
            self.node.start()
        self.node.wait_serves()
        self.cluster.wait_online()
        wait("the agent has recovered", lambda: not self.keys("status/operations/"))

    def files(self):
        return {os.path.relpath(f"{directory}/{name}", self.folder)
                for pool in POOLS for directory, _, names in os.walk(self.folder / pool) for name in names}

    def keys(self, prefix=""):
        return {kv["key"] for kv in self.get("/keys", prefix=prefix)["kvs"]}

    def facts(self):
        """See Model.facts."""
        facts, own_keys = self._file_facts(), [LAST_BACKUPS + uuid for uuid in self._backups()]
        for vm in self.get("/vms")["vms"]:
            name = vm["name"]
            [image] = [disk["image"] for disk in tomllib.loads(self.get(f"/vms/{name}")["document"])["disks"]]
            snapshots = [it["name"] + ("" if it["complete"] else " (incomplete)")
                         for it in self.get(f"/vms/{name}/snapshots")["snapshots"]]
            facts |= {f"UUID of {name}": vm["id"], f"image of {name}": image,
                      f"data of {name}": facts.get(f"file {image}"), f"tags of {name}": sorted(vm["tags"]),
                      f"snapshots of {name}": sorted(snapshots)}
            own_keys += [f"vms/{name}.toml", f"status/vms/{name}", f"status/vmids/{vm['vmid']}",
                         f"status/disks/{image}", f"status/disk-versions/{vm['id']}"]
        for user in USERS:
            facts[f"VMs of {user}"] = sorted(vm["name"] for vm in self.api[user].get("/vms").json()["vms"])
        keys = self.keys() - self.first_keys - set(own_keys)
        return facts | {"snapshot records": sum(key.startswith(SNAPSHOTS) for key in keys), "backups": self._backups(),
                        "stray keys": sorted(key for key in keys if not key.startswith((SNAPSHOTS, *CLUSTER_KEYS)))}

    def _file_facts(self):
        files, facts, snapshots = self.files() - self.first_files, {}, []
        descriptions = {"{}/.{}.json".format(*os.path.split(file)) for file in files}
        for file in files - descriptions:
            disk = Disk.of((self.folder / file).read_bytes())
            if "/.snapshots/" in file:
                snapshots.append(disk)
            else:
                facts[f"file {file}"] = disk
        return facts | {"snapshot files": sorted(snapshots)}

    def _backups(self):
        # Listing runs restic, so it is repeated only when the repository has changed.
        files = tuple(sorted(os.listdir(self.repository / "snapshots")))
        if files not in self.listed_backups:
            self.listed_backups[files] = sorted(it["vm_uuid"] for it in self.get("/backups", repo="nas")["backups"])
        return self.listed_backups[files]

    def clear(self):
        """Deletes what a sequence has made."""
        for key in sorted(self.keys(SNAPSHOTS)):
            self.must(self.admin.delete("/vms/" + key.removeprefix(SNAPSHOTS).replace("/", "/snapshots/")))
        for vm in self.get("/vms")["vms"]:
            self.must(self.admin.delete(f"/vms/{vm['name']}", params={"with_disks": "true"}))
        for image in {f"{it['pool']}/{it['name']}" for it in self.get("/images")["images"]} - self.first_files:
            self.delete_image(image)
        for user in USERS:
            grants = [{"role": "operator", "tag": user}]
            self.must(self.admin.patch(f"/documents/access%2Fusers%2F{user}.toml", json={"grants": grants}))
        repository.empty(self.repository)
        if self.keys(LAST_BACKUPS):
            self.must(self.admin.delete("/backup-repos/nas"))
            self._add_repository()
