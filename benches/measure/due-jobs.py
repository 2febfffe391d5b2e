"""Move a backlog of due jobs with Laravel's script, on three nodes in memory cgroups.

Eight workers poll with that script, while another token sends small requests. The move must end before clients resend
it, no peer may be marked down, and no small request may fail. Needs Linux and root, except in a small run, which
configures the memory limit without enforcing it.
"""

from __future__ import annotations

import argparse
import re
import socket
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from local_nodes import LocalCluster, local_cluster
from measurement import IS_SMALL, default_binary, miss_limit, print_table, size
from memory_cgroup import memory_cgroup, status_mib
from resp import RequestError

if TYPE_CHECKING:
    from collections.abc import Iterator

WORKERS = 8
POLL_PAUSE_SECONDS = 0.1
SMALL_PAUSE_SECONDS = 0.02
RESEND_SECONDS = 5
# The load goes on after the move, while the queue is written to pages.
AFTER_SECONDS = size(5, 1)
BATCH_BYTES = 256 << 10
QUEUE_TOKEN, OTHER_TOKEN, OPERATOR_TOKEN = "queue-token", "other-token", "operator-token-of-the-due-jobs-measurement"
MOVE_DUE = """
local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
if #due == 0 then return due end
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1)
for first = 1, #due, 100 do
  local last = math.min(first + 99, #due)
  redis.call('RPUSH', KEYS[2], unpack(due, first, last))
  for _ = first, last do redis.call('RPUSH', KEYS[3], 1) end
end
return due"""


class Client:
    """A blocking connection that keeps only the sizes of replies. `resp.Connection` is too slow for large ones."""

    def __init__(self, port: int, token: str) -> None:
        """Connect and authenticate."""
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=90)
        self._input = self._socket.makefile("rb")
        self.call("AUTH", token)

    def call(self, *command: str) -> int:
        """Return an integer reply, or the length of a string or an array. Raises RequestError or OSError."""
        arguments = "".join(f"${len(argument)}\r\n{argument}\r\n" for argument in command)
        self._socket.sendall(f"*{len(command)}\r\n{arguments}".encode())
        return self._read()

    def close(self) -> None:
        """Disconnect."""
        self._input.close()
        self._socket.close()

    def _read(self) -> int:
        line = self._input.readline()
        if not line:
            raise ConnectionResetError
        kind, text = line[:1], line[1:-2].decode()
        if kind == b"-":
            raise RequestError(text)
        number = len(text) if kind == b"+" else int(text)
        if kind == b"$" and number >= 0:
            self._input.read(number + 2)
        elif kind == b"*":
            for _ in range(number):
                self._read()
        return number


@dataclass
class Run:
    """The observations of all threads."""

    moved: threading.Event = field(default_factory=threading.Event)
    stopped: threading.Event = field(default_factory=threading.Event)
    worker_seconds: list[float] = field(default_factory=list)
    worker_errors: list[str] = field(default_factory=list)
    small_seconds: list[float] = field(default_factory=list)
    small_errors: list[str] = field(default_factory=list)
    marked_down: set[str] = field(default_factory=set)

    def poll(self, port: int) -> None:
        """Run the script as a worker does."""
        with closing(Client(port, QUEUE_TOKEN)) as client:
            while not self.stopped.is_set():
                start = time.monotonic()
                try:
                    if client.call("EVAL", MOVE_DUE, "3", "delayed", "queue", "notify", "200") > 0:
                        self.moved.set()
                except (RequestError, OSError) as error:
                    self.worker_errors.append(str(error) or "connection lost")
                self.worker_seconds.append(time.monotonic() - start)
                self.stopped.wait(POLL_PAUSE_SECONDS)

    def send_small_requests(self, port: int) -> None:
        """Increment a counter with the other token."""
        with closing(Client(port, OTHER_TOKEN)) as client:
            while not self.stopped.wait(SMALL_PAUSE_SECONDS):
                start = time.monotonic()
                try:
                    client.call("INCR", f"small{port}")
                except (RequestError, OSError) as error:
                    self.small_errors.append(str(error) or "connection lost")
                self.small_seconds.append(time.monotonic() - start)

    def watch_peers(self, cluster: LocalCluster, node: str) -> None:
        """Note the peers that a node does not consider up."""
        while not self.stopped.wait(POLL_PAUSE_SECONDS):
            try:
                peers = peers_not_up(cluster, node)
            except OSError:
                peers = [node]
            self.marked_down.update(peers)


def peers_not_up(cluster: LocalCluster, node: str) -> list[str]:
    """Read them from a node's metrics."""
    status, _, page = cluster.request(node, "GET", "/metrics", headers={"Authorization": f"Bearer {OPERATOR_TOKEN}"})
    peers = re.findall(r'^quorate_peer_up\{\w+="(\w+)"\} (\d)', page.decode(), re.MULTILINE)
    if not peers:
        message = f"the metrics of {node} list no peers (status {status})"
        raise RuntimeError(message)
    return [peer for peer, is_up in peers if is_up == "0"]


