"""Run each Redis command family and HTTP data route at its largest size, on nodes in memory cgroups.

No node may be killed, small requests must succeed, and every failure must be a rejection without an effect. With
--patient, no request may fail. Each load gets a new cluster. Needs Linux and root, except in a small run, which
configures the memory limit without enforcing it.

The load `mixed` fills the index, and then runs maximum transactions, scripts, stuck readers and stuck subscribers
together for five minutes. Nodes with 256 MiB and with 1 GiB must survive that, and their memory must level off.

In the load `copies`, 45 clients copy and combine values with elements of 1 MiB, while up to 200 others read them
slowly. Nodes with 256 MiB and with 512 MiB must stay below 85% of their limit. That counts their resident memory and
their sockets, but not the page cache, which the kernel reclaims.
"""

from __future__ import annotations

import argparse
import itertools
import math
import multiprocessing
import os
import shutil
import signal
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from bulk_client import BulkClient, Outcomes, Ports, Stream, command
from cpu_quota import cpu_seconds
from local_nodes import LocalCluster, local_cluster
from measurement import IS_SMALL, default_binary, miss_limit, size
from memory_cgroup import MemoryCgroup, memory_cgroup, status_mib
from memory_copies import CopyLoad, copy_load
from memory_loads import LOADS, MIB, PATIENCE_SECONDS, Load, Request
from memory_mixed import index_percent, mixed_load, store_data
from servers import free_port

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from multiprocessing.connection import Connection

SAMPLE_SECONDS = 0.05
BACKOFF_SECONDS = 0.1
SMALL_REQUEST_PAUSE_SECONDS = 0.02
WAKE_SECONDS = 0.5
# No further request starts once the files of the average node have this size.
MAX_DISK_BYTES = 1024 * MIB
MIXED, COPIES = "mixed", "copies"
MAX_COPIES_PERCENT = 85
# The load `copies` ends early if less disk space than this is free.
MIN_FREE_DISK_BYTES = 2048 * MIB
# Memory has leveled off if its peak in the last period exceeds the earlier ones by at most this part of the limit.
PERIODS, MAX_GROWTH = 5, 0.05
ROW = "{:<24}{:>7}{:>9}{:>7}{:>9}{:>8}{:>7}{:>10}{:>13}{:>10}{:>6}  {}\n"
COLUMNS = ("ok", "rejected", "other", "anon MiB", "RSS MiB", "killed", "effects", "small failed", "small p99", "s")


@dataclass
class Node:
    """A node's process, and its peak memory so far."""

    name: str
    pid: int
    ports: Ports
    cgroup: MemoryCgroup | None
    anonymous_mib: int = 0
    resident_mib: int = 0
    # The resident memory together with the buffers of its sockets.
    total_mib: int = 0
    # The same without the pages of the binary, which the kernel can reclaim.
    unreclaimable_mib: int = 0

    def sample(self) -> bool:
        """Update the peaks, and return whether the node is running."""
        resident_mib = status_mib(self.pid, "VmHWM")
        self.resident_mib = max(self.resident_mib, resident_mib)
        anonymous_mib = status_mib(self.pid, "RssAnon")
        self.anonymous_mib = max(self.anonymous_mib, anonymous_mib)
        socket_mib = self.cgroup.socket_mib() if self.cgroup else 0
        self.total_mib = max(self.total_mib, resident_mib, status_mib(self.pid, "VmRSS") + socket_mib)
        self.unreclaimable_mib = max(self.unreclaimable_mib, anonymous_mib + socket_mib)
        return resident_mib > 0

    def kill(self) -> None:
        """Kill the process if it is running."""
        if self.sample():
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)


@contextmanager
def limited_cluster(options: argparse.Namespace, memory_mib: int) -> Iterator[tuple[LocalCluster, list[Node]]]:
    """Run a cluster with a cgroup for each node."""
    limit_bytes = memory_mib * MIB
    fields = {"timeout_ms": options.timeout_ms, "sync": options.sync}
    if IS_SMALL:
        fields["max_memory_bytes"] = limit_bytes
    with ExitStack() as cgroups, local_cluster(options.binary, options.nodes, fields) as cluster, ExitStack() as kills:
        nodes = []
        for name, port in zip(cluster.ids, cluster.ports, strict=True):
            cgroup = None if IS_SMALL else cgroups.enter_context(memory_cgroup(name, limit_bytes))
            ports, wrapper = Ports(port, free_port()), cgroup.wrapper() if cgroup else []
            cluster.start(name, options=["--redis-addr", f"127.0.0.1:{ports.redis}"], wrapper=wrapper)
            nodes.append(Node(name, int((cluster.directory / f"{name}.pid").read_text()), ports, cgroup))
            kills.callback(nodes[-1].kill)
        cluster.wait_until_ready(*cluster.ids)
        yield cluster, nodes


