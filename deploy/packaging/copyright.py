"""Writes a package's `copyright` and `third-party-notices` for the crates linked into its programs.

Usage: copyright.py CARGO_TOML DIRECTORY CRATE...
"""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

TARGET = "x86_64-unknown-linux-gnu"
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
HEADER = """\
Holdfast
Copyright (C) 2026 The Holdfast authors

Licensed under the Apache License, Version 2.0. On Debian systems, its text is
in /usr/share/common-licenses/Apache-2.0.

The programs are statically linked with the Rust standard library (MIT OR
Apache-2.0, Copyright The Rust Project Developers) and the crates below. The
copyright notices and license texts of these crates, and of the C and C++
libraries that they bundle, are in third-party-notices.gz in this directory.
The web UI in node-agent bundles JavaScript libraries. Each library file that it
serves under /assets/ begins with their license texts. The notices for the manual
in the holdfast package are in /usr/share/holdfast/manual/manual-notices.txt.

"""


@dataclass(frozen=True, order=True)
class Crate:
    name: str
    version: str
    license: str
    authors: tuple[str, ...]
    directory: Path


def linked_crates(manifest: str, roots: list[str]) -> list[Crate]:
    def cargo(*arguments: str) -> str:
        return subprocess.check_output(["cargo", *arguments, "--locked", "--manifest-path", manifest], text=True)

    selection = [f"--package={root}" for root in roots]
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", f"--target={TARGET}", *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={TARGET}"))["packages"]
    return sorted(
        Crate(
            package["name"],
            package["version"],
            package["license"] or "see third-party-notices.gz",
            tuple(package["authors"]),
            Path(package["manifest_path"]).parent,
        )
        for package in packages
        if package["source"] and (package["name"], "v" + package["version"]) in linked
    )


def notices(crate: Crate) -> list[str]:
    """The crate's license files, including those of bundled libraries."""
    paths = sorted(path for depth in ("*", "*/*", "*/*/*") for path in crate.directory.glob(depth))
    files = [path for path in paths if NOTICE.match(path.name) and path.is_file() and path.suffix != ".rs"]
    texts = [path.read_text(errors="replace").strip() for path in files]
    # RocksDB and zstd offer the GPL as an alternative. Holdfast uses them under their permissive licenses.
    texts = [text for text in texts if not text.startswith("GNU GENERAL PUBLIC LICENSE")]
    authors = ", ".join(crate.authors) or f"the {crate.name} authors"
    return texts or [f"Copyright {authors}. License: {crate.license}. The crate ships no license file."]


def main() -> None:
    crates, directory = linked_crates(sys.argv[1], sys.argv[3:]), Path(sys.argv[2])
    rows = "".join(f"  {crate.name} {crate.version}: {crate.license}\n" for crate in crates)
    (directory / "copyright").write_text(HEADER + rows, encoding="utf-8")
    users: dict[str, list[str]] = {}
    for crate in crates:
        for text in dict.fromkeys(notices(crate)):
            users.setdefault(text, []).append(f"{crate.name} {crate.version}")
    rule = "=" * 79
    parts = ["\n".join([rule, *names, rule, "", text, "", ""]) for text, names in users.items()]
    (directory / "third-party-notices").write_text("".join(parts), encoding="utf-8")


if __name__ == "__main__":
    main()
