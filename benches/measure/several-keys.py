"""Measure the CPU time of Redis requests on several keys.

The requests take turns on a cluster of three nodes. A turn is a fixed number of requests, all on keys that exist, and
no two writes share a key. Figures are medians of the turns. Needs Linux.
"""

from __future__ import annotations

import argparse
import random
import select
import signal
import sys
import time
from contextlib import ExitStack, closing
from functools import partial
from statistics import median
from typing import TYPE_CHECKING

from cpu_quota import cpu_seconds
from load_connections import RespConnection, encode
from measurement import default_binary, print_table, size, take_turns
from servers import quorate

if TYPE_CHECKING:
    from wrk import Cluster

    # The encoded commands, and the number of replies, in which an array and each of its elements count as one.
    Request = tuple[bytes, int]

CONNECTIONS = 66
KEYS = [f"k{number:07}" for number in range(size(9000, 900))]
REPLY_WITHIN_SECONDS = 20
# Nodes release locks and update the third replica after the reply.
TRAILING_WORK_SECONDS = 0.1
DELETE = "`DEL` of 3 keys"


def workloads() -> dict[str, list[Request]]:
    """Return the requests of a turn, by the name of the row."""
    shuffled = random.sample(KEYS, len(KEYS))
    triples = [shuffled[first : first + 3] for first in range(0, len(KEYS), 3)]
    sets = [RespConnection.pipeline("SET", keys)[0] for keys in triples]
    return {
        "`MGET` of 3 keys": [(encode("MGET", *keys), 4) for keys in triples],
        "`MGET` of 100 keys": [(encode("MGET", *random.sample(KEYS, 100)), 101) for _ in triples[::5]],
        "`EXISTS` of 3 keys": [(encode("EXISTS", *keys), 1) for keys in triples],
        "`MSET` of 3 keys": [RespConnection.pipeline("MSET", keys) for keys in triples],
        DELETE: [(encode("DEL", *keys), 1) for keys in triples],
        "`MULTI` of 3 `SET`s": [(encode("MULTI") + commands + encode("EXEC"), 8) for commands in sets],
    }


def send_all(nodes: Cluster, requests: list[Request], connections: int = CONNECTIONS) -> None:
    """Send each request once, with one in progress per connection. Fails after an error reply."""
    upcoming, busy = list(requests), {}
    with ExitStack() as stack:
        poll = stack.enter_context(select.epoll())
        for number in range(min(connections, len(upcoming))):
            connection = stack.enter_context(closing(RespConnection(nodes.addresses[number % len(nodes.addresses)])))
            busy[connection.fileno()] = connection
            poll.register(connection, select.EPOLLIN)
            connection.send(*upcoming.pop())
        while busy:
            for descriptor, _ in poll.poll(REPLY_WITHIN_SECONDS) or sys.exit(f"no reply for {REPLY_WITHIN_SECONDS} s"):
                connection = busy[descriptor]
                is_complete = connection.receive()
                if connection.rejected:
                    sys.exit(f"a request like {requests[0][0][:40]!r} has failed, so the figures would be invalid")
                if is_complete and upcoming:
                    connection.send(*upcoming.pop())
                elif is_complete:
                    del busy[descriptor]
    time.sleep(TRAILING_WORK_SECONDS)


def fill(nodes: Cluster) -> None:
    """Write all keys."""
    send_all(nodes, [RespConnection.pipeline("SET", KEYS[it : it + 50]) for it in range(0, len(KEYS), 50)], 3)


def take_turn(nodes: Cluster, requests: list[Request], *, deletes: bool) -> float:
    """Return the CPU microseconds of all nodes per request."""
    before = sum(map(cpu_seconds, nodes.pids))
    send_all(nodes, requests)
    used = sum(map(cpu_seconds, nodes.pids)) - before
    if deletes:
        fill(nodes)
    return used / len(requests) * 1e6


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    rows = workloads()
    commands = {name: name.split("`")[1].lower() for name in rows}
    choices = sorted(set(commands.values()))
    parser.add_argument("--requests", nargs="+", choices=choices, default=choices, help="default: all")
    options = parser.parse_args()
    if options.turns < 1:
        parser.error("--turns must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary, rows = default_binary(), {name: rows[name] for name in rows if commands[name] in options.requests}
    with quorate(binary) as (_, nodes):
        fill(nodes)
        cases = {name: partial(take_turn, nodes, requests, deletes=name == DELETE) for name, requests in rows.items()}
        results = take_turns(cases, options.turns)
    print_table(["Request", "CPU µs"], ([name, f"{median(results[name]):,.0f}"] for name in rows))


if __name__ == "__main__":
    main()
