"""The options and the columns that the growth measurements share."""

from __future__ import annotations

import resource
import signal
from statistics import mean, median
from typing import TYPE_CHECKING

from growth_clients import REQUESTS
from growth_clusters import NODES
from measurement import median_ratio, size
from servers import COPIES

if TYPE_CHECKING:
    from argparse import ArgumentParser, Namespace

    from growth_load import Turn

COLUMNS = [f"{COPIES} nodes: per second", f"{NODES} nodes: growth", "Growth by CPU", "CPU µs", "Peer packets"]
COLUMNS += ["Quota used", "Errors"]


def parse_options(parser: ArgumentParser) -> Namespace:
    """Add the shared options, and parse the command line."""
    parser.add_argument("--requests", nargs="+", choices=REQUESTS, default=list(REQUESTS), help="default: all")
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    parser.add_argument("--seconds", type=float, default=size(1000, 200) / 1000, help="of each turn; default: 1")
    parser.add_argument("--cores", type=float, default=0.1, help="the quota of each node; default: 0.1")
    options = parser.parse_args()
    if not (options.turns > 0 and options.seconds > 0):
        parser.error("--turns and --seconds must be positive")
    if not 0.001 <= options.cores <= 1:  # noqa: PLR2004 - Linux allows periods of up to a second
        parser.error("--cores must be from 0.001 to 1")
    return options


def prepare_process() -> None:
    """Stop the servers after SIGTERM too, and allow more than the usual 1,024 connections."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))


def growth(small: list[Turn], large: list[Turn]) -> float:
    """Return the throughput of the large cluster, relative to that of a small one."""
    return median_ratio((it.rate for it in large), (it.rate for it in small))


def cells(small: list[Turn], large: list[Turn], quota_cores: float) -> list[str]:
    """Return the cells of COLUMNS."""
    sizes = (small, large)
    by_cpu = NODES / COPIES * median_ratio((it.cpu_seconds for it in small), (it.cpu_seconds for it in large))
    packets = [median(it.peer_packets for it in turns) for turns in sizes]
    # In Redis Cluster, only a third of the nodes are busy with reads.
    busiest = min(median(mean(sorted(it.node_cores)[-NODES // COPIES :]) for it in turns) for turns in sizes)
    return [
        f"{round(median(it.rate for it in small), -1):,.0f}",
        f"{growth(small, large):.1f}",
        f"{by_cpu:.1f}",
        " to ".join(f"{median(it.cpu_seconds for it in turns) * 1e6:,.1f}" for turns in sizes),
        " to ".join(f"{it:.2f}" for it in packets) if any(packets) else "",
        f"{busiest / quota_cores:.0%}",
        f"{sum(it.rejected for it in small + large):,}",
    ]