@contextmanager
def limited_cluster(options: argparse.Namespace) -> Iterator[tuple[LocalCluster, list[int]]]:
    """Run a cluster with a cgroup for each node, and yield it with its Redis ports."""
    fields: dict[str, object] = {
        "client_auth": "token",
        "client_tokens": [QUEUE_TOKEN, OTHER_TOKEN],
        "operator_tokens": [OPERATOR_TOKEN],
    }
    if options.max_transaction_bytes:
        fields["max_transaction_bytes"] = options.max_transaction_bytes
    if IS_SMALL:
        fields["max_memory_bytes"] = options.mib << 20
    with ExitStack() as cgroups, local_cluster(default_binary(), 3, fields) as cluster:
        ports = [cluster.unused_port() for _ in cluster.ids]
        for node, port in zip(cluster.ids, ports, strict=True):
            wrapper = [] if IS_SMALL else cgroups.enter_context(memory_cgroup(node, options.mib << 20)).wrapper()
            cluster.start(node, options=["--redis-addr", f"127.0.0.1:{port}"], wrapper=wrapper)
        cluster.wait_until_ready(*cluster.ids)
        yield cluster, ports


def schedule(port: int, jobs: int, job_bytes: int) -> None:
    """Add the due jobs."""
    batch = max(1, BATCH_BYTES // job_bytes)
    with closing(Client(port, QUEUE_TOKEN)) as client:
        for first in range(0, jobs, batch):
            members = [f"{number:08}".ljust(job_bytes, "x") for number in range(first, min(first + batch, jobs))]
            client.call("ZADD", "delayed", *[word for member in members for word in ("100", member)])


def move(cluster: LocalCluster, ports: list[int], run: Run, patience_seconds: float) -> float | None:
    """Return the time until a worker has received the jobs, or None if none has."""
    with ThreadPoolExecutor(WORKERS + 2 * len(ports)) as threads:
        try:
            tasks = [threads.submit(run.send_small_requests, port) for port in ports]
            tasks += [threads.submit(run.watch_peers, cluster, node) for node in cluster.ids]
            start = time.monotonic()
            tasks += [threads.submit(run.poll, ports[number % len(ports)]) for number in range(WORKERS)]
            seconds = time.monotonic() - start if run.moved.wait(patience_seconds) else None
            time.sleep(AFTER_SECONDS)
        finally:
            run.stopped.set()
        for task in tasks:
            task.result()
    return seconds


def main() -> None:
    """Measure one backlog."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=512, help="the memory limit of each node")
    parser.add_argument("--jobs", type=int, default=size(25_000, 200))
    parser.add_argument("--job-bytes", type=int, default=500)
    parser.add_argument("--max-transaction-bytes", help="such as 32MiB; by default, the nodes choose it")
    parser.add_argument("--seconds", type=float, default=20, help="how long the workers try to move the jobs")
    options = parser.parse_args()
    run = Run()
    with limited_cluster(options) as (cluster, ports):
        pids = [cluster.pid(node) for node in cluster.ids]
        schedule(ports[0], options.jobs, options.job_bytes)
        seconds = move(cluster, ports, run, options.seconds)
        peaks_mib = [status_mib(pid, "VmHWM") for pid in pids]
        with closing(Client(ports[0], QUEUE_TOKEN)) as client:
            queued, delayed = client.call("LLEN", "queue"), client.call("ZCARD", "delayed")
    rows = [
        ["Jobs in the queue", f"{queued} of {options.jobs}"],
        ["Time to move them, s", "not moved" if seconds is None else f"{seconds:.2f}"],
        ["Slowest call of a worker, s", f"{max(run.worker_seconds):.2f}"],
        ["Failed calls of workers", f"{len(run.worker_errors)} of {len(run.worker_seconds)}"],
        ["Slowest small request, s", f"{max(run.small_seconds):.2f}"],
        ["Failed small requests", f"{len(run.small_errors)} of {len(run.small_seconds)}"],
        ["Peak resident memory, MiB", ", ".join(str(mib or "killed") for mib in peaks_mib)],
        ["Marked down", ", ".join(sorted(run.marked_down)) or "none"],
    ]
    print_table([f"{options.jobs} jobs of {options.job_bytes} bytes, nodes of {options.mib} MiB", "Result"], rows)
    if errors := Counter(run.worker_errors + run.small_errors):
        print_table(["Error", "Count"], [[text, str(count)] for text, count in errors.most_common(10)])
    if sorted([queued, delayed]) != [0, options.jobs]:
        sys.exit(f"the move was not atomic: {queued} jobs are queued, and {delayed} are delayed")
    if seconds is None or not all(peaks_mib):
        miss_limit("no worker has received the jobs, or a node was killed")
    elif not IS_SMALL and (seconds > RESEND_SECONDS or run.small_errors or run.marked_down):
        miss_limit(f"the move took more than {RESEND_SECONDS} s, or has disturbed other clients or nodes")


if __name__ == "__main__":
    main()
