"""Local clusters that serve Redis clients, with blocking pipelines and the nodes' metrics."""

from __future__ import annotations

import socket
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from local_nodes import LocalCluster, local_cluster
from measurement import default_binary
from resp import parse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence


class RedisNodes:
    """The nodes of a cluster, each with one connection to its Redis port."""

    def __init__(self, cluster: LocalCluster) -> None:
        """Start all nodes."""
        self.cluster = cluster
        self.connections: dict[str, socket.socket] = {}
        self.start(*cluster.ids)

    def start(self, *nodes: str) -> None:
        """Start nodes, and connect once they are ready."""
        ports = {}
        for node in nodes:
            ports[node] = self.cluster.unused_port()
            self.cluster.start(node, options=["--redis-addr", f"127.0.0.1:{ports[node]}"])
        self.cluster.wait_until_ready(*nodes)
        for node, port in ports.items():
            self.connections[node] = socket.create_connection(("127.0.0.1", port), timeout=60)

    def kill(self, node: str) -> None:
        """Kill a node, which then gets no commands."""
        self.connections.pop(node).close()
        self.cluster.kill(node)

    def run(self, commands: Sequence[str]) -> list[Any]:
        """Deal inline commands to the running nodes as pipelines, and return their replies."""
        count, replies = len(self.connections), [None] * len(commands)
        for first, connection in enumerate(self.connections.values()):
            connection.sendall("".join(f"{command}\r\n" for command in commands[first::count]).encode())
        for first, connection in enumerate(self.connections.values()):
            data, start, index = b"", 0, first
            while index < len(commands):
                try:
                    replies[index], start = parse(data, start)
                    index += count
                except EOFError:  # noqa: PERF203
                    if not (more := connection.recv(1 << 16)):
                        raise
                    data, start = data[start:] + more, 0
        return replies

    def highest(self, *metrics: str) -> list[float]:
        """Return the highest value of each metric on the running nodes. Names have no prefix."""
        pages = [self.cluster.request(node, "GET", "/metrics")[2].decode() for node in self.connections]
        samples = [line.partition("_")[2].split() for page in pages for line in page.splitlines() if line[:1].isalpha()]
        return [max(float(sample[-1]) for sample in samples if sample[0] == name) for name in metrics]


@contextmanager
def redis_nodes(count: int, fields: dict[str, object]) -> Iterator[RedisNodes]:
    """Run a temporary cluster with these further fields in its nodes.json."""
    with local_cluster(default_binary(), count, fields) as cluster:
        yield RedisNodes(cluster)


def wait_until(what: str, holds: Callable[[], bool], seconds: float = 120) -> None:
    """Poll a condition, and fail if it takes too long."""
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.2)
