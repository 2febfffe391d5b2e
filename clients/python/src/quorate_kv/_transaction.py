"""Transactions as functions: reads are remembered and writes are buffered, until one transaction commits them."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING

from quorate_kv._arguments import to_bytes
from quorate_kv._items import Item
from quorate_kv._request import key_bytes

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from typing_extensions import Self

    from quorate_kv._answer import Value


class Run:
    """What one run of a function has read and written. It does no I/O."""

    def __init__(self) -> None:
        """Start without reads and writes."""
        self.reads: dict[bytes, Value | None] = {}
        self.writes: dict[bytes, tuple[bytes | None, Callable[..., Item]]] = {}
        """The new value of each key, and the function that makes its item from a condition."""
        self.has_ended = False

    def __enter__(self) -> Self:
        """Start the run."""
        return self

    def __exit__(self, *_: object) -> None:
        """End the run."""
        self.has_ended = True

    def knows(self, key: bytes) -> bool:
        """Return whether the key was read or written."""
        return key in self.writes or key in self.reads

    def value(self, key: bytes) -> bytes | None:
        """Return the value of a key that the run knows."""
        return self.writes[key][0] if key in self.writes else self.reads[key]

    def items(self, *, has_failed: bool = False) -> list[Item]:
        """Return the items that check the reads and, unless the run has failed, apply the writes."""
        makers = {} if has_failed else {key: make for key, (_, make) in self.writes.items()}
        if not makers and len(self.reads) <= 1:
            return []  # one atomic read is consistent by itself
        items = []
        for key, value in self.reads.items():
            make = makers.pop(key, partial(Item.check, key))
            items.append(make(if_absent=True) if value is None else make(if_match=value.version))
        return items + [make() for make in makers.values()]


def check_finished(result: object) -> None:
    """Raise `TypeError` if a function has returned code that has yet to run, whose writes would be lost."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # avoids a second report, that it was never awaited
        message = (
            f"the function must finish its work, but returned an object of type {type(result).__name__}; "
            "an async function needs AsyncClient.transact, and must await what it calls"
        )
        raise TypeError(message)


class _Writes:
    def __init__(self, run: Run) -> None:
        self._unchecked_run = run

    @property
    def _run(self) -> Run:
        if self._unchecked_run.has_ended:
            message = "a transaction cannot be used after its function has returned"
            raise RuntimeError(message)
        return self._unchecked_run

    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, content_type: str | None = None
    ) -> None:
        """Store a value when the transaction commits."""
        key, value = key_bytes(key), to_bytes("value", value)
        self._run.writes[key] = value, partial(Item.put, key, value, ttl=ttl, content_type=content_type)

    def delete(self, key: str | bytes) -> None:
        """Delete a key when the transaction commits."""
        key = key_bytes(key)
        self._run.writes[key] = None, partial(Item.delete, key)


class Transaction(_Writes):
    """The keys as one run of the function of `Client.transact` sees them."""

    def __init__(self, run: Run, read: Callable[[bytes], Value | None]) -> None:
        """Use `Client.transact` instead."""
        super().__init__(run)
        self._read = read

    def get(self, key: str | bytes) -> bytes | None:
        """Return the value that this run has written, or else the one that it first read; `None` if there is none."""
        key = key_bytes(key)
        if not self._run.knows(key):
            self._run.reads.setdefault(key, self._read(key))
        return self._run.value(key)


class AsyncTransaction(_Writes):
    """The keys as one run of the function of `AsyncClient.transact` sees them. Reads may run concurrently."""

    def __init__(self, run: Run, read: Callable[[bytes], Awaitable[Value | None]]) -> None:
        """Use `AsyncClient.transact` instead."""
        super().__init__(run)
        self._read = read

    async def get(self, key: str | bytes) -> bytes | None:
        """Return the value that this run has written, or else the one that it first read; `None` if there is none."""
        key = key_bytes(key)
        if not self._run.knows(key):
            self._run.reads.setdefault(key, await self._read(key))
        return self._run.value(key)