@dataclass
class SmallRequests:
    """The results of the clients that send small requests during a load."""

    outcomes: Outcomes = field(default_factory=Outcomes)
    seconds: list[float] = field(default_factory=list)


def send_small_requests(ports: Ports, parent: Connection) -> None:
    """Write and read over both protocols until the parent asks for the results."""
    client, seconds, key = BulkClient(ports, PATIENCE_SECONDS), [], f"small{ports.http}"
    requests: tuple[Callable[[], bool], ...] = (
        lambda: client.http(f"PUT /kv/{key}", [b"v"]),
        lambda: client.redis(command(f"GET {key}")),
        lambda: client.redis(command(f"INCR {key}:count")),
        lambda: client.http(f"GET /kv/{key}"),
    )
    for request in itertools.cycle(requests):
        start = time.monotonic()
        try:
            request()
        except OSError as error:
            client.outcomes.record(f"client: {error}")
        seconds.append(time.monotonic() - start)
        if len(seconds) == 1:
            parent.send("the key exists")
        if parent.poll(SMALL_REQUEST_PAUSE_SECONDS):
            break
    parent.send((client.outcomes, seconds))


@contextmanager
def small_requests(nodes: list[Node]) -> Iterator[SmallRequests]:
    """Run a client for each node. They are processes, so that they do not wait for the load's interpreter lock."""
    context, pipes, results = multiprocessing.get_context("fork"), [], SmallRequests()
    with ExitStack() as stack:
        for node in nodes:
            pipe, child_pipe = context.Pipe()
            process = context.Process(target=send_small_requests, args=(node.ports, child_pipe))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            child_pipe.close()
            pipe.recv()
            pipes.append(pipe)
        yield results
        for pipe in pipes:
            pipe.send("stop")
        for pipe in pipes:
            outcomes, seconds = pipe.recv()
            results.outcomes.add(outcomes)
            results.seconds += seconds


def disk_bytes(directory: Path) -> int:
    """Return the size of the files below a directory."""
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


class Run:
    """One load on a cluster, with a thread for each client."""

    def __init__(self, load: Load, nodes: list[Node], directory: Path, options: argparse.Namespace) -> None:
        """Spread the clients over the nodes."""
        self._load, self._nodes, self._directory = load, nodes, directory
        # The largest transactions get ten timeouts, and their clients may wait for the CPU too.
        timeout_seconds = 10 * options.timeout_ms / 1000 + 30
        self._clients = [BulkClient(self._ports(index), timeout_seconds) for index in range(options.clients)]
        self._waker = BulkClient(self._ports(0), timeout_seconds)
        self._numbers = itertools.count()
        self._barrier = threading.Barrier(options.clients)
        self._end = time.monotonic() + options.seconds
        self._stopped = threading.Event()

    def complete(self) -> Outcomes:
        """Send requests until the time is over, and wait for their responses. Each client sends at least one."""
        with ThreadPoolExecutor(len(self._clients) + 1) as pool:
            try:
                if self._load.wake:
                    self._watch([pool.submit(self._wake_rounds, pool)])
                else:
                    self._watch([pool.submit(self._repeat, index) for index in range(len(self._clients))])
            except BaseException:
                # The pool waits for its threads, so end their requests.
                self._stopped.set()
                self._barrier.abort()
                for node in self._nodes:
                    node.kill()
                raise
        outcomes = Outcomes()
        for client in self._clients:
            client.close()
            outcomes.add(client.outcomes)
        self._waker.close()
        outcomes.rejections += self._waker.outcomes.rejections
        outcomes.failures += self._waker.outcomes.failures
        return outcomes

    def _ports(self, index: int) -> Ports:
        return self._nodes[index % len(self._nodes)].ports

    def _is_over(self) -> bool:
        return self._stopped.is_set() or time.monotonic() >= self._end

    def _watch(self, tasks: list[Future[None]]) -> None:
        ticks = itertools.count()
        while not all(task.done() for task in tasks):
            running = [node.sample() for node in self._nodes]
            is_full = next(ticks) % 10 == 0 and disk_bytes(self._directory) > MAX_DISK_BYTES * len(self._nodes)
            if is_full or not all(running):
                self._stopped.set()
            wait(tasks, SAMPLE_SECONDS)
        for task in tasks:
            task.result()

    def _send(self, index: int, number: int) -> None:
        client = self._clients[index]
        errors = client.outcomes.errors()
        try:
            self._load.send(client, Request(number, self._load, self._ports(index + 1)))
        except OSError as error:
            client.outcomes.record(f"client: {error!r}")
        if client.outcomes.errors() != errors:
            time.sleep(BACKOFF_SECONDS)

    def _repeat(self, index: int) -> None:
        self._barrier.wait()
        self._send(index, next(self._numbers))
        while not self._is_over():
            self._send(index, next(self._numbers))

    def _wake_rounds(self, pool: ThreadPoolExecutor) -> None:
        assert self._load.wake
        for number in self._numbers:
            tasks = [pool.submit(self._send, index, number) for index in range(len(self._clients))]
            # The write is repeated, less and less often, in case it failed or a client subscribed too late.
            pause = WAKE_SECONDS
            while wait(tasks, pause).not_done:
                with suppress(OSError):
                    self._load.wake(self._waker, Request(number, self._load, self._ports(1)))
                pause *= 4
            for task in tasks:
                task.result()
            if self._is_over():
                return


