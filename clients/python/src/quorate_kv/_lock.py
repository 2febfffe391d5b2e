"""Locks, which drive a `Lease` from a thread or from an asyncio task."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
from time import monotonic
from typing import TYPE_CHECKING

from quorate_kv._errors import QuorateError
from quorate_kv._request import Call

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from typing_extensions import Self

    from quorate_kv._answer import Answer
    from quorate_kv._lease import Lease
    from quorate_kv._queue import LockQueues

_NOT_ACQUIRED = "the lock has not been acquired"
_CALL_ERRORS = (QuorateError, RuntimeError)
"""The errors of a call. A closed client raises `RuntimeError`."""


class Lock:
    """A lock with a lease that a background thread renews. Created by `Client.lock`, and acquired at most once.

    A lease does not guarantee mutual exclusion, because the process can be paused at any time. Send `token` with every
    request to the protected resource, and make the resource reject tokens below the highest one that it has seen.
    """

    def __init__(self, lease: Lease, call: Callable[[Call], Answer], queues: Callable[[], LockQueues]) -> None:
        """Create a lock that is not acquired yet."""
        self._lease = lease
        self._call = call
        self._queues = queues
        self._changed = threading.Condition()
        """Guards the lease. The clock is read while it is locked, so that a lost lease is never revived."""
        self._renewer = threading.Thread(target=self._run, name="quorate-lock", daemon=True)

    @property
    def token(self) -> str:
        """The fencing token: the key's version at acquisition. Every later holder gets a greater one."""
        return _token(self._lease)

    @property
    def is_held(self) -> bool:
        """Whether the lease is valid now. A lost lease stays lost."""
        with self._changed:
            return self._lease.is_held(monotonic())

    def acquire(self) -> None:
        """Wait for the lock. Raises `TimeoutError` if it is still taken at the timeout."""
        with self._changed:
            self._lease.start(monotonic())
        turn = threading.Event()
        try:
            with self._queues().joined(self._lease.path, turn.set):
                turn.wait(_queue_timeout(self._lease))
                while self._lease.phase == "acquiring":
                    self._step()
        except BaseException:
            # After a KeyboardInterrupt, for example, the key may already have been written.
            with self._changed:
                self._lease.release(monotonic())
            self._run()
            raise
        _raise_error(self._lease)
        self._renewer.start()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is no longer held, and return `True`. Return `False` after `timeout` seconds."""
        end = math.inf if timeout is None else monotonic() + timeout
        with self._changed:
            while self._lease.is_held(now := monotonic()):
                if now >= end:
                    return False
                self._changed.wait(min(self._lease.until, end) - now)
        return True

    def release(self) -> None:
        """Release the lock. Raises `LockLostError` if the lease had been lost.

        After any other error, the lock may stay taken until its TTL has passed.
        """
        if self._lease.token is None:
            raise RuntimeError(_NOT_ACQUIRED)
        with self._changed:
            self._lease.release(monotonic())
            self._changed.notify_all()
        self._renewer.join()
        _raise_error(self._lease)

    def __enter__(self) -> Self:
        """Acquire the lock."""
        self.acquire()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Release the lock. An error of the release does not replace an exception from the block."""
        with contextlib.suppress(*(() if error is None else (*_CALL_ERRORS, TimeoutError))):
            self.release()

    def _run(self) -> None:
        while self._lease.phase != "ended":
            self._step()

    def _step(self) -> None:
        with self._changed:
            action = self._lease.poll(monotonic())
            if not isinstance(action, Call):
                self._changed.wait(action or 0)
                return
        result: Answer | Exception
        try:
            result = self._call(action)
        except _CALL_ERRORS as error:
            result = error
        except BaseException:
            with self._changed:
                self._lease.interrupted(monotonic())
            raise
        with self._changed:
            self._lease.handle(result, monotonic())
            self._changed.notify_all()


