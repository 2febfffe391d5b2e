"""Measure how throughput grows from 3 nodes to 12 in replica groups, beside Redis Cluster, on one machine.

A CPU quota turns each node into a slow machine of its own. Every node has the same number of keys and clients, and
twelve nodes are busy in every turn: four clusters of 3, or one of 12. So only the size of the cluster varies.
Needs Linux, ss, two cores and root.
"""

from __future__ import annotations

import argparse
from contextlib import ExitStack
from functools import partial
from itertools import chain, product
from typing import NamedTuple

from cpu_quota import cpu_quotas, cpu_seconds
from growth_clients import REQUESTS, at_an_owner, at_any_node, by_key
from growth_clusters import NODES, start_all, start_quorate, start_redis
from growth_command import COLUMNS, cells, growth, parse_options, prepare_process
from growth_load import Turn, drive
from measurement import default_binary, print_table, take_turns
from servers import COPIES

STORES = {"quorate": "Quorate", "redis": "Redis Cluster"}
CLIENTS = {"owner": "At an owner", "any": "At any node", "routing": "Route each key"}
ROUTINGS = {"owner": at_an_owner, "any": at_any_node, "routing": by_key}


class Case(NamedTuple):
    """A kind of load on the clusters of one size."""

    store: str
    clients: str
    request: str
    nodes: int = NODES

    def is_measured(self) -> bool:
        """Return whether the table has this row. Redis Cluster requires routing, and an MSET stays in one group."""
        if self.store == "redis" and self.clients != "routing":
            return False
        return self.request != "mset" or self.clients == "owner"

    def base(self) -> Case:
        """Return the case to compare with. Three nodes own every key, so all kinds of clients are alike there."""
        return self._replace(clients="owner", nodes=COPIES)


def print_rows(rows: list[Case], results: dict[Case, list[Turn]], quota_cores: float) -> None:
    """Print the table."""
    growths = {row: growth(results[row.base()], results[row]) for row in rows}

    def line(row: Case) -> list[str]:
        redis = row._replace(store="redis")
        ratio = f"{growths[row] / growths[redis]:.2f}" if row != redis and redis in growths else ""
        titles = [STORES[row.store], CLIENTS[row.clients], REQUESTS[row.request].title]
        return [*titles, *cells(results[row.base()], results[row], quota_cores), ratio]

    print_table(["Store", "Clients", "Request", *COLUMNS, "Growth against Redis"], map(line, rows))


def main() -> None:
    """Measure the selected rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--redis", default="redis-server", metavar="SERVER", help="default: redis-server")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES), help="default: both")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS), help="default: all")
    options = parse_options(parser)
    selected = (Case(*it) for it in product(options.stores, options.clients, options.requests))
    if not (rows := [case for case in selected if case.is_measured()]):
        parser.error("no such row: redis needs --clients routing, and mset needs --clients owner")
    prepare_process()
    stores = {"quorate": partial(start_quorate, default_binary()), "redis": partial(start_redis, options.redis)}
    with ExitStack() as stack:
        quotas = stack.enter_context(cpu_quotas(options.cores, NODES))
        clusters = start_all(stack, {row.store: stores[row.store] for row in rows})
        pids = {name: [pid for cluster in own for pid in cluster.pids] for name, own in clusters.items()}
        for pid in chain(*pids.values()):
            quotas.limit_process(pid)

        def run(case: Case) -> Turn:
            name = case.store, case.nodes
            clocks = [partial(cpu_seconds, pid) for pid in pids[name]]
            return drive(clusters[name], ROUTINGS[case.clients], REQUESTS[case.request], options.seconds, clocks)

        # Cases that are compared run close together.
        cases = [case for row in sorted(rows, key=lambda row: row.request) for case in (row.base(), row)]
        results = take_turns({case: partial(run, case) for case in cases}, options.turns)
    print_rows(rows, results, options.cores)


if __name__ == "__main__":
    main()
