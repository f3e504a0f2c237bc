"""Fixtures. Run these tests with tests/system/run, which gives them a network namespace."""

import shutil
import tempfile
from pathlib import Path

import pytest
from cluster import Cluster

pytest_plugins = ["in_node"]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if "machines" in item.fixturenames and not item.get_closest_marker("quick"):
            item.add_marker(pytest.mark.full)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        clusters = [value for value in getattr(item, "funcargs", {}).values() if isinstance(value, Cluster)]
        for node in (node for cluster in clusters if cluster.folder.exists() for node in cluster.nodes):
            report.sections.append((f"log of {node.name}", "\n".join(node.log().splitlines()[-15:])))
    return report


def formed(**options):
    # Not pytest's directory: the path of a Unix socket has at most 107 bytes.
    folder = Path(tempfile.mkdtemp(prefix="hf-"))
    try:
        with Cluster(folder, **options) as cluster:
            yield cluster
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="module")
def cluster():
    yield from formed()


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=3, machines=True)


@pytest.fixture(scope="module")
def browser():
    # Imported late: an emulated node takes seconds to load Playwright.
    from browser import chromium
    with chromium() as browser:
        yield browser


@pytest.fixture
def ui(browser, request):
    """A fresh browser profile, on `machines` if the test uses those, else on `cluster`."""
    from browser import Ui
    opened = Ui(browser, request.getfixturevalue("machines" if "machines" in request.fixturenames else "cluster"))
    yield opened
    opened.close()
