"""`measure archive soak`: restores seconds of a run in which processes were killed, and checks each of them."""

from __future__ import annotations

import json
import math
import shutil
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict
from functools import partial
from http import HTTPStatus
from itertools import pairwise
from threading import Event
from typing import TYPE_CHECKING

from archived_nodes import ArchivedCluster, CommandError, archived_cluster
from faulty_bucket import FAULTS, FaultyProxy, faulty_bucket
from measurement import print_table
from redis_nodes import wait_until
from timed_writes import ACCOUNTS, RANDOM, TimedWrites

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Sequence
    from pathlib import Path

CLIENTS = 4  # for transfers, and as many for plain writes
REQUESTS_PER_SECOND = 50
NEW_NODE = "n4"
# How many nodes each fault kills at once.
NODES_PER_FAULT = (1, 1, 2, 1, 1, 1, 3)
# The longest times for which a process runs and is down. A short run has shorter ones.
MAX_UP_SECONDS, MAX_DOWN_SECONDS = 20, 10
STORES = ("directory", "bucket")
LAG_INTERVAL_SECONDS = 2


class Soak:
    """The load and the faults in one cluster."""

    def __init__(self, cluster: ArchivedCluster, seconds: int) -> None:
        """Prepare a run of this duration."""
        self._cluster, self._seconds, self._stop = cluster, seconds, Event()
        self._options = {node: ["--log", "info"] for node in cluster.ids}
        self.clients = TimedWrites(cluster.addresses)
        self.faults: list[tuple[float, str]] = []
        self.lags: list[float] = []

    def run(self) -> range:
        """Return the Unix seconds of the load, once the archive has passed them."""
        cluster = self._cluster
        wait_until("the accounts cannot be opened", self.clients.open_accounts)
        opened = math.ceil(time.time())
        cluster.start_follower()
        cluster.wait_until_archived(opened)
        start = math.ceil(time.time())
        requests = [self.clients.transfer, self.clients.write] * CLIENTS
        with ThreadPoolExecutor(len(requests) + 2) as threads:
            tasks = [threads.submit(self._repeat, request) for request in requests]
            tasks += [threads.submit(self._kill_followers), threads.submit(self._sample_lags)]
            try:
                self._kill_nodes(until=start + self._seconds / 2)
                self._join()
                self._kill_nodes(until=start + self._seconds)
                cluster.run("layout", "wait", "--timeout", "120s")
            finally:
                self._stop.set()
        for task in tasks:
            task.result()
        end = math.ceil(time.time())
        cluster.wait_until_archived(end)
        return range(start, end + 1)

    def _repeat(self, request: Callable[[], None]) -> None:
        due = time.monotonic()
        while not self._stop.wait(due - time.monotonic()):
            due = time.monotonic() + RANDOM.expovariate(REQUESTS_PER_SECOND / CLIENTS / 2)
            request()

    def _sample_lags(self) -> None:
        """Fail if `history` finds damage while the follower writes."""
        while not self._stop.wait(LAG_INTERVAL_SECONDS):
            self.lags.append(time.time() - self._cluster.restorable()[-1][-1])

    def _pause(self, max_seconds: float) -> bool:
        """Wait for a random time, and return whether the run goes on."""
        return not self._stop.wait(RANDOM.uniform(0, min(max_seconds, self._seconds / 8)))

    def _kill_followers(self) -> None:
        while self._pause(2 * MAX_UP_SECONDS):
            self._cluster.follower_pid()
            self._cluster.kill_follower()
            self.faults.append((time.time(), "follower"))
            self._pause(MAX_DOWN_SECONDS)
            self._cluster.start_follower()

    def _kill_nodes(self, until: float) -> None:
        """Inject at least one fault."""
        while True:
            nodes = RANDOM.sample(self._cluster.ids, RANDOM.choice(NODES_PER_FAULT))
            for node in nodes:
                self._cluster.kill(node)
                self.faults.append((time.time(), node))
            self._pause(MAX_DOWN_SECONDS)
            for node in nodes:
                self._cluster.start(node, options=self._options[node])
            for node in nodes:
                wait_until(f"{node} has not restarted", partial(self._is_alive, node))
            self._pause(min(MAX_UP_SECONDS, max(0, until - time.time())))
            if time.time() >= until:
                return

    def _is_alive(self, node: str) -> bool:
        try:
            return self._cluster.request(node, "GET", "/health")[0] == HTTPStatus.OK
        except OSError:
            return False

    def _join(self) -> None:
        """Begin the layout change. The next fault comes while it is in progress."""
        cluster = self._cluster
        address = f"127.0.0.1:{cluster.unused_port()}"
        self._options[NEW_NODE] = ["--log", "info", "--join-as", address]
        cluster.ids.append(NEW_NODE)
        cluster.addresses.append(address)
        cluster.start(NEW_NODE, options=self._options[NEW_NODE])
        wait_until(f"{NEW_NODE} cannot join", lambda: NEW_NODE in cluster.json("n1", "/admin/layout")["joining"])
        cluster.run("layout", "change", "--yes", "--add", NEW_NODE)
        self.faults.append((time.time(), "join"))