def count_rejected_effects(outcomes: Outcomes, ports: Ports) -> int:
    """Return how many rejected writes have taken effect. Raises OSError if that cannot be determined."""
    with closing(Stream(ports.redis, PATIENCE_SECONDS)) as stream:

        @cache
        def read(query: str) -> str:
            deadline = time.monotonic() + PATIENCE_SECONDS / 2
            while True:
                stream.send(command(query))
                if not (reply := stream.read_reply().decode()).startswith("-"):
                    return reply
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{query}: {reply.strip()}")
                time.sleep(BACKOFF_SECONDS)

        # A few acknowledged writes show that the queries would find an effect.
        for effect in [effect for effect in outcomes.acknowledged_writes if effect.is_lasting][:3]:
            if effect.marker not in read(effect.query):
                outcomes.record(f"an acknowledged write is missing: {effect.query}")
        return sum(effect.marker in read(effect.query) for effect in outcomes.rejected_writes)


def exit_reason(node: Node, directory: Path) -> str:
    """Describe why a node is no longer running."""
    if node.cgroup and node.cgroup.has_oom_kill():
        return f"{node.name} was killed for lack of memory"
    return f"{node.name} has exited: {(directory / f'{node.name}.log').read_text()[-500:]}"


def measure(name: str, options: argparse.Namespace) -> bool:
    """Run a load and print its row. Return whether it meets all criteria."""
    load, notes, effects = LOADS[name].with_least_data() if IS_SMALL else LOADS[name], [], None
    with limited_cluster(options, options.memory_mib) as (cluster, nodes):
        with closing(BulkClient(nodes[0].ports, 2 * PATIENCE_SECONDS)) as client:
            try:
                load.data.store(client)
            except OSError as error:
                client.outcomes.record(f"client: {error}")
        if errors := client.outcomes.errors():
            sys.stdout.write(f"{name}: MISSED, because its data could not be stored: {dict(errors)}\n")
            return False
        with small_requests(nodes) as small:
            start = time.monotonic()
            outcomes = Run(load, nodes, cluster.directory, options).complete()
            seconds = time.monotonic() - start
        if all(node.sample() for node in nodes):
            try:
                effects = count_rejected_effects(outcomes, nodes[0].ports)
            except OSError as error:
                notes.append(f"the writes could not be verified: {error!r}")
        exits = [exit_reason(node, cluster.directory) for node in nodes if not node.sample()]
    small_errors = small.outcomes.errors()
    criteria = {
        "killed": exits,
        "rejected": options.patient and outcomes.rejections,
        "other": outcomes.failures,
        "effects": effects or notes,
        "small": small_errors,
    }
    missed = ", ".join(criterion for criterion, is_missed in criteria.items() if is_missed)
    row = ROW.format(
        name,
        outcomes.successes,
        outcomes.rejections.total(),
        outcomes.failures.total(),
        max(node.anonymous_mib for node in nodes),
        max(node.resident_mib for node in nodes),
        len(exits),
        f"{'?' if effects is None else effects}/{len(outcomes.rejected_writes)}",
        f"{small_errors.total()}/{len(small.seconds)}",
        f"{sorted(small.seconds)[len(small.seconds) * 99 // 100] * 1000:.0f} ms",
        f"{seconds:.1f}",
        f"MISSED: {missed}" if missed else "ok" if outcomes.successes else "ok, but nothing succeeded",
    )
    for kind, messages in (("rejected", outcomes.rejections), ("other", outcomes.failures), ("small", small_errors)):
        notes += [f"{kind} x{count}: {message}" for message, count in messages.most_common(3)]
    sys.stdout.write(row + "".join(f"    {note}\n" for note in exits + notes))
    return not missed


