"""Fixtures. Run these tests with tests/network/run."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

pytest.register_assert_rewrite("lab", "vm")

from lab import CACHE, Lab  # noqa: E402

RESULTS = CACHE / "lab-logs/network"


def pytest_addoption(parser):
    parser.addoption("--lab", type=Path, help="use the lab in this directory, or start one there; leave it running")
    parser.addoption("--cmdline", default="", help="more kernel parameters for the test guest, such as loglevel=7")


def pytest_report_header():
    return f"logs: {RESULTS}"


@pytest.fixture(scope="module")
def lab(pytestconfig):
    shutil.rmtree(RESULTS, ignore_errors=True)
    RESULTS.mkdir(parents=True)
    kept = pytestconfig.getoption("lab")
    lab = Lab((kept or CACHE / "lab-network").absolute(), RESULTS, pytestconfig.getoption("cmdline"))
    with ExitStack() as cleanup:
        if not kept:
            # An interrupted run may have left one.
            lab.script("down")
            cleanup.callback(lab.script, "down")
        cleanup.callback(lab.keep_logs)
        lab.start()
        yield lab
