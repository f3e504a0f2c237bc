"""The console's dialog boxes, drawn by whiptail."""

import os
import shutil
import subprocess
import tempfile
import textwrap

from .system import Failure, log

WIDTH = 76


class Back(Exception):
    """The user has asked for the previous screen."""


class Screen:
    def box(self, title: str, kind: str, text: str, *arguments: str, rows: int = 0, flags: tuple[str, ...] = ()) -> str:
        """`rows` is the height of a list. The log gets the title and the text, but no answer."""
        log.info("[%s] %s", title, text)
        lines = [part for line in text.splitlines() for part in textwrap.wrap(line, WIDTH - 6) or [""]]
        height, most = len(lines) + rows + 8, shutil.get_terminal_size().lines - 2
        if height > most:
            title, flags = f"{title} (arrows scroll, Tab continues)", (*flags, "--scrolltext")
        with tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as output:
            status = subprocess.call(
                ["whiptail", "--backtitle", "Holdfast installer", "--title", title, "--cancel-button", "Back", *flags,
                 f"--{kind}", "--", "\n".join(lines), str(min(height, most)), str(WIDTH), *arguments],
                stderr=output, env={"TERM": "linux", **os.environ})
            output.seek(0)
            answer = output.read()
        if status != 0 and answer:
            raise Failure(f"whiptail failed: {answer}")
        if status != 0:
            raise Back
        return answer

    def ask(self, title: str, text: str, default: str = "") -> str:
        return self.box(title, "inputbox", text, default).strip()

    def ask_secret(self, title: str, text: str) -> str:
        return self.box(title, "passwordbox", text)

    def choose(self, title: str, text: str, choices: dict[str, str]) -> str:
        rows = min(len(choices), 8)
        items = [word for key, label in choices.items() for word in (key, label[:WIDTH - 10])]
        return self.box(title, "menu", text, str(rows), *items, rows=rows, flags=("--notags",))

    def confirm(self, title: str, text: str, action: str) -> None:
        self.box(title, "yesno", text, flags=("--defaultno", "--yes-button", action, "--no-button", "Back"))

    def tell(self, title: str, text: str) -> None:
        self.box(title, "msgbox", text)

    def progress(self, text: str) -> None:
        self.box("Installing", "infobox", f"{text} ...")
