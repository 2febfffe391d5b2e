"""The systems that `measure failover` compares: how to start each one, write to it, and find lost writes."""

from __future__ import annotations

import asyncio
import json
import time
from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from resp import Connection, RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from private_network import Host

REDIS_PORT = 6379
SENTINEL_PORT = 26379
QUORATE_PORT = 9001
ETCD_PORT = 2379
ETCD_PEER_PORT = 2380
SETUP_SECONDS = 30
POLL_SECONDS = 0.02
COUNTER = "counter"
VALUE = "x" * 100


async def wait_until(condition: Callable[[Host], Awaitable[bool]], hosts: list[Host]) -> None:
    """Wait until a condition holds for each host."""
    deadline = time.monotonic() + SETUP_SECONDS
    for host in hosts:
        while True:
            with suppress(RequestError):
                if await condition(host):
                    break
            if time.monotonic() > deadline:
                raise RequestError(f"{host.name} is not ready after {SETUP_SECONDS} s")
            await asyncio.sleep(POLL_SECONDS)


async def http(host: Host, port: int, path: str, body: object = None, seconds: float = SETUP_SECONDS) -> bytes:
    """Return the body of the response to a GET, or to a POST of `body` as JSON. Raises RequestError."""
    method, content = ("GET", "") if body is None else ("POST", json.dumps(body))
    request = f"{method} {path} HTTP/1.0\r\nHost: {host.address}\r\nContent-Length: {len(content)}\r\n\r\n{content}"

    async def exchange() -> bytes:
        reader, writer = await asyncio.open_connection(host.address, port)
        with closing(writer):
            writer.write(request.encode())
            return await reader.read()

    try:
        head, _, response = (await asyncio.wait_for(exchange(), seconds)).partition(b"\r\n\r\n")
    except (OSError, asyncio.TimeoutError) as error:
        raise RequestError(repr(error)) from error
    if head.split()[1:2] != [b"200"]:
        raise RequestError(response.decode())
    return response


async def redis(host: Host, port: int, *command: str) -> Any:  # noqa: ANN401 - the type depends on the command
    """Send a command on a new connection, and return its reply."""
    with closing(Connection(host.address, port, SETUP_SECONDS)) as connection:
        return await connection.call(*command)


class Store(ABC):
    """A new cluster for one trial."""

    title: str
    program: str
    settings: str

    def __init__(self, hosts: list[Host], timeout_seconds: float) -> None:
        """Set the hosts, and the clients' time limit for a write."""
        self.hosts = hosts
        self._timeout_seconds = timeout_seconds

    @abstractmethod
    async def start(self, binary: str, directory: Path) -> None:
        """Start the cluster, and wait until it can tolerate a failure."""

    @abstractmethod
    async def leader(self) -> Host:
        """Return the host whose failure matters most."""

    @abstractmethod
    async def write(self, host: Host, client: int, key: str) -> None:
        """Send one write for a client. The key is unique. Raises RequestError."""

    @abstractmethod
    async def count_lost(self, host: Host, keys: list[str]) -> int:
        """Return how many of these acknowledged writes are missing in a read at `host`."""

    def route(self, host: Host) -> Host:
        """Return the host that takes the writes of a client that prefers `host`."""
        return host

    async def follow_failover(self, _survivors: list[Host]) -> None:
        """Wait until `route` returns a surviving host for the clients of surviving hosts."""
        return


class RedisStore(Store):
    """A system that takes SET commands, with a connection for each client."""

    def __init__(self, hosts: list[Host], timeout_seconds: float) -> None:
        """Start without connections."""
        super().__init__(hosts, timeout_seconds)
        self._connections: dict[tuple[Host, int], Connection] = {}

    async def write(self, host: Host, client: int, key: str) -> None:
        """Set the key."""
        await self._connection(host, client).call("SET", key, VALUE)

    async def count_lost(self, host: Host, keys: list[str]) -> int:
        """Read each key."""
        with closing(Connection(host.address, REDIS_PORT, SETUP_SECONDS)) as connection:
            return sum([await connection.call("GET", key) != VALUE for key in keys])

    def _connection(self, host: Host, client: int) -> Connection:
        if (host, client) not in self._connections:
            self._connections[host, client] = Connection(host.address, REDIS_PORT, self._timeout_seconds)
        return self._connections[host, client]


class QuorateSet(RedisStore):
    """Quorate with SET. Every node owns every key, and is the preferred coordinator of about a third of them."""

    title = "Quorate, SET"
    program = "quorate"
    settings = "the defaults (`timeout_ms` 800, `sync` always)"

    async def start(self, binary: str, directory: Path) -> None:
        """Start a node on each host."""
        config = directory / "nodes.json"
        nodes = [{"id": host.name, "addr": f"{host.address}:{QUORATE_PORT}"} for host in self.hosts]
        config.write_text(json.dumps({"nodes": nodes}))
        for host in self.hosts:
            options = [f"--id={host.name}", f"--config={config}", f"--redis-addr={host.address}:{REDIS_PORT}"]
            host.start(directory, binary, "serve", "--insecure", *options)
        await wait_until(self._is_ready, self.hosts)

    async def leader(self) -> Host:
        """Return the preferred coordinator of the counter."""
        ring = json.loads(await http(self.hosts[0], QUORATE_PORT, f"/debug/ring?key={COUNTER}"))
        return next(host for host in self.hosts if host.name == ring["preference"][0])

    async def _is_ready(self, host: Host) -> bool:
        await http(host, QUORATE_PORT, "/ready?strict=true")
        return bool(await redis(host, REDIS_PORT, "INCR", "ready"))


