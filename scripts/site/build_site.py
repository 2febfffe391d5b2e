"""Builds the site and checks its links. Run it through scripts/docs, which provides mdBook."""

from __future__ import annotations

import shutil
import subprocess
import sys

from site_links import check_links
from site_manual import build_manual, summary_problems
from site_map import SiteMap
from site_rustdoc import build_rustdoc, read_workspace


def exit_on(problems: list[str]) -> None:
    """Print the problems and exit with 1, if there are any."""
    if problems:
        sys.exit("\n".join(f"FAILED: {problem}" for problem in problems))


def main() -> None:
    """Replace target/site."""
    target, crates = read_workspace()
    site_map = SiteMap(target / "site")
    exit_on(summary_problems(site_map))
    shutil.rmtree(site_map.site, ignore_errors=True)
    build_manual(site_map, crates)
    build_rustdoc(site_map, crates, target / "doc")
    count, problems = check_links(site_map.site)
    exit_on(problems)
    sys.stdout.write(f"checked {count} links; open {(site_map.site / 'index.html').as_uri()}\n")


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        exit_on([f"`{' '.join(error.cmd)}` exited with {error.returncode}"])
