"""HTTP load from wrk, with the CPU time that the nodes spend on it. Needs Linux."""

from __future__ import annotations

import math
import os
import secrets
import subprocess
from dataclasses import dataclass
from pathlib import Path

from measurement import size

KEYS = size(100_000, 2000)
MAX_CONNECT_SECONDS = 8


@dataclass(frozen=True)
class Case:
    """A cluster and the requests to it."""

    mixes: tuple[str, ...] = ("get", "put")
    nodes: int = 3
    connections: int = 66
    keys: int = KEYS
    value_bytes: int = 100
    fields: tuple[str, ...] = ()
    put_fields: tuple[str, ...] = ()
    query: str = ""
    get_query: str = ""
    token: str | None = None
    has_tls: bool = False


@dataclass(frozen=True)
class Cluster:
    """Running nodes."""

    addresses: list[str]
    pids: list[int]

    def cpu_ticks(self) -> int:
        """Add up the user and system time of the nodes: fields 14 and 15 in proc_pid_stat(5)."""
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids)
        return sum(int(fields[11]) + int(fields[12]) for fields in stats)


@dataclass(frozen=True)
class Turn:
    """The result of one run of wrk."""

    requests: int
    failed: int
    rate: float
    ticks_each: float


def drive(nodes: Cluster, case: Case, mix: str, seconds: int = 1) -> Turn:
    """Put a cluster under load."""
    connections = Case.connections if mix == "load" else case.connections
    threads = min(case.nodes, connections)
    fields = [*case.fields, *([f"Authorization: Bearer {case.token}"] if case.token else [])]
    environment = {
        "ADDRESSES": ",".join(nodes.addresses),
        "FIELDS": "".join(f"{field}\r\n" for field in fields),
        "PUT_FIELDS": "".join(f"{field}\r\n" for field in case.put_fields),
        "QUERY": case.query,
        "GET_QUERY": case.get_query,
        "PREFIX": secrets.token_hex(4),
    }
    url = f"{'https' if case.has_tls else 'http'}://{nodes.addresses[0]}"
    command = ["wrk", f"-t{threads}", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s"]
    command += ["-s", str(Path(__file__).with_suffix(".lua")), url, "--"]
    command += [mix, str(case.keys), str(case.value_bytes), str(threads)]
    before = nodes.cpu_ticks()
    output = subprocess.run(command, env=os.environ | environment, check=True, capture_output=True, text=True).stdout
    ticks = nodes.cpu_ticks() - before
    requests, microseconds, failed = map(int, output.partition("RESULT")[2].split())
    if requests == 0 and failed == 0 and seconds < MAX_CONNECT_SECONDS:
        return drive(nodes, case, mix, 2 * seconds)  # on a busy machine, TLS handshakes can take the whole turn
    if requests == 0:
        raise RuntimeError(f"the nodes sent no response:\n{output}")
    return Turn(requests, failed, requests / microseconds, ticks / requests)


def fill(nodes: Cluster, case: Case) -> None:
    """Write all keys. Each run of wrk begins with the first ones, and its threads are not equally fast."""
    seconds = 1
    while (requests := drive(nodes, case, "load", seconds).requests) < 1.3 * case.keys:
        seconds = math.ceil(seconds * 1.6 * case.keys / requests)
