"""The clients of `measure client-errors`: common uses of Redis, with a count of their errors."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from resp import Connection, RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterator, Sequence

TIMEOUT_SECONDS = 5
POLL_SECONDS = 0.005
# Per pattern. Hot keys are always in use, and warm ones become idle between uses.
HOT_KEYS = 4
WARM_KEYS = 200
SESSION_REQUESTS = 4
GROUP_KEYS = 3
RACE_SECONDS = 0.005
VALUE = "x" * 100
UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
READERS = 32

rng = random.Random()  # noqa: S311 - not for secrets
unique_numbers = itertools.count()


class Pool:
    """Connections to the nodes that are in service. Like a load balancer, it sends each command to any of them."""

    def __init__(self, ports: list[int]) -> None:
        """Put the nodes with these Redis ports into service."""
        self._ports = ports
        self._idle: defaultdict[int, list[Connection]] = defaultdict(list)
        self._in_progress: Counter[int] = Counter()

    def add(self, port: int) -> None:
        """Put a node into service."""
        self._ports.append(port)

    async def drain(self, port: int) -> None:
        """Take a node out of service, and wait for the replies to its commands."""
        self._ports.remove(port)
        while self._in_progress[port]:  # noqa: ASYNC110 - an event would add work to every command
            await asyncio.sleep(POLL_SECONDS)
        for connection in self._idle.pop(port, []):
            connection.close()

    async def call(self, *command: str) -> Any:  # noqa: ANN401 - the type depends on the command
        """Send a command once, and return its reply. Raises RequestError."""
        with self._connection() as connection:
            return await connection.call(*command)

    async def transaction(self, *commands: Sequence[str]) -> list[object]:
        """Send commands once between MULTI and EXEC, and return their replies. Raises RequestError if any fails."""
        with self._connection() as connection:
            await connection.call("MULTI")
            try:
                for command in commands:
                    await connection.call(*command)
            except RequestError:
                with suppress(RequestError):
                    await connection.call("DISCARD")
                raise
            replies: list[object] = await connection.call("EXEC")
        for reply in replies:
            if isinstance(reply, RequestError):
                raise reply
        return replies

    @contextmanager
    def _connection(self) -> Iterator[Connection]:
        port = rng.choice(self._ports)
        idle = self._idle[port]
        connection = idle.pop() if idle else Connection("127.0.0.1", port, TIMEOUT_SECONDS)
        self._in_progress[port] += 1
        try:
            yield connection
        finally:
            self._in_progress[port] -= 1
            idle.append(connection)


class Pattern:
    """One use of Redis, and the results of its clients."""

    name: str

    def __init__(self, pool: Pool) -> None:
        """Choose keys that no other instance uses."""
        self._pool = pool
        self._prefix = f"{self.name}:{next(unique_numbers)}"
        self._is_stopped = False
        self.commands = 0
        self.errors: Counter[str] = Counter()
        self.longest_wait_seconds = 0.0

    async def run_client(self, think_seconds: float) -> None:
        """Use hot, warm and fresh keys in equal shares until `stop`, with this mean delay between uses."""
        while not self._is_stopped:
            for key in (f"hot{rng.randrange(HOT_KEYS)}", f"warm{rng.randrange(WARM_KEYS)}", next(unique_numbers)):
                await asyncio.sleep(rng.uniform(0, 2 * think_seconds))
                await self._use(f"{self._prefix}:{key}")

    def stop(self) -> None:
        """Let the clients finish."""
        self._is_stopped = True

    async def _use(self, key: str) -> None:
        raise NotImplementedError

    async def _call(self, *command: str) -> object:
        """Send a command and record its outcome. Return the reply or the error."""
        return await self._record(command[0], self._pool.call(*command))

    async def _record(self, name: str, request: Awaitable[object]) -> object:
        start = time.monotonic()
        try:
            return await request
        except RequestError as error:
            self.errors[f"{name}: {error}"] += 1
            return error
        finally:
            self.commands += 1
            self.longest_wait_seconds = max(self.longest_wait_seconds, time.monotonic() - start)


class Session(Pattern):
    """A page with parallel requests. Each loads the session, and then saves it or extends its expiry."""

    name = "session"

    async def _use(self, key: str) -> None:
        await self._request(key)
        await asyncio.gather(*(self._request(key) for _ in range(SESSION_REQUESTS)))

    async def _request(self, key: str) -> None:
        if await self._call("GET", key) is None or rng.getrandbits(1):
            await self._call("SET", key, VALUE, "EX", "600")
        else:
            await self._call("EXPIRE", key, "600")


class Lock(Pattern):
    """A lock with a lease, which only its holder can release."""

    name = "lock"

    async def _use(self, key: str) -> None:
        token = str(next(unique_numbers))
        if await self._call("SET", key, token, "NX", "PX", "2000") == "OK":
            await self._call("EVAL", UNLOCK, "1", key, token)


class RateLimiter(Pattern):
    """A count of requests that expires one second after the first."""

    name = "rate limiter"

    async def _use(self, key: str) -> None:
        if await self._call("INCR", key) == 1:
            await self._call("EXPIRE", key, "1")


class Cache(Pattern):
    """An entry that one client writes while another invalidates it."""

    name = "cache"

    async def _use(self, key: str) -> None:
        write = ("SET", key, VALUE, "EX", "600")
        if await self._call("GET", key) is None:
            await self._call(*write)
        await asyncio.gather(self._call_soon(*write), self._call_soon("DEL", key))

    async def _call_soon(self, *command: str) -> None:
        await asyncio.sleep(rng.uniform(0, RACE_SECONDS))
        await self._call(*command)


class Transfers(Pattern):
    """A transaction that moves an amount between two of a group of accounts."""

    name = "transfer"

    async def _use(self, key: str) -> None:
        source, target = (f"{key}:{index}" for index in rng.sample(range(GROUP_KEYS), 2))
        await self._record("MULTI", self._pool.transaction(("DECR", source), ("INCR", target)))


class SeveralKeys(Pattern):
    """A group of cache entries that are written, read, replaced and deleted together."""

    name = "several keys"

    async def _use(self, key: str) -> None:
        keys = [f"{key}:{index}" for index in range(GROUP_KEYS)]
        await self._call("MSET", *(word for it in keys for word in (it, VALUE)))
        await self._call("MGET", *keys)
        await self._record("MULTI", self._pool.transaction(*(("SET", it, VALUE) for it in keys)))
        await self._call("EXISTS", *keys)
        # No other client uses the source, so "no such key" is an error too.
        source = f"{key}:new{next(unique_numbers)}"
        if await self._call("SET", source, VALUE) == "OK":
            await self._call("RENAME", source, rng.choice(keys))
        await self._call("DEL", *keys)


class Counters(Pattern):
    """Counters whose replies and final values are checked."""

    name = "counter"

    def __init__(self, pool: Pool) -> None:
        """Start without any counter."""
        super().__init__(pool)
        self._replies: defaultdict[str, list[object]] = defaultdict(list)

    async def verify(self) -> Counter[str]:
        """Read all counters. Count the exact ones, those that include an INCR of unknown outcome, and wrong ones."""
        verdicts = Counter(exact=0, uncertain=0, wrong=0)
        keys = iter(self._replies)

        async def read() -> None:
            for key in keys:
                verdicts[verdict(self._replies[key], await self._read(key))] += 1

        await asyncio.gather(*(read() for _ in range(READERS)))
        return verdicts

    async def _read(self, key: str) -> int:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with suppress(RequestError):
                return int(await self._pool.call("GET", key) or 0)
            await asyncio.sleep(POLL_SECONDS)
        raise RequestError(f"cannot read {key}")

    async def _use(self, key: str) -> None:
        self._replies[key].append(await self._call("INCR", key))


def verdict(replies: list[object], stored: int) -> str:
    """Compare the final value of a counter with the replies to its increments."""
    values = [reply for reply in replies if isinstance(reply, int)]
    rejected = sum(str(reply).startswith(("TRYAGAIN", "CLUSTERDOWN", "LOADING")) for reply in replies)
    if len(set(values)) < len(values) or not max(values, default=0) <= stored <= len(replies) - rejected:
        return "wrong"
    return "exact" if stored == len(values) else "uncertain"
