"""Measure the CPU time of reads on three nodes, as a ratio to that of a Redis primary under the same clients.

The stores take turns of a fixed number of commands, and figures are medians of the turns. Needs Linux and
redis-benchmark.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median

from cpu_quota import cpu_seconds
from load_connections import RespConnection
from measurement import default_binary, median_ratio, print_table, size, take_turns
from servers import COPIES, quorate, redis
from wrk import Cluster

KEYS = size(20_000, 1000)
# redis-benchmark replaces the suffix with twelve digits.
KEY = "k__rand_int__"
CONNECTIONS_PER_ADDRESS = 22
TIMEOUT_MS = 5000


@dataclass(frozen=True)
class Read:
    """A command, and the number of pipelines of it that an address gets in a turn."""

    title: str
    command: list[str]
    pipelines: int
    depth: int = 1


READS = {
    "get": Read("`GET`", ["GET", KEY], 20_000),
    "pipeline": Read("`GET`, pipelines of 16", ["GET", KEY], 5000, depth=16),
    "mget": Read("`MGET` of 100 keys", ["MGET", *[KEY] * 100], 1000),
}


def drive(nodes: Cluster, read: Read, scale: float) -> float:
    """Return the CPU microseconds of the servers per command."""
    commands = max(round(read.pipelines * scale), CONNECTIONS_PER_ADDRESS) * read.depth
    options = ["-q", "-n", str(commands), "-c", str(CONNECTIONS_PER_ADDRESS), "-r", str(KEYS), "-P", str(read.depth)]
    before = sum(map(cpu_seconds, nodes.pids))
    with ExitStack() as stack:
        clients = []
        for address in nodes.addresses:
            host, _, port = address.rpartition(":")
            command = ["redis-benchmark", "-h", host, "-p", port, *options, *read.command]
            clients.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
            stack.callback(clients[-1].kill)
        if any(client.wait() for client in clients):
            sys.exit(f"{read.title} has failed, so the figures would be invalid")
    return (sum(map(cpu_seconds, nodes.pids)) - before) / commands / len(nodes.addresses) * 1e6


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--redis", default="redis-server", metavar="SERVER", help="default: redis-server")
    parser.add_argument("--requests", nargs="+", choices=READS, default=list(READS), help="default: all")
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    parser.add_argument("--scale", type=float, default=size(100, 2) / 100, help="of a turn's length; default: 1")
    options = parser.parse_args()
    if not (options.turns > 0 and options.scale > 0):
        parser.error("--turns and --scale must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with quorate(default_binary(), COPIES, TIMEOUT_MS) as (_, ours), redis(options.redis) as theirs:
        stores = {"Quorate": ours, "Redis": Cluster(theirs.addresses * COPIES, theirs.pids[:1])}
        for nodes in stores.values():
            RespConnection.fill(nodes.addresses[0], [f"k{number:012}" for number in range(KEYS)])
        cases = {
            (name, store): partial(drive, nodes, READS[name], options.scale)
            for name in options.requests
            for store, nodes in stores.items()
        }
        results = take_turns(cases, options.turns)

    def row(name: str) -> list[str]:
        costs = [results[name, store] for store in stores]
        return [READS[name].title, *(f"{median(it):,.1f}" for it in costs), f"{median_ratio(*costs):.1f}"]

    print_table(["Request", *(f"{store}, CPU µs" for store in stores), "Ratio"], map(row, options.requests))


if __name__ == "__main__":
    main()
