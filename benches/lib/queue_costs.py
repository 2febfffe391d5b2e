"""Measure the rate and the CPU time of jobs in four job queues, beside Redis under `appendfsync always`.

The jobs are sent while the workers are paused, and then drained, so a job's cost is that of sending and running it.
Cases take turns, and figures are medians. CPU time is that of all servers. Needs Linux.
"""

from __future__ import annotations

import argparse
import itertools
import signal
import time
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from typing import TYPE_CHECKING

from cpu_quota import cpu_seconds
from measurement import default_binary, print_table, size, take_turns
from queue_apps import APPS, Queue
from servers import quorate, redis

if TYPE_CHECKING:
    from wrk import Cluster

JOBS = size(1_000, 20)
WARM_UP_JOBS = size(50, 5)
JOBS_PER_PROCESS = 8
NUMBERS = itertools.count()


@dataclass(frozen=True)
class Cost:
    """The result of one turn."""

    jobs_per_second: float
    cpu_microseconds: float


def take_turn(app: str, clients: int, servers: Cluster, backlog: int) -> Cost:
    """Send and run jobs, `clients` at a time."""
    queue = Queue(app, f"queue{next(NUMBERS)}")
    first = servers.addresses[0]
    processes = -(-clients // JOBS_PER_PROCESS)

    def cpu() -> float:
        return sum(map(cpu_seconds, servers.pids))

    queue.send(first, WARM_UP_JOBS)
    with queue.workers((servers.addresses * processes)[:processes], clients // processes) as workers:
        workers.wait_for(WARM_UP_JOBS)
        with workers.paused():
            if backlog:
                queue.send(first, backlog, JOBS_PER_PROCESS)
            cpu_before = cpu()
            sending_seconds = queue.send(first, JOBS, clients)
            sending_cpu = cpu() - cpu_before
            resumed = time.time()
        workers.wait_for(WARM_UP_JOBS + JOBS)
        running_cpu = cpu() - cpu_before - sending_cpu
        # With a backlog, the workers have gone on meanwhile.
        ran = workers.finished().total() - WARM_UP_JOBS
        running_seconds = workers.last_finished() - resumed
    return Cost(1 / (sending_seconds / JOBS + running_seconds / ran), 1e6 * (sending_cpu / JOBS + running_cpu / ran))


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--apps", nargs="+", choices=APPS, default=list(APPS))
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16], help="senders and workers; default: 1 16")
    parser.add_argument("--turns", type=int, default=size(3, 1), help="of each case; default: 3")
    parser.add_argument("--backlog", type=int, default=size(0, 50), help="jobs that wait in each queue; default: 0")
    parser.add_argument("--all-nodes", action="store_true", help="connect each worker process to another node")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows = list(itertools.product(options.apps, options.clients))
    with ExitStack() as stack:
        _, nodes = stack.enter_context(quorate(default_binary()))
        stores = {
            "Quorate": nodes if options.all_nodes else replace(nodes, addresses=nodes.addresses[:1]),
            "Redis with two replicas": stack.enter_context(redis("redis-server")),
            "One Redis": stack.enter_context(redis("redis-server", copies=1)),
        }
        cases = {
            (row, name): partial(take_turn, *row, servers, options.backlog)
            for row in rows
            for name, servers in stores.items()
        }
        results = take_turns(cases, options.turns)

    def cell(costs: list[Cost]) -> str:
        rate = median(it.jobs_per_second for it in costs)
        cpu = median(it.cpu_microseconds for it in costs)
        return f"{round(rate, -1):,.0f} ({cpu / 1000:.2f})"

    print_table(
        ["Jobs per second (CPU ms per job)", "Clients", *stores],
        [[app, str(clients), *(cell(results[(app, clients), name]) for name in stores)] for app, clients in rows],
    )


if __name__ == "__main__":
    main()
