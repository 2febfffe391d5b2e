#!/usr/bin/env python3
"""Print the license notices of everything that the static binary contains.

Usage: scripts/lib/notices.py TARGET
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
LICENSE_FILE = re.compile(r"(.*[-_])?(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
INTRODUCTION = """\
Third-party notices for Quorate

The binary is statically linked with the Rust standard library (MIT or Apache-2.0, copyright The Rust Project
Developers), with the crates below and the C and C++ code that they bundle, with GCC's runtime libraries (GPL-3.0 with
the GCC Runtime Library Exception), and with the C library: the GNU C Library (LGPL-2.1 or later), or musl (MIT) if the
target's name says so. The source code of those is in the source packages of the Debian or Ubuntu versions named below.
You may modify the C library and link Quorate with it again: run scripts/build-static in Quorate's source code.
"""


def output(*command: str) -> str:
    """Run a command in the repository."""
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def own_texts(crate: dict[str, Any]) -> list[str]:
    """Return the license files of a crate. Subdirectories hold those of bundled code."""
    directory = Path(crate["manifest_path"]).parent
    files = [it for it in sorted(directory.rglob("*")) if it.is_file()]
    # The REUSE specification names the files in LICENSES after their licenses.
    licenses = [it for it in files if LICENSE_FILE.match(it.name) or it.parent == directory / "LICENSES"]
    return [it.read_text(errors="replace") for it in licenses]


def license_texts(crate: dict[str, Any], crates: list[dict[str, Any]]) -> list[str]:
    """Return the license files of a crate, or else those of a crate with the same repository and license.

    A crate in a subdirectory of its repository is often published without the license files at the top.
    """
    siblings = [it for it in crates if it["repository"] and it["repository"] == crate["repository"]]
    for source in [crate, *siblings]:
        if license_ids(source) == license_ids(crate) and (texts := own_texts(source)):
            return texts
    return [standard_text(crate)]


def standard_text(crate: dict[str, Any]) -> str:
    """Return the text of a license that a crate only names. The MIT license also needs its authors."""
    if "Apache-2.0" in license_ids(crate):
        return (ROOT / "LICENSE-APACHE").read_text()
    if "MIT" in license_ids(crate) and crate["authors"]:
        terms = (ROOT / "LICENSE-MIT").read_text()
        return f"Copyright (c) {', '.join(crate['authors'])}\n\n{terms[terms.index('Permission is hereby') :]}"
    sys.exit(f"notices.py: no license text is known for {crate['name']} {crate['version']}")


def license_ids(crate: dict[str, Any]) -> list[str]:
    """Return the alternatives in a crate's license expression, in which `/` is the old spelling of OR."""
    return sorted(re.split(r"\s*/\s*| OR ", crate["license"] or ""))


def crate_notices(target: str) -> dict[str, list[str]]:
    """Return each license text with the crates that have it."""
    options = ["--locked", "--package", "quorate", "--target", target, "--edges", "normal,build", "--prefix", "none"]
    used = {tuple(line.split()[:2]) for line in output("cargo", "tree", *options).splitlines()}
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target))
    notices = defaultdict(list)
    for crate in metadata["packages"]:
        if crate["source"] and (crate["name"], "v" + crate["version"]) in used:
            for text in dict.fromkeys(license_texts(crate, metadata["packages"])):
                notices[text.strip()].append(f"{crate['name']} {crate['version']} ({crate['license']})")
    return notices


def system_notices(target: str) -> dict[str, list[str]]:
    """Return the terms of the C and C++ libraries, as Debian and Ubuntu install them."""
    if not Path("/usr/share/common-licenses").is_dir():
        sys.exit("notices.py: the terms of the C library are known only on Debian and Ubuntu; build the archive there")
    notices = {}
    for package in ("musl" if "musl" in target else "libc6", "libstdc++6"):
        version = output("dpkg-query", "--show", "--showformat=${Version}\n", package).split()[0]
        notices[Path("/usr/share/doc", package, "copyright").read_text()] = [f"{package} {version}"]
    for name in ("LGPL-2.1", "GPL-3"):
        notices[Path("/usr/share/common-licenses", name).read_text()] = [name]
    return notices


def main() -> None:
    """Print each text once."""
    _, target = sys.argv
    sys.stdout.write(INTRODUCTION)
    for text, names in (crate_notices(target) | system_notices(target)).items():
        sys.stdout.write("\n".join(["", "=" * 80, *names, "=" * 80, text, ""]))


if __name__ == "__main__":
    main()
