"""Writes with an idempotency key, against stand-ins and a real cluster."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

import pytest
from stand import DONE, HANG_UP, SILENCE, Stand, answer

from quorate_kv import IndeterminateError, Item, RefusedError

if TYPE_CHECKING:
    from blocking import MakeClient
    from cluster import Cluster

HONORS = answer(200, '{"idempotency_ttl_ms":600000}')
EARLIER = answer(200, '{"level":8}')


def keys(*nodes: Stand) -> list[bytes]:
    """Return the idempotency keys that the nodes have received."""
    return [key for node in nodes for key in re.findall(rb"quorate-idempotency-key: (\S+)", b"".join(node.heads))]


@pytest.mark.parametrize("says", [HANG_UP, SILENCE, answer(504, '{"outcome":"indeterminate"}')])
def test_an_unknown_outcome_is_retried_with_the_same_key(says: bytes | None, make_client: MakeClient) -> None:
    with Stand(says) as first, Stand(DONE) as good:
        first.script = [HONORS]
        with make_client([first.addr, good.addr], timeout=1, retries=0, safe_retries=True) as store:
            store.put("cat", "meow")
            store.put("cat", "meow")
            store.put("cat", "meow", consistency="plain")
        sent, retried, second = keys(first, good)
        assert sent == retried != second


@pytest.mark.parametrize("status", [409, 412])
def test_a_stored_failure_settles_an_unknown_outcome(status: int, make_client: MakeClient) -> None:
    with Stand(HANG_UP) as first, Stand(answer(status, '{"detail":"no"}')) as other:
        first.script = [HONORS]
        with make_client([first.addr, other.addr], safe_retries=True) as store, pytest.raises(RefusedError):
            store.add("n")


def test_nothing_is_sent_unless_the_cluster_honors_keys(make_client: MakeClient) -> None:
    with Stand(HANG_UP) as first, Stand(EARLIER) as other:
        first.script = [EARLIER, EARLIER]
        with make_client([first.addr, other.addr], safe_retries=True) as store:
            for key in (None, "a"):
                with pytest.raises(RefusedError, match="does not support idempotency keys"):
                    store.add("n", idempotency_key=key)
        assert [head[:4] for head in first.heads + other.heads].count(b"POST") == 0
        assert keys(first, other) == []


def test_retries_end_before_the_marker_expires(make_client: MakeClient) -> None:
    with Stand(HANG_UP) as node, make_client([node.addr]) as store:
        node.script = [answer(200, '{"idempotency_ttl_ms":1000}')]
        started = time.monotonic()
        with pytest.raises(IndeterminateError):
            store.add("n", idempotency_key="a", timeout=600)
        assert time.monotonic() - started < 300


def test_a_repeat_has_the_first_result(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"once/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:
        first, repeat = (store.add(key, 5, idempotency_key=key) for _ in range(2))
        assert (first, first.version) == (repeat, repeat.version)
        for _ in range(2):
            store.transaction([Item.add(key, 1)], idempotency_key=f"{key}/2")
        with pytest.raises(RefusedError, match="422"):
            store.delete(key, idempotency_key=key)
        assert store.get(key) == b"6"
