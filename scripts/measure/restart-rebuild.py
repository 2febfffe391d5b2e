"""Measure a restart, the first list after it, and the rebuild of an empty node, in an idle cluster with many keys."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING

from local_nodes import local_cluster
from measurement import default_binary, size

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


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--keys", type=int, default=size(10_000_000, 5000), help="default: 10,000,000, which needs 6 GB of disk"
    )
    options = parser.parse_args()
    binary = default_binary()
    with local_cluster(binary, 3, {}) as cluster:
        cluster.start(*cluster.ids)
        cluster.wait_until_ready(*cluster.ids)
        load = [str(binary), "bench", "--nodes", ",".join(cluster.addresses), "--load", "--keys", str(options.keys)]
        load += ["--value-bytes", "100", "--connections", "256", "--mix", "get", "--secs", "100ms", "--warm-up", "0"]
        with timed("load"):
            subprocess.run([*load, "--quiet"], check=True, stdout=subprocess.DEVNULL)
        cluster.stop(*cluster.ids)
        with timed("restart of all nodes"):
            cluster.start(*cluster.ids)
            cluster.wait_until_ready(*cluster.ids)
        with timed("first list"):
            page = cluster.json("n1", "/keys?limit=1000&timeout_ms=60000")
        if not page.get("complete"):
            sys.exit(f"the list has failed: {str(page)[:200]}")
        cluster.stop("n3")
        shutil.rmtree(cluster.directory / "n3")
        with timed("rebuild of an empty node"):
            cluster.start("n3")
            cluster.wait_until_ready("n3", seconds=REBUILD_WITHIN_SECONDS)


if __name__ == "__main__":
    main()
