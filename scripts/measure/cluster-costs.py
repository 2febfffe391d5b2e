"""Measure the CPU time of an HTTP request on 3, 6 and 12 nodes, at any node and at an owner of its key.

All nodes share this machine, without CPU quotas, and have the same number of connections. The cases take turns of one
second, and figures are medians of the turns. Needs Linux.
"""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import TYPE_CHECKING

from cpu_quota import cpu_seconds
from measurement import IS_SMALL, default_binary, print_table, size, take_turns
from servers import quorate

if TYPE_CHECKING:
    from pathlib import Path

    from wrk import Cluster

SIZES = (3, 6) if IS_SMALL else (3, 6, 12)
KEYS = size(20_000, 1000)
CONNECTIONS_PER_NODE = 22
# Twelve nodes on a few cores are slow, but must not fail their requests.
TIMEOUT_MS = 5000
REQUESTS = {
    f"{mix.upper()} at {place}": ["--mix", mix, *options]
    for mix in ("get", "put")
    for place, options in (("any node", []), ("an owner", ["--route-to-owners"]))
}


def drive(binary: Path, nodes: Cluster, options: list[str]) -> tuple[float, int]:
    """Run `quorate bench`. Return the CPU microseconds of all nodes per request, and the number of failed requests."""
    command = [str(binary), "bench", "--nodes", ",".join(nodes.addresses), "--keys", str(KEYS), "--value-bytes", "100"]
    command += ["--connections", str(CONNECTIONS_PER_NODE * len(nodes.pids))]
    command += ["--distribution", "uniform", "--warm-up", "0s", "--secs", "1", "--json", *options]
    before = sum(map(cpu_seconds, nodes.pids))
    total = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["total"]
    return (sum(map(cpu_seconds, nodes.pids)) - before) / total["done"] * 1e6, total["failed"]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    options = parser.parse_args()
    if options.turns < 1:
        parser.error("--turns must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary, cases = default_binary(), {}
    with ExitStack() as stack:
        for count in SIZES:
            nodes, _ = stack.enter_context(quorate(binary, count, TIMEOUT_MS))
            drive(binary, nodes, ["--mix", "get", "--load"])
            for name, arguments in REQUESTS.items():
                cases[name, count] = partial(drive, binary, nodes, arguments)
        results = take_turns(cases, options.turns)
    print_table(
        ["Request", *(f"{count} nodes" for count in SIZES)],
        ([name, *(f"{median(cpu for cpu, _ in results[name, count]):.1f}" for count in SIZES)] for name in REQUESTS),
    )
    if failed := [case for case, turns in results.items() if any(errors for _, errors in turns)]:
        sys.exit(f"requests have failed, so these figures are invalid: {failed}")


if __name__ == "__main__":
    main()
