"""Measure conditional creates of distinct keys while one of three nodes is down.

Six clients send batches with If-None-Match: *. The script prints the rate and the largest promise table for each
tenth of the keys. Then the third node returns with an empty disk, and must become ready. Fails if any create does.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from local_nodes import LocalCluster, local_cluster
from measurement import default_binary, size

CLIENTS = 6
BATCH_ITEMS = 250


def promises(cluster: LocalCluster, node: str) -> int:
    """Return the number of promises that a node holds."""
    lines = cluster.request(node, "GET", "/metrics")[2].decode().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("quorate_promises "))


def create(cluster: LocalCluster, numbers: range) -> tuple[Counter[int], int]:
    """Create these keys through n1 and n2. Return how often each status came, and the largest promise table seen."""

    def batch(first: int) -> tuple[list[int], int]:
        node = cluster.ids[first // BATCH_ITEMS % 2]
        keys = range(first, min(first + BATCH_ITEMS, numbers.stop))
        items = [{"op": "put", "key": f"request/{key}", "value": "eA==", "if_none_match": "*"} for key in keys]
        response = cluster.json(node, "/batch", {"items": items})
        return [result["status"] for result in response.get("results", [response] * len(keys))], promises(cluster, node)

    with ThreadPoolExecutor(CLIENTS) as clients:
        batches = list(clients.map(batch, numbers[::BATCH_ITEMS]))
    return Counter(status for statuses, _ in batches for status in statuses), max(held for _, held in batches)


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=size(1_000_000, 5000), help="default: 1,000,000")
    options = parser.parse_args()
    tenth, failed = max(options.keys // 10, 1), 0
    with local_cluster(default_binary(), 3, {}) as cluster:
        cluster.start(*cluster.ids)
        cluster.wait_until_ready(*cluster.ids)
        cluster.request("n1", "POST", "/admin/upgrade/finish")  # a new cluster would do this a moment later
        cluster.stop("n3")
        shutil.rmtree(cluster.directory / "n3")
        for first in range(0, options.keys, tenth):
            began = time.monotonic()
            statuses, held = create(cluster, range(first, first + tenth))
            rate = tenth / (time.monotonic() - began)
            sys.stdout.write(f"{rate:8.0f} per second, at most {held} promises, statuses {dict(statuses)}\n")
            failed += tenth - statuses[HTTPStatus.NO_CONTENT]
        began = time.monotonic()
        cluster.start("n3")
        cluster.wait_until_ready("n3")
        sys.stdout.write(f"the empty node was ready after {time.monotonic() - began:.0f} s\n")
    if failed:
        sys.exit(f"{failed} creates failed")


if __name__ == "__main__":
    main()
