"""The client for asyncio."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import httpcore

from quorate_kv._answer import Answer, Value, Written
from quorate_kv._arguments import check_seconds, to_bytes
from quorate_kv._attempts import TRANSPORT_ERRORS, Attempts, Nodes
from quorate_kv._errors import ConditionError, UnavailableError
from quorate_kv._keys import ListedKey, Pages
from quorate_kv._network import AsyncBackend, deadline
from quorate_kv._process import PerProcess
from quorate_kv._request import Call, Consistency, Options, Replicas, headers_of_write, target
from quorate_kv._update import Conflicts, replacing
from quorate_kv._wait import Wait

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Callable, Sequence
    from types import TracebackType

    from typing_extensions import Self


class AsyncClient:
    """A client of one cluster, for any number of tasks.

    Calls go to the node that answered last, and to the next one if it fails. A write goes to another node only if it is
    certain that it has not happened. After a fork, the child process opens its own connections.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 2.0,
        retries: int = 3,
    ) -> None:
        """Name some or all nodes, like `["10.0.0.1:9001", "http://10.0.0.2:9001"]`; nothing is connected to yet.

        `token` is sent to nodes that require one. `tls` is for clusters with certificates:
        `ssl.create_default_context(cafile="ca.crt")`. `timeout` is how many seconds a call may take, all attempts
        together, and `retries` how often another node is tried.
        """
        check_seconds("timeout", timeout)
        self._nodes = Nodes(nodes, tls, token, retries)
        self._timeout = timeout
        options = self._nodes.pool_options()
        self._pool = PerProcess(lambda: httpcore.AsyncConnectionPool(**options, network_backend=AsyncBackend()))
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
        """Read a value; `None` if there is none."""
        options = Options(r=r, sloppy=sloppy, consistency=consistency, timeout=timeout)
        return (await self._call(Call("GET", target(key, options), timeout or self._timeout))).value()

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_absent: bool = False,
        if_match: str | None = None,
        ttl: float | None = None,
        content_type: str | None = None,
        w: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        wait_for_owners: bool = False,
        timeout: float | None = None,
    ) -> Written:
        """Store a value. Text is stored as UTF-8.

        With `if_absent` only if the key has no value, with `if_match` only if its value has this version; otherwise the
        call raises `ConditionError`. After `ttl` seconds the value is gone.

        With `wait_for_owners` the call ends when all owners of the key hold the value or a newer one.
        """
        options = Options(
            w=w, sloppy=sloppy, consistency=consistency, wait_for_owners=wait_for_owners, timeout=timeout, ttl=ttl
        )
        headers = headers_of_write(if_absent=if_absent, if_match=if_match, content_type=content_type)
        body = to_bytes("value", value)
        return (await self._call(Call("PUT", target(key, options), timeout or self._timeout, body, headers))).written()

    async def delete(
        self,
        key: str | bytes,
        *,
        if_match: str | None = None,
        w: Replicas | None = None,
        sloppy: bool | None = None,
        consistency: Consistency | None = None,
        wait_for_owners: bool = False,
        timeout: float | None = None,
    ) -> Written:
        """Delete a key, whether or not it exists; with `if_match` only if its value has this version."""
        options = Options(w=w, sloppy=sloppy, consistency=consistency, wait_for_owners=wait_for_owners, timeout=timeout)
        return (
            await self._call(
                Call(
                    "DELETE",
                    target(key, options),
                    timeout or self._timeout,
                    headers=headers_of_write(if_match=if_match),
                )
            )
        ).written()

    async def update(
        self,
        key: str | bytes,
        function: Callable[[Value | None], str | bytes],
        *,
        ttl: float | None = None,
        timeout: float = 10.0,
    ) -> Written:
        """Replace a value by what `function` makes of it, or of `None`. The type stays; the value expires after `ttl`.

        If another client writes the key in between, `function` is called again with its value. If `timeout` leaves no
        time for that, the call raises `ConditionError`. A write with an unknown outcome raises `IndeterminateError`.
        The call ends within `timeout` seconds, plus the time of the last call of `function`.
        """
        conflicts = Conflicts(timeout, self._timeout)
        while True:
            value = await self.get(key, consistency="atomic", timeout=conflicts.timeout())
            remaining = conflicts.timeout()
            new = function(value)
            try:
                return await self.put(key, new, ttl=ttl, timeout=remaining, **replacing(value))
            except ConditionError as error:
                await asyncio.sleep(conflicts.pause(error))

    async def keys(
        self, prefix: str | bytes = b"", *, strict: bool = True, timeout: float | None = None
    ) -> AsyncIterator[ListedKey]:
        """List the keys that begin with a prefix, in the order of their bytes.

        Raises `UnavailableError` where too few replicas of some keys answer. Without `strict` the list goes on, and may
        lack keys, or have deleted ones. `timeout` is for each page of 1,000 keys; the default is at least 20 seconds.
        """
        pages = Pages(prefix, strict=strict, timeout=timeout, client_timeout=self._timeout)
        while not pages.is_over:
            for key in pages.read(await self._call(pages.call())):
                yield key

    async def wait_for_change(
        self, key: str | bytes, known: str | None = None, *, timeout: float = 30.0
    ) -> Value | None:
        """Wait until the value of a key has another version than `known`; `None` if it has no value any more.

        Without `known`, wait until there is a value. Raises `TimeoutError` if nothing has changed after `timeout`
        seconds. Only the latest value is given: to follow a key, call this again with its version.

        Even if nodes fail, the call ends a quarter of a second after `timeout`, or after one second if that is later.
        """
        wait = Wait(key, known, timeout)
        while True:
            try:
                answer = await self._call(wait.call())
            except UnavailableError as error:
                raise wait.error(error) from None
            if wait.is_over(answer):
                return answer.value()

    async def aclose(self) -> None:
        """Close all connections."""
        self._is_closed = True
        await self._pool.get().aclose()

    async def __aenter__(self) -> Self:
        """Keep connections until the end of the block."""
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close all connections."""
        await self.aclose()

    async def _call(self, call: Call) -> Answer:
        if self._is_closed:
            raise RuntimeError("the client is closed")
        attempts = Attempts(self._nodes, call)
        while True:
            request, until = attempts.request()
            try:
                with deadline(until):
                    answer = Answer.of(await self._pool.get().request(**request))
            except TRANSPORT_ERRORS as error:
                pause: float | None = attempts.broken(error)
            else:
                pause = attempts.answered(answer)
                if pause is None:
                    return answer
            await asyncio.sleep(pause or 0)
