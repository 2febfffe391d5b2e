"""Measure how the cost of commands depends on the size of their collection, and compare it with Redis.

Three nodes, and a Redis primary with two replicas and `appendfsync always`, get 16 clients from redis-benchmark.
All cases take turns, and figures are medians of the turns. CPU time is that of all three processes. Needs Linux.
"""

from __future__ import annotations

import argparse
import re
import signal
import subprocess
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import TYPE_CHECKING
from urllib.request import urlopen

from cpu_quota import cpu_seconds
from load_connections import RespConnection, encode
from measurement import default_binary, median_ratio, print_table, size, take_turns
from servers import quorate, redis

if TYPE_CHECKING:
    from wrk import Cluster

CLIENTS = 16
REQUESTS = size(20_000, 200)
LARGE = size(1_000_000, 3_000)
ELEMENTS_PER_COMMAND = 200
JOB, VALUE = "j" * 500, "v" * 100
# Flushes and the third replica work after the last reply.
TRAILING_WORK_SECONDS = 0.1
# The placeholder of redis-benchmark for a random number of 12 digits.
RANDOM = "__rand_int__"


@dataclass(frozen=True)
class Load:
    """Commands on a collection, each with the arguments after its key."""

    kind: str
    small: int
    commands: tuple[tuple[str, ...], ...]


LOADS = {
    "`RPUSH` and `LPOP`, 500 B": Load("list", 10, (("RPUSH", JOB), ("LPOP",))),
    "Random `HSET`, 100 B": Load("hash", size(10_000, 300), (("HSET", RANDOM, RANDOM + VALUE[12:]),)),
    "Random `HGET`": Load("hash", size(10_000, 300), (("HGET", RANDOM),)),
    "Random `ZADD`": Load("zset", size(10_000, 300), (("ZADD", RANDOM, RANDOM),)),
    "Random `ZRANK`": Load("zset", size(10_000, 300), (("ZRANK", RANDOM),)),
}


def fill(servers: Cluster, kind: str, length: int) -> None:
    """Create the collection of this kind and length."""
    with closing(RespConnection(servers.addresses[0])) as connection:
        for first in range(0, length, ELEMENTS_PER_COMMAND):
            names = [f"{number:012}" for number in range(first, min(first + ELEMENTS_PER_COMMAND, length))]
            command, elements = {
                "list": ("RPUSH", [JOB] * len(names)),
                "hash": ("HSET", [part for name in names for part in (name, VALUE)]),
                "zset": ("ZADD", [part for name in names for part in (name, name)]),
            }[kind]
            connection.send(encode(command, f"{kind}{length}", *elements), 1)
            connection.finish()
            if connection.rejected:
                raise SystemExit(f"{command} has failed at {first} elements, so the figures would be invalid")


def start_clients(servers: Cluster, load: Load, length: int) -> list[subprocess.Popen[bytes]]:
    """Start one redis-benchmark for each command. It fails after an error reply."""
    host, port = servers.addresses[0].split(":")
    clients, requests = (str(total // len(load.commands)) for total in (CLIENTS, REQUESTS))
    options = ["redis-benchmark", "-q", "-h", host, "-p", port, "-c", clients, "-n", requests, "-r", str(length)]
    commands = ([*options, name, f"{load.kind}{length}", *rest] for name, *rest in load.commands)
    return [subprocess.Popen(it, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for it in commands]


def finish(clients: list[subprocess.Popen[bytes]]) -> None:
    """Wait for the clients."""
    if [client for client in clients if client.wait()]:
        raise SystemExit("a request has failed, so the figures would be invalid")
    time.sleep(TRAILING_WORK_SECONDS)


def take_turn(servers: Cluster, load: Load, length: int) -> float:
    """Return the CPU microseconds per command."""
    before = sum(map(cpu_seconds, servers.pids))
    finish(start_clients(servers, load, length))
    return (sum(map(cpu_seconds, servers.pids)) - before) / REQUESTS * 1e6


def log_bytes(http: Cluster) -> int:
    """Return the size of the first node's log."""
    with urlopen(f"http://{http.addresses[0]}/metrics") as response:
        return int(re.findall(r"^quorate_log_bytes (\d+)", response.read().decode(), re.MULTILINE)[0])


def logged_per_push(http: Cluster, nodes: Cluster, length: int) -> float:
    """Return the KB that a node logs per push. Compaction shortens the log, so this adds up its growth."""
    last, total = log_bytes(http), 0
    clients = start_clients(nodes, Load("list", 0, (("RPUSH", JOB),)), length)
    while any(client.poll() is None for client in clients):
        time.sleep(0.02)
        earlier, last = last, log_bytes(http)
        total += max(last - earlier, 0)
    finish(clients)
    return total / REQUESTS / 1e3


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    turns = parser.parse_args().turns
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        http, nodes = stack.enter_context(quorate(default_binary()))
        stores = {"Quorate": nodes, "Redis": stack.enter_context(redis("redis-server"))}
        cases = {
            (name, store, length): partial(take_turn, stores[store], load, length)
            for name, load in LOADS.items()
            for store, length in (("Quorate", load.small), ("Quorate", LARGE), ("Redis", LARGE))
        }
        for store, kind, length in sorted({(store, LOADS[name].kind, length) for name, store, length in cases}):
            fill(stores[store], kind, length)
        results = take_turns(cases, turns)
        logged = [logged_per_push(http, nodes, length) for length in (0, LARGE)]

    def row(name: str) -> list[str]:
        small, large = (results[name, "Quorate", length] for length in (LOADS[name].small, LARGE))
        times = [f"{median(it):,.0f}" for it in (small, large, results[name, "Redis", LARGE])]
        return [name, f"{LOADS[name].small:,}", *times[:2], f"{median_ratio(large, small):.1f}", times[2]]

    columns = ["Commands", "Small size", "CPU µs", f"At {LARGE:,} elements, CPU µs", "Ratio", "Redis, CPU µs"]
    pushes = ["Log per push and node, KB", "0", *(f"{it:.1f}" for it in logged), "", ""]
    print_table(columns, [*map(row, LOADS), pushes])


if __name__ == "__main__":
    main()
