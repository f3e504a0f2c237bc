"""Checks an answers file on any computer, as far as that is possible without the machine to install."""

import zoneinfo

from . import plan
from .answers import BYTES_MAX, AnswersFile
from .system import Failure, log


def main(path: str) -> None:
    with open(path, "rb") as opened:
        file = AnswersFile(path, opened.read(BYTES_MAX + 1))
    answers = file.parse()
    warnings = answers.warnings()
    if timezones := zoneinfo.available_timezones():
        try:
            plan.check_timezone(answers.timezone, timezones)
        except Failure as failure:
            raise file.located(failure) from None
    else:
        warnings.append("the time zone was not checked: install tzdata on this computer")
    for warning in warnings:
        log.warning("%s: warning: %s", path, warning)
    print(f"{path}: valid answers for {answers.hostname}. The installer checks the disks, the NIC and the keyboard.")
