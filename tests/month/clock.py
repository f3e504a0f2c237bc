"""The time of the lab's machines, which HOLDFAST_LAB_SLOWDOWN slows. See tests/src/lab/slowdown.rs.

Most limits for waiting are in the host's time instead.
"""

import time

# The host's seconds for each second of the machines, and when both clocks were equal.
factor, since = 1, 0.0


def follow(slowdown):
    """Takes the entry `slowdown` of the lab's state."""
    global factor, since
    factor, since = (slowdown["factor"], slowdown["since"]) if slowdown else (1, 0.0)


def of_host(at):
    return since + (at - since) / factor


def now():
    return of_host(time.time())


def monotonic():
    return time.monotonic() / factor


def sleep(seconds):
    time.sleep(seconds * factor)


def text(at=None):
    return time.strftime("%T", time.gmtime(now() if at is None else at))
