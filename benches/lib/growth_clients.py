"""The requests of a growth measurement, and the ways in which clients choose a node for them."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from growth_clusters import GroupedCluster
from servers import COPIES

# The parts of a request: the index of an address of the client, the encoded commands, and the number of replies.
Parts = list[tuple[int, bytes, int]]


@dataclass(frozen=True)
class Request:
    """A command or a pipeline."""

    title: str
    command: str
    keys: int = 1
    commands: int = 1
    clients_per_node: int = 22


REQUESTS = {
    "set": Request("`SET`", "SET"),
    "get": Request("`GET`", "GET"),
    "pipeline": Request("`GET`, pipelines of 16", "GET", keys=16, commands=16, clients_per_node=4),
    "mset": Request("`MSET` of 3 keys", "MSET", keys=3),
}


@dataclass(frozen=True)
class Route:
    """The addresses that a client connects to, and the requests that it chooses from."""

    addresses: list[str]
    requests: list[Parts]


# Returns the routes among which a cluster's clients are divided equally.
Routing = Callable[[GroupedCluster, Request], list[Route]]


def _encode(cluster: GroupedCluster, request: Request, keys_by_address: list[list[str]]) -> list[Parts]:
    """Deal the keys to requests at random. They are encoded in advance, so that the load generator is not the limit."""
    keys = [(index, key) for index, own in enumerate(keys_by_address) for key in own]
    random.shuffle(keys)
    requests = []
    for end in range(request.keys, len(keys) + 1, request.keys):
        parts: dict[int, list[str]] = {}
        for index, key in keys[end - request.keys : end]:
            parts.setdefault(index, []).append(key)
        requests.append([(index, *cluster.connection.pipeline(request.command, own)) for index, own in parts.items()])
    return requests


def at_an_owner(cluster: GroupedCluster, request: Request) -> list[Route]:
    """Connect to one node, and use only its keys."""
    routes = []
    for group in cluster.groups:
        requests = _encode(cluster, request, [group.keys])
        routes += [Route([address], requests) for address in group.addresses]
    return routes


def by_key(cluster: GroupedCluster, request: Request) -> list[Route]:
    """Connect to one owner in each group, and split a pipeline among them."""
    requests = _encode(cluster, request, [group.keys for group in cluster.groups])
    return [Route(list(owners), requests) for owners in zip(*(it.addresses for it in cluster.groups), strict=True)]


def at_any_node(cluster: GroupedCluster, request: Request) -> list[Route]:
    """Connect to one node, and use all keys."""
    requests = _encode(cluster, request, [[key for group in cluster.groups for key in group.keys]])
    return [Route([address], requests) for group in cluster.groups for address in group.addresses]


def at_any_host(cluster: GroupedCluster, request: Request) -> list[Route]:
    """Connect to the first node of one host, as a proxy does, and use all keys."""
    return at_any_node(cluster, request)[:COPIES]
