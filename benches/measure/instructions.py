"""Count the instructions that the coordinator of a request executes, by component.

Three nodes run on loopback, one of them under valgrind, and 64 connections send requests to that one. Anti-entropy is
off: valgrind makes the node about fifty times slower, so each request would have fifty times its part of
that work. Reads hedge far more often than at full speed, so the count of a GET varies by a tenth.
"""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from collections import Counter
from http import HTTPStatus
from http.client import HTTPResponse
from typing import TYPE_CHECKING

from local_nodes import local_cluster
from measurement import default_binary, size

if TYPE_CHECKING:
    from pathlib import Path

CONNECTIONS = 64
ROUNDS = size(100, 2)
KEYS = 300
VALUE = b"x" * 100
# Inlined code counts for the function that it is in.
COMPONENTS = {
    "hyper and tokio": r"\b(hyper|hyper_util|http|http_body|http_body_util|httparse|tokio|mio)::",
    "HTTP server": r"quorate_(http|listener)::|quorate_text::",
    "node and quorum": r"quorate_(server|admin|resp|node|quorum|membership|hints|antientropy|ring|layout)::",
    "store": r"quorate_storage::",
    "messages and records": r"quorate_(transport|record)::|bincode::|crc32fast::",
    "allocator": r"\b_?mi_|alloc::raw_vec",
    "memory copies and comparisons": r"mem(move|cpy|set|cmp)",
}
OTHERS = "others"


def head(method: str, path: str, length: int) -> bytes:
    """Return the head of a request."""
    fields = f"Content-Length: {length}\r\n" if length else ""
    return f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n".encode()


def receive(connection: socket.socket) -> int:
    """Read a response and return its status."""
    with HTTPResponse(connection) as response:
        response.begin()
        response.read()
        return response.status


def send_round(connections: list[socket.socket], method: str, number: int) -> None:
    """Send one request over each connection, and read the responses."""
    value = VALUE if method == "PUT" else b""
    for at, connection in enumerate(connections):
        path = f"/kv/key-{(number + at) % KEYS}"
        connection.sendall(head(method, path, len(value)) + value)
    for connection in connections:
        if receive(connection) not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT):
            raise RuntimeError(f"a {method} failed")


def control(pid: int, *options: str) -> None:
    """Start, stop or dump the counts of callgrind."""
    subprocess.run(["callgrind_control", *options, str(pid)], check=True, capture_output=True)


def component(function: str) -> str:
    """Return the component whose name comes first in that of the function."""
    places = {name: re.search(pattern, function) for name, pattern in COMPONENTS.items()}
    found = {name: place.start() for name, place in places.items() if place}
    return min(found, key=lambda name: found[name], default=OTHERS)


def counts(profile: Path) -> Counter[str]:
    """Add up the counts of each component."""
    command = ["callgrind_annotate", "--threshold=100", "--auto=no", str(profile)]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    found: Counter[str] = Counter()
    for line in text.splitlines():
        # The count, its share, the file, and the function with the program that it is in.
        match = re.match(r"\s*([\d,]+) \([ \d.]+%\)\s+[^:]*:(.*?)( \[[^]]*\])?$", line)
        if match:
            found[component(match[2])] += int(match[1].replace(",", ""))
    return found


def measure(binary: Path) -> dict[str, Counter[str]]:
    """Run the nodes and return the counts of each method."""
    profiles = {}
    with local_cluster(binary, 3, {"timeout_ms": 60_000, "anti_entropy": False}) as cluster:
        output = cluster.directory / "profile"
        callgrind = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={output}"]
        cluster.start("n1", options=["--new-cluster"], wrapper=callgrind)
        cluster.start("n2", "n3", options=["--new-cluster"])
        cluster.wait_until_ready("n1")
        connections = [socket.create_connection(("127.0.0.1", cluster.ports[0])) for _ in range(CONNECTIONS)]
        pid = cluster.pid("n1")
        for number in range(0, KEYS, CONNECTIONS):
            send_round(connections, "PUT", number)
            send_round(connections, "GET", number)
        for at, method in enumerate(("GET", "PUT"), 1):
            control(pid, "--zero")
            control(pid, "--instr=on")
            for number in range(ROUNDS):
                send_round(connections, method, number * CONNECTIONS)
            control(pid, "--instr=off")
            control(pid, f"--dump={method}")
            profiles[method] = counts(output.with_suffix(f".{at}"))
    return profiles


def main() -> None:
    """Print the table."""
    found = measure(default_binary())
    requests = ROUNDS * CONNECTIONS
    lines = [f"{'instructions of the coordinator':32}{'GET':>8}{'PUT':>8}"]
    lines += [
        f"{name:32}" + "".join(f"{found[method][name] // requests:8,}" for method in ("GET", "PUT"))
        for name in (*COMPONENTS, OTHERS)
    ]
    lines.append(f"{'total':32}" + "".join(f"{found[it].total() // requests:8,}" for it in ("GET", "PUT")))
    sys.stdout.write("\n".join([*lines, ""]))


if __name__ == "__main__":
    main()
