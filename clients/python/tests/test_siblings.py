"""Siblings: reads of all values, writes with a context, and `merge`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from stand import DONE, END, RECEIPT, Stand, answer

from quorate_kv import BadAnswerError, IndeterminateError, RefusedError, TooManySiblingsError

if TYPE_CHECKING:
    from blocking import MakeClient
    from cluster import Cluster

CONTEXT = RECEIPT + "Quorate-Context: abc\r\n"
ONE = answer(200, "a", CONTEXT)
FULL = answer(409, '{"detail":"too many"}')


def test_a_write_with_a_context_replaces_only_what_it_has_read(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"siblings/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:
        nothing = store.get_siblings(key)
        assert nothing.values == []
        store.put(key, "a", context=nothing.context)
        first = store.get_siblings(key)
        assert (first.values, first.values[0].sibling_count) == ([b"a"], 1)
        written = store.put(key, b"\xff", context="none", content_type="a/b")
        newest, oldest = store.get_siblings(key).values
        assert (bytes(newest), newest.version, newest.content_type) == (b"\xff", written.version, "a/b")
        assert (bytes(oldest), oldest.content_type) == (b"a", "application/octet-stream")
        found = store.get(key)
        assert found is not None
        assert (bytes(found), found.sibling_count) == (b"\xff", 2)
        store.delete(key, context=first.context)
        assert store.get_siblings(key).values == [b"\xff"]
        with pytest.raises(RefusedError, match="context"):
            store.put(key, "b", context="?")


def test_a_merge_replaces_all_values_of_a_full_key(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"full/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:
        for _ in range(32):
            store.put(key, "a", context="none", content_type="text/plain", w="all")
        with pytest.raises(TooManySiblingsError):
            store.put(key, "a", context="none")
        store.merge(key, lambda values: str(len(values)))
        (merged,) = store.get_siblings(key).values
        assert (bytes(merged), merged.content_type) == (b"32", "text/plain")
        store.merge(key, lambda _: None)
        assert store.get(key) is None


def test_a_merge_reads_again_if_the_key_has_too_many_siblings(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr], timeout=10) as store:
        node.script = [ONE, FULL, ONE]
        store.merge("k", b"".join, timeout=60)
        assert [head.split(b" HTTP")[0] for head in node.heads] == [
            b"GET /kv/k?siblings=true",
            b"PUT /kv/k?siblings=true",
        ] * 2
        assert b"quorate-context: abc\r\n" in node.head


def test_only_a_merge_resends_a_write_after_an_unknown_outcome(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr], timeout=10) as store:
        node.script = [ONE, END]
        store.merge("k", b"".join, timeout=60)
        assert node.heads[1:] == [node.head] * 2
        node.script = [ONE, END, FULL]
        with pytest.raises(IndeterminateError):
            store.merge("k", b"".join, timeout=60)
        node.script = [END]
        with pytest.raises(IndeterminateError):
            store.put("k", "a", context="none")
        assert node.requests == 7


@pytest.mark.parametrize("body", ["", "[]", '{"siblings":[{"version":"1-n1.1","value":"?"}]}'])
def test_a_malformed_list_of_siblings_is_a_bad_answer(make_client: MakeClient, body: str) -> None:
    with Stand(answer(300, body, CONTEXT)) as node, make_client([node.addr]) as store, pytest.raises(BadAnswerError):
        store.get_siblings("k")
