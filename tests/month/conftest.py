"""Options. Run these tests with tests/month/run."""

from pathlib import Path

import pytest

pytest.register_assert_rewrite("lab")


def pytest_addoption(parser):
    parser.addoption("--seed", type=int, default=1)
    parser.addoption("--minutes", type=int, default=120)
    parser.addoption("--lab", type=Path, help="use the lab in this directory, or start one there; leave it running")
    parser.addoption("--faults", help="only these kinds of fault, separated by commas, or `none`")
    parser.addoption("--keep-guests", action="store_true",
                     help="leave the guests for the next run; this omits the search for leftovers")
