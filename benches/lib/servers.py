"""Quorate, Redis and etcd on loopback, for the measurements that compare them. All sync every write."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from urllib.request import ProxyHandler, build_opener

from local_nodes import local_cluster
from redis_nodes import wait_until
from resp import Connection, RequestError
from wrk import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

COPIES = 3
REDIS_SLOTS = 16384
_used_ports: set[int] = set()


def free_port() -> int:
    """Return a port that nothing listens on, and that no earlier call has returned."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = int(listener.getsockname()[1])
        if port not in _used_ports:
            _used_ports.add(port)
            return port


def loopback(ports: Sequence[int]) -> list[str]:
    """Return the addresses of local ports."""
    return [f"127.0.0.1:{port}" for port in ports]


@contextmanager
def quorate(
    binary: Path, count: int = COPIES, timeout_ms: int = 800, **fields: object
) -> Iterator[tuple[Cluster, Cluster]]:
    """Run a cluster with these settings. Return its nodes with their HTTP addresses, and with their Redis addresses."""
    with local_cluster(binary, count, {"timeout_ms": timeout_ms, **fields}) as nodes:
        addresses = []
        for node in nodes.ids:
            addresses += loopback([free_port()])
            nodes.start(node, options=["--redis-addr", addresses[-1]])
        nodes.wait_until_ready(*nodes.ids)
        http = Cluster(nodes.addresses, [nodes.pid(node) for node in nodes.ids])
        yield http, replace(http, addresses=addresses)


def _start(stack: ExitStack, *command: str) -> int:
    """Run a server in a temporary directory until the stack is closed. Return its process id."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process.pid


def _start_redis(stack: ExitStack, binary: str, port: int, *options: str) -> int:
    durable = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
    return _start(stack, binary, "--bind", "127.0.0.1", "--port", str(port), *durable, *options)


def _call(port: int, *command: object, until: Callable[[Any], bool] = lambda _: True) -> Any:  # noqa: ANN401
    """Repeat a Redis command until it succeeds with a suitable reply, and return that."""
    replies = []

    async def send() -> bool:
        with closing(Connection("127.0.0.1", port, 10)) as connection, suppress(RequestError):
            replies.append(await connection.call(*map(str, command)))
            return until(replies[-1])
        return False

    wait_until(f"{command} on port {port}", lambda: asyncio.run(send()), 60)
    return replies[-1]


def _await_replicas(port: int, copies: int = COPIES) -> None:
    _call(port, "INFO", "replication", until=lambda info: info.count("state=online") == copies - 1)


@contextmanager
def redis(binary: str, copies: int = COPIES) -> Iterator[Cluster]:
    """Run a primary and its replicas. The address is that of the primary."""
    with ExitStack() as stack:
        primary = free_port()
        pids = [_start_redis(stack, binary, primary)]
        replica = ["--replicaof", "127.0.0.1", str(primary)]
        pids += [_start_redis(stack, binary, free_port(), *replica) for _ in range(copies - 1)]
        _await_replicas(primary, copies)
        yield Cluster(loopback([primary]), pids)


@contextmanager
def redis_cluster(binary: str, count: int) -> Iterator[Cluster]:
    """Run a Redis Cluster of 7.0 or later. The addresses are those of the primaries, which have equal slot ranges."""
    with ExitStack() as stack:
        buses: dict[int, int] = {}
        pids = []
        for _ in range(count):
            port = free_port()
            buses[port] = free_port()
            options = ["--cluster-enabled", "yes", "--cluster-port", str(buses[port])]
            pids.append(_start_redis(stack, binary, port, *options, "--auto-aof-rewrite-percentage", "0"))
        ports = list(buses)
        primaries, slots = ports[: count // COPIES], REDIS_SLOTS // (count // COPIES)
        for number, port in enumerate(ports):
            _call(port, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            for known in ports[:number]:
                _call(port, "CLUSTER", "MEET", "127.0.0.1", known, buses[known])
        for number, port in enumerate(primaries):
            _call(port, "CLUSTER", "ADDSLOTSRANGE", number * slots, (number + 1) * slots - 1)
        for number, port in enumerate(ports[len(primaries) :]):
            _call(port, "CLUSTER", "REPLICATE", _call(primaries[number % len(primaries)], "CLUSTER", "MYID"))
        for port in primaries:
            _await_replicas(port)
            _call(port, "CLUSTER", "INFO", until=lambda info: "cluster_state:ok" in info)
        yield Cluster(loopback(primaries), pids)


@contextmanager
def etcd(binary: str) -> Iterator[Cluster]:
    """Run three members. The address is that of the leader, which needs the fewest messages for a request."""

    def is_leader(address: str) -> bool:
        with suppress(OSError), build_opener(ProxyHandler({})).open(f"http://{address}/metrics", timeout=10) as page:
            return b"\netcd_server_is_leader 1" in page.read()
        return False

    with ExitStack() as stack:
        addresses, peers = (loopback([free_port() for _ in range(COPIES)]) for _ in range(2))
        members = "--initial-cluster=" + ",".join(f"e{number}=http://{peer}" for number, peer in enumerate(peers))
        pids = []
        for number, (address, peer) in enumerate(zip(addresses, peers, strict=True)):
            options = [f"--{name}-urls=http://{address}" for name in ("listen-client", "advertise-client")]
            options += [f"--{name}-urls=http://{peer}" for name in ("listen-peer", "initial-advertise-peer")]
            pids.append(_start(stack, binary, f"--name=e{number}", members, *options))
        wait_until("etcd elects a leader", lambda: any(map(is_leader, addresses)), 60)
        yield Cluster([next(filter(is_leader, addresses))], pids)
