"""Measure how throughput grows from one node per host to four in one process, with ordinary Redis clients.

A cluster has three hosts, and clients send any key to one address per host. A CPU quota turns each node's event loop
into a slow core of its own. The disk threads have no quota, but count in the CPU time of a command. Twelve nodes are
busy in every turn: four clusters of 3, or one of 12. Needs Linux, ss, two cores and root.
"""

from __future__ import annotations

import argparse
import sys
from contextlib import ExitStack
from functools import partial
from statistics import median

from cpu_quota import cpu_quotas, thread_cpu_seconds
from grouped_nodes import event_loops
from growth_clients import REQUESTS, at_any_host
from growth_clusters import NODES, SIZES, start_all, start_quorate
from growth_command import COLUMNS, cells, parse_options, prepare_process
from growth_load import Turn, drive
from measurement import default_binary, print_table, take_turns
from servers import COPIES

NODES_PER_HOST = NODES // COPIES


def busiest_share(turn: Turn) -> float:
    """Return the largest share that an event loop has of the CPU time of its host's event loops."""
    hosts = [turn.node_cores[first : first + NODES_PER_HOST] for first in range(0, NODES, NODES_PER_HOST)]
    return max(max(cores) / sum(cores) for cores in hosts if any(cores))


def main() -> None:
    """Print the table."""
    options = parse_options(argparse.ArgumentParser(description=__doc__))
    prepare_process()
    start = partial(start_quorate, default_binary(), shares_processes=True)
    with ExitStack() as stack:
        quotas, loads = stack.enter_context(cpu_quotas(options.cores, NODES)), {}
        for (_, nodes), clusters in start_all(stack, {"quorate": start}).items():
            clocks = []
            for pid in (pid for cluster in clusters for pid in cluster.pids):
                if len(threads := event_loops(pid)) != nodes // COPIES:
                    sys.exit(f"found {len(threads)} event loops in a process of {nodes // COPIES} nodes")
                quotas.limit_threads(pid, threads)
                clocks += [partial(thread_cpu_seconds, pid, thread) for thread in threads]
            loads[nodes] = partial(drive, clusters, at_any_host, seconds=options.seconds, clocks=clocks)
        cases = {(name, nodes): partial(loads[nodes], REQUESTS[name]) for name in options.requests for nodes in SIZES}
        results = take_turns(cases, options.turns)

    def row(name: str) -> list[str]:
        small, large = (results[name, nodes] for nodes in SIZES)
        return [REQUESTS[name].title, *cells(small, large, options.cores), f"{median(map(busiest_share, large)):.0%}"]

    print_table(["Request", *COLUMNS, "Busiest thread"], map(row, options.requests))


if __name__ == "__main__":
    main()
