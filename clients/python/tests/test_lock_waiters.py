"""Locks with many waiters, and locks whose tasks are canceled."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

import pytest
from stand import DONE, SILENCE, Stand, answer

from quorate_kv import AsyncClient, AsyncLock, Client, Lock
from quorate_kv._lease import Lease
from quorate_kv._queue import LockQueues

if TYPE_CHECKING:
    from cluster import Cluster

    from quorate_kv._answer import Answer
    from quorate_kv._request import Call

LONG = 600


@pytest.mark.parametrize("closes_first", [False, True])
def test_the_end_of_the_event_loop_releases_a_lock(*, closes_first: bool) -> None:
    async def lead(store: AsyncClient, is_leading: asyncio.Event) -> None:
        async with store, store.lock("leader", ttl=LONG):
            is_leading.set()
            await asyncio.sleep(LONG)

    async def main(store: AsyncClient) -> asyncio.Task[None]:
        is_leading = asyncio.Event()
        task = asyncio.create_task(lead(store, is_leading))
        await is_leading.wait()
        if closes_first:
            await store.aclose()
        return task

    with Stand(DONE) as node:
        assert asyncio.run(main(AsyncClient([node.addr], timeout=10))).cancelled()
        assert [head.split()[0] for head in node.heads] == [b"PUT", b"DELETE"]


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("cancels_all", [False, True])
def test_a_cancellation_during_a_write_leaves_the_lock_free(
    cluster: Cluster, method: str, *, is_applied: bool, cancels_all: bool
) -> None:
    key, pending = f"lock/canceled/{method}/{is_applied}/{cancels_all}", {(method, is_applied)}

    async def main() -> None:
        task = asyncio.current_task()
        assert task is not None

        async def cancel_at(point: tuple[str, bool]) -> None:
            if point in pending:
                pending.clear()
                for it in asyncio.all_tasks() if cancels_all else [task]:
                    it.cancel()
                await asyncio.sleep(0)

        async def send(call: Call) -> Answer:
            await cancel_at((call.method, False))
            response = await store._call(call)  # noqa: SLF001
            await cancel_at((call.method, True))
            return response

        async with AsyncClient(cluster.addrs) as store, AsyncLock(Lease(key, LONG, 60, 10), send, LockQueues):
            pass

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    with Client(cluster.addrs, timeout=10) as observer:
        assert observer.get(key, consistency="atomic") is None


def test_an_interrupted_acquisition_leaves_the_lock_free(cluster: Cluster) -> None:
    def send(call: Call) -> Answer:
        response = store._call(call)  # noqa: SLF001
        if call.method == "PUT":
            raise KeyboardInterrupt
        return response

    with Client(cluster.addrs, timeout=10) as store:
        with pytest.raises(KeyboardInterrupt):
            Lock(Lease("lock/interrupted", LONG, 60, 10), send, LockQueues).acquire()
        assert store.get("lock/interrupted", consistency="atomic") is None


def test_only_the_first_waiter_sends_requests_until_it_is_canceled() -> None:
    async def main(node: Stand) -> None:
        async def work() -> None:
            async with store.lock("job", ttl=LONG, timeout=LONG):
                pass

        async with AsyncClient([node.addr], timeout=10) as store:
            first, queued, *others = [asyncio.create_task(work()) for _ in range(10)]
            while node.requests < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            node.says = DONE
            for task in (queued, first):
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
            await asyncio.gather(*others)

    with Stand(SILENCE) as node:
        # The response to the long poll never ends.
        node.script = [answer(412, '{"current": "1-n1.1"}', "Content-Type: application/problem+json\r\n"), b"HTTP/1.1 "]
        asyncio.run(main(node))
        assert node.heads[1].startswith(b"GET ")
        assert node.requests == 2 + 8 * 2
