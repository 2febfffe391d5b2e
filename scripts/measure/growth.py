"""Measure how throughput grows from 3 to 12 nodes, beside Redis Cluster, on one machine.

A CPU quota turns each node into a slow machine of its own. Every node has the same number of keys and connections, and
twelve nodes are busy in every turn: four clusters of 3, two of 6, or one of 12. So only the size of the cluster varies.
Quorate's clients send any key to any node, and Redis's send it to its primary. Needs Linux, two cores and root.
"""

from __future__ import annotations

import argparse
import random
import select
import signal
import sys
import time
from binascii import crc_hqx
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import cache, partial
from itertools import cycle
from statistics import mean, median
from typing import TYPE_CHECKING

from cpu_quota import cpu_quotas, cpu_seconds
from load_connections import ReplicatedRedisConnection, RespConnection
from measurement import IS_SMALL, default_binary, median_ratio, print_table, size, take_turns
from servers import COPIES, REDIS_SLOTS, quorate, redis_cluster

if TYPE_CHECKING:
    from pathlib import Path

SIZES = (3, 6) if IS_SMALL else (3, 6, 12)
CONNECTIONS_PER_NODE = 22
KEYS_PER_NODE = size(1000, 100)
WARM_UP_SECONDS, TURN_SECONDS = 0.25, size(1000, 200) / 1000
# A throttled node is slow, but must not fail its requests.
TIMEOUT_MS = 5000
REQUESTS = {"`GET`": ("GET", 1), "`GET`, pipelines of 16": ("GET", 16), "`SET`": ("SET", 1)}


@dataclass(frozen=True)
class Target:
    """A node that clients use, and the keys that they send to it."""

    address: str
    keys: tuple[str, ...]


@dataclass(frozen=True)
class Group:
    """The clusters of one store and size, which are busy together."""

    client: type[RespConnection]
    clusters: int
    targets: list[Target]
    pids: list[int]


@dataclass(frozen=True)
class Turn:
    """The commands per second of one cluster, the CPU time of a command, and the load of the busiest nodes."""

    rate: float
    cpu_seconds: float
    busiest_cores: float
    rejected: int


def keys_of(nodes: int) -> tuple[str, ...]:
    """Return the keys of a cluster."""
    return tuple(f"k{number:07}" for number in range(nodes * KEYS_PER_NODE))


def fill(client: type[RespConnection], target: Target, keys: int) -> None:
    """Write the first keys of a target."""
    with closing(client(target.address)) as connection:
        for first in range(0, keys, 100):
            connection.send(*client.pipeline("SET", list(target.keys[first : min(first + 100, keys)])))
            connection.finish()