class QuorateIncr(QuorateSet):
    """Quorate with INCR. All clients share one counter, so that its preferred coordinator runs their updates."""

    title = "Quorate, INCR"

    def __init__(self, hosts: list[Host], timeout_seconds: float) -> None:
        """Start without replies."""
        super().__init__(hosts, timeout_seconds)
        self._replies: dict[str, int] = {}

    async def write(self, host: Host, client: int, key: str) -> None:
        """Increment the counter. The key only identifies the write."""
        self._replies[key] = await self._connection(host, client).call("INCR", COUNTER)

    async def count_lost(self, host: Host, keys: list[str]) -> int:
        """Count the replies that repeat another one or exceed the final value."""
        stored = int(await redis(host, REDIS_PORT, "GET", COUNTER) or 0)
        return len(keys) - len({self._replies[key] for key in keys if self._replies[key] <= stored})


def base64(text: str) -> str:
    """Encode a key or a value for etcd."""
    return b64encode(text.encode()).decode()


class Etcd(Store):
    """etcd, through the JSON gateway of its v3 API."""

    title = "etcd, put"
    program = "etcd"
    settings = "the default timeouts (`--heartbeat-interval` 100 ms, `--election-timeout` 1000 ms)"

    async def start(self, binary: str, directory: Path) -> None:
        """Start a member on each host."""
        peers = {host.name: f"http://{host.address}:{ETCD_PEER_PORT}" for host in self.hosts}
        for host in self.hosts:
            host.start(
                directory,
                binary,
                f"--name={host.name}",
                f"--listen-client-urls=http://{host.address}:{ETCD_PORT}",
                f"--advertise-client-urls=http://{host.address}:{ETCD_PORT}",
                f"--listen-peer-urls={peers[host.name]}",
                f"--initial-advertise-peer-urls={peers[host.name]}",
                "--initial-cluster=" + ",".join(f"{name}={url}" for name, url in peers.items()),
            )
        await wait_until(self._is_ready, self.hosts)

    async def leader(self) -> Host:
        """Return the Raft leader."""
        for host in self.hosts:
            status = json.loads(await http(host, ETCD_PORT, "/v3/maintenance/status", {}))
            if status.get("leader") == status["header"]["member_id"]:
                return host
        raise RequestError("etcd has no leader")

    async def write(self, host: Host, _client: int, key: str) -> None:
        """Put the key."""
        await http(host, ETCD_PORT, "/v3/kv/put", {"key": base64(key), "value": base64(VALUE)}, self._timeout_seconds)

    async def count_lost(self, host: Host, keys: list[str]) -> int:
        """List all keys with a linearizable read."""
        everything = {"key": base64("\0"), "range_end": base64("\0"), "keys_only": True}
        found = json.loads(await http(host, ETCD_PORT, "/v3/kv/range", everything))["kvs"]
        return len(set(keys) - {b64decode(item["key"]).decode() for item in found})

    async def _is_ready(self, host: Host) -> bool:
        await self.write(host, 0, "ready")
        return True


class Valkey(RedisStore):
    """A primary and two replicas, with a Sentinel on each host."""

    title = "Valkey with Sentinel, SET"
    program = "valkey-server"
    DOWN_AFTER_MS = 1000  # as etcd's election timeout
    FAILOVER_TIMEOUT_MS = 2000  # after a split vote, the next election starts after twice this time
    settings = (
        f"`down-after-milliseconds` {DOWN_AFTER_MS} (default 30000), `failover-timeout` {FAILOVER_TIMEOUT_MS} "
        "(default 180000), quorum 2, `appendfsync always`, and neither `WAIT` nor `min-replicas-to-write`"
    )

    def __init__(self, hosts: list[Host], timeout_seconds: float) -> None:
        """Make the first host the primary."""
        super().__init__(hosts, timeout_seconds)
        self._primary = hosts[0]

    async def start(self, binary: str, directory: Path) -> None:
        """Start the servers first, so that the Sentinels discover the replicas at once."""
        primary = f"{self._primary.address} {REDIS_PORT}"
        server = "--protected-mode no --appendonly yes --appendfsync always --repl-diskless-sync-delay 0"
        for host in self.hosts:
            options = server if host is self._primary else f"{server} --replicaof {primary}"
            host.start(directory, binary, *options.split())
            await wait_until(self._is_server_ready, [host])
        for host in self.hosts:
            config = directory / f"{host.name}.conf"
            config.write_text(
                f"sentinel monitor main {primary} 2\n"
                f"sentinel down-after-milliseconds main {self.DOWN_AFTER_MS}\n"
                f"sentinel failover-timeout main {self.FAILOVER_TIMEOUT_MS}\n"
            )
            host.start(directory, binary, str(config), "--sentinel")
        await wait_until(self._is_sentinel_ready, self.hosts)

    async def leader(self) -> Host:
        """Return the primary."""
        return self._primary

    def route(self, _host: Host) -> Host:
        """Return the primary, which takes all writes."""
        return self._primary

    async def follow_failover(self, survivors: list[Host]) -> None:
        """Move the clients as soon as a Sentinel names a new primary, like clients that subscribe to its events."""
        while self._primary not in survivors:
            await asyncio.sleep(POLL_SECONDS)
            for sentinel in survivors:
                address, _ = await redis(sentinel, SENTINEL_PORT, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")
                self._primary = next((host for host in survivors if host.address == address), self._primary)
        for (host, _), connection in self._connections.items():
            if host is not self._primary:
                connection.close()

    async def _is_server_ready(self, host: Host) -> bool:
        replication = await redis(host, REDIS_PORT, "INFO", "replication")
        return host is self._primary or "master_link_status:up" in replication

    async def _is_sentinel_ready(self, host: Host) -> bool:
        count = len(self.hosts)
        return f"slaves={count - 1},sentinels={count}" in await redis(host, SENTINEL_PORT, "INFO", "sentinel")
