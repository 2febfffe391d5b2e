"""The blocking and asyncio iterators of a watch, which carry out the commands of a `Watcher`."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import httpcore2

from quorate_kv._answer import Answer
from quorate_kv._attempts import TRANSPORT_ERRORS
from quorate_kv._changes import WatchEvent
from quorate_kv._errors import UnavailableError
from quorate_kv._network import limited
from quorate_kv._watcher import Close, Command, Fetch, Open, Read, Sleep, Started, Step, Watcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

    from typing_extensions import Self

    from quorate_kv._pool import AsyncPool, Pool
    from quorate_kv._request import Call


class _BaseWatch:
    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher
        self._steps = watcher.run()
        self._command: Command | None = None
        """The command in progress. It outlives a call that is interrupted or canceled."""
        self._is_started = False
        self._is_closed = False

    @property
    def position(self) -> str | None:
        """The position after the events returned so far. Pass it to `watch` as `after` to resume.

        It is `None` during a listing, which cannot be resumed, and after the position was lost in a stream.
        """
        return self._watcher.position

    def _advance(self, result: object) -> WatchEvent | None:
        """Complete the command in progress, and take the next step. Return that step if it is an event."""
        self._command = None
        step: Step = self._steps.send(result)
        if isinstance(step, WatchEvent):
            return step
        if isinstance(step, Started):
            self._is_started = True
        else:
            self._command = step
        return None


class Watch(_BaseWatch):
    """An iterator over the events of a watch, for use by one thread. Use it in a `with` block."""

    def __init__(self, watcher: Watcher, pool: Callable[[], Pool], call: Callable[[Call], Answer]) -> None:
        """For internal use. Call `Client.watch` or `Client.list_and_watch`."""
        super().__init__(watcher)
        self._pool = pool
        self._call = call
        self._response: httpcore2.Response | None = None
        self._chunks: Iterator[bytes] = iter(())

    def __enter__(self) -> Self:
        """Start the watch. It covers every write that starts after this."""
        while not (self._is_started or self._is_closed):
            self._step()
        return self

    def __exit__(self, *_: object) -> None:
        """End the watch."""
        self.close()

    def __iter__(self) -> Self:
        """Return the watch itself."""
        return self

    def __next__(self) -> WatchEvent:
        """Wait for the next event."""
        while not self._is_closed:
            if event := self._step():
                return event
        raise StopIteration

    def close(self) -> None:
        """End the watch, and close its connection."""
        self._is_closed = True
        self._close_response()

    def _step(self) -> WatchEvent | None:
        try:
            return self._advance(self._command and self._perform(self._command))
        except Exception:
            self.close()
            raise

    def _perform(self, command: Command) -> object:
        pool = self._pool()
        result: object = None
        match command:
            case Open(request, limits):
                try:
                    with limited(limits):
                        self._response = pool.handle_request(httpcore2.Request(**request))
                    self._chunks = self._response.iter_stream()
                    result = Answer.head_of(self._response)
                except TRANSPORT_ERRORS as error:
                    result = error
            case Read(limits):
                try:
                    with limited(limits):
                        result = next(self._chunks, b"")
                except TRANSPORT_ERRORS:
                    result = b""
            case Fetch(call):
                try:
                    result = self._call(call)
                except UnavailableError as error:
                    result = error
            case Close():
                self._close_response()
            case Sleep(seconds):
                time.sleep(seconds)
        return result

    def _close_response(self) -> None:
        response, self._response = self._response, None
        if response:
            response.close()


class AsyncWatch(_BaseWatch):
    """An asynchronous iterator over the events of a watch, for use by one task. Use it in an `async with` block.

    Canceling the wait for an event, as `asyncio.wait_for` does, loses no event and keeps the connection.
    """

    def __init__(
        self,
        watcher: Watcher,
        pool: Callable[[], AsyncPool],
        call: Callable[[Call], Awaitable[Answer]],
    ) -> None:
        """For internal use. Call `AsyncClient.watch` or `AsyncClient.list_and_watch`."""
        super().__init__(watcher)
        self._pool = pool
        self._call = call
        self._response: httpcore2.Response | None = None
        self._chunks: AsyncIterator[bytes] | None = None
        self._task: asyncio.Task[object] | None = None

    async def __aenter__(self) -> Self:
        """Start the watch. It covers every write that starts after this."""
        try:
            while not (self._is_started or self._is_closed):
                await self._step()
        except asyncio.CancelledError:
            await self.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        """End the watch."""
        await self.aclose()

    def __aiter__(self) -> Self:
        """Return the watch itself."""
        return self

    async def __anext__(self) -> WatchEvent:
        """Wait for the next event."""
        while not self._is_closed:
            if event := await self._step():
                return event
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the watch, and close its connection. A task that is waiting for an event stops iterating."""
        self._is_closed = True
        if task := self._task:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        await self._close_response()

    async def _step(self) -> WatchEvent | None:
        try:
            if self._command is None:
                return self._advance(None)
            # The command runs in its own task, because httpcore2 closes a connection whose read is canceled.
            task = self._task = self._task or asyncio.create_task(self._perform(self._command))
            await asyncio.wait([task])
            self._task = None
            return None if self._is_closed else self._advance(task.result())
        except Exception:
            await self.aclose()
            raise

    async def _perform(self, command: Command) -> object:
        pool = self._pool()
        result: object = None
        match command:
            case Open(request, limits):
                try:
                    with limited(limits):
                        self._response = await pool.handle_async_request(httpcore2.Request(**request))
                    self._chunks = self._response.aiter_stream()
                    result = Answer.head_of(self._response)
                except TRANSPORT_ERRORS as error:
                    result = error
            case Read(limits):
                assert self._chunks, "a response is open"
                try:
                    with limited(limits):
                        result = await anext(self._chunks, b"")
                except TRANSPORT_ERRORS:
                    result = b""
            case Fetch(call):
                try:
                    result = await self._call(call)
                except UnavailableError as error:
                    result = error
            case Close():
                await self._close_response()
            case Sleep(seconds):
                await asyncio.sleep(seconds)
        return result

    async def _close_response(self) -> None:
        response, self._response, self._chunks = self._response, None, None
        if response:
            await response.aclose()
