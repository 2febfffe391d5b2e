"""The default consistency of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from stand import DONE, FOUND, Stand

if TYPE_CHECKING:
    from blocking import MakeClient


def test_reads_have_the_default_unless_they_name_a_mode(make_client: MakeClient) -> None:
    with Stand(FOUND) as node, make_client([node.addr], consistency="atomic") as store:
        store.get("k")
        assert b"consistency=atomic" in node.head
        store.get("k", consistency="plain")
        assert b"consistency=plain" in node.head
        store.wait_for_change("k")
        assert b"?consistency=atomic&wait_ms=" in node.head


def test_writes_have_the_default(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr], consistency="atomic") as store:
        store.put("k", "")
        assert node.head.startswith(b"PUT /kv/k?consistency=atomic")
        store.delete("k")
        assert node.head.startswith(b"DELETE /kv/k?consistency=atomic")


def test_a_weaker_default_is_rejected(make_client: MakeClient) -> None:
    with Stand(DONE) as node, pytest.raises(ValueError, match="atomic"), make_client([node.addr], consistency="plain"):  # type: ignore[arg-type]
        pass
