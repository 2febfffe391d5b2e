"""The connection pool."""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING

import httpcore
from stand import FOUND, Stand

from quorate_kv._attempts import Limits
from quorate_kv._network import limited
from quorate_kv._pool import Pool

if TYPE_CHECKING:
    import pytest


def burst(pool: Pool, node: Stand, count: int) -> None:
    """Use `count` connections at the same time."""
    with contextlib.ExitStack() as responses:
        for _ in range(count):
            assert responses.enter_context(pool.stream("GET", f"http://{node.addr}/")).read() == b"meow"


def test_a_connection_is_reserved_before_its_request_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    def preempted(connection: httpcore.HTTPConnection, request: httpcore.Request) -> httpcore.Response:
        monkeypatch.undo()
        burst(pool, node, 40)
        return connection.handle_request(request)

    with Stand(FOUND) as node, contextlib.closing(Pool(None)) as pool, limited(Limits(math.inf, math.inf, [])):
        monkeypatch.setattr(httpcore.HTTPConnection, "has_expired", lambda _: False)
        burst(pool, node, 1)
        monkeypatch.setattr(httpcore.HTTPConnection, "handle_request", preempted)
        burst(pool, node, 1)
        assert len(node.connections) == 41


def test_up_to_32_idle_connections_are_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpcore.HTTPConnection, "has_expired", lambda _: False)
    with Stand(FOUND) as node, contextlib.closing(Pool(None)) as pool, limited(Limits(math.inf, math.inf, [])):
        burst(pool, node, 40)
        burst(pool, node, 40)
        assert len(node.connections) == 48