def peak_mib(nodes: list[Node], seconds: float) -> int:
    """Return the highest anonymous memory of any node from now on, for this long or until one exits."""
    end = time.monotonic() + seconds
    for node in nodes:
        node.anonymous_mib = 0
    while all(node.sample() for node in nodes) and time.monotonic() < end:
        time.sleep(SAMPLE_SECONDS)
    return max(node.anonymous_mib for node in nodes)


def measure_mixed(memory_mib: int, options: argparse.Namespace) -> bool:
    """Run the mixed load and print its results. Return whether the nodes have survived and leveled off."""
    with limited_cluster(options, memory_mib) as (cluster, nodes):
        store_data(cluster, nodes[0].ports, options.index_percent)
        start = f"index {index_percent(cluster):.0f}% full, {peak_mib(nodes, 0)} MiB at the start"
        with small_requests(nodes) as small, mixed_load([node.ports for node in nodes]) as results:
            peaks = [peak_mib(nodes, options.mixed_seconds / PERIODS) for _ in range(PERIODS)]
        exits = [exit_reason(node, cluster.directory) for node in nodes if not node.sample()]
    # A small run is too short to level off.
    still_grows = not IS_SMALL and peaks[-1] > max(peaks[:-1]) + MAX_GROWTH * memory_mib
    missed = exits or (["memory still grows"] if still_grows else [])
    result = f"MISSED: {', '.join(missed)}" if missed else "ok"
    sys.stdout.write(f"{MIXED}, {memory_mib} MiB: {start}, peaks of anon MiB {peaks}: {result}\n")
    print_outcomes(results | {"small": small.outcomes})
    return not missed


