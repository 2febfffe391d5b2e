"""Measure how soon a blocked Redis client gets an element, and what idle ones cost.

Three nodes run on loopback. The delay is from sending a push until a waiter on another node has the element.
The CPU time is that of all nodes, beyond what they use without clients.
Workers repeat their command after each timeout of 2 s.
"""

from __future__ import annotations

import asyncio
import os
import resource
import statistics
import time
from pathlib import Path

from local_nodes import LocalCluster, local_cluster
from measurement import default_binary, print_table, size
from resp import Connection, RequestError

WAITERS = size(1000, 20)
WORKERS = size(3000, 30)
QUEUES = size(100, 5)
PUSHES = size(300, 5)
IDLE_SECONDS = size(20, 1)


def connect(port: int) -> Connection:
    """Return a connection whose commands may block for the whole run."""
    return Connection("127.0.0.1", port, 3600)


async def delays_ms(ports: list[int], keys: list[str]) -> list[str]:
    """Return the median and the 99th percentile for a waiter on these keys."""
    producer, worker, delays = connect(ports[0]), connect(ports[1]), []
    for _ in range(PUSHES):
        popped = asyncio.create_task(worker.call("BRPOP", *keys, "0"))
        await asyncio.sleep(0.03)
        start = time.monotonic()
        pushed = asyncio.create_task(producer.call("LPUSH", keys[0], "x" * 100))
        await popped
        delays.append(1000 * (time.monotonic() - start))
        await pushed
    producer.close()
    worker.close()
    return [f"{statistics.median(delays):.1f}", f"{sorted(delays)[len(delays) * 99 // 100]:.1f}"]


def cpu_seconds(cluster: LocalCluster) -> float:
    """Return the CPU time of all nodes."""
    stats = [Path(f"/proc/{cluster.pid(node)}/stat").read_text().rpartition(")")[2].split() for node in cluster.ids]
    return sum(int(ticks) for stat in stats for ticks in stat[11:13]) / os.sysconf("SC_CLK_TCK")


async def idle_percent(cluster: LocalCluster, ports: list[int], keys: list[str]) -> float:
    """Return the share of a core that the nodes use with one waiter for each of `keys`."""
    workers = [connect(ports[index % len(ports)]) for index in range(len(keys))]
    waits = [asyncio.create_task(it.call("BRPOP", key, "0")) for it, key in zip(workers, keys, strict=True)]
    await asyncio.sleep(IDLE_SECONDS / 10)
    before = cpu_seconds(cluster)
    await asyncio.sleep(IDLE_SECONDS)
    used = cpu_seconds(cluster) - before
    producer = connect(ports[0])
    for key in keys:
        await producer.call("LPUSH", key, "end")
    await asyncio.gather(*waits)
    for connection in (producer, *workers):
        connection.close()
    return 100 * used / IDLE_SECONDS


async def idle_workers(cluster: LocalCluster, ports: list[int], keys: list[list[str]]) -> tuple[float, int, int]:
    """Return the share of a core with one worker for each list of keys, and the numbers of their calls and errors."""
    calls = errors = 0

    async def work(index: int) -> None:
        nonlocal calls, errors
        connection = connect(ports[index % len(ports)])
        await asyncio.sleep(2 * index / len(keys))
        while not stop.is_set():
            try:
                await connection.call("BRPOP", *keys[index], "2")
            except RequestError:
                errors += 1
                await asyncio.sleep(0.1)
            calls += 1
        connection.close()

    stop = asyncio.Event()
    workers = asyncio.gather(*map(work, range(len(keys))))
    await asyncio.sleep(size(5, 2))
    before = cpu_seconds(cluster)
    await asyncio.sleep(IDLE_SECONDS)
    used = cpu_seconds(cluster) - before
    stop.set()
    await workers
    return 100 * used / IDLE_SECONDS, calls, errors


async def burst(ports: list[int], keys: list[str]) -> list[str]:
    """Return the time in which one push serves all waiters of a node, and how many are served out of order."""
    producer, observer = connect(ports[0]), connect(ports[1])
    workers, waits = [connect(ports[1]) for _ in range(WAITERS)], []
    for count, worker in enumerate(workers, 1):
        waits.append(asyncio.create_task(worker.call("BLPOP", *keys, "0")))
        while f"blocked_clients:{count}\r" not in await observer.call("INFO", "clients"):
            pass
    start = time.monotonic()
    await producer.call("RPUSH", keys[-1], *map(str, range(WAITERS)))
    replies = await asyncio.gather(*waits)
    elapsed_ms = 1000 * (time.monotonic() - start)
    for connection in (producer, observer, *workers):
        connection.close()
    return [f"{elapsed_ms:.0f}", str(sum(reply[1] != str(index) for index, reply in enumerate(replies)))]


async def measure(cluster: LocalCluster, ports: list[int]) -> None:
    """Print the tables."""
    base = await idle_percent(cluster, ports, [])
    cases = {"One key": ["idle"] * WAITERS, "A key each": [f"idle{index}" for index in range(WAITERS)]}
    rows = [[name, f"{await idle_percent(cluster, ports, keys) - base:.1f}"] for name, keys in cases.items()]
    print_table([f"{WAITERS} idle waiters", "% of a core"], rows)
    queues = [f"queue{index}" for index in range(QUEUES)]
    rows = []
    for name, used_ports, worker_keys in (
        (f"{WORKERS} on one queue", ports, [queues[:1]] * WORKERS),
        (f"{WORKERS} on the same four queues", ports, [queues[:4]] * WORKERS),
        (f"{WORKERS} on one of {QUEUES} queues", ports, [[queues[index % QUEUES]] for index in range(WORKERS)]),
        (f"{WORKERS} on a queue each", ports, [[f"own{index}"] for index in range(WORKERS)]),
        (f"{WAITERS} of one node on all {QUEUES} queues", ports[:1], [queues] * WAITERS),
    ):
        percent, calls, errors = await idle_workers(cluster, used_ports, worker_keys)
        rows.append([name, f"{percent - base:.1f}", str(calls), str(errors)])
    print_table(["Idle workers", "% of a core", "Calls", "Errors"], rows)
    key_lists = (["a"], ["a", "b", "c", "d"])
    rows = [[str(len(keys)), *await delays_ms(ports, keys), *await burst(ports, keys)] for keys in key_lists]
    print_table(["Keys of the waiter", "p50, ms", "p99, ms", f"One push for {WAITERS}, ms", "Out of order"], rows)


def main() -> None:
    """Start the cluster and measure."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with local_cluster(default_binary(), 3, {}) as cluster:
        ports = [cluster.unused_port() for _ in cluster.ids]
        for node, port in zip(cluster.ids, ports, strict=True):
            cluster.start(node, options=["--redis-addr", f"127.0.0.1:{port}"])
        cluster.wait_until_ready(*cluster.ids)
        asyncio.run(measure(cluster, ports))


if __name__ == "__main__":
    main()
