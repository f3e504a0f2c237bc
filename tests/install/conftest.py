"""Fixtures. Run these tests with tests/install/run. Each file can run alone."""

from contextlib import suppress

import pytest

pytest.register_assert_rewrite("emulated", "lan", "three_nodes")

from lan import RESULTS, Lan  # noqa: E402


def pytest_report_header():
    return f"screenshots and logs: {RESULTS}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and "lan" in item.funcargs:
        for machine in item.funcargs["lan"].machines:
            with suppress(Exception):
                machine.keep_evidence()
    return report


@pytest.fixture(scope="module")
def lan(request):
    with Lan(request.path.stem) as lan:
        yield lan
