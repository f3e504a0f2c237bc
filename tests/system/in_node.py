"""A pytest plugin that runs in emulated nodes the tests which this host's kernel cannot run.

After the other tests, tests/in-node runs one pytest per module. That one writes its reports to a file, and this one
publishes them as its own. A test without a complete report fails. With `--two-processes`, a second pytest on this host
runs every other module, and reports in the same way.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager, nullcontext
from functools import cache
from pathlib import Path

import pytest
from guests import has_bridge_conntrack, supports

HERE = Path(__file__).parent
# Set only inside a node.
REPORTS = os.environ.get("HOLDFAST_NODE_REPORTS")
# Set only in the second process on the host.
SECOND_REPORTS = os.environ.get("HOLDFAST_SECOND_REPORTS")
OWN_NETWORK = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]

# The arguments of the marker `needs`, and whether this host provides them.
PROBES = {
    "kvm": lambda: os.access("/dev/kvm", os.R_OK | os.W_OK),
    # Without it, KVM interprets each instruction of a guest: too slow for more than a boot sector.
    "virtualization": lambda: bool({"vmx", "svm"} & set(Path("/proc/cpuinfo").read_text().split())),
    "fuse": lambda: os.access("/dev/fuse", os.R_OK | os.W_OK),
    "bridge-conntrack": has_bridge_conntrack,
    "nft-limits": lambda: supports("nft 'table inet t { chain c { ct count over 1 limit rate 1/second; }; }'"),
    "wireguard": lambda: supports("ip link add wg0 type wireguard"),
    "node": lambda: False,
}


@cache
def host_has(feature):
    return PROBES[feature]()


def needs_node(item):
    features = [feature for marker in item.iter_markers("needs") for feature in marker.args]
    if "machines" in item.fixturenames:
        features.append("kvm")
    return not all([host_has(feature) for feature in features])


def boots_linux(item):
    return any("virtualization" in marker.args for marker in item.iter_markers("needs"))


def has_three_agents(item):
    """They lose their quorum on one slow emulated CPU. A module's own `machines` has fewer."""
    return "machines" in item.fixturenames and not hasattr(item.module, "machines")


@contextmanager
def without_module(name):
    """Takes a module from the node's kernel."""
    assert REPORTS, 'mark this test with needs("node")'
    rule = Path(f"/run/modprobe.d/{name}.conf")
    rule.parent.mkdir(exist_ok=True)
    rule.write_text(f"install {name} /bin/false\n")
    try:
        if Path("/sys/module", name).exists():
            subprocess.run(["rmmod", name], check=True)
        yield
    finally:
        rule.unlink()


class Job:
    """Tests that another pytest runs. A node gets those of one module."""

    def __init__(self, items, directory):
        self.items, self.name = items, items[0].path.name
        self.selection, self.reports = directory / f"{self.name}.tests", directory / f"{self.name}.reports"
        self.selection.write_text("\n".join(item.nodeid for item in items))
        self.reports.touch()

    def command(self):
        return [*OWN_NETWORK, sys.executable, "-m", "pytest", "-v", "-rfE", f"@{self.selection}"]

    def queue_line(self):
        kept = [f"{key}={value}" for key, value in os.environ.items()
                if key.startswith("HOLDFAST_") or key in ("PATH", "PYTHONPYCACHEPREFIX")]
        # Importing the other plugins would take longer than most tests.
        arguments = [*kept, f"HOLDFAST_NODE_REPORTS={self.reports}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1",
                     *self.command(), "-p", "pytest_timeout"]
        return f"{self.name}\tenv\t{HERE}\t{shlex.join(arguments)}\n"

    def publish(self, config):
        # A node that crashed may have left half a line.
        reports = [config.hook.pytest_report_from_serializable(config=config, data=json.loads(line))
                   for line in self.reports.read_text().split("\n")[:-1]]
        for item in self.items:
            own = [report for report in reports if report.nodeid == item.nodeid]
            if not own or own[-1].when != "teardown":
                own = [pytest.TestReport(item.nodeid, item.location, {}, "failed",
                                         "its node or process did not finish this test: see the output above", "call")]
            item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
            for report in own:
                if isinstance(report.longrepr, list):  # JSON has no tuple for a skip's reason.
                    report.longrepr = tuple(report.longrepr)
                item.ihook.pytest_runtest_logreport(report=report)
            item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


