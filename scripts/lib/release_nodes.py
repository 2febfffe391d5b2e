"""Nodes of any release, and their clients. Only options and requests that the release has can be used here."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, closing
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from resp import RequestError, parse

if TYPE_CHECKING:
    from collections.abc import Callable

# Nodes store their addresses, and may dial them when a fixture opens. No test listens on this one.
HOST = "127.77.0.1"
PATIENCE_SECONDS = 120
REQUEST_ERRORS = (OSError, http.client.HTTPException, RequestError)


def wait_until(what: str, condition: Callable[[], object], interval_seconds: float = 0.05) -> None:
    """Poll until the condition holds. A failed request counts as not yet."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    reason: Exception | None = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except REQUEST_ERRORS as error:
            reason = error
        time.sleep(interval_seconds)
    raise SystemExit(f"timed out: {what}: {reason}")


def free_ports(count: int) -> list[int]:
    """Find distinct ports that are not in use."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def key_path(key: str, query: str = "") -> str:
    """Return the path of a key. In keys and values, each character stands for one byte."""
    return "/kv/" + quote(key, encoding="latin-1") + (f"?{query}" if query else "")


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    headers: http.client.HTTPMessage
    body: str


class Node(NamedTuple):
    """The ports of a node."""

    port: int
    redis_port: int

    @property
    def addr(self) -> str:
        """The HTTP address."""
        return f"{HOST}:{self.port}"

    def request(self, method: str, path: str, body: str = "", headers: dict[str, str] | None = None) -> Response:
        """Send a request once."""
        with closing(http.client.HTTPConnection(HOST, self.port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, path, body.encode("latin-1"), headers or {})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode("latin-1"))

    def call(self, method: str, path: str, body: str = "", headers: dict[str, str] | None = None) -> Response:
        """Send a request once, and raise RequestError unless it is acknowledged."""
        response = self.request(method, path, body, headers)
        if response.status not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT):
            raise RequestError(f"{method} {path}: {response.status} {response.body}")
        return response

    def redis(self, *command: str) -> Any:  # noqa: ANN401 - the type depends on the command
        """Send a Redis command with ASCII arguments once, and raise RequestError unless it is acknowledged."""
        arguments = "".join(f"${len(argument)}\r\n{argument}\r\n" for argument in command)
        with socket.create_connection((HOST, self.redis_port), PATIENCE_SECONDS) as connection:
            connection.sendall(f"*{len(command)}\r\n{arguments}".encode("ascii"))
            received = b""
            while chunk := connection.recv(65536):
                received += chunk
                try:
                    reply, _ = parse(received)
                except EOFError:
                    continue
                if isinstance(reply, RequestError):
                    raise reply
                return reply
        raise RequestError("connection lost")


class Cluster(ExitStack):
    """Nodes n1, n2 and so on, with their data in `folder`. Leaving the context kills all its processes."""

    def __init__(self, binary: Path, folder: Path, size: int, settings: dict[str, Any], *, redis: bool) -> None:
        """Write the configuration."""
        super().__init__()
        self.binary = binary
        self.folder = folder
        self.settings = settings
        ports = free_ports(2 * size)
        self.nodes = {f"n{index + 1}": Node(ports[index], ports[size + index]) for index in range(size)}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        listed = [
            {"id": name, "addr": node.addr} | ({"redis_addr": f"{HOST}:{node.redis_port}"} if redis else {})
            for name, node in self.nodes.items()
        ]
        # Unoptimized nodes are slow, and the search for states pauses them.
        (folder / "nodes.json").write_text(json.dumps({"nodes": listed, "timeout_ms": 5000} | settings))

    def spawn(self, log_name: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start the binary beside nodes.json. Paths are relative, so that none of this machine gets into the data."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        with (self.folder / f"{log_name}.log").open("ab") as log:
            process = subprocess.Popen(
                [self.binary, *arguments],
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def command(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a command against this cluster."""
        # The first release takes no address from the configuration, and would use its default one.
        return self.spawn("commands", *arguments, "--config", "nodes.json", "--node", self.nodes["n1"].addr)

    def run(self, *arguments: str) -> None:
        """Run a command that must succeed."""
        if self.command(*arguments).wait(PATIENCE_SECONDS) != 0:
            raise SystemExit(f"{arguments} failed: {(self.folder / 'commands.log').read_text()}")

    def start(self, name: str) -> None:
        """Start a node, without waiting for it."""
        self.running[name] = self.spawn(name, "serve", "--id", name, "--config", "nodes.json", "--data-dir", name)

    def start_all(self) -> None:
        """Start all nodes, and wait until they are ready."""
        for name in self.nodes:
            self.start(name)
        wait_until("all nodes are ready", lambda: all(node.call("GET", "/ready") for node in self.nodes.values()))
        self.run("converge", "--wait")

    def end(self, *names: str, how: signal.Signals = signal.SIGKILL) -> None:
        """End these nodes at the same time, or by default all that run."""
        processes = [self.running.pop(name) for name in names or list(self.running)]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            process.wait(PATIENCE_SECONDS)

    def pause(self) -> None:
        """Stop all nodes with SIGSTOP, and wait until their files no longer change."""
        for process in self.running.values():
            process.send_signal(signal.SIGSTOP)
        for process in self.running.values():
            _, status = os.waitpid(process.pid, os.WUNTRACED)
            assert os.WIFSTOPPED(status), "a node has exited"

    def resume(self) -> None:
        """Continue after a pause."""
        for process in self.running.values():
            process.send_signal(signal.SIGCONT)

    def level(self) -> int:
        """Read the level that n1 has stored."""
        path = Path(self.folder, "n1", "level")
        if not path.exists():
            return 1
        return int(path.read_text().splitlines()[1].removeprefix("reached "))
