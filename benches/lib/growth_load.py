"""Runs one turn of a growth measurement: a closed loop of clients on all clusters of one store and size."""

from __future__ import annotations

import random
import re
import select
import subprocess
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import cycle, islice
from typing import TYPE_CHECKING

from cpu_quota import cpu_seconds
from growth_clients import at_any_host
from servers import COPIES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from growth_clients import Parts, Request, Routing
    from growth_clusters import GroupedCluster
    from load_connections import RespConnection

WARM_UP_SECONDS = 0.25
# After this many commands, a connection to a shared process has moved to its final thread.
COMMANDS_TO_SETTLE = 24
REPLY_WITHIN_SECONDS = 30
REQUESTS_PER_CLIENT = 500


@dataclass(frozen=True)
class Turn:
    """The figures of a turn. Only successful commands count."""

    rate: float  # commands per second and cluster
    cpu_seconds: float  # of all processes, per command
    peer_packets: float  # per command
    node_cores: list[float]  # the CPU use that each quota applies to
    rejected: int


@dataclass
class _Client:
    """A client that sends all parts of a request at once, and waits for all their replies."""

    connections: list[RespConnection]
    upcoming: Iterator[Parts]
    missing_parts: int = 0

    def send(self) -> None:
        parts = next(self.upcoming)
        self.missing_parts = len(parts)
        for index, commands, replies in parts:
            self.connections[index].send(commands, replies)


class _Load:
    """Clients that each have a request in progress."""

    def __init__(self, stack: ExitStack, clusters: list[GroupedCluster], routing: Routing, request: Request) -> None:
        self._commands_per_request, self._requests = request.commands, 0
        self._poll = stack.enter_context(select.epoll())
        self._clients: list[_Client] = []
        for cluster in clusters:
            count = request.clients_per_node * COPIES * len(cluster.groups)
            for route in islice(cycle(routing(cluster, request)), count):
                connections = [stack.enter_context(closing(cluster.connection(it))) for it in route.addresses]
                requests = random.choices(route.requests, k=REQUESTS_PER_CLIENT)  # noqa: S311
                self._clients.append(_Client(connections, cycle(requests)))
        self._connections = {it.fileno(): (it, client) for client in self._clients for it in client.connections}
        for descriptor in self._connections:
            self._poll.register(descriptor, select.EPOLLIN)

    def settle(self, keys: list[str]) -> None:
        """Read some keys on each connection."""
        for connection, _ in self._connections.values():
            connection.send(*connection.pipeline("GET", random.sample(keys, COMMANDS_TO_SETTLE)))
        for connection, _ in self._connections.values():
            connection.finish()

    def start(self) -> None:
        for client in self._clients:
            client.send()

    def rejected(self) -> int:
        return sum(connection.rejected for connection, _ in self._connections.values())

    def succeeded(self) -> int:
        return self._requests * self._commands_per_request - self.rejected()

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self._receive(repeats=True)

    def finish(self) -> None:
        while any(client.missing_parts for client in self._clients):
            self._receive(repeats=False)

    def _receive(self, *, repeats: bool) -> None:
        if not (events := self._poll.poll(REPLY_WITHIN_SECONDS)):
            raise TimeoutError(f"no reply for {REPLY_WITHIN_SECONDS} s")
        for descriptor, _ in events:
            connection, client = self._connections[descriptor]
            client.missing_parts -= connection.receive()
            if not client.missing_parts:
                self._requests += 1
                if repeats:
                    client.send()


def _write_at_each_node(clusters: list[GroupedCluster]) -> None:
    """Send the first write after a pause, for which a node has to wait for its clock."""
    with ExitStack() as stack:
        connections = []
        for cluster in clusters:
            for group in cluster.groups:
                for address, key in zip(group.addresses, group.keys, strict=False):
                    connections.append(stack.enter_context(closing(cluster.connection(address))))
                    connections[-1].set(key)
        for connection in connections:
            connection.finish()


def _peer_packets(clusters: list[GroupedCluster]) -> dict[tuple[str, str], int]:
    """Return the number of TCP segments with data that each end of a peer connection has sent."""
    ends = [f"{end} {address}" for cluster in clusters for address in cluster.peer_addresses for end in ("src", "dst")]
    if not ends:
        return {}
    sockets = subprocess.check_output(["ss", "-HOtin", "state", "established", " or ".join(ends)], text=True)
    found = re.findall(r"(?m)^\d+ +\d+ +(\S+) +(\S+).* data_segs_out:(\d+)", sockets)
    return {(local, remote): int(count) for local, remote, count in found}


def drive(
    clusters: list[GroupedCluster],
    routing: Routing,
    request: Request,
    seconds: float,
    clocks: Sequence[Callable[[], float]],
) -> Turn:
    """Run a turn. Each of the `clocks` returns the CPU time that counts toward a node's quota."""
    pids = [pid for cluster in clusters for pid in cluster.pids]
    if request.command != "GET":
        _write_at_each_node(clusters)
    with ExitStack() as stack:
        load = _Load(stack, clusters, routing, request)
        if routing is at_any_host:
            load.settle([key for group in clusters[0].groups for key in group.keys])

        def counters() -> list[float]:
            return [time.monotonic(), load.succeeded(), sum(map(cpu_seconds, pids)), *(clock() for clock in clocks)]

        # Counting packets would stall the clients, so that count includes the warm-up.
        earlier_packets = _peer_packets(clusters)
        load.start()
        load.run_for(WARM_UP_SECONDS)
        before = counters()
        load.run_for(seconds)
        elapsed, commands, cpu, *by_node = (now - earlier for now, earlier in zip(counters(), before, strict=True))
        load.finish()
    packets = sum(count - earlier_packets.get(end, 0) for end, count in _peer_packets(clusters).items())
    commands = max(commands, 1)
    return Turn(
        rate=commands / elapsed / len(clusters),
        cpu_seconds=cpu / commands,
        peer_packets=packets / max(load.succeeded(), 1),
        node_cores=[used / elapsed for used in by_node],
        rejected=load.rejected(),
    )
