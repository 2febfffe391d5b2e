"""Measure the latency of reads and writes at a fixed request rate, beside Redis and etcd.

Each store runs as three processes on loopback, and acknowledges a write when two have it. Requests are due at equal
intervals, and their latency counts from then, so a stall also counts for the requests that it holds up. The stores take
turns of one second, and the percentiles are those of all turns together. Needs Linux, redis-server and etcd.
"""

from __future__ import annotations

import argparse
import gc
import select
import signal
import time
from collections import deque
from contextlib import ExitStack, closing
from functools import partial

from load_connections import EtcdConnection, LoadConnection, ReplicatedRedisConnection, RespConnection
from measurement import default_binary, print_table, size, take_turns
from servers import etcd, quorate, redis

CONNECTIONS = 66
KEYS = [f"k{number:07}" for number in range(size(1000, 100))]
TURN_SECONDS = size(1000, 200) / 1000
REPLY_WITHIN_SECONDS = 20
PERCENTILES = (50, 90, 99)


def drive(connections: list[LoadConnection], rate: int, count: int, *, is_write: bool) -> list[float]:
    """Send `count` requests on schedule, for the keys in order. Return their latencies in seconds."""
    idle, latencies, sent, start = deque(connections), list[float](), 0, time.monotonic()
    due_at: dict[LoadConnection, float] = {}
    while len(latencies) < count:
        next_due = start + sent / rate if idle and sent < count else None
        if next_due is not None and next_due <= time.monotonic():
            connection, key = idle.popleft(), KEYS[sent % len(KEYS)]
            due_at[connection], sent = next_due, sent + 1
            (connection.set if is_write else connection.get)(key)
            continue
        # Unlike epoll, select has a timeout in microseconds.
        timeout = REPLY_WITHIN_SECONDS if next_due is None else max(next_due - time.monotonic(), 0)
        readable = select.select(list(due_at), [], [], timeout)[0]
        if next_due is None and not readable:
            raise TimeoutError(f"no reply for {REPLY_WITHIN_SECONDS} s")
        for connection in readable:
            if connection.receive():
                latencies.append(time.monotonic() - due_at.pop(connection))
                idle.append(connection)
    if rejected := sum(connection.rejected for connection in connections):
        raise RuntimeError(f"{rejected} requests were rejected, so the figures would be invalid")
    return latencies


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=1000, help="requests per second; default: 1000")
    parser.add_argument("--turns", type=int, default=size(10, 1), help="of each case; default: 10")
    options = parser.parse_args()
    if min(options.rate, options.turns) < 1:
        parser.error("numbers must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    gc.disable()  # its pauses would count as latency
    with ExitStack() as stack:
        stores = {
            "Quorate": (RespConnection, stack.enter_context(quorate(default_binary()))[1].addresses),
            "Redis": (ReplicatedRedisConnection, stack.enter_context(redis("redis-server")).addresses),
            "etcd": (EtcdConnection, stack.enter_context(etcd("etcd")).addresses),
        }
        loads = {}
        for store, (client, addresses) in stores.items():
            opened = (client(addresses[number % len(addresses)]) for number in range(CONNECTIONS))
            loads[store] = partial(drive, [stack.enter_context(closing(it)) for it in opened], options.rate)
            loads[store](len(KEYS), is_write=True)
        count = max(round(options.rate * TURN_SECONDS), 1)
        cases = {
            (request, store): partial(load, count, is_write=request == "Write")
            for request in ("Read", "Write")
            for store, load in loads.items()
        }
        results = take_turns(cases, options.turns)

    def row(request: str, store: str) -> list[str]:
        latencies = sorted(latency for turn in results[request, store] for latency in turn)
        return [store, request, *(f"{latencies[len(latencies) * it // 100] * 1000:.2f}" for it in PERCENTILES)]

    print_table(["Store", "Request", *(f"p{it}, ms" for it in PERCENTILES)], (row(*case) for case in cases))


if __name__ == "__main__":
    main()
