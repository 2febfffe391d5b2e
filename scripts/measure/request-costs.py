"""Measure the CPU time and the throughput of each kind of request, beside those of Redis and Valkey.

Each store runs as three processes on loopback, and syncs every write. Quorate also runs on 6 and 12 nodes.

The cases take turns of one second, so that all meet the same drift of the machine. The output is the table of
docs/performance.md: medians of the turns, and the median ratio to a base case in the same round. Needs Linux, wrk, and
the servers that are named.
"""

from __future__ import annotations

import argparse
import json
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from local_nodes import local_cluster
from measurement import IS_SMALL, default_binary, size
from wrk import Case, Cluster, Turn, drive, fill

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT = Path(__file__).resolve().parents[2]
PLAIN = Case()
TTL = Case(query="?ttl_ms=3600000")
ATOMIC = Case(query="?consistency=atomic", get_query="?consistency=atomic")
CREATE = Case(put_fields=("If-None-Match: *",))
CLOCK_TICKS = 100
SCALING_KEYS = size(20_000, 1000)


@dataclass(frozen=True)
class Row:
    """A case, and the name of the row that it is compared with."""

    name: str
    run: Callable[[], Turn]
    base: str | None = None


def free_port() -> int:
    """Return a port that nothing listens on."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def quorate(binary: Path, count: int = 3) -> Iterator[tuple[Cluster, Cluster]]:
    """Run a cluster. Return its nodes with their HTTP addresses, and with their Redis addresses."""
    with local_cluster(binary, count, {}) as nodes:
        addresses = [f"127.0.0.1:{free_port()}" for _ in nodes.ids]
        for node, address in zip(nodes.ids, addresses, strict=True):
            nodes.start(node, options=["--redis-addr", address])
        nodes.wait_until_ready(*nodes.ids)
        http = Cluster(nodes.addresses, [nodes.pid(node) for node in nodes.ids])
        yield http, replace(http, addresses=addresses)


def online_replicas(port: int) -> int:
    """Return the number of replicas that a primary has, or 0 if it does not respond."""
    try:
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.sendall(b"INFO replication\r\n")
            return connection.recv(65536).count(b"state=online")
    except OSError:
        return 0


@contextmanager
def redis(binary: str) -> Iterator[Cluster]:
    """Run a primary and two replicas."""
    ports = [free_port() for _ in range(3)]
    with ExitStack() as stack:
        pids = []
        for port in ports:
            command = [binary, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
            command += ["--dir", stack.enter_context(tempfile.TemporaryDirectory())]
            command += ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
            command += ["--replicaof", "127.0.0.1", str(ports[0])] if port != ports[0] else []
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
            pids.append(process.pid)
        deadline = time.monotonic() + 30
        while online_replicas(ports[0]) < len(ports) - 1:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the replicas of {binary} did not connect")
            time.sleep(0.1)
        yield Cluster([f"127.0.0.1:{ports[0]}"], pids)


def build_load_generator() -> str:
    """Build redis-load, and return its path."""
    command = ["cargo", "build", "--release", "--message-format=json", "--package", "quorate-benches", "--bins"]
    lines = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    return str(next(path for line in lines if (path := json.loads(line).get("executable"))))


def drive_redis(generator: str, nodes: Cluster, mix: str, pipeline: int = 1) -> Turn:
    """Put servers under load through the Redis protocol."""
    command = [generator, ",".join(nodes.addresses), mix, *map(str, (PLAIN.connections, pipeline, PLAIN.keys, 1))]
    before = nodes.cpu_ticks()
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    requests, microseconds, failed = map(int, output.split()[1:])
    return Turn(requests, failed, requests / microseconds, (nodes.cpu_ticks() - before) / requests)


def drive_bench(binary: Path, nodes: Cluster, mix: str, options: list[str]) -> Turn:
    """Put nodes under load with `quorate bench`, with the same number of connections per node at any size."""
    command = [str(binary), "bench", "--nodes", ",".join(nodes.addresses), "--mix", mix, "--keys", str(SCALING_KEYS)]
    command += ["--connections", str(PLAIN.connections // 3 * len(nodes.pids)), "--value-bytes", str(PLAIN.value_bytes)]
    command += ["--distribution", "uniform", "--warm-up", "0s", "--secs", "1", "--json", *options]
    before = nodes.cpu_ticks()
    total = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["total"]
    return Turn(total["done"], total["failed"], total["per_second"] / 1e6, (nodes.cpu_ticks() - before) / total["done"])


def start_scaling(stack: ExitStack, binary: Path, load: Callable[..., Turn]) -> list[Row]:
    """Start and fill clusters of several sizes, and return their cases."""
    rows = []
    for count in (3, 6, 12):
        http, resp = stack.enter_context(quorate(binary, count))
        drive_bench(binary, http, "get", ["--load"])
        load(resp, "load", 16)
        cases = {f"Redis {mix.upper()}": partial(load, resp, mix) for mix in ("get", "set")}
        for mix in ("get", "put"):
            cases[mix.upper()] = partial(drive_bench, binary, http, mix, [])
            cases[f"{mix.upper()} at an owner"] = partial(drive_bench, binary, http, mix, ["--route-to-owners"])
        rows += [Row(f"{count} nodes: {name}", run, f"3 nodes: {name}") for name, run in cases.items()]
    return rows


def start(stack: ExitStack, binary: Path, others: list[str]) -> list[Row]:
    """Start and fill the stores, and return the cases."""
    load = partial(drive_redis, build_load_generator())
    # Values with a TTL and new keys get clusters of their own, so that they do not change what the other cases read.
    (http, resp), (expiring, _), (growing, _) = (stack.enter_context(quorate(binary)) for _ in range(3))
    fill(http, PLAIN)
    fill(expiring, TTL)
    rows = [
        Row("GET", partial(drive, http, PLAIN, "get")),
        Row("GET of a value with a TTL", partial(drive, expiring, TTL, "get"), "GET"),
        Row("Atomic GET", partial(drive, http, ATOMIC, "get"), "GET"),
        Row("PUT", partial(drive, http, PLAIN, "put")),
        Row("PUT with a TTL", partial(drive, expiring, TTL, "put"), "PUT"),
        Row("Atomic PUT", partial(drive, http, ATOMIC, "put"), "PUT"),
        Row("PUT of a new key", partial(drive, growing, PLAIN, "create"), "PUT"),
        Row("Conditional create", partial(drive, growing, CREATE, "create"), "PUT"),
    ]
    stores = [(Path(other).name, stack.enter_context(redis(other)), "set-wait") for other in others]
    for name, nodes, write in [*stores, ("Quorate", resp, "set")]:
        load(nodes, "load", 16)
        for label, mix, pipeline in [("GET", "get", 1), ("GET, pipelines of 16", "get", 16), ("SET", write, 1)]:
            base = f"{stores[0][0]}: {label}" if stores and name != stores[0][0] else None
            rows.append(Row(f"{name}: {label}", partial(load, nodes, mix, pipeline), base))
    return rows + start_scaling(stack, binary, load)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    others = ["redis-server"] if IS_SMALL else []
    parser.add_argument(
        "others", nargs="*", default=others, metavar="SERVER", help="for example redis-server and valkey-server"
    )
    parser.add_argument("--turns", type=int, default=size(7, 1), help="of each case; default: 7")
    options = parser.parse_args()
    with ExitStack() as stack:
        rows = start(stack, default_binary(), options.others)
        rounds = [{row.name: row.run() for row in rows[:: -1 if turn % 2 else 1]} for turn in range(options.turns)]
    lines = ["| Request | Per second | CPU seconds per 100,000 | CPU ratio |", "|---|---|---|---|"]
    for row in rows:
        rate = median(turns[row.name].rate for turns in rounds) * 1e6
        cpu = median(turns[row.name].ticks_each for turns in rounds) / CLOCK_TICKS * 1e5
        ratio = ""
        if row.base:
            ratios = [turns[row.name].ticks_each / turns[row.base].ticks_each for turns in rounds]
            ratio = f"{median(ratios):.2f} of {row.base}"
        lines.append(f"| {row.name} | {round(rate, -2):,.0f} | {cpu:.2f} | {ratio} |")
    sys.stdout.write("\n".join([*lines, ""]))
    if failed := {name for turns in rounds for name, turn in turns.items() if turn.failed}:
        sys.exit(f"requests have failed, so these figures are invalid: {', '.join(sorted(failed))}")


if __name__ == "__main__":
    main()
