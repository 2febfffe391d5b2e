"""The systems that `measure transfers` compares: how to open accounts, move money and audit a group of accounts."""

from __future__ import annotations

import asyncio
import json
import os
import random
from abc import ABC, abstractmethod
from base64 import b64decode
from typing import TYPE_CHECKING

from failover_stores import ETCD_PORT, QUORATE_PORT, Etcd, QuorateSet, Store, base64
from resp import RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from private_network import Host

    Post = Callable[[bytes, bytes], Awaitable[bytes]]

OPENING_BALANCE = 1000


class Bank(ABC):
    """The accounts in one cluster. A group is a list of accounts whose names are consecutive."""

    title: str
    store_type: type[Store]
    port: int

    def __init__(self, store: Store, binary: str) -> None:
        """Use a cluster that runs."""
        self.store = store
        self._binary = binary

    @abstractmethod
    async def open_accounts(self, post: Post, group: list[str]) -> None:
        """Give each account the opening balance."""

    @abstractmethod
    async def transfer(self, post: Post, source: str, target: str, amount: int) -> None:
        """Move an amount atomically."""

    @abstractmethod
    async def balances(self, post: Post, group: list[str]) -> list[int]:
        """Read a group atomically."""

    @abstractmethod
    async def next_to_fail(self) -> Host:
        """Return the host for the next fault, once the cluster can tolerate that."""


class QuorateBank(Bank):
    """A transfer is one request with two adds."""

    title = "Quorate"
    store_type = QuorateSet
    port = QUORATE_PORT
    TRANSFER = '{"items":[{"op":"add","key":"%s","by":%d},{"op":"add","key":"%s","by":%d}]}'

    async def open_accounts(self, post: Post, group: list[str]) -> None:
        """Put all balances in one transaction."""
        items = [{"op": "put", "key": name, "value": base64(str(OPENING_BALANCE))} for name in group]
        await post(b"/transaction", json.dumps({"items": items}).encode())

    async def transfer(self, post: Post, source: str, target: str, amount: int) -> None:
        """Add to both accounts."""
        await post(b"/transaction", (self.TRANSFER % (source, -amount, target, amount)).encode())

    async def balances(self, post: Post, group: list[str]) -> list[int]:
        """Get all accounts in one transaction."""
        request = json.dumps({"items": [{"op": "get", "key": name} for name in group]}).encode()
        results = json.loads(await post(b"/transaction", request))["results"]
        return [int(b64decode(result["value"])) for result in results if "value" in result]

    async def next_to_fail(self) -> Host:
        """Return any host, because each coordinates transactions."""
        host = random.choice(self.store.hosts)  # noqa: S311 - not for secrets
        command = [self._binary, "ok-to-stop", host.name, "--wait", "--node", f"{host.address}:{self.port}"]
        quiet = asyncio.subprocess.DEVNULL
        process = await asyncio.create_subprocess_exec(*command, env={"PATH": os.environ["PATH"]}, stdout=quiet)
        if await process.wait():
            raise RequestError(f"the cluster cannot do without {host.name}")
        return host


class EtcdBank(Bank):
    """etcd cannot add, so a transfer reads both accounts, and writes them if their revisions are unchanged."""

    title = "etcd"
    store_type = Etcd
    port = ETCD_PORT

    async def open_accounts(self, post: Post, group: list[str]) -> None:
        """Put all balances in one transaction."""
        await post(b"/v3/kv/txn", json.dumps({"success": [_put(base64(it), OPENING_BALANCE) for it in group]}).encode())

    async def transfer(self, post: Post, source: str, target: str, amount: int) -> None:
        """Retry at once after a conflict, with the values that the failed transaction returns."""
        reads = [{"request_range": {"key": base64(name)}} for name in (source, target)]
        response = json.loads(await post(b"/v3/kv/txn", json.dumps({"success": reads}).encode()))
        while True:
            found = [it["response_range"]["kvs"][0] for it in response["responses"]]
            request = {
                "compare": [{"key": it["key"], "target": "MOD", "mod_revision": it["mod_revision"]} for it in found],
                "success": [
                    _put(it["key"], int(b64decode(it["value"])) + change)
                    for it, change in zip(found, (-amount, amount), strict=True)
                ],
                "failure": reads,
            }
            response = json.loads(await post(b"/v3/kv/txn", json.dumps(request).encode()))
            if response.get("succeeded"):
                return

    async def balances(self, post: Post, group: list[str]) -> list[int]:
        """Read the range of the group."""
        request = json.dumps({"key": base64(group[0]), "range_end": base64(group[-1] + "\0")}).encode()
        return [int(b64decode(it["value"])) for it in json.loads(await post(b"/v3/kv/range", request))["kvs"]]

    async def next_to_fail(self) -> Host:
        """Return the Raft leader."""
        return await self.store.leader()


def _put(key_base64: str, balance: int) -> dict[str, object]:
    return {"request_put": {"key": key_base64, "value": base64(str(balance))}}
