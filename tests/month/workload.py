"""The operations of tests/system/sequences, on three nodes and while faults strike.

Their VMs never run. Their two pools and their repository are directories of the host, which the model reads and writes.
"""

import threading
import time
from copy import deepcopy
from itertools import count
from random import Random

import clock
from checks import judge_operation
from lab import NODES
from machines import Failure
from requests import RequestException
from sequences.model import ADMIN, BASE, NAMES, POOLS, USERS, Disk, Model
from sequences.operations import WEIGHTS, BackUp, Create, Pick
from sequences.player import STEPS, differences, predict
from sequences.site import SNAPSHOTS, Site
from tenants import add_repository

# The keys that belong to a VM.
VM_KEYS = ("vms/", "firewall/vms/", "status/vms/", "status/vmids/", "status/disks/", "status/disk-versions/",
           "status/last-backups/", "status/pending/", "status/departed-disks/", SNAPSHOTS)
# The longest pause between two tries of a cleanup, and some more. In seconds.
CLEANUP = 400
HALT = b"\xf4" * (64 << 10)


class SharedSite(Site):
    """A Site that does not see the tenants' guests."""

    def __init__(self, lab, guests):
        self.lab, self.folder, self.repository = lab, lab.shared, lab.shared / "nas"
        for pool in POOLS:
            # Site knows no nodes, so `local` is shared too.
            lab.create_once(f"storage create {pool} --kind shared-dir --create --path /shared/{pool}")
        for name, kind, content in [("guest.bin", "firmware", HALT), ("base.raw", "disk", BASE.content())]:
            (lab.shared / name).write_bytes(content)
            lab.create_once(f"image import /shared/{name} --pool shared --kind {kind}")
        add_repository(lab, "nas")
        self.api = {user: lab.client(user, f"--grant operator:tag={user}") for user in USERS}
        self.admin = self.api[ADMIN] = lab.client(ADMIN, "--role admin")
        self.first_files = set(lab.once("the pools' first files", lambda: sorted(self.files())))
        self.first_keys, self.listed_backups = set(), {(): []}
        vms = [lab.get(f"/vms/{guest.name}") for guest in guests]
        self.foreign = [word for vm in vms for word in (vm["name"], vm["id"], f"vmids/{vm['vmid']}")]
        # Guests of earlier runs.
        self.foreign += [backup["vm_uuid"] for backup in lab.backups("vault")]
        # The VM that fills a pool.
        self.foreign += ["ballast", "vmids/9000"]

    def use(self, node):
        for api in self.api.values():
            api.url = self.lab.urls[NODES.index(node)]

    def get(self, path, **params):
        if path == "/backups":
            return {"backups": self.lab.backups(**params)}
        answer = self.lab.get(path, **params)
        return {"vms": [vm for vm in answer["vms"] if vm["name"] in NAMES]} if path == "/vms" else answer

    def keys(self, prefix=""):
        return {key for key in self.lab.keys(prefix)
                if key.startswith(VM_KEYS) and not any(word in key for word in self.foreign)}

    def must(self, answer):
        self.lab.result(answer)

    def delete_image(self, image):
        self.lab.call("DELETE", "/pools/" + image.replace("/", "/images/"), accept=["image-not-found", "in-use"])

    def restored(self, backup):
        """The disk of a backup."""
        self.lab.restore(backup, "shared")
        [disk] = self.lab.get("/documents/vms%2Frestored.toml")["value"]["disks"]
        content = Disk.of((self.folder / disk["image"]).read_bytes())
        self.lab.delete("restored")
        return content

    def clear(self):
        for key in sorted(self.keys(SNAPSHOTS)):
            path = "/vms/" + key.removeprefix(SNAPSHOTS).replace("/", "/snapshots/")
            self.lab.call("DELETE", path, accept=["snapshot-not-found"])
        for vm in self.get("/vms")["vms"]:
            self.lab.delete(vm["name"])
        for pool in POOLS:
            for image in {f"{pool}/{it['name']}" for it in self.get("/images", pool=pool)["images"]} - self.first_files:
                self.delete_image(image)
        for user in USERS:
            grants = [{"role": "operator", "tag": user}]
            self.lab.call("PATCH", f"/documents/access%2Fusers%2F{user}.toml", json={"grants": grants})
        if any((self.repository / "snapshots").iterdir()) or self.keys("status/last-backups/"):
            self.lab.call("DELETE", "/backup-repos/nas", accept=["repo-not-found"])
            for snapshot in (self.repository / "snapshots").iterdir():
                snapshot.unlink()
        if "nas" not in [repo["name"] for repo in self.get("/backup-repos")["repos"]]:
            self.lab.create("backup repo create nas --url /shared/nas --password-file /shared/password")


