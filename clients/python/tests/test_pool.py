"""The connection pool."""

from __future__ import annotations

import contextlib
import math
import socket
from typing import TYPE_CHECKING

import httpcore2
from stand import DONE, FOUND, Stand

from quorate_kv._attempts import Limits
from quorate_kv._network import limited
from quorate_kv._pool import Pool

if TYPE_CHECKING:
    import pytest
    from blocking import MakeClient


def burst(pool: Pool, node: Stand, count: int) -> None:
    """Use `count` connections at the same time."""
    with contextlib.ExitStack() as responses:
        for _ in range(count):
            assert responses.enter_context(pool.stream("GET", f"http://{node.addr}/")).read() == b"meow"


def test_a_connection_is_reserved_before_its_request_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    def preempted(connection: httpcore2.HTTPConnection, request: httpcore2.Request) -> httpcore2.Response:
        monkeypatch.undo()
        burst(pool, node, 40)
        return connection.handle_request(request)

    with Stand(FOUND) as node, contextlib.closing(Pool(None)) as pool, limited(Limits(math.inf, math.inf, [])):
        monkeypatch.setattr(httpcore2.HTTPConnection, "has_expired", lambda _: False)
        burst(pool, node, 1)
        monkeypatch.setattr(httpcore2.HTTPConnection, "handle_request", preempted)
        burst(pool, node, 1)
        assert len(node.connections) == 41


def test_up_to_32_idle_connections_are_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpcore2.HTTPConnection, "has_expired", lambda _: False)
    with Stand(FOUND) as node, contextlib.closing(Pool(None)) as pool, limited(Limits(math.inf, math.inf, [])):
        burst(pool, node, 40)
        burst(pool, node, 40)
        assert len(node.connections) == 48


def test_a_write_does_not_use_a_connection_that_the_node_has_closed(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr], retries=0) as store:
        store.put("cat", "meow")
        node.connections[0].shutdown(socket.SHUT_WR)
        store.put("cat", "purr")
        assert (node.requests, len(node.connections)) == (2, 2)
