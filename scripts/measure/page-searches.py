"""Measure what it costs to free the pages of expired collections, beside many other keys on three nodes.

Every ten minutes, each node searches all keys before it deletes such pages. The load is steady, so the CPU time above
that of the median second is spent on these searches and on the deletes. Needs Linux.
"""

from __future__ import annotations

import argparse
import statistics
import time

from measurement import miss_limit, print_table, size
from redis_nodes import RedisNodes, redis_nodes
from wrk import Cluster

BATCH = 3000
# A list of these elements is stored in pages.
ELEMENTS = " ".join(["x" * 1000] * 60)
TICKS_PER_SECOND = 100


def fill(nodes: RedisNodes, keys: int) -> None:
    """Write strings and small hashes, which a search must tell from large collections."""
    for first in range(0, keys, BATCH):
        numbers = range(first, min(first + BATCH, keys))
        nodes.run([f"HSET key:{it} field value" if it % 10 == 0 else f"SET key:{it} value" for it in numbers])


def expire_lists(nodes: RedisNodes, second: int, rate: int) -> int:
    """Create lists that expire after 5 s. Return the number of errors."""
    names = [f"list:{second}:{it}" for it in range(rate)]
    replies = nodes.run([f"RPUSH {name} {ELEMENTS}" for name in names])
    replies += nodes.run([f"EXPIRE {name} 5" for name in names])
    return sum(not isinstance(reply, int) for reply in replies)


def main() -> None:
    """Print one row."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=size(1_000_000, 3000), help="default: 1000000")
    parser.add_argument("--rate", type=int, default=3, help="lists per second; default: 3")
    parser.add_argument("--seconds", type=int, default=size(720, 20), help="default: 720")
    options = parser.parse_args()
    with redis_nodes(3, {}) as nodes:
        fill(nodes, options.keys)
        processes = Cluster([], [nodes.cluster.pid(node) for node in nodes.connections])
        began = time.monotonic()
        before = processes.cpu_ticks()
        ticks, latencies, live_bytes = [], [], []
        errors = 0
        for second in range(options.seconds):
            errors += expire_lists(nodes, second, options.rate)
            latencies.append(time.monotonic() - began - second)
            time.sleep(max(0, began + second + 1 - time.monotonic()))
            ticks.append(processes.cpu_ticks() - before)
            before += ticks[-1]
            live_bytes += nodes.highest("live_bytes")
        (searches,) = nodes.highest("collection_searches_total")
    usual = statistics.median(ticks)
    extra_seconds = sum(it - usual for it in ticks if it > 2 * usual + 5) / TICKS_PER_SECOND
    peak = max(range(len(live_bytes)), key=live_bytes.__getitem__)
    mebibytes = [f"{it / (1 << 20):.0f}" for it in (live_bytes[0], live_bytes[peak], min(live_bytes[peak:]))]
    columns = ["Keys", "Searches per node", "Extra CPU, s", "MiB: start, peak, then", "Slowest second, ms", "Errors"]
    cells = [f"{options.keys:,}", f"{searches:.0f}", f"{extra_seconds:.1f}", ", ".join(mebibytes)]
    print_table(columns, [[*cells, f"{max(latencies) * 1000:.0f}", str(errors)]])
    if errors or not searches:
        miss_limit("commands have failed, or no search has ended")


if __name__ == "__main__":
    main()