class Workload:
    """Sequences of STEPS operations. Each ends with a restore of all its backups, and the deletion of everything."""

    def __init__(self, lab, monitor, site):
        self.lab, self.monitor, self.site = lab, monitor, site
        self.random, self.numbers = Random(f"operations {lab.seed}"), count(1)
        self.model, self.steps, self.is_broken = Model(), 0, False
        self.succeeded = self.interrupted = 0
        # Set while a request is under way, so that a fault can aim at it.
        self.busy = threading.Event()
        # Held during a backup and during a clock step. A backup with a wrong time would not be the newest.
        self.right_clocks = threading.Lock()

    def _choose(self, may_back_up):
        may_be_refused = self.random.random() < 0.2
        while True:
            [kind] = self.random.choices(list(WEIGHTS), WEIGHTS.values())
            operation = kind(*kind.choose(Pick(self.model, self.random)))
            if (may_back_up or kind is not BackUp) and (may_be_refused or not predict(self.model, operation)[1]):
                return operation

    def _send(self, operation):
        """Returns the Failure, if there is one."""
        self.busy.set()
        try:
            self.site.must(operation.send(self.site))
        except RequestException as error:
            return Failure("no-answer", error)
        except Failure as failure:
            return failure
        finally:
            self.busy.clear()

    def step(self, strike=None):
        """Plays one operation, and compares the cluster with the model. `strike` is the Strike that is under way."""
        if self.is_broken:
            return
        number, began = next(self.numbers), clock.now()
        node = self.random.choice([node for node in NODES if not strike or node not in strike.absent] or NODES)
        self.site.use(node)
        operation = self._choose(may_back_up=not self.right_clocks.locked())
        after, refusal = predict(self.model, operation)
        if isinstance(operation, BackUp):
            with self.right_clocks:
                failure = self._send(operation)
        else:
            failure = self._send(operation)
        is_disturbed = bool(strike and strike.has_begun) or any(it.end > began for it in self.monitor.stalls[-1:])
        self.lab.say(f"  operation {number} at {node}: {operation}: {str(failure or 'done')[:300]} "
                     f"({clock.now() - began:.0f} s{', must be refused' if refusal else ''})")
        cases, problems = judge_operation(refusal, failure and failure.reason, is_disturbed)
        self.lab.report(f"operation {number}, {operation}, {failure or 'done'}", problems)
        self.steps += 1
        self.succeeded += not failure
        if failure and not refusal:
            self.interrupted += 1
            # The request may still take effect on a node that returns.
            if strike and strike.has_begun:
                strike.over.wait()
        if failure and isinstance(operation, Create):
            self.site.delete_image(operation.image)
        models = {"before": self.model, "after": after}
        self._match({f"the state {case} operation {number}": models[case] for case in cases}, strike)
        for name, vm in self.model.vms.items() if not self.is_broken else ():
            vm.disk = Disk(f"{name} after step {number}", vm.disk.size, vm.disk.size)
            self.site.write(vm.image, vm.disk)

    def _match(self, models, strike=None):
        """Adopts the first of the models that the cluster equals. A cleanup may have to wait for the fault's end."""
        end = clock.monotonic() + CLEANUP
        for tries in count(1):
            try:
                unfinished = [it for it in self.site.get("/operations")["operations"] if it["vm"] in NAMES]
                report = [f"these are unfinished: {unfinished}"] if unfinished else []
                facts = {} if unfinished else self.site.facts()
                # `differences` changes its model.
                for case, model in deepcopy({} if unfinished else models).items():
                    if not (found := differences(model, facts)):
                        self.model = model
                        return
                    report.append("\n    ".join([f"the cluster differs from {case}", *found]))
            except (Failure, RequestException, KeyError, FileNotFoundError) as error:
                report = [f"the cluster cannot be read: {error!r}"]
                self.site.use(NODES[tries % len(NODES)])
            self.lab.note("\n".join(report))
            if strike and not strike.over.is_set() and strike.has_begun:
                end = clock.monotonic() + CLEANUP
            if clock.monotonic() > end:
                self.is_broken = True
                return self.lab.report("the model", ["\n  ".join(report)])
            time.sleep(min(tries, 15))

    def end_sequence(self, force=False):
        """Call it between faults."""
        if not (force or self.is_broken or self.steps >= STEPS):
            return
        if not self.is_broken:
            backups = self.site.get("/backups", repo="nas")["backups"]
            found = sorted((backup["vm_uuid"], self.site.restored(backup)) for backup in backups)
            expected = sorted((copy.id, copy.disk) for copy in self.model.backups)
            self.lab.report("the model's backups", [] if found == expected else [f"hold {found}, not {expected}"])
            self.lab.say(f"  restored the model's {len(backups)} backups")
        self.site.clear()
        self.model, self.steps, self.is_broken = Model(), 0, False
        self._match({"the state after deleting everything": self.model})
        if self.is_broken:
            # These leftovers have been reported.
            self.site.first_files, self.site.first_keys, self.is_broken = self.site.files(), self.site.keys(), False
