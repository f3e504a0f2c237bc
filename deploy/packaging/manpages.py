"""Writes man pages from a program's --help: one for the program and one for each of its commands.

Usage: manpages.py PROGRAM SECTION DIRECTORY
"""

import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

GLOBAL_OPTIONS = "Options of every command"
HEADING = re.compile(r"([A-Z][A-Za-z ]{2,30}):")
ENTRY = re.compile(r" {2,6}(\S.*?)(?: {2,}(\S.*))?")


@dataclass
class Help:
    """The parsed help of one command."""

    words: list[str]
    about: list[str]
    usage: list[str]
    # Heading and lines. Free text between the sections has an empty heading.
    sections: list[tuple[str, list[str]]]

    def commands(self) -> list[str]:
        lines = dict(self.sections).get("Commands", [])
        names = [match[1] for line in lines if (match := re.match(r"  (\S+)", line))]
        return [name for name in names if name != "help"]


def read_help(program: Path, words: list[str]) -> Help:
    # A very wide terminal keeps each paragraph on one line.
    environment = {"COLUMNS": "10000", "PATH": os.defpath}
    text = subprocess.check_output([program, *words, "--help"], env=environment, text=True)
    about, found, rest = text.partition("Usage: ")
    if not found or not about.strip():
        sys.exit(f"manpages.py: '{program.name} {' '.join(words)} --help' has no description or usage")
    usage, _, rest = rest.partition("\n\n")
    sections: list[tuple[str, list[str]]] = [("", [])]
    for line in rest.splitlines():
        if heading := HEADING.fullmatch(line):
            sections.append((heading[1], []))
        elif line[:1].strip() and sections[-1][0]:
            sections.append(("", [line]))
        else:
            sections[-1][1].append(line)
    sections = [(heading, lines) for heading, lines in sections if any(lines)]
    return Help(words, about.strip().split("\n\n"), usage.splitlines(), sections)


def escape(text: str) -> str:
    for plain, roff in [("\\", r"\e"), ("-", r"\-"), ("'", r"\(aq"), ("`", r"\(ga")]:
        text = text.replace(plain, roff)
    text = "".join(letter if letter.isascii() else f"\\[u{ord(letter):04X}]" for letter in text)
    return "\\&" + text if text.startswith(".") else text


def entries(lines: list[str]) -> list[str]:
    """Commands, arguments or options as tagged paragraphs."""
    roff: list[str] = []
    for line in filter(str.strip, lines):
        if entry := ENTRY.fullmatch(line):
            roff += [".TP", f"\\fB{escape(entry[1])}\\fR"]
            roff += [escape(entry[2])] if entry[2] else []
        else:
            roff += [escape(line.strip()), ".br"]
    return roff


def verbatim(lines: list[str]) -> list[str]:
    return [".nf", *map(escape, "\n".join(lines).strip("\n").splitlines()), ".fi"]


def body(page: Help, is_nested: bool) -> list[str]:
    roff: list[str] = []
    for heading, lines in page.sections:
        if heading == GLOBAL_OPTIONS and page.words:
            continue
        if is_nested:
            roff += [".PP", f"{heading}:"] if heading else [".PP"]
        else:
            roff.append(f".SH {(heading or 'Notes').upper()}")
        is_list = heading in ("Commands", "Arguments") or "options" in heading.lower()
        roff += entries(lines) if is_list else verbatim(lines)
    return roff


def paragraphs(texts: list[str]) -> list[str]:
    return "\n.PP\n".join(escape(" ".join(text.split())) for text in texts).splitlines()


def subcommands(program: Path, parent: Help) -> list[str]:
    """All commands below `parent`, as subsections."""
    roff: list[str] = []
    for name in parent.commands():
        page = read_help(program, [*parent.words, name])
        roff += [f'.SS "{escape(page.usage[0])}"', *paragraphs(page.about)]
        roff += body(page, is_nested=True) + subcommands(program, page)
    return roff


def write_page(program: Path, section: str, directory: Path, page: Help, related: list[str]) -> None:
    name = "-".join([program.name, *page.words])
    roff = [f'.TH {escape(name.upper())} {section} "" Holdfast "Holdfast Manual"', ".nh", ".ad l"]
    roff += [".SH NAME", f"{escape(name)} \\- {paragraphs(page.about)[0]}"]
    roff += [".SH SYNOPSIS", *verbatim([line.strip() for line in page.usage])]
    roff += [".SH DESCRIPTION", *paragraphs(page.about), *body(page, is_nested=False)]
    if page.words and page.commands():
        roff += [".SH COMMAND REFERENCE", *subcommands(program, page)]
    roff += [".SH SEE ALSO", ",\n".join(f".BR {escape(other)} ({section})" for other in related)]
    (directory / f"{name}.{section}").write_text("\n".join(roff) + "\n")


def main() -> None:
    program, section, directory = Path(sys.argv[1]), sys.argv[2], Path(sys.argv[3])
    directory.mkdir(parents=True, exist_ok=True)
    top = read_help(program, [])
    write_page(program, section, directory, top, [f"{program.name}-{name}" for name in top.commands()])
    for name in top.commands():
        write_page(program, section, directory, read_help(program, [name]), [program.name])


if __name__ == "__main__":
    main()
