"""Three real nodes, which can be killed, behind relays that remember each request."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.request import urlopen

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType

    from typing_extensions import Self

ROOT = Path(__file__).parents[3]
PATIENCE_S = 60


def program() -> str:
    """Find the program: `QUORATE_BIN`, or what `cargo build` has made."""
    built = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug" / "quorate"
    return os.environ.get("QUORATE_BIN", str(built))


def free_ports(count: int) -> list[int]:
    """Find ports of loopback that nothing uses."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [it.getsockname()[1] for it in sockets]
    for it in sockets:
        it.close()
    return ports


class Relay:
    """Passes connections on to a node, and keeps what went over them."""

    def __init__(self, port: int, node_port: int) -> None:
        """Listen at once."""
        self.port = port
        self.connections: list[list[tuple[bool, bytes]]] = []
        self.lose_responses: list[bytes] = []
        """For each of these in turn, the response to the next request that starts with it is dropped."""
        self._node_port = node_port
        self._carriers: list[threading.Thread] = []
        self.open()

    def open(self) -> None:
        """Take connections."""
        self._listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, args=[self._listener], daemon=True).start()

    def close(self) -> None:
        """Refuse new connections, as the port of a dead node does; open ones end with the node."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def join(self) -> None:
        """Wait until all connections have ended, on both sides."""
        for carrier in self._carriers:
            carrier.join()
        self._carriers.clear()

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                carrier = threading.Thread(target=self._carry, args=[client], daemon=True)
                carrier.start()
                self._carriers.append(carrier)

    def _carry(self, client: socket.socket) -> None:
        seen: list[tuple[bool, bytes]] = []
        self.connections.append(seen)

        def see_response(chunk: bytes) -> None:
            start = next((it for is_request, it in reversed(seen) if is_request and b" HTTP/1.1" in it), b"")
            if self.lose_responses and start.startswith(self.lose_responses[0]):
                del self.lose_responses[0]
                raise ConnectionAbortedError
            seen.append((False, chunk))

        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._node_port)) as node:
            back = threading.Thread(target=_pump, args=[node, client, see_response])
            back.start()
            _pump(client, node, lambda chunk: seen.append((True, chunk)))
            back.join()


def _pump(source: socket.socket, drain: socket.socket, see: Callable[[bytes], None]) -> None:
    with contextlib.suppress(OSError):
        while chunk := source.recv(65536):
            see(chunk)
            drain.sendall(chunk)
    for it in (source, drain):
        with contextlib.suppress(OSError):
            it.shutdown(socket.SHUT_RDWR)


class Cluster:
    """Three nodes of a cluster of their own, in a folder and on ports of their own."""

    ids = ("n1", "n2", "n3")

    def __init__(self, folder: Path) -> None:
        """Start the nodes, and wait until all are ready."""
        self._folder = folder
        ports = free_ports(9)
        self._ports = dict(zip(self.ids, ports[:3], strict=True))
        self.redis_ports = ports[6:]
        nodes = [
            {"id": node, "addr": f"127.0.0.1:{port}", "redis_addr": f":{redis_port}"}
            for (node, port), redis_port in zip(self._ports.items(), self.redis_ports, strict=True)
        ]
        (folder / "nodes.json").write_text(json.dumps({"nodes": nodes}))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        for node in self.ids:
            self._start(node)
        self._await(*self.ids)
        self.relays = {node: Relay(ports[3 + i], self._ports[node]) for i, node in enumerate(self.ids)}
        self.addrs = [f"127.0.0.1:{relay.port}" for relay in self.relays.values()]

    def kill(self, node: str) -> None:
        """End a node as a crash would."""
        self.relays[node].close()
        self._processes[node].kill()
        self._processes[node].wait()
        self.relays[node].join()

    def restart(self, node: str) -> None:
        """Start a node that was killed, and wait until it takes part again."""
        self._start(node)
        self._await(*self.ids)
        self.relays[node].open()

    def writes_sent_twice(self, prefix: str) -> list[bytes]:
        """Name the writes below a prefix, one for each key, that were sent again although they may have happened."""
        targets: list[bytes] = []
        for relay in self.relays.values():
            for connection in relay.connections:
                targets += _doubtful_writes(connection)
        return [it for it in set(targets) if it.startswith(f"/kv/{prefix}".encode()) and targets.count(it) > 1]

    def _start(self, node: str) -> None:
        command = [program(), "serve", "--id", node, "--config", "nodes.json", "--data-dir", node]
        with (self._folder / f"{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)

    def _await(self, *nodes: str) -> None:
        """Wait until these nodes are ready, and connected with each other in both directions."""
        end = time.monotonic() + PATIENCE_S
        while missing := self._missing(nodes):
            for node in nodes:
                log = self._folder / f"{node}.log"
                assert self._processes[node].poll() is None, f"{node} has ended: {log.read_text()}"
            assert time.monotonic() < end, missing
            time.sleep(0.05)

    def _missing(self, nodes: tuple[str, ...]) -> str | None:
        for node in nodes:
            base = f"http://127.0.0.1:{self._ports[node]}"
            try:
                with urlopen(f"{base}/ready"), urlopen(f"{base}/debug/peers") as page:
                    peers = json.load(page)
            except OSError as error:
                return f"{node} is not ready: {error}"
            for peer in nodes:
                if peer != node and peers[peer]["state"] != "up":
                    return f"{node} says that {peer} is {peers[peer]['state']}"
        return None

    def __enter__(self) -> Self:
        """Begin."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End all nodes."""
        for relay in self.relays.values():
            relay.close()
        for process in self._processes.values():
            process.kill()
            process.wait()
        for relay in self.relays.values():
            relay.join()


def _doubtful_writes(connection: list[tuple[bool, bytes]]) -> list[bytes]:
    """Give the targets of all writes of a connection but those that a node has rejected."""
    targets: list[bytes] = []
    for is_request, chunk in list(connection):
        if is_request and chunk.startswith((b"PUT ", b"DELETE ")):
            targets.append(chunk.split(b" ")[1])
        elif not is_request and b'"outcome":"rejected"' in chunk:
            targets.pop()
    return targets