def start_quorate(binary: Path, stack: ExitStack, nodes: int) -> Group:
    """Start and fill the Quorate clusters of one size."""
    group = Group(RespConnection, max(SIZES) // nodes, [], [])
    for _ in range(group.clusters):
        _, cluster = stack.enter_context(quorate(binary, nodes, TIMEOUT_MS))
        group.targets.extend(Target(address, keys_of(nodes)) for address in cluster.addresses)
        group.pids.extend(cluster.pids)
        for keys in (1, nodes * KEYS_PER_NODE):
            fill(group.client, group.targets[-1], keys)
    return group


def start_redis(binary: str, stack: ExitStack, nodes: int) -> Group:
    """Start and fill the Redis Clusters of one size."""
    group = Group(ReplicatedRedisConnection, max(SIZES) // nodes, [], [])
    for _ in range(group.clusters):
        cluster = stack.enter_context(redis_cluster(binary, nodes))
        slots = REDIS_SLOTS // len(cluster.addresses)
        for shard, address in enumerate(cluster.addresses):
            keys = tuple(key for key in keys_of(nodes) if crc_hqx(key.encode(), 0) % REDIS_SLOTS // slots == shard)
            group.targets.append(Target(address, keys))
            fill(group.client, group.targets[-1], len(keys))
        group.pids.extend(cluster.pids)
    return group


@cache
def pipelines(client: type[RespConnection], keys: tuple[str, ...], command: str, depth: int) -> list[tuple[bytes, int]]:
    """Encode requests in advance, so that the load generator is not the limit."""
    return [client.pipeline(command, random.sample(keys, depth)) for _ in range(len(keys))]


def drive(group: Group, command: str, depth: int) -> Turn:
    """Keep a request in progress on every connection for one turn."""
    with ExitStack() as stack:
        poll, clients = stack.enter_context(select.epoll()), {}
        for target in group.targets:
            # A node's first write after a pause has to wait for its clock.
            fill(group.client, target, keys=int(command == "SET"))
            requests = pipelines(group.client, target.keys, command, depth)
            for _ in range(CONNECTIONS_PER_NODE * len(group.pids) // len(group.targets)):
                connection = stack.enter_context(closing(group.client(target.address)))
                clients[connection.fileno()] = connection, cycle(random.sample(requests, min(len(requests), 1000)))
                poll.register(connection, select.EPOLLIN)

        def rejected() -> int:
            return sum(connection.rejected for connection, _ in clients.values())

        def run_for(seconds: float) -> int:
            """Return the number of successful commands."""
            commands, end = rejected(), time.monotonic() + seconds
            while time.monotonic() < end:
                for descriptor, _ in poll.poll(0.01):
                    connection, upcoming = clients[descriptor]
                    if connection.receive():
                        commands += depth
                        connection.send(*next(upcoming))
            return commands - rejected()

        for connection, upcoming in clients.values():
            connection.send(*next(upcoming))
        run_for(WARM_UP_SECONDS)
        before, start = [cpu_seconds(pid) for pid in group.pids], time.monotonic()
        commands = max(run_for(TURN_SECONDS), 1)
        seconds = time.monotonic() - start
        used = sorted(cpu_seconds(pid) - earlier for pid, earlier in zip(group.pids, before, strict=True))
        for connection, _ in clients.values():
            connection.finish()
    # In Redis Cluster, only the primaries are busy with reads.
    busiest = mean(used[-len(used) // COPIES :])
    return Turn(commands / seconds / group.clusters, sum(used) / commands, busiest / seconds, rejected())


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--redis", default="redis-server", metavar="SERVER", help="default: redis-server")
    parser.add_argument("--turns", type=int, default=size(5, 1), help="of each case; default: 5")
    parser.add_argument("--cores", type=float, default=0.1, help="the quota of each node; default: 0.1")
    options = parser.parse_args()
    if options.turns < 1 or not 0.001 <= options.cores <= 1:  # noqa: PLR2004 - Linux allows periods of up to a second
        parser.error("--turns must be positive, and --cores from 0.001 to 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    stores = {"Quorate": partial(start_quorate, default_binary()), "Redis Cluster": partial(start_redis, options.redis)}
    with ExitStack() as stack:
        try:
            limit = stack.enter_context(cpu_quotas(options.cores, max(SIZES)))
        except OSError as error:
            sys.exit(f"cannot create a cgroup with a CPU quota: {error}")
        groups = {(store, nodes): start(stack, nodes) for store, start in stores.items() for nodes in SIZES}
        for group in groups.values():
            for pid in group.pids:
                limit(pid)
        cases = {
            (store, name, nodes): partial(drive, groups[store, nodes], *request)
            for store in stores
            for name, request in REQUESTS.items()
            for nodes in SIZES
        }
        results = take_turns(cases, options.turns)

    def row(store: str, name: str) -> list[str]:
        turns = [results[store, name, nodes] for nodes in SIZES]
        rates = [[turn.rate for turn in it] for it in turns]
        cpu = [f"{median(turn.cpu_seconds for turn in it) * 1e6:.1f}" for it in (turns[0], turns[-1])]
        quota_used = min(median(turn.busiest_cores for turn in it) for it in turns) / options.cores
        growth = [f"{median_ratio(it, rates[0]):.1f}" for it in rates[1:]]
        rate, errors = round(median(rates[0]), -1), sum(turn.rejected for it in turns for turn in it)
        return [store, name, f"{rate:,.0f}", *growth, " to ".join(cpu), f"{quota_used:.0%}", f"{errors:,}"]

    columns = ["Store", "Request", f"{SIZES[0]} nodes: per second", *(f"{nodes} nodes: growth" for nodes in SIZES[1:])]
    columns += [f"CPU µs per command, {SIZES[0]} to {SIZES[-1]} nodes", "Quota used", "Errors"]
    print_table(columns, [row(store, name) for store in stores for name in REQUESTS])


if __name__ == "__main__":
    main()
