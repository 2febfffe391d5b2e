#!/usr/bin/env python3
"""Measure a restart, the first list after it, and the rebuild of an empty node, in an idle cluster with many keys."""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from local_nodes import LocalCluster, local_cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

REBUILD_WITHIN_SECONDS = 900


@contextmanager
def timed(name: str) -> Iterator[None]:
    """Print how long the block takes."""
    began = time.monotonic()
    yield
    sys.stdout.write(f"{name}: {time.monotonic() - began:.1f} s\n")
    sys.stdout.flush()


def is_ready(cluster: LocalCluster, node: str) -> bool:
    """Return whether a node serves reads."""
    try:
        return cluster.request(node, "GET", "/ready?strict=true")[0] == HTTPStatus.OK
    except OSError:
        return False


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, metavar="BINARY")
    parser.add_argument("--keys", type=int, default=10_000_000, help="default: 10,000,000, which needs 6 GB of disk")
    options = parser.parse_args()
    with local_cluster(options.binary, 3, {}) as cluster:
        cluster.start(*cluster.ids)
        cluster.wait_until_ready(*cluster.ids)
        load = [options.binary, "bench", "--nodes", ",".join(cluster.addresses), "--load", "--keys", str(options.keys)]
        load += ["--value-bytes", "100", "--connections", "256", "--mix", "get", "--secs", "100ms", "--warm-up", "0"]
        with timed("load"):
            subprocess.run([*load, "--quiet"], check=True, stdout=subprocess.DEVNULL)
        cluster.stop(*cluster.ids)
        with timed("restart of all nodes"):
            cluster.start(*cluster.ids)
            cluster.wait_until_ready(*cluster.ids)
        with timed("first list"):
            _, _, body = cluster.request("n1", "GET", "/keys?limit=1000&timeout_ms=60000")
        if not json.loads(body).get("complete"):
            sys.exit(f"the list has failed: {body[:200]!r}")
        cluster.stop("n3")
        shutil.rmtree(cluster.directory / "n3")
        with timed("rebuild of an empty node"):
            cluster.start("n3")
            deadline = time.monotonic() + REBUILD_WITHIN_SECONDS
            while not is_ready(cluster, "n3"):
                if time.monotonic() > deadline:
                    sys.exit("the rebuild has not finished")
                time.sleep(0.2)


if __name__ == "__main__":
    main()
