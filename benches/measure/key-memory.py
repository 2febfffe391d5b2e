"""Measure the resident memory per key, and load three nodes until their memory limit stops them. Needs Linux."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

from measurement import IS_SMALL, size
from redis_nodes import RedisNodes, redis_nodes, wait_until

BATCH = 1000
KEYS = size(600_000, 5000)
LIMIT_MIB = size(256, 32)


def run_all(nodes: RedisNodes, command: str, keys: range, expected: object) -> None:
    """Run a command for each key, and fail on any other reply."""
    for start in range(0, len(keys), BATCH):
        for reply in nodes.run([command.format(key) for key in keys[start : start + BATCH]]):
            if reply != expected:
                sys.exit(f"{command}: {reply}")


def bytes_per_key(options: str) -> float:
    """Return the growth of one node per key, after other keys have filled its buffers."""
    with redis_nodes(1, {}) as nodes:
        run_all(nodes, "SET other:{} v" + options, range(KEYS // 5), "OK")
        [before] = nodes.highest("resident_memory_bytes")
        run_all(nodes, "SET key:{} v" + options, range(KEYS), "OK")
        return (nodes.highest("resident_memory_bytes")[0] - before) / KEYS


def peak_mib(nodes: RedisNodes) -> int:
    """Return the highest resident memory that any running node has had."""
    pages = "".join(Path(f"/proc/{nodes.cluster.pid(node)}/status").read_text() for node in nodes.connections)
    return max(map(int, re.findall(r"VmHWM:\s*(\d+)", pages))) >> 10


def fill_and_empty() -> None:
    """Check that full nodes restart, keep their keys, and accept new ones after deletes."""
    with redis_nodes(3, {"max_memory_bytes": LIMIT_MIB << 20}) as nodes:
        count = 0
        while not (errors := set(map(str, nodes.run([f"SET key:{count + i} v" for i in range(BATCH)]))) - {"OK"}):
            count += BATCH
        if not all(error.startswith("OOM") for error in errors):
            sys.exit(f"after {count:,} keys: {errors}")
        peak = peak_mib(nodes)
        nodes.kill("n3")
        nodes.start("n3")
        run_all(nodes, "GET key:{}", range(count), "v")
        run_all(nodes, "SET key:{} w", range(BATCH), "OK")
        run_all(nodes, "DEL key:{}", range(count // 10), 1)
        wait_until("new keys are accepted", lambda: nodes.run(["SET new v"]) == ["OK"])
        peak = max(peak, peak_mib(nodes))
    sys.stdout.write(f"a limit of {LIMIT_MIB} MiB holds {count:,} keys; the peak was {peak} MiB\n")
    if peak > LIMIT_MIB and not IS_SMALL:
        sys.exit("a node has exceeded its limit")


def main() -> None:
    """Print the figures."""
    fill_and_empty()
    os.environ["MIMALLOC_ALLOW_THP"] = "0"  # huge pages make memory grow in large steps
    sys.stdout.write(f"bytes per key: {bytes_per_key(''):.0f} without a TTL, {bytes_per_key(' EX 86400'):.0f} with\n")


if __name__ == "__main__":
    main()
