"""Clusters on loopback for the Python scripts: a thin binding to the launcher in nodes.sh."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPMessage
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

READY_WITHIN_SECONDS = 120


def call_shell(library: str, command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Run a function of a shell library in this directory, and return its output."""
    shell = ["bash", "-c", '. "$0"; "$@"', str(Path(__file__).resolve().with_name(library)), *command]
    return subprocess.run(shell, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout


class LocalCluster:
    """The nodes n1, n2, ... with their configuration, data and logs in one directory."""

    def __init__(self, binary: Path, directory: Path, count: int, fields: dict[str, object]) -> None:
        """Write a nodes.json with these further fields. No node is started."""
        self.directory = directory
        self.own_configs: dict[str, Path] = {}  # of the nodes that do not use nodes.json
        self._binary = str(binary.resolve())
        self._environment = os.environ | {
            "QUORATE_CONFIG": str(directory / "nodes.json"),
            "QUORATE_DATA_DIR": str(directory),
            "QUORATE_LOG": "error",
        }
        if isinstance(tls := fields.get("tls"), dict):
            self._environment["QUORATE_SCRIPT_CA"] = str(directory / tls["ca"])
        self._call("write_config", str(count), json.dumps(fields)[1:-1])
        nodes = dict(line.split() for line in self._call("nodes").splitlines())
        self.ids = list(nodes)
        self.addresses = list(nodes.values())
        self.ports = [int(address.rpartition(":")[2]) for address in self.addresses]

    def start(self, *nodes: str, options: Sequence[str] = (), wrapper: Sequence[str] = ()) -> None:
        """Start nodes with these options for `quorate serve`, under a wrapper command such as valgrind."""
        for node in nodes:
            config = {"QUORATE_CONFIG": str(self.own_configs[node])} if node in self.own_configs else {}
            command = ["launch", node, *wrapper, self._binary, "serve", *options]
            call_shell("nodes.sh", command, self._environment | config)

    def wait_until_ready(self, *nodes: str, seconds: int = READY_WITHIN_SECONDS) -> None:
        """Wait until these nodes are ready. Fails if one exits or takes too long."""
        for node in nodes:
            self._call("await_node", node, str(seconds))

    def pid(self, node: str) -> int:
        """Return the process id of a running node."""
        return int(self._call("pid_of", node))

    def stop(self, *nodes: str) -> None:
        """Shut nodes down, and wait until they have exited."""
        for node in nodes:
            self._call("stop_node", node, "TERM")

    def kill(self, node: str) -> None:
        """Kill a node with SIGKILL, as in a crash."""
        self._call("stop_node", node, "KILL")

    def unused_port(self) -> int:
        """Return a port for a further node."""
        return int(self._call("free_ports", "1"))

    def request(
        self, node: str, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, HTTPMessage, bytes]:
        """Send a plain HTTP request to a node. Return the status, the headers and the body of the response."""
        with closing(HTTPConnection(self.addresses[self.ids.index(node)], timeout=60)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def json(self, node: str, path: str, body: object = None) -> dict[str, Any]:
        """Return the JSON response to a GET, or to a POST of `body`."""
        if body is None:
            response = self.request(node, "GET", path)
        else:
            response = self.request(node, "POST", path, json.dumps(body).encode(), {"Content-Type": "application/json"})
        return dict(json.loads(response[2]))

    def _call(self, *command: str) -> str:
        """Run a function of nodes.sh and return its output."""
        return call_shell("nodes.sh", command, self._environment)


@contextmanager
def local_cluster(binary: Path, count: int, fields: dict[str, object]) -> Iterator[LocalCluster]:
    """Configure a cluster in a temporary directory. On exit, stop its nodes and remove the directory."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(binary, Path(directory), count, fields)
        try:
            yield cluster
        finally:
            cluster.stop(*cluster.ids)
