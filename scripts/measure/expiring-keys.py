"""Measure keys, memory, disk and CPU time under a steady load of `SET … EX 5` on three nodes.

The cases run at the same time, each on its own cluster: `healthy`, `suspended` (one node is down and suspended, and
returns at the end), and `long-ttl`, in which nothing expires. Needs Linux.
"""

from __future__ import annotations

import argparse
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from measurement import size
from redis_nodes import RedisNodes, redis_nodes, wait_until
from wrk import Cluster

CASES = ["healthy", "suspended", "long-ttl"]
BATCHES_PER_SECOND = 50
VALUE = "x" * 100
OLD_KEYS = 100


def load(nodes: RedisNodes, ttl: int, rate: int, seconds: int) -> tuple[int, list[list[float]]]:
    """Write new keys. Return the number of errors, and the keys, memory and disk of the fullest node each second."""
    began, batch, errors, samples = time.monotonic(), rate // BATCHES_PER_SECOND, 0, []
    for turn in range(seconds * BATCHES_PER_SECOND):
        time.sleep(max(0, began + turn / BATCHES_PER_SECOND - time.monotonic()))
        errors += batch - nodes.run([f"SET s:{turn}:{i} {VALUE} EX {ttl}" for i in range(batch)]).count("OK")
        if turn % BATCHES_PER_SECOND == 0:
            samples.append(nodes.highest("keys", "resident_memory_bytes", "log_bytes"))
    return errors, samples


def measure(case: str, rate: int, seconds: int) -> tuple[str, bool]:
    """Run a case. Return its row of the table, and whether it kept its limits."""
    with redis_nodes(3, {"suspend_after_s": 3} if case == "suspended" else {}) as nodes:
        nodes.run([f"SET {kind}:{i} old" for kind in ("kept", "deleted") for i in range(OLD_KEYS)])
        if case == "suspended":
            nodes.kill("n3")
            wait_until("n3 is suspended", lambda: nodes.highest("suspended_nodes", "layout_changing") == [1, 0])
        nodes.run([f"DEL deleted:{i}" for i in range(OLD_KEYS)])
        processes = Cluster([], [nodes.cluster.pid(node) for node in nodes.connections])
        ticks, began = processes.cpu_ticks(), time.monotonic()
        errors, samples = load(nodes, 86_400 if case == "long-ttl" else 5, rate, seconds)
        ticks, took = processes.cpu_ticks() - ticks, time.monotonic() - began
        if case == "suspended":
            nodes.start("n3")
            wait_until("only the kept keys are left", lambda: nodes.highest("keys", "suspended_nodes") == [OLD_KEYS, 0])
            wait_until("n3 has them", lambda: nodes.cluster.json("n3", "/admin/status")["keys"] == OLD_KEYS)
    first, second = ([*map(max, *half)] for half in (samples[: seconds // 2], samples[seconds // 2 :]))
    peaks = [f"{first[i] / unit:,.0f}, then {second[i] / unit:,.0f}" for i, unit in enumerate([1, 1 << 20, 1 << 20])]
    cells = [case, f"{rate * seconds / took:,.0f}", *peaks, f"{ticks * 1000 / (rate * seconds):.1f}", str(errors)]
    return f"| {' | '.join(cells)} |\n", errors == 0 and (case == "long-ttl" or second[0] <= 60 * rate)


def main() -> None:
    """Print the table, with the peaks of each half of the run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--rate", type=int, default=size(5000, 200), help="per second; default: 5000")
    parser.add_argument("--seconds", type=int, default=size(600, 4), help="default: 600")
    options = parser.parse_args()
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda case: measure(case, options.rate, options.seconds), options.cases))
    sys.stdout.write("| Case | Per second | Keys | Memory, MiB | Log, MiB | CPU seconds per 100,000 | Errors |\n")
    sys.stdout.writelines(row for row, _ in results)
    if not all(has_passed for _, has_passed in results):
        sys.exit("commands have failed, or a node held more than a minute's worth of keys")


if __name__ == "__main__":
    main()
