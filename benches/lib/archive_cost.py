"""`measure archive cost`: the lag and the memory of a follower, and its effect on the nodes."""

from __future__ import annotations

import math
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import TYPE_CHECKING

from archived_nodes import ArchivedCluster, CommandError, archived_cluster, peak_mib
from cpu_quota import cpu_seconds
from measurement import IS_SMALL, median_ratio, print_table, size, take_turns
from redis_nodes import wait_until

if TYPE_CHECKING:
    import argparse
    from collections.abc import Sequence
    from pathlib import Path

KEYS = size(100_000, 1000)
# A turn's CPU time includes the follower's next two passes, which read its last writes.
SETTLE_SECONDS = size(2, 0)
LAG_SECONDS = size(30, 1)
PURGE_TURNS = size(4, 1)
POLL_SECONDS = 0.05
BACKLOG_KEYS, BACKLOG_VALUE_BYTES = size(100_000, 100), 10_000
MAX_CPU_RATIO = 1.15
MAX_PURGE_RATIO = 1.25
MAX_MEDIAN_LAG_SECONDS = 10
MIN_RATE_SHARE = 0.95


@dataclass(frozen=True)
class Turn:
    """CPU microseconds per write."""

    nodes: float
    follower: float


def write(cluster: ArchivedCluster, nodes: Sequence[str], rate: int, seconds: int, mix: str = "put") -> int:
    """Write at a fixed rate through these nodes, and return the number of writes."""
    load = ["--mix", mix, "--keys", str(KEYS), "--rate", str(rate), "--secs", str(seconds)]
    done = int(cluster.bench("--nodes", ",".join(nodes), *load, "--seed", str(time.time_ns()))["total"]["done"])
    if done < (1 if IS_SMALL else MIN_RATE_SHARE * rate * seconds):
        raise CommandError(f"only {done} of {rate * seconds} writes have succeeded")
    return done


def cpu_turn(cluster: ArchivedCluster, follower: int | None, options: argparse.Namespace) -> Turn:
    """Measure one turn of writes."""
    pids = [cluster.pid(node) for node in cluster.ids]

    def used() -> tuple[float, float]:
        return sum(map(cpu_seconds, pids)), cpu_seconds(follower) if follower else 0

    before = used()
    writes = write(cluster, cluster.addresses, options.rate, options.turn_seconds)
    time.sleep(SETTLE_SECONDS)
    return Turn(*((end - start) * 1e6 / writes for start, end in zip(before, used(), strict=True)))


def purge_turn(cluster: ArchivedCluster, rate: int) -> float:
    """Return the seconds from the end of some deletes until no node has a tombstone."""

    def has_tombstones() -> bool:
        return any(cluster.json(node, "/debug/persist")["tombstones"] for node in cluster.ids)

    write(cluster, cluster.addresses, rate, size(2, 1), "delete")
    start = time.monotonic()
    if not IS_SMALL and not has_tombstones():
        raise CommandError("the deletes have left no tombstones")
    wait_until("tombstones are not purged", lambda: not has_tombstones())
    return time.monotonic() - start


def lags(cluster: ArchivedCluster, nodes: Sequence[str], rate: int) -> list[float]:
    """Sample the age of the last restorable second during writes."""
    samples, files, last_second = [], 0, 0
    with ThreadPoolExecutor(1) as threads:
        load = threads.submit(write, cluster, nodes, rate, LAG_SECONDS)
        while not load.done():
            if files != (files := len(cluster.archive_files())):
                last_second = cluster.restorable()[-1][-1]
            samples.append(time.time() - last_second)
            time.sleep(POLL_SECONDS)
        load.result()
    return samples


def catch_up_mib(cluster: ArchivedCluster) -> float:
    """Return the peak memory of a follower that has missed many large writes."""
    cluster.kill_follower()
    large = ["--key-prefix", "large-", "--value-bytes", str(BACKLOG_VALUE_BYTES)]
    cluster.load(BACKLOG_KEYS, "--nodes", ",".join(cluster.addresses[:2]), *large)
    cluster.start_follower()
    cluster.wait_until_archived(math.ceil(time.time()))
    return peak_mib(cluster.follower_pid())


def spread(figures: Sequence[float], digits: int) -> str:
    """Format the median and the range."""
    return f"{median(figures):.{digits}f} ({min(figures):.{digits}f} to {max(figures):.{digits}f})"


def compared(name: str, without: list[float], followed: list[float]) -> list[str]:
    """Return the row for the turns of both clusters."""
    ratios = [figure / base for figure, base in zip(followed, without, strict=True)]
    return [name, spread(without, 1), spread(followed, 1), spread(ratios, 2)]


def run(binary: Path, options: argparse.Namespace) -> list[str]:
    """Compare two clusters of which one has a follower, print the table, and return the missed limits."""
    with archived_cluster(binary, 3) as cluster:
        cluster.load(KEYS)
        cluster.start_follower()
        with archived_cluster(binary, 3) as plain:
            plain.load(KEYS)
            cluster.wait_until_archived(0)
            follower = cluster.follower_pid()
            cases = {
                plain: partial(cpu_turn, plain, None, options),
                cluster: partial(cpu_turn, cluster, follower, options),
            }
            turns = take_turns(cases, options.turns)
            purges = take_turns({it: partial(purge_turn, it, options.rate) for it in cases}, PURGE_TURNS)
        lag = {"all nodes up": lags(cluster, cluster.addresses, options.rate)}
        cluster.kill(cluster.ids[2])
        lag["one node down"] = lags(cluster, cluster.addresses[:2], options.rate)
        steady_mib, backlog_mib = peak_mib(cluster.follower_pid()), catch_up_mib(cluster)
    cpu = {it: [turn.nodes for turn in turns[it]] for it in turns}
    backlog_mb = BACKLOG_KEYS * BACKLOG_VALUE_BYTES // 10**6
    follower_figures = {
        "CPU of the follower per write, µs": spread([turn.follower for turn in turns[cluster]], 1),
        **{f"Lag with {case}, s": spread(samples, 1) for case, samples in lag.items()},
        "Peak memory of the follower, MiB": f"{steady_mib:.0f}",
        f"Peak memory while it catches up on {backlog_mb:,} MB, MiB": f"{backlog_mib:.0f}",
    }
    rows = [
        compared("CPU of all nodes per write, µs", cpu[plain], cpu[cluster]),
        compared("Time to purge tombstones, s", purges[plain], purges[cluster]),
        *([name, "", figure, ""] for name, figure in follower_figures.items()),
    ]
    print_table(["Figure", "Without a follower", "With a follower", "Ratio"], rows)
    limits = [
        ("the ratio of CPU time", median_ratio(cpu[cluster], cpu[plain]), MAX_CPU_RATIO),
        ("the ratio of purge time", median_ratio(purges[cluster], purges[plain]), MAX_PURGE_RATIO),
        *((f"the lag with {case}", median(samples), MAX_MEDIAN_LAG_SECONDS) for case, samples in lag.items()),
    ]
    return [f"{name} is {it:.2f}, above {limit}" for name, it, limit in limits if it > limit and not IS_SMALL]
