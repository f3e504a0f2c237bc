"""Fixtures. Run these tests with tests/pc/run. The tests of a file share one guest, but each can run alone."""

import re
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from vncdotool import api

pytest.register_assert_rewrite("lab", "load", "screen", "vm")

from lab import CACHE, Lab  # noqa: E402
from vm import Linux, Vm, nic  # noqa: E402

RESULTS = CACHE / "lab-logs/pc"
# The installer boots on node2 while the first file runs on node1. The last file cuts a node's power.
ORDER = {"test_without_virtio": -2, "test_installer": -1, "test_devices": 1}


def pytest_addoption(parser):
    parser.addoption("--lab", type=Path, help="use the lab in this directory, or start one there; leave it running")
    parser.addoption("--cmdline", default="", help="more kernel parameters for the test guest, such as loglevel=7")


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: ORDER.get(item.path.stem, 0))


def pytest_report_header():
    return f"screenshots and logs: {RESULTS}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and report.when == "call":
        for vm in (value for value in item.funcargs.values() if isinstance(value, Vm)):
            vm.suspect = True
            with suppress(Exception):
                report.sections.append((vm.name, vm.keep(re.sub(r"\W+", "-", item.name))))
    return report


@pytest.fixture(scope="session")
def lab(pytestconfig):
    shutil.rmtree(RESULTS, ignore_errors=True)
    RESULTS.mkdir(parents=True)
    kept = pytestconfig.getoption("lab")
    lab = Lab((kept or CACHE / "lab-pc").absolute(), RESULTS, pytestconfig.getoption("cmdline"))
    with ExitStack() as cleanup:
        if not kept:
            # An interrupted run may have left one.
            lab.script("down")
            cleanup.callback(lab.script, "down")
        cleanup.callback(lab.keep_logs)
        cleanup.callback(api.shutdown)
        lab.start()
        yield lab


@pytest.fixture(scope="session", autouse=True)
def booting_installer(lab, request):
    """The installer's VM, if a selected test needs it, and the error of its start."""
    vm = failure = None
    with ExitStack() as cleanup:
        if any("installer" in item.fixturenames for item in request.session.items):
            document = (f'os = "linux"\ncpus = 1\ncpus_max = 1\nmemory = "1GiB"\ncdrom_bus = "sata"\n'
                        f'cdroms = ["{lab.image("installer.iso")}"]\n'
                        f'[[disks]]\nimage = "{lab.new_image("installer.raw", 64)}"\nbus = "sata"\n{nic("e1000")}')
            try:
                vm = cleanup.enter_context(Vm(lab, "installer", document, node="node2"))
            except AssertionError as error:
                failure = error
        yield vm, failure, cleanup


@pytest.fixture(scope="module")
def installer(booting_installer):
    vm, failure, cleanup = booting_installer
    if failure:
        raise failure
    with cleanup:
        yield vm


@pytest.fixture(autouse=True)
def working_guests(lab, request):
    lab.note(f"=== {request.node.nodeid}")
    for vm in lab.vms:
        if isinstance(vm, Linux):
            vm.revive()
