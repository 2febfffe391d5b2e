"""A client that a forked process inherits."""

from __future__ import annotations

import asyncio
import multiprocessing
from typing import TYPE_CHECKING

import pytest
from stand import FOUND, Stand

from quorate_kv import AsyncClient, Client

if TYPE_CHECKING:
    from collections.abc import Callable

# The stand-in runs in threads, which the child does not need.
pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")


def in_child(function: Callable[[], None]) -> None:
    child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
    child.start()
    child.join(60)
    assert child.exitcode == 0


def test_a_child_opens_its_own_connection_and_leaves_the_parents_open() -> None:
    with Stand(FOUND) as node, Client([node.addr], timeout=30) as store:

        def read_and_close() -> None:
            with store:
                assert store.get("cat") == b"meow"

        assert store.get("cat") == b"meow"
        in_child(read_and_close)
        assert len(node.connections) == 2
        assert store.get("cat") == b"meow"
        assert node.requests == 3


def test_a_child_with_its_own_event_loop_opens_its_own_connection() -> None:
    with Stand(FOUND) as node:
        store, loop = AsyncClient([node.addr], timeout=30), asyncio.new_event_loop()

        async def read_and_close() -> None:
            async with store:
                assert await store.get("cat") == b"meow"

        assert loop.run_until_complete(store.get("cat")) == b"meow"
        in_child(lambda: asyncio.run(read_and_close()))
        assert len(node.connections) == 2
        loop.run_until_complete(read_and_close())
        loop.close()
        assert node.requests == 3