def measure_copies(memory_mib: int, options: argparse.Namespace) -> bool:
    """Run the load `copies` and print its results. Return whether the nodes have stayed below their bound."""
    load = CopyLoad(options.copies_clients, options.slow_readers, options.element_kib << 10)
    missed: list[str] = []
    with limited_cluster(options, memory_mib) as (cluster, nodes):
        load.store(nodes[0].ports)
        peaks, disk_peaks = [], []
        cpu_before = {node.name: cpu_seconds(node.pid) for node in nodes}
        with small_requests(nodes) as small, copy_load(load, [node.ports for node in nodes]) as results:
            end = time.monotonic() + options.copies_seconds
            while time.monotonic() < end and not missed:
                peaks.append(peak_mib(nodes, 1))
                disk_peaks.append(disk_bytes(cluster.directory) // MIB)
                missed = [exit_reason(node, cluster.directory) for node in nodes if not node.sample()]
                if shutil.disk_usage(cluster.directory).free < MIN_FREE_DISK_BYTES:
                    missed.append("the disk is nearly full")
        running = [node for node in nodes if node.sample()]
        cpu = {node.name: cpu_seconds(node.pid) - cpu_before[node.name] for node in running}
        written_mib = sum(written_bytes(node.pid) for node in running) // MIB
    completed = sum(outcomes.successes for outcomes in results.values())
    missed += [f"{node.name} has exited" for node in nodes if node not in running and not missed]
    max_mib = memory_mib * MAX_COPIES_PERCENT / 100
    missed += [f"{node.name} reached {MAX_COPIES_PERCENT}%" for node in nodes if node.total_mib >= max_mib]
    missed += [] if completed else ["nothing succeeded"]
    result = f"MISSED: {', '.join(missed)}" if missed else "ok"
    lines = [
        f"{COPIES}, {memory_mib} MiB, {options.copies_seconds:g} s: {result}",
        *(
            f"{node.name}: peak {node.total_mib} MiB ({100 * node.total_mib / memory_mib:.0f}%), "
            f"{node.unreclaimable_mib} MiB without the binary, {cpu.get(node.name, math.nan):.1f} s of CPU time"
            for node in nodes
        ),
        f"peaks of anon MiB over time: {by_period(peaks)}",
        f"disk, all nodes: {written_mib} MiB written, peaks of MiB in use over time: {by_period(disk_peaks)}",
    ]
    if completed and running == nodes:
        lines.append(f"CPU, all nodes: {1000 * sum(cpu.values()) / completed:.1f} ms per completed large request")
    sys.stdout.write("\n    ".join(lines) + "\n")
    print_outcomes(dict(sorted(results.items())) | {"small": small.outcomes})
    return not missed


def by_period(samples: list[int]) -> list[int]:
    """Return the highest sample of each period of a run."""
    length = max(1, math.ceil(len(samples) / PERIODS))
    return [max(samples[start : start + length]) for start in range(0, len(samples), length)]


def written_bytes(pid: int) -> int:
    """Return how much a process has written to disks."""
    return int(Path(f"/proc/{pid}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])


def print_outcomes(results: dict[str, Outcomes]) -> None:
    """Print the counts and the most frequent errors of each kind of client."""
    for name, outcomes in results.items():
        counts = f"{outcomes.successes} ok, {outcomes.rejections.total()} rejected, {outcomes.failures.total()} other"
        errors = "".join(f"        x{count}: {message}\n" for message, count in outcomes.errors().most_common(2))
        sys.stdout.write(f"    {name}: {counts}\n{errors}")
    sys.stdout.flush()


def parse_options() -> argparse.Namespace:
    """Parse the command line, and fill in the defaults of the selected mode."""
    names = [*LOADS, MIXED, COPIES]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"Loads: {', '.join(names)}")
    parser.add_argument("loads", nargs="*", default=["*"], help="names, or patterns such as 'http-*' (default: all)")
    parser.add_argument("--patient", action="store_true", default=IS_SMALL, help="few clients and a long timeout")
    parser.add_argument("--clients", type=int, help="default: 200, or 12 with --patient")
    parser.add_argument("--timeout-ms", type=int, help="the nodes' timeout (default: 800, or 60000 with --patient)")
    parser.add_argument("--seconds", type=float, default=size(4, 0), help="how long each load starts requests")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--memory-mib", type=int, default=512, help="the limit of each node")
    parser.add_argument("--mixed-mib", type=int, nargs="+", default=[256, 1024], help="the limits for the mixed load")
    parser.add_argument("--mixed-seconds", type=float, default=size(300, 2), help="its duration at each limit")
    parser.add_argument("--index-percent", type=int, default=size(90, 1), help="how full its index is")
    parser.add_argument("--copies-mib", type=int, nargs="+", default=[256, 512], help="the limits for the load copies")
    parser.add_argument("--copies-seconds", type=float, default=size(300, 2), help="its duration at each limit")
    parser.add_argument("--copies-clients", type=int, default=size(45, 3), help="the number of its writers")
    parser.add_argument("--slow-readers", type=int, default=size(200, 3), help="the most that it has at a time")
    parser.add_argument("--element-kib", type=int, default=1024, help="the size of its elements, at most 1024")
    parser.add_argument("--sync", default="always", help="the nodes' sync setting")
    parser.add_argument("--binary", type=Path, help="default: QUORATE_BIN, or a dist build")
    options = parser.parse_intermixed_args()
    for pattern in options.loads:
        if not any(fnmatch(name, pattern) for name in names):
            parser.error(f"no load matches '{pattern}'")
    options.loads = [name for name in names if any(fnmatch(name, pattern) for pattern in options.loads)]
    options.clients = options.clients or size(12 if options.patient else 200, 1)
    options.timeout_ms = options.timeout_ms or (60_000 if options.patient else 800)
    options.binary = options.binary or default_binary()
    return options


def main() -> None:
    """Print a row as each load finishes."""
    options, missed = parse_options(), []
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that nodes and cgroups are removed
    if any(name in LOADS for name in options.loads):
        sys.stdout.write(
            f"nodes: {options.nodes} of {options.memory_mib} MiB, clients: {options.clients}, "
            f"timeout: {options.timeout_ms} ms\n{ROW.format('load', *COLUMNS, 'result')}"
        )
    for name in options.loads:
        sys.stdout.flush()
        if name == MIXED:
            met = [measure_mixed(mib, options) for mib in options.mixed_mib]
        elif name == COPIES:
            met = [measure_copies(mib, options) for mib in options.copies_mib]
        else:
            met = [measure(name, options)]
        if not all(met):
            missed.append(name)
    sys.stdout.flush()
    if missed:
        miss_limit(f"{len(missed)} of {len(options.loads)} loads missed a criterion: {' '.join(missed)}")


if __name__ == "__main__":
    main()
