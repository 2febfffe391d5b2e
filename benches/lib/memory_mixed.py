"""The mixed load of the memory measurement: a nearly full index, and all kinds of large requests at once."""

from __future__ import annotations

import itertools
import re
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from bulk_client import BulkClient, Outcomes, Ports, Stream, command
from memory_loads import LOADS, MIB, PATIENCE_SECONDS, SETS, VALUE_BYTES, Request, value

if TYPE_CHECKING:
    from collections.abc import Iterator

    from local_nodes import LocalCluster

# Each node gets a client for each of these loads.
WORK = ("http-transaction-put", "mset", "mset-many", "script-build", "script-heap", "set-union")
# A small node rejects the largest writes, so these clients find the size that it accepts. Each has this many keys.
FITTING = {"set-fitting": 1, "mset-fitting": 2}
FILL_BATCH = 2000
MAX_FAILED_BATCHES = 100
PAUSE_SECONDS = 0.1
# Per node. The oldest one is replaced again and again, because the node may have closed it.
STUCK_CONNECTIONS = 120
CHANNELS = 8


def index_percent(cluster: LocalCluster) -> float:
    """Return how full the memory for keys is on the first node."""
    page = cluster.request(cluster.ids[0], "GET", "/metrics")[2].decode()
    sizes = dict(re.findall(r"^quorate_key_memory_(\w+) (\S+)", page, re.MULTILINE))
    return 100 * float(sizes["bytes"]) / float(sizes["max_bytes"])


def store_data(cluster: LocalCluster, ports: Ports, percent: int) -> None:
    """Store the values that the load reads, and fill the index. Raises OSError if the nodes do not accept that."""
    with closing(BulkClient(ports, 2 * PATIENCE_SECONDS)) as client:
        SETS.store(client)
        for key, size in (("large", VALUE_BYTES), ("short", 4000)):
            client.http(f"PUT /kv/{key}?timeout_ms=60000", [value(size)])
        if errors := client.outcomes.errors():
            raise OSError(dict(errors))
    with closing(Stream(ports.redis, PATIENCE_SECONDS)) as stream:
        numbers, failed_batches = itertools.count(), 0
        while index_percent(cluster) < percent:
            batch = itertools.islice(numbers, FILL_BATCH)
            stream.send(b"*3\r\n$3\r\nSET\r\n$9\r\n%09d\r\n$1\r\nv\r\n" % number for number in batch)
            error = stream.skip_replies(FILL_BATCH)
            failed_batches = failed_batches + 1 if error else 0
            if failed_batches > MAX_FAILED_BATCHES:
                raise OSError(error)


def _write_fitting(client: BulkClient, number: int, keys: int) -> None:
    """Write these keys, with a tenth less data for each time that the request could not fit."""
    attempts = sum(count for error, count in client.outcomes.rejections.items() if error.startswith("OOM"))
    content = value(int(VALUE_BYTES * 0.9 ** (1 + attempts)) // keys)
    pairs = [part for key in range(keys) for part in (b"fitting:%d:%d" % (number, key), content)]
    client.redis(command("MSET" if keys > 1 else "SET", *pairs))


def _send(name: str, number: int, ports: Ports, stopped: threading.Event) -> Outcomes:
    """Repeat one request. It always writes the same keys, so that the index keeps its size."""
    with closing(BulkClient(ports, PATIENCE_SECONDS)) as client:
        for channel in itertools.cycle(range(CHANNELS)):
            try:
                if name == "publish":
                    client.redis(command(f"PUBLISH {channel}", value(MIB)))
                elif name in FITTING:
                    _write_fitting(client, number, FITTING[name])
                else:
                    LOADS[name].send(client, Request(number, LOADS[name], ports))
            except OSError as error:
                client.outcomes.record(f"client: {error!r}")
            if stopped.wait(PAUSE_SECONDS):
                break
    return client.outcomes


def _get_stuck(ports: Ports, stopped: threading.Event) -> Outcomes:
    """Keep opening connections that never read their replies or messages."""
    get = b"GET /kv/%s HTTP/1.1\r\nHost: localhost\r\n\r\n"
    reads = [
        (ports.http, [get % b"large"]),
        (ports.http, [get % b"short"] * 300),
        (ports.redis, command("GET large")),
        (ports.redis, command("GET short") * 300),
    ]
    subscriptions = [(ports.redis, command(f"SUBSCRIBE {channel}")) for channel in range(CHANNELS)]
    outcomes, streams = Outcomes(), deque[Stream]()
    for port, request in itertools.cycle(reads * 2 + subscriptions):
        try:
            streams.append(Stream(port, PATIENCE_SECONDS))
            streams[-1].send(request)
            outcomes.record(None)
        except OSError as error:
            outcomes.record(f"client: {error!r}")
        if len(streams) > STUCK_CONNECTIONS:
            streams.popleft().close()
        if stopped.wait(PAUSE_SECONDS):
            break
    for stream in streams:
        stream.close()
    return outcomes


@contextmanager
def mixed_load(nodes: list[Ports]) -> Iterator[dict[str, Outcomes]]:
    """Run all clients. Their outcomes, by the kind of client, are there once the context has ended."""
    clients, stopped = list(itertools.product((*WORK, *FITTING, "publish"), nodes)), threading.Event()
    results: dict[str, Outcomes] = {}
    with ThreadPoolExecutor(len(clients) + len(nodes)) as pool:
        tasks = [(name, pool.submit(_send, name, index, ports, stopped)) for index, (name, ports) in enumerate(clients)]
        tasks += [("stuck", pool.submit(_get_stuck, ports, stopped)) for ports in nodes]
        try:
            yield results
        finally:
            stopped.set()
    for name, task in tasks:
        results.setdefault(name, Outcomes()).add(task.result())
