"""Both clients behind the same blocking calls, so that each test is for both."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from quorate_kv import AsyncClient, Client, ListedKey, Value, Written

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from types import TracebackType

    from typing_extensions import Self


class Blocking:
    """An `AsyncClient` with an event loop of its own."""

    def __init__(self, nodes: Sequence[str], **options: Any) -> None:  # noqa: ANN401
        """Take the arguments of a client."""
        self._client = AsyncClient(nodes, **options)
        self._loop = asyncio.new_event_loop()

    def get(self, key: str | bytes, **options: Any) -> Value | None:  # noqa: ANN401
        """Read."""
        return self._loop.run_until_complete(self._client.get(key, **options))

    def put(self, key: str | bytes, value: str | bytes, **options: Any) -> Written:  # noqa: ANN401
        """Write."""
        return self._loop.run_until_complete(self._client.put(key, value, **options))

    def delete(self, key: str | bytes, **options: Any) -> Written:  # noqa: ANN401
        """Delete."""
        return self._loop.run_until_complete(self._client.delete(key, **options))

    def update(self, key: str, function: Callable[[Value | None], str | bytes], **options: Any) -> Written:  # noqa: ANN401
        """Update."""
        return self._loop.run_until_complete(self._client.update(key, function, **options))

    def keys(self, prefix: str | bytes = b"", **options: Any) -> Iterator[ListedKey]:  # noqa: ANN401
        """List."""

        async def collect() -> list[ListedKey]:
            return [key async for key in self._client.keys(prefix, **options)]

        return iter(self._loop.run_until_complete(collect()))

    def wait_for_change(self, key: str | bytes, known: str | None = None, **options: Any) -> Value | None:  # noqa: ANN401
        """Wait."""
        return self._loop.run_until_complete(self._client.wait_for_change(key, known, **options))

    def __enter__(self) -> Self:
        """Begin."""
        self._loop.run_until_complete(self._client.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End."""
        self._loop.run_until_complete(self._client.__aexit__(kind, error, trace))
        self._loop.close()


AnyClient = Client | Blocking
MakeClient = type[Client] | type[Blocking]