def choose_seconds(seconds: range, count: int, faults: Sequence[float]) -> list[int]:
    """Choose one second of each equal part of the run, next to a fault if there is one."""
    near_faults = {rounded(at) for at in faults for rounded in (math.floor, math.ceil)}
    parts = (seconds[a:b] for a, b in pairwise(len(seconds) * number // count for number in range(count + 1)))
    return [RANDOM.choice([second for second in part if second in near_faults] or list(part)) for part in parts]


def restore(target: ArchivedCluster, archive: Path | str, second: int) -> dict[str, str]:
    """Replace the contents of a cluster with one second of an archive, and return them."""
    target.run("import", "--as-of", str(second), "--overwrite", "--yes", str(archive))
    return {entry["key"]: entry["value"] for entry in map(json.loads, target.run("export", "--quick").splitlines())}


def unnoticed_mistakes(clients: TimedWrites, second: int, state: dict[str, str], seconds: range) -> list[str]:
    """Test the check itself: it must reject a right state at other times, and after half of a transfer."""
    half = state | {ACCOUNTS[0]: str(int(state[ACCOUNTS[0]]) + 1)}
    noticed = clients.mistakes(second, half)
    noticed |= clients.mistakes(seconds.start - 1, state) | clients.mistakes(seconds.stop, state)
    return [kind for kind in ("wrong total", "wrong balance", "missing", "written later") if kind not in noticed]


def check(target: ArchivedCluster, archive: Path | str, soak: Soak, seconds: range, count: int) -> list[str]:
    """Restore some seconds, and return a line for each that is wrong."""
    chosen = choose_seconds(seconds, count, [at for at, _ in soak.faults])
    middle, failures = chosen[(count - 1) // 2], []
    # In random order, so that imports also have to delete keys and to bring them back.
    RANDOM.shuffle(chosen)
    for second in chosen:
        try:
            state = restore(target, archive, second)
        except CommandError as error:
            failures.append(str(error))
            continue
        if mistakes := soak.clients.mistakes(second, state):
            kinds = (f"{len(keys)} {kind} ({', '.join(keys[:3])})" for kind, keys in mistakes.items())
            failures.append(f"second {second}: {'; '.join(kinds)}")
        elif second == middle and (unnoticed := unnoticed_mistakes(soak.clients, second, state, seconds)):
            failures.append(f"the check of second {second} does not notice: {', '.join(unnoticed)}")
    return failures


def save(cluster: ArchivedCluster, soak: Soak, directory: Path) -> None:
    """Stop the cluster, and copy all that is needed to investigate a failure."""
    cluster.stop(*cluster.ids)
    shutil.copytree(cluster.directory, directory)
    writes = {key: asdict(write) for key, write in soak.clients.writes.items()}
    (directory / "requests.json").write_text(json.dumps({"faults": soak.faults, "writes": writes}))


def print_traffic(counts: Counter[str], seconds: float) -> None:
    """Print the follower's requests and bytes, scaled to a day. They include its retries and restarts."""
    daily = {name: count * 86_400 / seconds for name, count in counts.items()}
    figures = {f"{it} per day": f"{daily.get(it, 0):,.0f}" for it in ("PUT", "POST", "GET", "HEAD", "DELETE")}
    figures |= {f"MB {it} per day": f"{daily.get(it, 0) / 1e6:,.0f}" for it in ("sent", "received")}
    total = sum(counts[it] for it in FAULTS)
    figures["Faulty requests"] = f"{total - counts['none']} of {total}"
    print_table(list(figures), [list(figures.values())])


def run(binary: Path, options: argparse.Namespace) -> list[str]:
    """Run the soak test with each store, print its tables, and return its failures."""
    return [f"{store}: {failure}" for store in options.stores for failure in run_with(store, binary, options)]


def run_with(store: str, binary: Path, options: argparse.Namespace) -> list[str]:
    """Run the soak test with one of STORES."""
    with ExitStack() as stack:
        cluster = stack.enter_context(archived_cluster(binary, 3))
        proxy: FaultyProxy | None = None
        if store == "bucket":
            cluster.use_bucket(proxy := stack.enter_context(faulty_bucket(cluster.unused_port())))
        soak, began = Soak(cluster, options.seconds), time.monotonic()
        try:
            seconds = soak.run()
        finally:
            cluster.kill_follower()
            if options.save:
                save(cluster, soak, options.save / store)
        spans, target = cluster.restorable(), stack.enter_context(archived_cluster(binary, 1))
        if proxy:
            print_traffic(proxy.count({}), time.monotonic() - began)
            target.use_bucket(proxy)
        target.run("backup", "--verify", str(cluster.archive))
        failures = check(target, cluster.archive, soak, seconds, options.restores)
    refused = [second for second in seconds if not any(second in span for span in spans)]
    faults = Counter("node" if name in cluster.ids else name for _, name in soak.faults)
    acknowledged = Counter(
        key.partition("/")[0]
        for key, write in soak.clients.writes.items()
        for request in (write.put, write.delete)
        if request.acknowledged < math.inf
    )
    figures = {
        "Store": store,
        "Transfers": f"{acknowledged['receipt']:,}",
        "Plain writes": f"{acknowledged['plain']:,}",
        "Node kills": str(faults["node"]),
        "Follower kills": str(faults["follower"]),
        "Restorable seconds": f"{len(seconds) - len(refused)} of {len(seconds)}",
        "Lag, s: median, maximum": f"{statistics.median(soak.lags):.0f}, {max(soak.lags):.0f}",
        "Wrong restores": f"{len(failures)} of {options.restores}",
    }
    print_table(list(figures), [list(figures.values())])
    if refused:
        failures.append(f"{len(refused)} seconds from {refused[0]} to {refused[-1]} cannot be restored, only {spans}")
    return failures + [f"no {kind}/ key was acknowledged" for kind in ("receipt", "plain") if not acknowledged[kind]]
