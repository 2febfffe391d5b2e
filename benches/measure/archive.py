"""Check and measure archives: `quorate backup --follow`, `history` and `import --as-of`. Needs Linux.

soak: clients run while nodes and the follower are killed and a node joins. Fails if a restored second is wrong, or if
a second of the run cannot be restored. It runs with a directory, and with an encrypted archive in MinIO, behind a
proxy that stalls, throttles and drops responses. That needs minio, or micromamba to install it.
cost: the lag and the memory of the follower, and its effect on the nodes' CPU time and on purging.
restore: the time and the memory that it takes to restore many keys.
"""

from __future__ import annotations

import argparse
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import archive_cost
import archive_restore
import archive_soak
from measurement import IS_SMALL, default_binary, miss_limit, size

PARTS = {"soak": archive_soak.run, "cost": archive_cost.run, "restore": archive_restore.run}


def parse_options() -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; by default all")
    soak, cost, restore = map(parser.add_argument_group, PARTS)
    soak.add_argument("--seconds", type=int, default=size(600, 8), help="the duration of the load")
    soak.add_argument("--restores", type=int, default=size(50, 3), help="the number of seconds to restore")
    soak.add_argument("--stores", nargs="+", choices=archive_soak.STORES, default=archive_soak.STORES)
    soak.add_argument("--save", type=Path, metavar="DIR", help="copy the nodes, requests and a local archive here")
    cost.add_argument("--rate", type=int, default=size(5000, 500), help="writes per second")
    cost.add_argument("--turns", type=int, default=size(6, 1), help="with and without a follower")
    cost.add_argument("--turn-seconds", type=int, default=size(10, 1))
    restore.add_argument("--keys", nargs="+", type=int, default=[size(1_000_000, 1000)])
    imports = list(archive_restore.IMPORTS)
    restore.add_argument("--imports", nargs="+", choices=imports, default=imports)
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    if min(options.rate, options.turns, options.turn_seconds, *options.keys) <= 0:
        parser.error("numbers must be positive")
    if not 1 < options.restores <= options.seconds:
        parser.error("--restores must be between 2 and --seconds")
    if options.save and options.save.exists():
        parser.error(f"{options.save} exists")
    return options


def main() -> None:
    """Run the selected parts. Each prints its table, and returns its failures."""
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary = default_binary()
    with ThreadPoolExecutor(len(PARTS)) as threads:
        # A small run mostly waits for the followers, and its figures do not count, so its parts overlap.
        each = threads.map if IS_SMALL else map
        results = list(each(lambda part: PARTS[part](binary, options), options.parts or list(PARTS)))
    if failures := [failure for result in results for failure in result]:
        miss_limit("\n".join(failures))


if __name__ == "__main__":
    main()
