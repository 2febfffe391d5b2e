"""Routing by zone and by owner."""

from __future__ import annotations

import json
import threading
import urllib.request
from typing import TYPE_CHECKING
from urllib.parse import quote

from stand import DONE, FOUND, Stand, answer

if TYPE_CHECKING:
    from blocking import MakeClient
    from cluster import Cluster


def await_discovery() -> None:
    for thread in threading.enumerate():
        if thread.name == "quorate-discovery":
            thread.join()


def test_writes_are_coordinated_by_the_first_owner(make_client: MakeClient, cluster: Cluster) -> None:
    with make_client(cluster.addrs, route_to_owners=True) as store:
        store.get("routed")
        await_discovery()
        for key in (f"routed/ä?{i}" for i in range(30)):
            with urllib.request.urlopen(f"http://{cluster.addrs[0]}/cluster?key={quote(key)}") as response:
                page = json.load(response)
            owner = page["nodes"][page["place"]["owners"][0]]["id"]
            assert f"-{owner}." in store.put(key, b"v", consistency="local").version


def test_calls_stay_in_the_zone_until_it_fails(make_client: MakeClient) -> None:
    with Stand(FOUND) as far, Stand(FOUND) as near:
        stands = {"far": far, "near": near}
        nodes = [{"id": name, "addr": stand.addr, "zone": name, "state": "up"} for name, stand in stands.items()]
        for name, stand in stands.items():
            page = json.dumps({"node": name, "nodes": nodes, "fingerprint": "1"})
            stand.says = answer(200, page, "Quorate-Version: 1-n1.1\r\nQuorate-Receipt: r=1/1\r\n")
        with make_client([far.addr], zone="near", retries=0) as store:
            store.get("k")
            await_discovery()
            far.says = near.says = DONE
            far.requests = near.requests = 0
            store.put("k", b"v")
            assert (near.requests, far.requests) == (1, 0)
            near.says = answer(503, json.dumps({"outcome": "rejected"}))
            store.put("k", b"v")
            assert (near.requests, far.requests) == (2, 1)


def test_calls_keep_to_one_member_of_a_replica_group(make_client: MakeClient) -> None:
    with Stand(FOUND) as one, Stand(FOUND) as other:
        stands = {"n1": one, "n2": other}
        nodes = [
            {"id": name, "addr": it.addr, "zone": None, "group": "g1", "state": "up"} for name, it in stands.items()
        ]
        for name, stand in stands.items():
            page = json.dumps({"node": name, "nodes": nodes, "fingerprint": "1", "arcs": [[0, [0, 1]], [0.5, [1, 0]]]})
            stand.says = answer(200, page, "Quorate-Version: 1-n1.1\r\nQuorate-Receipt: r=1/1\r\n")
        with make_client([one.addr], route_to_owners=True) as store:
            store.get("k")
            await_discovery()
            one.requests = other.requests = 0
            for i in range(20):
                store.get(f"k{i}")
            assert {one.requests, other.requests} == {0, 20}
