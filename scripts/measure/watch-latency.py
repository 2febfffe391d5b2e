"""Measure the time from the acknowledgement of a write to its event in a prefix watch.

Three nodes run on loopback. Thirty connections write distinct keys through all of them at a fixed rate, and one client
watches. The script prints the percentiles, and fails if an event is missing.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import time

from local_nodes import local_cluster
from measurement import default_binary, size

CONNECTIONS = 30
VALUE = "x" * 100
LAST_EVENT_WITHIN_SECONDS = 10


async def watch(stream: asyncio.StreamReader, keys: int, events: dict[str, float]) -> None:
    """Note the time of each key's first event, until all keys have one."""
    while len(events) < keys and (line := await stream.readline()):
        if line.startswith(b'data: {"'):
            events.setdefault(json.loads(line.removeprefix(b"data: "))["key"], time.monotonic())


async def write(port: int, due: dict[str, float], acks: dict[str, float]) -> None:
    """Write each key at its time, and note the time of its acknowledgement."""
    responses, requests = await asyncio.open_connection("127.0.0.1", port)
    for key, at in due.items():
        await asyncio.sleep(at - time.monotonic())
        head = f"PUT /kv/{key} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(VALUE)}\r\n\r\n"
        requests.write((head + VALUE).encode())
        response = await responses.readuntil(b"\r\n\r\n")
        if not response.startswith(b"HTTP/1.1 204"):
            sys.exit(f"the write of {key} failed: {response.splitlines()[0].decode()}")
        acks[key] = time.monotonic()
    requests.close()


async def measure(ports: list[int], rate: int, seconds: int) -> bool:
    """Run the clients and print the result. Return whether every write was reported."""
    # With HTTP/1.0 the response is not chunked.
    stream, request = await asyncio.open_connection("127.0.0.1", ports[0])
    request.write(b"GET /watch?prefix=k HTTP/1.0\r\n\r\n")
    await stream.readuntil(b"data: {}")
    keys, start = rate * seconds, time.monotonic()
    acks: dict[str, float] = {}
    events: dict[str, float] = {}
    watcher = asyncio.create_task(watch(stream, keys, events))
    shares = [{f"k{i}": start + i / rate for i in range(first, keys, CONNECTIONS)} for first in range(CONNECTIONS)]
    await asyncio.gather(*(write(ports[i % len(ports)], due, acks) for i, due in enumerate(shares)))
    took = time.monotonic() - start
    await asyncio.wait([watcher], timeout=LAST_EVENT_WITHIN_SECONDS)
    request.close()
    sys.stdout.write(f"{keys / took:.0f} writes/s, {keys - len(events)} events missing\n")
    if delays := sorted(1000 * (at - acks[key]) for key, at in events.items()):
        sys.stdout.write(f"p50 {delays[len(delays) // 2]:.1f} ms, p99 {delays[len(delays) * 99 // 100]:.1f} ms\n")
    return len(events) == keys


def main() -> None:
    """Start the cluster and measure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=1000, help="writes per second")
    parser.add_argument("--seconds", type=int, default=size(10, 1))
    arguments = parser.parse_args()
    with local_cluster(default_binary(), 3, {}) as cluster:
        cluster.start(*cluster.ids, options=["--new-cluster"])
        cluster.wait_until_ready(*cluster.ids)
        if not asyncio.run(measure(cluster.ports, arguments.rate, arguments.seconds)):
            sys.exit(1)


if __name__ == "__main__":
    main()
