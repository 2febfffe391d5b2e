"""Measure the CPU time and the throughput of each kind of request, beside those of Redis and Valkey.

Each store runs as three processes on loopback, and syncs every write.

The cases take turns of one second. The output is a table of docs/performance.md: medians of the turns, and the
median ratio to a base case in the same round. Needs Linux, wrk, and the servers that are named.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from measurement import IS_SMALL, default_binary, median_ratio, print_table, size, take_turns
from servers import quorate, redis
from wrk import Case, Cluster, Turn, drive, fill

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = Path(__file__).resolve().parents[2]
DEFAULT = Case()
TTL = Case(query="?ttl_ms=3600000")
ATOMIC = Case(query="?consistency=atomic", get_query="?consistency=atomic")
PLAIN = Case(query="?consistency=plain", get_query="?consistency=plain")
CREATE = Case(put_fields=("If-None-Match: *",))
CLOCK_TICKS = 100
HTTP, RESP = "Quorate, HTTP", "Quorate, Redis protocol"


@dataclass(frozen=True)
class Row:
    """A case of the table, and the store and the request that it is compared with."""

    store: str
    request: str
    run: Callable[[], Turn]
    base: tuple[str, str] | None = None


def build_load_generator() -> str:
    """Return REDIS_LOAD_BIN if it is set, and otherwise build redis-load."""
    if given := os.environ.get("REDIS_LOAD_BIN"):
        return given
    command = ["cargo", "build", "--release", "--message-format=json", "--package", "quorate-benches", "--bins"]
    lines = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    return str(next(path for line in lines if (path := json.loads(line).get("executable"))))


def drive_redis(generator: str, nodes: Cluster, mix: str, pipeline: int = 1) -> Turn:
    """Put servers under load through the Redis protocol."""
    command = [generator, ",".join(nodes.addresses), mix, *map(str, (DEFAULT.connections, pipeline, DEFAULT.keys, 1))]
    before = nodes.cpu_ticks()
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    requests, microseconds, failed = map(int, output.split()[1:])
    return Turn(requests, failed, requests / microseconds, (nodes.cpu_ticks() - before) / requests)


def fill_redis(load: Callable[..., Turn], nodes: Cluster) -> None:
    """Write all keys, with shorter pipelines if the nodes reject some as overload."""
    if all(load(nodes, "load", pipeline).failed for pipeline in (4, 2, 1)):
        sys.exit("cannot write all keys")


def start_stores(stack: ExitStack, binary: Path, load: Callable[..., Turn], others: list[str]) -> list[Row]:
    """Start and fill the stores, and return their cases."""
    # Values with a TTL and new keys get clusters of their own, so that they do not change what the other cases read.
    (http, resp), (expiring, _), (growing, _) = (stack.enter_context(quorate(binary)) for _ in range(3))
    fill(http, DEFAULT)
    fill(expiring, TTL)
    rows = [
        Row(HTTP, "GET", partial(drive, http, DEFAULT, "get")),
        Row(HTTP, "GET of a value with a TTL", partial(drive, expiring, TTL, "get"), (HTTP, "GET")),
        Row(HTTP, "Atomic GET", partial(drive, http, ATOMIC, "get"), (HTTP, "GET")),
        Row(HTTP, "Plain GET", partial(drive, http, PLAIN, "get"), (HTTP, "GET")),
        Row(HTTP, "PUT", partial(drive, http, DEFAULT, "put")),
        Row(HTTP, "PUT with a TTL", partial(drive, expiring, TTL, "put"), (HTTP, "PUT")),
        Row(HTTP, "Atomic PUT", partial(drive, http, ATOMIC, "put"), (HTTP, "PUT")),
        Row(HTTP, "Plain PUT", partial(drive, http, PLAIN, "put"), (HTTP, "PUT")),
        Row(HTTP, "PUT of a new key", partial(drive, growing, DEFAULT, "create"), (HTTP, "PUT")),
        Row(HTTP, "Conditional create", partial(drive, growing, CREATE, "create"), (HTTP, "PUT")),
        Row(HTTP, "Add to one counter", partial(drive, growing, DEFAULT, "add"), (HTTP, "PUT")),
    ]
    names = [Path(other).name.removesuffix("-server").capitalize() for other in others]
    stores = [(name, stack.enter_context(redis(other)), "set-wait") for name, other in zip(names, others, strict=True)]
    for name, nodes, write in [(RESP, resp, "set"), *stores]:
        fill_redis(load, nodes)
        for request, mix, pipeline in [("`GET`", "get", 1), ("`GET`, pipelines of 16", "get", 16), ("`SET`", write, 1)]:
            base = (names[0], request) if names and name != names[0] else None
            rows.append(Row(name, request, partial(load, nodes, mix, pipeline), base))
    return rows


def cpu_cell(turns: list[Turn]) -> str:
    """Format the CPU time of a request, in microseconds."""
    return f"{median(turn.ticks_each for turn in turns) / CLOCK_TICKS * 1e6:.1f}"


def print_stores(rows: list[Row], results: dict[tuple[str, str], list[Turn]]) -> None:
    """Print the table."""

    def cells(row: Row) -> list[str]:
        turns, ratio = results[row.store, row.request], ""
        if row.base:
            times = median_ratio((it.ticks_each for it in turns), (it.ticks_each for it in results[row.base]))
            ratio = f"{times:.2f} of {row.base[1] if row.store == HTTP else row.base[0]}"
        rate = round(median(turn.rate for turn in turns) * 1e6, -2)
        return [row.store, row.request, f"{rate:,.0f}", cpu_cell(turns), ratio]

    print_table(["Store", "Request", "Per second", "CPU µs per request", "CPU ratio"], map(cells, rows))


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    others = ["redis-server"] if IS_SMALL else []
    parser.add_argument(
        "others", nargs="*", default=others, metavar="SERVER", help="for example redis-server and valkey-server"
    )
    parser.add_argument("--turns", type=int, default=size(7, 1), help="of each case; default: 7")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary, load = default_binary(), partial(drive_redis, build_load_generator())
    with ExitStack() as stack:
        rows = start_stores(stack, binary, load, options.others)
        by_store = take_turns({(row.store, row.request): row.run for row in rows}, options.turns)
    print_stores(rows, by_store)
    if failed := [case for case, turns in by_store.items() if any(turn.failed for turn in turns)]:
        sys.exit(f"requests have failed, so these figures are invalid: {failed}")


if __name__ == "__main__":
    main()
