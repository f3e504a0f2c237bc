"""tests/full, in a small repository whose tests/run has scripted outcomes."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

CASE = {"ignored": False}
SUITES = {
    "store": {"binary-name": "store", "kind": "lib", "testcases": {"a": CASE, "b": CASE}},
    "empty": {"binary-name": "empty", "kind": "bin", "testcases": {}},
    "tests::lab_x": {"binary-name": "lab_x", "kind": "test", "testcases": {"one": CASE, "two": CASE}},
}
RUN = f"""#!/bin/bash
[ "$1" != --list ] || exec echo '{json.dumps({"rust-suites": SUITES})}' >"$2"
[[ $* != *'test(=one)' ]] || eval "$ONE"
echo '2 passed, 0 failed, 0 skipped'
"""
PIECES = ["lint", "dependencies", "rust/store", "sequences/1-100", "sequences/101-150", "lab_x/one", "lab_x/two",
          "lab_month", "fuzz"]


@pytest.fixture
def full(tmp_path):
    tests = tmp_path / "clone/tests"
    tests.mkdir(parents=True)
    shutil.copy(Path(__file__).parent.parent / "full", tests)
    (tests / "run").write_text(RUN)
    (tests / "run").chmod(0o755)
    subprocess.run(["git", "init", "-q"], cwd=tests.parent, check=True)

    def full(*arguments, one="", **more):
        """The exit status, the pieces that ran, and the table's results."""
        env = {**os.environ, "HOLDFAST_CACHE": str(tmp_path), "HOLDFAST_SEQUENCES": "150", "ONE": one, **more}
        done = subprocess.run(["env", "--default-signal=INT", "./full", *arguments], cwd=tests, env=env, text=True,
                              stdout=subprocess.PIPE, start_new_session=True)
        table = dict(re.findall(r"(?m)^(\S+)  +(passed|failed|skipped|not run)", done.stdout))
        return done.returncode, re.findall(r"tests: piece (.*)", done.stdout), table
    return full


def test_an_interrupted_run_resumes(full):
    status, _, table = full(one="kill -INT 0")
    assert (status, list(table.values())) == (1, ["passed"] * 5 + ["not run"] * 4)
    assert full("--status") == (1, [], table)
    assert full() == (0, PIECES[5:], dict.fromkeys(PIECES, "passed"))
    assert full("--again", "lint")[:2] == (0, ["lint"])
    assert full("nothing")[:2] == (2, [])


@pytest.mark.parametrize("failure", ["echo '1 passed, 0 failed, 0 skipped'; exit 1", "exit 0"])
def test_only_a_failed_piece_runs_again(full, failure):
    status, ran, table = full(one=failure)
    assert (status, ran, table["lab_x/one"]) == (1, PIECES, "failed")
    assert full()[:2] == (0, ["lab_x/one"])


@pytest.mark.parametrize("end", ["exit 1", "kill -INT 0"])
def test_a_safety_violation_stays_a_failure(full, end):
    full(one=f'echo two writers >"$HOLDFAST_VIOLATIONS"; {end}')
    assert full("one")[:2] == (1, [])


def test_results_hold_for_one_tree_and_one_choice_of_scenarios(full):
    assert full(one="touch edited")[2]["lab_x/one"] == "not run"
    assert full(HOLDFAST_SCENARIOS="few")[1] == PIECES
    assert full()[1] == PIECES
