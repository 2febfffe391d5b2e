"""Keeps a client's routes current. It runs in a thread, so that no call waits for it."""

from __future__ import annotations

import contextlib
import json
import random
import threading
from collections import defaultdict
from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING, Any

from quorate_kv._answer import Answer
from quorate_kv._arguments import Address, check_flag, check_type
from quorate_kv._attempts import TRANSPORT_ERRORS, Limits, Nodes
from quorate_kv._network import limited
from quorate_kv._pool import Pool
from quorate_kv._process import PerProcess
from quorate_kv._request import Call
from quorate_kv._routing import Routes, key_hasher

if TYPE_CHECKING:
    import ssl

_INTERVAL_S = 30.0
_INTERVAL_AFTER_FAILURE_S = 2.0
_TIMEOUT_S = 1.0
_NO_DESCRIPTION = (*TRANSPORT_ERRORS, ValueError, KeyError, TypeError)


class Discovery:
    """Finds the nodes of a cluster, their zones and the ring."""

    def __init__(self, nodes: Nodes, tls: ssl.SSLContext | None, zone: str | None, *, route_to_owners: bool) -> None:
        """Validate the arguments. Without `zone` and `route_to_owners`, nothing is ever discovered."""
        check_type("zone", zone, str)
        check_flag("route_to_owners", route_to_owners)
        self._nodes, self._tls, self._zone = nodes, tls, zone
        self._position = key_hasher() if route_to_owners else None
        self._routes = Routes()
        self._ranks: dict[str, float] = defaultdict(random.random)
        self._finished_at = -_INTERVAL_S
        self._running = PerProcess(threading.Lock)

    def routes(self) -> Routes:
        """Return the latest routes, and start a discovery if one is due."""
        routes = self._routes
        if self._zone is not None or self._position:
            interval = _INTERVAL_AFTER_FAILURE_S if routes.failed or not routes.addresses else _INTERVAL_S
            if monotonic() >= self._finished_at + interval and self._running.get().acquire(blocking=False):
                threading.Thread(target=self._run, name="quorate-discovery", daemon=True).start()
        return routes

    def _run(self) -> None:
        try:
            with contextlib.closing(Pool(self._tls)) as pool, contextlib.suppress(*_NO_DESCRIPTION):
                self._routes = self._discover(pool)
        finally:
            self._finished_at = monotonic()
            self._running.get().release()

    def _discover(self, pool: Pool) -> Routes:
        # The cluster's addresses may not work from here, so a node counts only once it has responded with its id.
        reached: dict[str, Address] = {}
        cluster: dict[str, Any] = {}
        for address in self._nodes.addresses:
            with contextlib.suppress(*_NO_DESCRIPTION):
                page = self._describe(pool, address, with_ring=self._position is not None and not cluster)
                reached[page["node"]], cluster = address, cluster or page
        nodes = dict(enumerate(cluster["nodes"]))
        for node in nodes.values():
            if node["id"] not in reached and node["addr"] and node["state"] != "down":
                with contextlib.suppress(*_NO_DESCRIPTION):
                    address = Address.parse(node["addr"], self._nodes.scheme)
                    page = self._describe(pool, address, with_ring=False)
                    if (page["node"], page["fingerprint"]) == (node["id"], cluster["fingerprint"]):
                        reached[node["id"]] = address
        # An owner in another zone may be far away, and may lack this client's local writes.
        self._zone = self._zone or next((it["zone"] for it in nodes.values() if it["id"] == cluster["node"]), None)
        near = [index for index, node in nodes.items() if self._zone is not None and node["zone"] == self._zone]
        random.shuffle(near)  # so that the clients of a zone use different nodes
        addresses = {index: reached[node["id"]] for index, node in nodes.items() if node["id"] in reached}
        arcs = sorted((float(start), list(owners)) for start, owners in cluster.get("arcs", []))
        if any(node.get("group") for node in nodes.values()):
            # Keep to one member of each replica group, so that calls share that node's batches.
            for _, owners in arcs:
                owners.sort(key=lambda index: self._ranks[nodes[index]["id"]])
        return Routes(addresses, near, arcs, self._position)

    def _describe(self, pool: Pool, address: Address, *, with_ring: bool) -> dict[str, Any]:
        call = Call("GET", b"/cluster?ring=all" if with_ring else b"/cluster", _TIMEOUT_S)
        deadline = monotonic() + _TIMEOUT_S
        with limited(Limits(deadline, deadline, [])):
            answer = Answer.of(pool.request(**self._nodes.request(address, call, call.target)))
        if answer.status != HTTPStatus.OK or "via" in answer.headers:
            raise ValueError("no node responded directly")
        return dict(json.loads(answer.body))