class AsyncLock:
    """A lock with a lease that a background task renews. Created by `AsyncClient.lock`, and acquired at most once.

    Code that blocks the event loop also blocks the renewals. See `Lock` for what a lease does not guarantee.
    """

    def __init__(
        self, lease: Lease, call: Callable[[Call], Awaitable[Answer]], queues: Callable[[], LockQueues]
    ) -> None:
        """Create a lock that is not acquired yet."""
        self._lease = lease
        self._call = call
        self._queues = queues
        self._is_over = asyncio.Event()
        """Set when the lock is released, or a response shows that the lease is lost."""
        self._driver: asyncio.Task[None] | None = None
        """Sends the requests, so that canceling the caller does not leave a write with an unknown outcome."""

    @property
    def token(self) -> str:
        """The fencing token: the key's version at acquisition. Every later holder gets a greater one."""
        return _token(self._lease)

    @property
    def is_held(self) -> bool:
        """Whether the lease is valid now. A lost lease stays lost."""
        return self._lease.is_held(monotonic())

    async def acquire(self) -> None:
        """Wait for the lock. Raises `TimeoutError` if it is still taken at the timeout.

        If this is canceled during a write, it first waits for the write and undoes it.
        """
        self._lease.start(monotonic())
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        try:
            with self._queues().joined(self._lease.path, lambda: turn.set_result(None)):
                await asyncio.wait([turn], timeout=_queue_timeout(self._lease))
                self._driver = asyncio.create_task(self._compete())
                await asyncio.shield(self._driver)
        except asyncio.CancelledError:
            await self._finish()
            raise
        _raise_error(self._lease)
        self._driver = asyncio.create_task(self._run())

    async def wait_lost(self) -> None:
        """Wait until the lock is no longer held."""
        while self._lease.is_held(now := monotonic()):
            await self._sleep_while_held(self._lease.until - now)

    async def release(self) -> None:
        """Release the lock. Raises `LockLostError` if the lease had been lost.

        After any other error, the lock may stay taken until its TTL has passed. A cancellation takes effect when the
        release has ended.
        """
        if self._lease.token is None:
            raise RuntimeError(_NOT_ACQUIRED)
        await self._finish()
        _raise_error(self._lease)

    async def __aenter__(self) -> Self:
        """Acquire the lock."""
        await self.acquire()
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Release the lock. An error of the release does not replace an exception from the block."""
        with contextlib.suppress(*(() if error is None else (*_CALL_ERRORS, TimeoutError))):
            await self.release()

    async def _compete(self) -> None:
        while self._lease.phase == "acquiring":
            await self._step()

    async def _finish(self) -> None:
        """End the lease, and defer any cancellation until then: the event loop may stop right afterwards."""
        self._lease.release(monotonic())
        self._is_over.set()
        if self._driver is not None and self._lease.is_waiting:
            self._driver.cancel()
        cancellation = None
        while self._lease.phase != "ended" or (self._driver is not None and not self._driver.done()):
            # When `asyncio.run` ends, it cancels all tasks, including the driver.
            if self._driver is None or self._driver.done():
                self._driver = asyncio.create_task(self._run())
            driver = self._driver
            try:
                await asyncio.wait([driver])
            except asyncio.CancelledError as error:
                cancellation = error
            if driver.done() and not driver.cancelled():
                driver.result()
        if cancellation is not None:
            raise cancellation

    async def _run(self) -> None:
        while self._lease.phase != "ended":
            await self._step()
        self._is_over.set()

    async def _step(self) -> None:
        action = self._lease.poll(monotonic())
        if not isinstance(action, Call):
            await (self._sleep_while_held if self._lease.phase == "held" else asyncio.sleep)(action or 0)
            return
        result: Answer | Exception
        try:
            result = await self._call(action)
        except _CALL_ERRORS as error:
            result = error
        except asyncio.CancelledError:
            self._lease.interrupted(monotonic())
            raise
        self._lease.handle(result, monotonic())

    async def _sleep_while_held(self, seconds: float) -> None:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._is_over.wait(), seconds)


def _queue_timeout(lease: Lease) -> float:
    """Return how long to wait in the queue. After that, a waiter makes one attempt, which determines its error."""
    return min(max(lease.until - monotonic(), 0), threading.TIMEOUT_MAX)


def _token(lease: Lease) -> str:
    if lease.token is None:
        raise RuntimeError(_NOT_ACQUIRED)
    return lease.token


def _raise_error(lease: Lease) -> None:
    if lease.error is not None:
        raise lease.error
