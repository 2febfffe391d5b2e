"""Starts and fills the clusters whose growth is measured, and describes Quorate's and Redis's in the same terms."""

from __future__ import annotations

from binascii import crc_hqx
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING

from grouped_nodes import grouped_nodes
from load_connections import ReplicatedRedisConnection, RespConnection
from measurement import size
from servers import COPIES, REDIS_SLOTS, redis_cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

NODES = size(12, 6)
SIZES = (COPIES, NODES)
KEYS_PER_NODE = size(1000, 100)


@dataclass(frozen=True)
class Group:
    """Keys, and the addresses of the owners that serve them: a replica group, or a Redis primary."""

    addresses: list[str]
    keys: list[str]


@dataclass(frozen=True)
class GroupedCluster:
    """A running cluster. Only peers connect to `peer_addresses`, so Redis has none."""

    connection: type[RespConnection]
    groups: list[Group]
    pids: list[int]
    peer_addresses: list[str]


def _keys(nodes: int) -> list[str]:
    return [f"k{number:07}" for number in range(nodes * KEYS_PER_NODE)]


def start_quorate(binary: Path, stack: ExitStack, count: int, *, shares_processes: bool = False) -> GroupedCluster:
    """Start a Quorate cluster."""
    nodes = stack.enter_context(grouped_nodes(binary, count, shares_processes=shares_processes))
    members = [nodes.redis_addresses[first : first + COPIES] for first in range(0, count, COPIES)]
    groups = [Group(*it) for it in zip(members, nodes.keys_by_group(_keys(count)), strict=True)]
    return GroupedCluster(RespConnection, groups, nodes.pids, nodes.addresses)


def start_redis(binary: str, stack: ExitStack, count: int) -> GroupedCluster:
    """Start a Redis Cluster."""
    nodes = stack.enter_context(redis_cluster(binary, count))
    groups = [Group([address], []) for address in nodes.addresses]
    for key in _keys(count):
        groups[crc_hqx(key.encode(), 0) % REDIS_SLOTS * len(groups) // REDIS_SLOTS].keys.append(key)
    return GroupedCluster(ReplicatedRedisConnection, groups, nodes.pids, [])


def start_all(
    stack: ExitStack, stores: Mapping[str, Callable[[ExitStack, int], GroupedCluster]]
) -> dict[tuple[str, int], list[GroupedCluster]]:
    """Start and fill NODES nodes for each store and size of cluster. They start together, because they mostly wait."""

    def start(store: str, count: int, own_stack: ExitStack) -> GroupedCluster:
        cluster = stores[store](own_stack, count)
        for group in cluster.groups:
            cluster.connection.fill(group.addresses[0], group.keys)
        return cluster

    with ThreadPoolExecutor(len(stores) * NODES) as pool:
        starting = {
            (store, count): [
                pool.submit(start, store, count, stack.enter_context(ExitStack())) for _ in range(NODES // count)
            ]
            for store in stores
            for count in SIZES
        }
    return {case: [it.result() for it in clusters] for case, clusters in starting.items()}
