"""Quorate on three emulated hosts, of which each has one node of every replica group. Needs Linux."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING

from redis_nodes import wait_until
from servers import COPIES, free_port, loopback

if TYPE_CHECKING:
    from collections.abc import Iterator

# A throttled node is slow, but must not fail its requests.
TIMEOUT_MS = 5000


@dataclass(frozen=True)
class GroupedNodes:
    """Running nodes. Ids and addresses are in the order of the groups, and within a group in that of the hosts."""

    ids: list[str]
    addresses: list[str]
    redis_addresses: list[str]
    pids: list[int]

    def keys_by_group(self, keys: list[str]) -> list[list[str]]:
        """Look up the owners of keys."""
        if len(self.addresses) == COPIES:
            return [keys]
        groups: list[list[str]] = [[] for _ in self.addresses[::COPIES]]
        host, _, port = self.addresses[0].rpartition(":")
        with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as lines:
            for key in keys:
                # http.client would take several times as long. The body of a response is one line.
                connection.sendall(f"GET /debug/ring?key={key} HTTP/1.1\r\nHost: {self.addresses[0]}\r\n\r\n".encode())
                owner = json.loads(next(line for line in lines if line.startswith(b"{")))["preference"][0]
                groups[self.ids.index(owner) // COPIES].append(key)
        return groups


def event_loops(pid: int) -> list[int]:
    """Return the ids of the threads that run a process's nodes. A lone node may use the main thread."""
    threads = []
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread of a pool has ended
            if (task / "comm").read_text().startswith("node-"):
                threads.append(int(task.name))
    return threads or [pid]


def _is_ready(address: str) -> bool:
    with suppress(OSError), closing(HTTPConnection(address, timeout=10)) as connection:
        connection.request("GET", "/ready?strict=true")
        return connection.getresponse().status == HTTPStatus.OK
    return False


@contextmanager
def grouped_nodes(binary: Path, count: int, *, shares_processes: bool) -> Iterator[GroupedNodes]:
    """Run a process per node, or per host. Three nodes have no group, as after `quorate init`."""
    addresses, redis_addresses = (loopback([free_port() for _ in range(count)]) for _ in range(2))
    nodes = []
    for number, address in enumerate(addresses):
        group, host = number // COPIES + 1, number % COPIES + 1
        placement = {"zone": f"n{host}", "group": f"g{group}"} if count > COPIES else {}
        nodes.append({"id": f"n{host}-{group}", "addr": address, **placement})
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (directory / "nodes.json").write_text(json.dumps({"nodes": nodes, "timeout_ms": TIMEOUT_MS}))
        processes, step = [], COPIES if shares_processes else count
        for first in range(step):
            ids = [node["id"] for node in nodes[first::step]]
            command = [str(binary.resolve()), "serve", "--id", ",".join(ids), "--config", str(directory / "nodes.json")]
            command += ["--data-dir", str(directory / ("{id}" if ids[1:] else ids[0]))]
            command += ["--redis-addr", ",".join(redis_addresses[first::step])]
            process = subprocess.Popen(command, env=os.environ | {"QUORATE_LOG": "error"}, stdout=subprocess.DEVNULL)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)

        def are_ready() -> bool:
            if any(process.poll() is not None for process in processes):
                raise RuntimeError("a node has exited")
            return all(map(_is_ready, addresses))

        wait_until("the nodes are ready", are_ready)
        yield GroupedNodes([it["id"] for it in nodes], addresses, redis_addresses, [it.pid for it in processes])