def run_in_nodes(config, items):
    print(f"\nrunning {len(items)} tests in emulated nodes", flush=True)
    with tempfile.TemporaryDirectory(prefix="reports.", dir=os.environ["HOLDFAST_CACHE"]) as directory:
        jobs = [Job([item for item in items if item.path == path], Path(directory))
                for path in sorted({item.path for item in items})]
        queue = Path(directory, "queue")
        queue.write_text("".join(job.queue_line() for job in jobs))
        # Only the quick tests are written for the speed of an emulated CPU.
        clock = "retry" if all(item.get_closest_marker("quick") for item in items) else "instructions"
        # This limit is on the host's clock. A test's own is on the node's, which is slower when it counts instructions.
        slowdown = 3 if clock == "instructions" else 1
        limit = slowdown * int(config.getini("timeout")) * max(len(job.items) for job in jobs)
        crowded = [job.name for job in jobs if any(map(has_three_agents, job.items))]
        linux = [job.name for job in jobs if job.name not in crowded and any(map(boots_linux, job.items))]
        real = [job.name for job in jobs if any(item.get_closest_marker("real_clock") for item in job.items)]
        settings = {"HOLDFAST_NODE_LIMIT": str(limit), "HOLDFAST_NODE_CLOCK": clock,
                    "HOLDFAST_NODE_CRYPTO": "1" if any(item.get_closest_marker("full") for item in items) else "",
                    "HOLDFAST_NODE_REAL_CLOCK": "|".join(f"^{name}" for name in real),
                    "HOLDFAST_NODE_CROWDED": "|".join(f"^{name}" for name in crowded),
                    "HOLDFAST_NODE_LINUX": "|".join(f"^{name}" for name in linux)}
        subprocess.run([HERE.parent / "in-node", queue],
                       env={**settings, **os.environ, "HOLDFAST_NODE_WRITABLE": directory})
        for job in jobs:
            job.publish(config)


@contextmanager
def second_process(session):
    """Takes every other module from the session, and runs those meanwhile."""
    taken = sorted({item.path for item in session.items})[1::2]
    if not taken:
        yield
        return
    with tempfile.TemporaryDirectory(prefix="reports.") as directory, Path(directory, "log").open("w+") as log:
        job = Job([item for item in session.items if item.path in taken], Path(directory))
        session.items = [item for item in session.items if item.path not in taken]
        env = {**os.environ, "HOLDFAST_SECOND_REPORTS": str(job.reports)}
        with subprocess.Popen(job.command(), cwd=HERE, env=env, stdin=subprocess.DEVNULL, stdout=log,
                              stderr=log) as process:
            try:
                yield
            except BaseException:
                # Unlike SIGTERM, this lets its fixtures stop their agents.
                process.send_signal(signal.SIGINT)
                raise
        if process.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            log.seek(0)
            print(f"\nthe second pytest ended with status {process.returncode}:\n{log.read()[-4000:]}")
        job.publish(session.config)


class OnHost:
    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session):
        options = session.config.option
        queued = [] if options.collectonly else list(filter(needs_node, session.items))
        session.items = [item for item in session.items if item not in queued]
        with second_process(session) if options.two_processes and not options.collectonly else nullcontext():
            result = yield
        if queued:
            run_in_nodes(session.config, queued)
        return result


class Reporter:
    def __init__(self, config, path):
        self.config, self.path = config, path
        # A retry replaces the reports of the first try.
        Path(path).write_text("")

    def pytest_runtest_logreport(self, report):
        data = self.config.hook.pytest_report_to_serializable(config=self.config, report=report)
        with open(self.path, "a") as file:
            print(json.dumps(data), file=file)


def pytest_addoption(parser):
    parser.addoption("--two-processes", action="store_true", help="run two modules at a time on the host")


def pytest_configure(config):
    reports = REPORTS or SECOND_REPORTS
    config.pluginmanager.register(Reporter(config, reports) if reports else OnHost())
