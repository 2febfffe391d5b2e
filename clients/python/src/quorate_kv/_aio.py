"""The asyncio client."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Literal, TypeVar

from quorate_kv._answer import Answer, Value, Written
from quorate_kv._arguments import check_seconds, to_bytes
from quorate_kv._attempts import TRANSPORT_ERRORS, Attempts, Nodes
from quorate_kv._counter import Counter, add_call, add_fields, expire_call, read_counter, read_expired
from quorate_kv._discovery import Discovery
from quorate_kv._errors import ConditionError, TooManySiblingsError, UnavailableError
from quorate_kv._idempotency import Idempotency
from quorate_kv._items import Item, ItemResult, read_results, transaction_call
from quorate_kv._keys import ListedKey, Pages
from quorate_kv._lease import Lease
from quorate_kv._lock import AsyncLock
from quorate_kv._network import limited
from quorate_kv._pool import AsyncPool
from quorate_kv._process import PerProcess
from quorate_kv._queue import LockQueues
from quorate_kv._request import Call, Consistency, Options, Replicas, headers_of_write, target
from quorate_kv._siblings import Merge, Siblings, read_siblings
from quorate_kv._transaction import AsyncTransaction, Run, check_finished
from quorate_kv._update import Conflicts, RunTimeouts, Update
from quorate_kv._wait import Wait
from quorate_kv._watch import AsyncWatch
from quorate_kv._watcher import Watcher

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
    from datetime import datetime
    from types import TracebackType

    from typing_extensions import Self

_T = TypeVar("_T")


class AsyncClient:
    """An asyncio client for one cluster, which any number of tasks can share.

    Calls go to the node that last responded, and fail over to the next one. A write is retried on another node only if
    it certainly did not take effect, or if it has an idempotency key. After a fork, the child process opens its own
    connections.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 2.0,
        retries: int = 3,
        zone: str | None = None,
        route_to_owners: bool = False,
        consistency: Literal["atomic"] | None = None,
        safe_retries: bool = False,
    ) -> None:
        """Create a client. Connections are opened on first use.

        `nodes` lists some or all of the nodes, such as `["10.0.0.1:9001", "http://10.0.0.2:9001"]`. `token` is the
        bearer token, if the cluster requires one. For a cluster that uses TLS, set `tls` to a context such as
        `ssl.create_default_context(cafile="ca.crt")`.

        `timeout` is the time limit for a call in seconds, including retries. `retries` is the maximum number of
        retries, each on the next node.

        With `zone`, calls prefer the nodes of that zone. With `route_to_owners`, they go to an owner of their key,
        which saves a hop and requires the extra `routing`. Either makes the client discover the nodes in the
        background. Until then, and if those nodes fail, calls go to `nodes`.

        With `consistency="atomic"`, calls that name no other mode fail if they cannot be linearizable.

        With `safe_retries`, each transaction, and each atomic or default write of one key, gets a random idempotency
        key. It is then retried even after an unknown outcome, for ten seconds or its own `timeout`, and takes effect at
        most once. That costs the nodes several times the CPU, and needs a finished upgrade to 0.1.6.

        These writes also accept an `idempotency_key` of yours, with which any process that has the same token can
        repeat them for ten minutes. A different write with the same key raises `RefusedError` with status 422.
        """
        check_seconds("timeout", timeout)
        if consistency not in (None, "atomic"):
            raise ValueError(f'the consistency of a client must be "atomic" or None, not {consistency!r}')
        self._consistency = consistency
        self._nodes = Nodes(nodes, tls, token, retries)
        self._discovery = Discovery(self._nodes, tls, zone, route_to_owners=route_to_owners)
        self._timeout = timeout
        self._idempotency = Idempotency(timeout, safe_retries=safe_retries)
        self._pool = PerProcess(lambda: AsyncPool(tls))
        self._lock_queues = PerProcess(LockQueues)
        self._is_closed = False

    async def get(
        self,
        key: str | bytes,
        *,
        r: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Value | None:
        """Return the value of a key, or `None` if it has no value. If it has siblings, return the newest."""
        consistency = consistency or self._consistency
        options = Options(r=r, sloppy=sloppy, consistency=consistency, timeout=timeout)
        return (await self._call(Call("GET", target(key, options), timeout or self._timeout))).value()

    async def get_siblings(
        self,
        key: str | bytes,
        *,
        r: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Siblings:
        """Return all values of a key, and the context for a write that replaces them."""
        consistency = consistency or self._consistency
        options = Options(r=r, sloppy=sloppy, consistency=consistency, timeout=timeout, siblings=True)
        return read_siblings(await self._call(Call("GET", target(key, options), timeout or self._timeout)))

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_absent: bool = False,
        if_match: str | None = None,
        context: str | None = None,
        ttl: float | None = None,
        content_type: str | None = None,
        w: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        wait_for_owners: bool = False,
        timeout: float | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Store a value. Strings are encoded as UTF-8.

        With `if_absent`, the write succeeds only if the key has no value. With `if_match`, it succeeds only if the
        current value has that version. A failed condition raises `ConditionError`.

        With a `context` from `get_siblings`, the value replaces only the values that were read, and any others remain
        as its siblings. The context `"none"` has seen nothing. Too many siblings raise `TooManySiblingsError`.

        With `ttl`, the value expires after that many seconds. With `wait_for_owners`, the call returns only when every
        owner of the key has this value or a newer one.
        """
        options = Options(
            w=w,
            sloppy=sloppy,
            consistency=consistency or self._consistency,
            wait_for_owners=wait_for_owners,
            timeout=timeout,
            ttl=ttl,
            siblings=context is not None,
        )
        headers = headers_of_write(if_absent=if_absent, if_match=if_match, content_type=content_type, context=context)
        body = to_bytes("value", value)
        call = Call("PUT", target(key, options), timeout or self._timeout, body, headers)
        return (await self._write(call, timeout, idempotency_key)).written()

    async def delete(
        self,
        key: str | bytes,
        *,
        if_match: str | None = None,
        context: str | None = None,
        w: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        wait_for_owners: bool = False,
        timeout: float | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Delete a key. Deleting a missing key is not an error.

        With `if_match`, the key is deleted only if its value has that version; otherwise the call raises
        `ConditionError`. With a `context` from `get_siblings`, only the values that were read are deleted.
        """
        options = Options(
            w=w,
            sloppy=sloppy,
            consistency=consistency or self._consistency,
            wait_for_owners=wait_for_owners,
            timeout=timeout,
            siblings=context is not None,
        )
        headers = headers_of_write(if_match=if_match, context=context)
        call = Call("DELETE", target(key, options), timeout or self._timeout, headers=headers)
        return (await self._write(call, timeout, idempotency_key)).written()

    async def update(
        self,
        key: str | bytes,
        function: Callable[[Value | None], str | bytes],
        *,
        ttl: float | None = None,
        keep_ttl: bool = False,
        timeout: float = 10.0,
    ) -> Written:
        """Atomically replace the value of a key with `function(value)`.

        `function` receives the current value, or `None` if there is none. The content type is preserved.

        Like `put`, an update replaces the expiry: the new value expires after `ttl` seconds, or never without `ttl`.
        With `keep_ttl`, a value that has an expiry time keeps it, and `ttl` applies only if there is none.

        If another client writes the key in the meantime, `function` is called again with the new value. If there is no
        time left to retry, the call raises `ConditionError`. A write with an unknown outcome raises
        `IndeterminateError`. The call takes at most `timeout` seconds, plus the duration of the last call to
        `function`.
        """
        update = Update(key, ttl, keep_ttl)
        conflicts = Conflicts(timeout, self._timeout)
        while True:
            value = await self.get(key, consistency="atomic", timeout=conflicts.timeout())
            remaining = conflicts.timeout()
            write = update.write(value, function(value), remaining, self._timeout)
            try:
                return (await self._write(write, conflicts.time_left(), None)).written()
            except ConditionError as error:
                await asyncio.sleep(conflicts.pause(error))

    async def merge(
        self,
        key: str | bytes,
        function: Callable[[list[Value]], str | bytes | None],
        *,
        content_type: str | None = None,
        r: Replicas | None = None,
        w: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        timeout: float = 10.0,
    ) -> Written:
        """Read all values of a key, and replace them with `function(values)`. A result of `None` deletes them.

        Values that other clients write in the meantime remain as siblings. `function` receives the values newest first,
        and must tolerate duplicates and values that are already included in another one. `content_type` defaults to
        that of the newest value.

        If the key has too many siblings for the write, the call reads again and calls `function` again, or raises
        `TooManySiblingsError` if there is no time left. If the outcome of the write is unknown, the same write is sent
        to the next node, without another call of `function`. The call takes at most `timeout` seconds, plus the
        duration of the last call to `function`.
        """
        consistency = consistency or self._consistency
        merge = Merge(key, Options(w=w, sloppy=sloppy, consistency=consistency, siblings=True), content_type)
        conflicts = Conflicts(timeout, self._timeout)
        while True:
            old = await self.get_siblings(key, r=r, sloppy=sloppy, consistency=consistency, timeout=conflicts.timeout())
            remaining = conflicts.timeout()
            write = merge.write(old, function(list(old.values)), remaining, self._timeout)
            try:
                return (await self._call(write)).written()
            except TooManySiblingsError as error:
                await asyncio.sleep(conflicts.pause(error))

    async def keys(
        self, prefix: str | bytes = b"", *, strict: bool = True, timeout: float | None = None
    ) -> AsyncIterator[ListedKey]:
        """Iterate over the keys that start with `prefix`, in byte order.

        Raises `UnavailableError` if too few replicas of some keys respond. With `strict=False` the listing continues
        instead, and may omit existing keys or include deleted ones.

        `timeout` applies to each page of 1,000 keys. It defaults to 20 seconds, or to the timeout of the client if that
        is longer.
        """
        pages = Pages(prefix, strict=strict, timeout=timeout, client_timeout=self._timeout)
        while not pages.is_over:
            for key in pages.read(await self._call(pages.call())):
                yield key

    async def wait_for_change(
        self, key: str | bytes, known: str | None = None, *, timeout: float = 30.0
    ) -> Value | None:
        """Wait until the version of a key differs from `known`, and return its value, or `None` if it was deleted.

        Without `known`, wait until the key has a value. Raises `TimeoutError` if nothing changes within `timeout`
        seconds. Only the latest value is returned, so intermediate ones may be skipped. To follow a key, call this
        again with the version of the returned value.

        Even if nodes fail, the call takes at most `timeout` plus 0.25 seconds, or one second if that is longer.
        """
        wait = Wait(key, known, timeout, self._consistency)
        while True:
            try:
                answer = await self._call(wait.call())
            except UnavailableError as error:
                raise wait.error(error) from None
            if wait.is_over(answer):
                return answer.value()

    async def add(
        self,
        key: str | bytes,
        by: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        if_match: str | None = None,
        ttl: float | None = None,
        timeout: float | None = None,
        idempotency_key: str | None = None,
    ) -> Counter:
        """Atomically add `by` to a counter, and return its new value. A key without a value counts as 0.

        `ttl` applies only if this call creates the key. If the value is not a decimal 64-bit integer, the sum would
        overflow, or the key has siblings, the call raises `RefusedError` with status 409. After `IndeterminateError`,
        the number may or may not have been added. Without an idempotency key, the call is never retried then.

        A sum below `minimum` or above `maximum` raises `OutOfBoundsError`. With `if_match="*"`, a key without a value
        raises `ConditionError`.
        """
        fields, options = add_fields(by, minimum, maximum), Options(timeout=timeout, ttl=ttl)
        call = add_call(key, fields, if_match, options, self._timeout)
        return read_counter(await self._write(call, timeout, idempotency_key))

    async def expire(
        self,
        key: str | bytes,
        when: float | datetime | None,
        *,
        if_match: str | None = None,
        timeout: float | None = None,
        idempotency_key: str | None = None,
    ) -> Written | None:
        """Make a value expire after `when` seconds, at the `datetime` `when`, or never if `when` is `None`.

        The value is unchanged, but gets a new version. Returns `None` if the key has no value. With `if_match`, the
        call raises `ConditionError` unless the value has that version.
        """
        call = expire_call(key, when, if_match, timeout, self._timeout)
        return read_expired(await self._write(call, timeout, idempotency_key))

    async def transaction(
        self, items: Iterable[Item], *, timeout: float | None = None, idempotency_key: str | None = None
    ) -> list[ItemResult]:
        """Run up to 10,240 items in order and atomically, and return their results. A key may appear more than once.

        If an item fails, nothing is written, and the `item` of the `ConditionError` or `RefusedError` is its index.
        After `IndeterminateError`, either all of the writes take effect or none, and only a call with an
        idempotency key is retried. The default `timeout` is the client's for each 1,024 items.
        """
        call = transaction_call(list(items), timeout, self._timeout)
        return read_results(await self._write(call, timeout, idempotency_key))

    async def transact(self, function: Callable[[AsyncTransaction], Awaitable[_T]], *, timeout: float = 10.0) -> _T:
        """Run a function that reads and writes keys through its argument, commit its writes, and return its result.

        If a key that it has read has changed, `function` runs again, so it should have no other effects. If there is no
        time left for that, the call raises `ConditionError`. A commit with an unknown outcome raises
        `IndeterminateError`. The call takes at most `timeout` seconds, plus the time that the last run of `function`
        spends outside its reads.

        A run can read values that never existed together. Its result or exception reaches the caller only if its reads
        were consistent. An exception discards its writes.

        Returning an awaitable or a generator raises `TypeError`, and using the argument after `function` has returned
        raises `RuntimeError`.
        """
        conflicts = Conflicts(timeout, self._timeout)

        async def read(timeouts: RunTimeouts, key: bytes) -> Value | None:
            with timeouts.request() as remaining:
                return await self.get(key, consistency="atomic", timeout=remaining)

        async def confirm(timeouts: RunTimeouts, items: list[Item]) -> bool:
            try:
                if items:
                    with timeouts.request(len(items)) as remaining:
                        call = transaction_call(items, remaining, self._timeout)
                        read_results(await self._write(call, timeouts.time_left(), None))
            except ConditionError as error:
                await asyncio.sleep(conflicts.pause(error))
                return False
            return True

        while True:
            run, timeouts = Run(), RunTimeouts(conflicts)
            try:
                with run:
                    result = await function(AsyncTransaction(run, partial(read, timeouts)))
                check_finished(result)
            except Exception:
                if await confirm(timeouts, run.items(has_failed=True)):
                    raise
            else:
                if await confirm(timeouts, run.items()):
                    return result

    def lock(self, key: str | bytes, *, ttl: float = 30.0, timeout: float = 30.0) -> AsyncLock:
        """Return a lock that its `async with` block acquires, and that renews itself until the block exits.

        If the holder crashes, others wait for up to `ttl` seconds. Entering the block raises `TimeoutError` if the lock
        is still taken after `timeout` seconds; 0 means a single attempt. Leaving it raises `LockLostError` if the lease
        was lost. Locks are neither reentrant nor fair, and nothing else may write their keys.
        """
        return AsyncLock(Lease(key, ttl, timeout, self._timeout), self._call, self._lock_queues.get)

    def watch(self, prefix: str | bytes = b"", *, after: str | None = None) -> AsyncWatch:
        """Follow the changes to the keys that start with `prefix`, from now on or from the position `after`.

        The watch starts when its `async with` block is entered. That raises `UnavailableError` if no node starts
        the stream, and `RefusedError` with status 501 if the nodes are too old. After that, the watch resumes on
        another node whenever one fails. It raises `GoneError` if its position is too old.

        The last change of every key is reported, but earlier ones may be skipped. Duplicate and outdated events are
        dropped for the 50,000 to 100,000 most recently changed keys. A late event of any other key is delivered.
        """
        watcher = Watcher(self._nodes, self._timeout, prefix, after=after, lists=False)
        return AsyncWatch(watcher, self._open_pool, self._call)

    def list_and_watch(self, prefix: str | bytes = b"") -> AsyncWatch:
        """Report every key that starts with `prefix` as a `put`, then `synced`, and then the changes, without a gap.

        Unlike `watch`, it never raises `GoneError`. It lists the keys again instead, and reports the differences,
        followed by another `synced`. Keys that have vanished are reported as `deleted`. It keeps every existing key
        with the prefix in memory, without its value.
        """
        watcher = Watcher(self._nodes, self._timeout, prefix, after=None, lists=True)
        return AsyncWatch(watcher, self._open_pool, self._call)

    async def aclose(self) -> None:
        """Close all connections."""
        self._is_closed = True
        await self._pool.get().aclose()

    async def __aenter__(self) -> Self:
        """Return the client, which is closed when the block exits."""
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close all connections."""
        await self.aclose()

    def _open_pool(self) -> AsyncPool:
        if self._is_closed:
            raise RuntimeError("the client is closed")
        return self._pool.get()

    async def _write(self, call: Call, timeout: float | None, own_key: str | None) -> Answer:
        key = self._idempotency.key_for(call, own_key)
        if key is None:
            return await self._call(call)
        deadline = self._idempotency.deadline(call, timeout)
        if question := self._idempotency.question(deadline):
            self._idempotency.learn(await self._call(question))
        return await self._call(self._idempotency.with_key(call, key, deadline))

    async def _call(self, call: Call) -> Answer:
        pool = self._pool.get() if call.is_cleanup else self._open_pool()
        attempts = Attempts(self._nodes, call, self._discovery.routes())
        while True:
            request, limits = attempts.request()
            try:
                with limited(limits):
                    answer = Answer.of(await pool.request(**request))
            except TRANSPORT_ERRORS as error:
                pause: float | None = attempts.broken(error)
            else:
                pause = attempts.answered(answer)
                if pause is None:
                    return answer
            await asyncio.sleep(pause or 0)
