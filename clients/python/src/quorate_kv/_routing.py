"""Chooses a node by the client's zone and by the owners of a key. This module does no I/O."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from quorate_kv._arguments import Address

_KEY_SEED = 0x7175_6F72_2D6B_6579
_MAX_ROUTED_ATTEMPTS = 2


def key_hasher() -> Callable[[bytes], float]:
    """Return the function that maps a key to its position on the ring, from 0 to 1."""
    try:
        from xxhash import xxh3_64_intdigest  # noqa: PLC0415
    except ImportError as error:
        raise ImportError("route_to_owners requires xxhash: pip install 'quorate-kv[routing]'") from error
    return lambda key: xxh3_64_intdigest(key, seed=_KEY_SEED) / 2**64


@dataclass
class Routes:
    """The result of one discovery. Nodes are identified by their index in `GET /cluster`."""

    addresses: dict[int, Address] = field(default_factory=dict)
    """The nodes that the client has reached."""
    near: list[int] = field(default_factory=list)
    """The nodes in the client's zone."""
    arcs: list[tuple[float, list[int]]] = field(default_factory=list)
    """The start of each range of the ring, and its owners."""
    position: Callable[[bytes], float] | None = None
    failed: set[Address] = field(default_factory=set)

    def choose(self, target: bytes) -> list[Address]:
        """Return the nodes to try before the configured ones: those in the client's zone, and owners first."""
        owners: list[int] = []
        if self.position and self.arcs and target.startswith(b"/kv/"):
            key = unquote_to_bytes(target.removeprefix(b"/kv/").partition(b"?")[0])
            owners = self.arcs[bisect_right(self.arcs, self.position(key), key=lambda arc: arc[0]) - 1][1]
        nodes = sorted(dict.fromkeys(owners + self.near), key=lambda node: node not in self.near)
        reached = (self.addresses[node] for node in nodes if node in self.addresses)
        return [address for address in reached if address not in self.failed][:_MAX_ROUTED_ATTEMPTS]
