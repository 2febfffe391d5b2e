"""`measure archive restore`: the time and the memory of `import --as-of` into one empty node."""

from __future__ import annotations

import math
import os
import time
from typing import TYPE_CHECKING

from archived_nodes import ArchivedCluster, CommandError, archived_cluster, peak_mib
from cpu_quota import cpu_seconds
from measurement import print_table

if TYPE_CHECKING:
    import argparse
    from pathlib import Path

POLL_SECONDS = 0.02
MAX_EXPORT_SECONDS = 3600
COLUMNS = ["Keys", "Archive, MB", "Option", "Time, s", "CPU, s", "CPU of the node, s", "Peak memory, MiB"]
IMPORTS = {"dry-run": ["--dry-run"], "overwrite": ["--overwrite"], "plain": []}


def write_archive(source: ArchivedCluster, keys: int) -> None:
    """Archive a base with this many keys, and then stop the cluster."""
    source.load(keys, "--connections", "256")
    source.start_follower()
    source.wait_until_archived(math.ceil(time.time()), MAX_EXPORT_SECONDS)
    source.kill_follower()
    source.kill("n1")


def timed_import(target: ArchivedCluster, archive: Path | str, keys: int, *options: str) -> list[str]:
    """Import the last second, check the number of keys, and return the figures."""
    node = target.pid("n1")
    start, node_before, memory_mib = time.monotonic(), cpu_seconds(node), 0.0
    with target.spawn("import", "--as-of", "latest", *options, str(archive)) as process:
        try:
            # The peak memory that wait4 reports is at least that of this script, from which the process was forked.
            while not os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                memory_mib = max(memory_mib, peak_mib(process.pid))
                time.sleep(POLL_SECONDS)
            seconds = time.monotonic() - start, cpu_seconds(process.pid), cpu_seconds(node) - node_before
            summary = process.communicate()[0]
        finally:
            process.kill()
    if process.returncode or f"\n{keys} created, " not in summary:
        raise CommandError(f"the import of {keys} keys exited with {process.returncode}: {summary}")
    return [*(f"{it:,.1f}" for it in seconds), f"{memory_mib:.0f}"]


def run(binary: Path, options: argparse.Namespace) -> list[str]:
    """Restore each number of keys, print the table, and return the failures."""
    rows, failures = [], []
    for keys in options.keys:
        with archived_cluster(binary, 1) as source:
            write_archive(source, keys)
            sizes = [f"{keys:,}", f"{sum(file.stat().st_size for file in source.archive_files()) / 1e6:,.0f}"]
            for name in options.imports:
                flags = IMPORTS[name]
                with archived_cluster(binary, 1) as target:
                    figures = timed_import(target, source.archive, keys, *flags)
                    stored = target.json("n1", "/debug/persist")["keys"]
                rows.append([*sizes, f"`{flags[0]}`" if flags else "None", *figures])
                if name != "dry-run" and stored < keys:
                    failures.append(f"the node has only {stored} of {keys} keys")
    print_table(COLUMNS, rows)
    return failures
