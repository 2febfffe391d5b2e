"""The client of `scripts/demo-redis`: counts with INCR and takes a lock with redis-py, then checks the results.

Usage: redis_workload.py PORT; it runs until stdin is closed, and exits with 1 if a check fails.
"""

from __future__ import annotations

import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from threading import Event

from redis import Redis, RedisError, ResponseError
from redis.backoff import NoBackoff
from redis.retry import Retry

# One connection each, so that HAProxy gives every node some of them.
COUNTERS = 3
LOCKERS = 3
# A lock whose holder lost its connection stays taken for this long.
LEASE_SECONDS = 1.0
HOLD_SECONDS = 0.01
THINK_SECONDS = 0.01
MAX_PAUSE_SECONDS = 5.0


@dataclass
class Results:
    """The outcomes of all threads. Times are from the monotonic clock."""

    # The time and the reply of each acknowledged INCR.
    increments: list[tuple[float, int]] = field(default_factory=list)
    # The errors of increments that may have been applied, and of those that were not.
    unknown: list[RedisError] = field(default_factory=list)
    rejected: list[RedisError] = field(default_factory=list)
    # The start and the end of each period in which a thread held the lock.
    holds: list[tuple[float, float]] = field(default_factory=list)


def say(line: str) -> None:
    """Print a line at once, so that it appears in order with the demo's output."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def connect(port: int) -> Redis:
    """Return a client that never resends a command, because a resent INCR can count twice."""
    return Redis(host="127.0.0.1", port=port, socket_timeout=5, retry=Retry(NoBackoff(), 0))


def count(client: Redis, results: Results, stop: Event) -> None:
    """Increment the counter until `stop` is set."""
    while not stop.wait(THINK_SECONDS):
        try:
            value = client.incr("counter")
        except RedisError as error:  # noqa: PERF203 - each failure is an outcome to record
            is_rejected = isinstance(error, ResponseError) and not str(error).startswith("INDETERMINATE")
            (results.rejected if is_rejected else results.unknown).append(error)
        else:
            results.increments.append((time.monotonic(), value))


def take_locks(client: Redis, results: Results, stop: Event) -> None:
    """Acquire, hold and release the lock until `stop` is set."""
    while not stop.wait(THINK_SECONDS):
        lock = client.lock("lock", timeout=LEASE_SECONDS)
        # The lease starts no earlier than the request, and the holder may rely on the lock only until it ends.
        expiry = time.monotonic() + LEASE_SECONDS
        with suppress(RedisError):
            if lock.acquire(blocking=False):
                start = time.monotonic()
                time.sleep(HOLD_SECONDS)
                if start < expiry:
                    results.holds.append((start, min(time.monotonic(), expiry)))
                lock.release()


def read_counter(client: Redis) -> int:
    """Return the stored count. Retries for a few seconds."""
    for _ in range(50):
        with suppress(RedisError):
            return int(client.get("counter") or 0)
        time.sleep(0.1)
    return int(client.get("counter") or 0)


def report(results: Results, stored: int, start: float, end: float) -> bool:
    """Print the results, and return whether all checks pass."""
    acked, unknown, holds = len(results.increments), len(results.unknown), sorted(results.holds)
    repeated = acked - len({value for _, value in results.increments})
    overlaps = sum(later[0] < earlier[1] for earlier, later in pairwise(holds))

    def longest_pause(times: list[float]) -> float:
        return max(later - earlier for earlier, later in pairwise(sorted([start, *times, end])))

    count_pause = longest_pause([at for at, _ in results.increments])
    lock_pause = longest_pause([at for at, _ in holds])
    checks = [
        (f"acknowledged increments: {acked} ({unknown} more unknown, {len(results.rejected)} rejected)", acked > 0),
        (f"stored count:            {stored} (must be {acked} to {acked + unknown})", 0 <= stored - acked <= unknown),
        (f"repeated INCR replies:   {repeated}", repeated == 0),
        (f"lock holders:            {len(holds)} ({overlaps} overlapped)", len(holds) > 0 and overlaps == 0),
        (f"longest pause of INCR:   {count_pause:.2f} s", count_pause < MAX_PAUSE_SECONDS),
        (f"longest pause of locks:  {lock_pause:.2f} s (lease: {LEASE_SECONDS:g} s)", lock_pause < MAX_PAUSE_SECONDS),
    ]
    say("")
    for line, passed in checks:
        say(line if passed else f"{line}  FAILED")
    return all(passed for _, passed in checks)


def main(port: int) -> bool:
    """Run the threads until stdin is closed, and return whether all checks pass."""
    results, stop = Results(), Event()
    read_counter(connect(port))  # waits until the cluster serves requests
    start = time.monotonic()
    with ThreadPoolExecutor(COUNTERS + LOCKERS) as pool:
        tasks = [count] * COUNTERS + [take_locks] * LOCKERS
        futures = [pool.submit(task, connect(port), results, stop) for task in tasks]
        try:
            while not select.select([sys.stdin], [], [], 1)[0]:
                failed = len(results.unknown) + len(results.rejected)
                progress = f"{len(results.increments):5} increments, {failed} errors, {len(results.holds):4} locks"
                say(f"  {time.monotonic() - start:2.0f} s: {progress}")
        finally:
            stop.set()
        end = time.monotonic()
        for future in futures:
            future.result()
    return report(results, read_counter(connect(port)), start, end)


if __name__ == "__main__":
    sys.exit(0 if main(int(sys.argv[1])) else 1)
