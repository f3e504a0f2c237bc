"""The lab of three Debian 13 nodes, with the package's configuration, and its REST API."""

import json
import os
import shlex
import shutil
import time
from contextlib import suppress
from pathlib import Path

import clock
from checks import TRANSIENT
from cluster import Api
from lab import LONG, NODES, Lab, wait
from requests import RequestException

BUILT = Path(os.environ["HOLDFAST_MONTH"])
AGENT = "holdfast-node-agent"
FILLER, REBOOT_REQUIRED = "/var/lib/holdfast/filler", "/run/reboot-required"
# In seconds: for the recovery from any fault, and for any task.
RECOVERY = 1500


class Failure(AssertionError):
    """A request or its task has failed."""

    def __init__(self, reason, text):
        super().__init__(f"{reason}: {text}")
        self.reason = reason


class MonthLab(Lab):
    UP = ("--debian", "13", "--volatile-disks", "--memory", "3072")

    def __init__(self, directory, results, seed):
        super().__init__(directory, results, "")
        self.seed, self.shared = seed, directory / "shared"
        self.findings, self.asked = [], 0

    def note(self, text):
        with open(self.results / "commands.log", "a") as log:
            print(clock.text(), text.rstrip(), file=log)

    def say(self, text):
        line = f"{clock.text()} seed {self.seed}: {text}"
        print(line, flush=True)
        self.note(f"=== {text}")
        with open(self.results / "progress.log", "a") as log:
            print(line, file=log)

    def report(self, subject, problems, violation=False):
        """Fails the run at its end. A `violation` is a broken safety rule, which no later pass makes up for."""
        for finding in (f"{subject}: {problem}" for problem in problems):
            if finding not in self.findings:
                self.findings.append(finding)
                self.say(f"FAILED: {finding}")
                self.keep_state(f"finding-{len(self.findings)}")
                if violation and (path := os.environ.get("HOLDFAST_VIOLATIONS")):
                    with open(path, "a") as file:
                        print(f"VIOLATION: lab_month, seed {self.seed}: {finding}", file=file)

    def sh(self, node, commands, check=True, limit=LONG, **options):
        """A busy node may miss the lab's limit for starting a command, so this tries again."""
        for _ in range(5):
            ran = self.script("ssh", node, "sh", "-ec", commands, check=False, limit=limit, **options)
            if not check or "lab: the node does not answer" not in ran.stderr:
                break
            time.sleep(10)
        assert not check or ran.returncode == 0, f"{node}: {commands}\n{ran.stdout}{ran.stderr}"
        return ran.stdout.strip()

    def cli(self, line, node="node1", **options):
        return self.sh(node, f"clusterctl {line}", **{"limit": RECOVERY, **options})

    def once(self, name, work):
        """Does a step of the setup unless this lab has had it, and returns its result."""
        path = self.directory / "month.json"
        done = json.loads(path.read_text()) if path.exists() else {}
        if name not in done:
            self.say(f"setup: {name}")
            done[name] = work()
            path.write_text(json.dumps(done))
        return done[name]

    def create(self, line, node="node1"):
        """Runs a `clusterctl` command that is safe to repeat. Returns its JSON text, or None if its object exists."""
        for tries_left in reversed(range(5)):
            ran = self.script("ssh", node, "sh", "-c", f"clusterctl -o json {line}", check=False, limit=RECOVERY)
            if ran.returncode == 0:
                return ran.stdout
            reason = "no-answer" if ran.stderr.startswith("lab: ") else "unknown"
            with suppress(ValueError, KeyError):
                reason = json.loads(ran.stdout)["error"]["reason"]
            if reason.endswith("-exists"):
                return None
            if reason not in TRANSIENT or not tries_left:
                raise Failure(reason, f"clusterctl {line}: {ran.stderr}")
            self.say(f"  trying again after: {ran.stderr.strip()}")
            time.sleep(15)

    def create_once(self, line):
        self.once(line, lambda: self.create(line))

    def state(self):
        return json.loads((self.directory / "lab.json").read_text())

    def start(self):
        """Does whatever is missing between no lab and a cluster without faults."""
        if self.script("status", check=False).returncode != 0:
            self.say("setup: booting the machines")
            self.script("up", *self.UP, limit=3600)
        state = self.state()
        clock.follow(state.get("slowdown"))
        assert state.get("debian", {}).get("nodes") == "13" and state["volatile_disks"] and len(state["nodes"]) == 3, \
            f"start the lab with `up {shlex.join(self.UP)}`"
        self.urls = [f"https://localhost:{node['web'].rpartition(':')[2]}/api/v1" for node in state["nodes"]]
        self.repair()
        shutil.copytree(BUILT, self.shared / "month", dirs_exist_ok=True)
        # Before the cluster exists: a member notices new guest files only after up to 30 s.
        for node in NODES:
            self.once(f"holdfast-guest on {node}",
                      lambda: self.sh(node, "dpkg -i /shared/month/holdfast-guest.deb; sync"))
        self.once("the cluster", self._form)
        self.connect()
        self.lease_s = self.get("/ha")["lease_ms"] / 1000
        self.say(f"the lease is {self.lease_s} s, and Raft's heartbeat {state['raft_heartbeat_ms']} ms")
        if clock.factor > 1:
            self.say(f"the machines' clocks, and the times in these logs, are slowed by a factor of {clock.factor}")

    def connect(self):
        self.ca = self.directory / "ca.pem"
        self.ca.write_text(self.once("the web CA", lambda: self.cli("web ca")) + "\n")
        self.admin = self.client("keeper", "--role admin")

    def client(self, user, flags):
        """A session of a user, who is created if necessary."""
        def create_token():
            # An interrupted try may have left a token whose secret is lost.
            return self.create(f"user token create {user} month{time.time_ns()}")
        self.create_once(f"user create {user} {flags}")
        token = self.once(f"a token of {user}", lambda: wait(f"{user} gets a token", create_token, RECOVERY))
        return Api(self.urls[0], self.ca, json.loads(token)["secret"])

    def power_on(self):
        for machine in json.loads(self.script("status", "--json").stdout)["nodes"]:
            if machine["power"] == "off":
                # It gives up waiting for a slow boot, and leaves the machine on.
                self.script("power-on", machine["node"], check=False)

    def repair(self):
        """Ends each fault that an interrupted run, or a failed step, may have left."""
        self.script("heal")
        self.power_on()
        for node in NODES:
            line = f"rm -f {FILLER} {REBOOT_REQUIRED}; echo up"
            wait(f"{node} has booted", lambda: self.sh(node, line, check=False), RECOVERY, 5)
            self.set_clock(node)

    def tidy(self):
        """As repair, for what needs the API."""
        if self.get("/cluster/update")["state"] == "running":
            self.call("POST", "/cluster/update/cancel")
        for node in self.get("/ha")["nodes"]:
            if node["state"] == "maintenance":
                self.call("POST", f"/nodes/{node['name']}/resume")
        wait("all nodes are online",
             lambda: [node["state"] for node in self.get("/ha")["nodes"]] == ["online"] * len(NODES), RECOVERY, 5)
        for name in "ballast", "restored":
            self.delete(name)

    def set_clock(self, node, ahead=0):
        """The lab has no time server. A clock that is nearly right is left alone."""
        # The clock is behind by as long as the command took to arrive, so a slow one is repeated.
        for _ in range(5):
            began = clock.now()
            self.sh(node, f"now={round(began + ahead)}; off=$(($(date +%s) - now)); "
                          "[ ${off#-} -le 2 ] || date -s @$now")
            if clock.now() - began < 5:
                break

    def send(self, method, path, client=None, **options):
        """One request. After a node has failed to answer, the next request goes to another."""
        # A list of backups waits up to 60 s for restic.
        asked, limit = self.asked, 90 if path == "/backups" else 40 if method == "GET" else LONG
        try:
            url = self.urls[asked % len(self.urls)] + path
            answer = (client or self.admin).request(method, url, timeout=limit * clock.factor, **options)
        except RequestException as error:
            self.asked = asked + 1
            raise Failure("no-answer", f"{method} {url}: {error}") from None
        if answer.status_code >= 500:
            self.asked = asked + 1
        return answer

    def result(self, answer):
        """The answer's body, or its task once that is done. Raises Failure."""
        if not answer.ok:
            with suppress(ValueError, KeyError):
                raise Failure(answer.json()["reason"], answer.json()["detail"])
            raise Failure("no-answer", f"{answer.status_code} {answer.text}")
        if answer.status_code != 202:
            return answer.json()
        path = f"/tasks/{answer.json()['task_id']}"
        task = wait(f"{path} ends", lambda: (it := self.get(path))["state"] != "running" and it, RECOVERY, 1)
        if task["state"] != "done":
            raise Failure(task["reason"] or "unknown", f"task {task['task_id']}: {task['error']}")
        return task

    def call(self, method, path, accept=(), **options):
        """A request that is safe to repeat, until the cluster can answer it. An error in `accept` returns None."""
        end = clock.monotonic() + RECOVERY
        while True:
            try:
                return self.result(self.send(method, path, **options))
            except Failure as failure:
                self.note(f"{method} {path}: {failure}")
                if failure.reason in accept:
                    return None
                if failure.reason not in {*TRANSIENT, "vm-busy"} or clock.monotonic() > end:
                    raise
            time.sleep(3)

    def get(self, path, client=None, **params):
        return self.call("GET", path, client=client, params=params)

    def backups(self, repo):
        """All of them: a repository that was too slow must not count as empty."""
        listed = {}
        wait(lambda: f"{repo} can be listed: {listed['unreachable']}",
             lambda: listed.update(self.get("/backups", repo=repo)) or not listed["unreachable"], RECOVERY, 5)
        return listed["backups"]

    def keys(self, prefix=""):
        keys = set()
        while True:
            page = self.get("/keys", prefix=prefix, **({"after": max(keys)} if keys else {}))
            keys |= {kv["key"] for kv in page["kvs"]}
            if not page["more"]:
                return keys

    def delete(self, name):
        self.call("POST", f"/vms/{name}/stop", accept=["vm-not-found", "wrong-state"])
        self.call("DELETE", f"/vms/{name}", params={"with_disks": "true"}, accept=["vm-not-found"])

    def restore(self, backup, pool):
        """Restores a backup as the VM `restored`."""
        request = {"repo": backup["repo"], "id": backup["id"], "new_name": "restored", "unique": True, "pool": pool}
        self.call("POST", f"/backups/{backup['vm']}/restore", json=request, accept=["vm-exists"])
        # The schedule would take snapshots of the stopped copy too.
        self.call("PATCH", "/documents/vms%2Frestored.toml", json={"snapshots": None})

    def thin_device(self, node, image):
        """A node's copy of a replicated disk, below DRBD. An earlier copy may take a while to go.

        An interrupted creation leaves a staged copy for ten minutes.
        """
        labels = f"grep -lF '\"{image.partition('/')[2]}\"' /var/lib/holdfast/pools/data/.copies/*/copy.json"
        find = (f"for label in $({labels}); do grep -q '\"staged\": *false' $label || continue; "
                "copy=${label%/*}; for dm in /sys/block/dm-*; do "
                'read -r name <$dm/dm/name; '
                '[ "$name" != "holdfast-${copy##*/}-thin" ] || echo /dev/${dm##*/}; done; done')
        return wait(f"{node} has one copy of {image}",
                    lambda: len((found := self.sh(node, find, check=False)).split()) == 1 and found, LONG, 3)

    def keep_state(self, label):
        """Saves what the cluster says now. It does not wait for a cluster that is down."""
        state = {}
        for path in ("/ha", "/ha/events", "/vms", "/pools/data", "/tasks", "/operations", "/backup-jobs",
                     "/cluster/update", "/cluster/measurements"):
            with suppress(Failure, ValueError, AttributeError):
                state[path] = self.send("GET", path).json()
        (self.results / f"{label}.json").write_text(json.dumps(state, indent=1))

    def keep_logs(self):
        with suppress(OSError):
            shutil.copy(self.directory / "switch/acknowledged.log", self.results)
        for number, node in enumerate(NODES, 1):
            for log in (self.directory / str(number)).glob("*.log"):
                shutil.copyfile(log, self.results / f"{node}-{log.name}")
            with suppress(Exception):
                (self.results / f"{node}-system.log").write_text(self.sh(
                    node, "set +e; cat /proc/drbd; dmsetup status; df -m /var/lib/holdfast; ps axf; "
                    "tail -n 60 /run/holdfast/vms/*/*.log /var/lib/holdfast/update/log", check=False, limit=60))
