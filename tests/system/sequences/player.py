"""Plays operations on the cluster and on the model, and compares the two after each."""

import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from random import Random

from requests import RequestException

from .model import Disk, Model, Refused
from .operations import WEIGHTS, Pick

STEPS = 30
KILLS = 2


@dataclass(frozen=True)
class Kill:
    """Kills the agent during an operation, or else when that has ended."""
    operation: object
    # The number or the name of a crash point. Release 0.2.0 has none.
    point: int | str | None = None
    after_ms: int | None = None
    # As soon as a file appears in a pool.
    at_new_file: bool = False


def predict(model, operation):
    """The model after the operation, and why that is refused, if it is."""
    after = deepcopy(model)
    try:
        operation.apply(after)
    except Refused as refusal:
        return model, str(refusal)
    return after, None


def differences(model, facts):
    model.learn(facts)
    expected = model.facts()
    return [f"{key}: expected {expected.get(key)}, found {facts.get(key)}"
            for key in sorted({*expected, *facts}) if expected.get(key) != facts.get(key)]


class Player:
    def __init__(self, site):
        self.site, self.model = site, Model()

    def play(self, steps):
        for number, step in enumerate(steps, 1):
            # pytest shows these lines after a failure. They can be pasted into a fixed sequence.
            print(f"{step},")
            self.model = self._kill(step) if isinstance(step, Kill) else self._run(step)
            for name, vm in self.model.vms.items():
                vm.disk = Disk(f"{name} after step {number}", vm.disk.size, vm.disk.size)
                self.site.write(vm.image, vm.disk)
        self.site.clear()
        self._match({"after deleting everything": Model()})

    def random_steps(self, seed):
        """Each step is chosen for the model that the previous one has left."""
        random = Random(seed)
        for _ in range(STEPS):
            may_be_refused = random.random() < 0.3
            while True:
                [kind] = random.choices(list(WEIGHTS), WEIGHTS.values())
                operation = kind(*kind.choose(Pick(self.model, random)))
                if may_be_refused or not predict(self.model, operation)[1]:
                    break
            if not kind.atomic or random.random() >= KILLS / STEPS:
                yield operation
            elif random.random() < 0.7:
                yield Kill(operation, point=random.randint(1, 6))
            else:
                yield Kill(operation, after_ms=random.randrange(40))

    def _run(self, operation):
        after, refusal = predict(self.model, operation)
        error = self.site.error_of(operation.send(self.site))
        assert refusal or not error, f"{operation} failed: {error}"
        self._match({f"after {operation}": after})
        assert error or not refusal, f"{operation} succeeded, although {refusal}"
        return after

    def _kill(self, kill):
        after, _ = predict(self.model, kill.operation)
        answer = self._interrupt(kill)
        self.site.restart()
        if answer is None:
            return self._match({"if it was undone": self.model, "if it was finished": after})
        # The task outlives the agent, and tells which it is.
        error = self.site.error_of(answer)
        return self._match({f"after the error {error}": self.model} if error else {"after its success": after})

    def _interrupt(self, kill):
        """Returns the answer to the request, if one arrived."""
        site, files, answer = self.site, self.site.files(), None

        def request():
            nonlocal answer
            with suppress(RequestException):
                answer = kill.operation.send(site)
                site.error_of(answer)
        if kill.point:
            site.crash_file.write_text(str(kill.point))
        with ThreadPoolExecutor(1) as thread:
            sent = thread.submit(request)
            if kill.at_new_file:
                while not sent.done() and site.files() <= files:
                    time.sleep(0.001)
            else:
                wait([sent], None if kill.after_ms is None else kill.after_ms / 1000)
            site.node.kill()
            sent.result()
        return answer

    def _match(self, models):
        """The first of the models that the cluster equals."""
        facts, report = self.site.facts(), []
        for case, model in models.items():
            if not (found := differences(model, facts)):
                return model
            report.append("\n  ".join([f"{case}:", *found]))
        raise AssertionError("the cluster differs from the model " + "\n".join(report))
