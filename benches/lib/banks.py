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
from grpc_calls import GrpcCodec, field, fields
from http_connection import Codec, Http1Codec
from resp import RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from private_network import Host

    Post = Callable[[bytes, bytes], Awaitable[bytes]]

OPENING_BALANCE = 1000
# Field numbers of etcd's rpc.proto and kv.proto.
TXN_COMPARE, TXN_SUCCESS, TXN_FAILURE = 1, 2, 3
TXN_SUCCEEDED, TXN_RESPONSES = 2, 3
COMPARE_TARGET, COMPARE_KEY, COMPARE_MOD_REVISION, TARGET_MOD = 2, 3, 6, 2
OP_RANGE, OP_PUT = 1, 2
KEY, RANGE_END, PUT_VALUE = 1, 2, 2
RANGE_KVS, KV_MOD_REVISION, KV_VALUE = 2, 3, 5


class Bank(ABC):
    """The accounts in one cluster. A group is a list of accounts whose names are consecutive."""

    title: str
    store_type: type[Store]
    port: int
    codec: type[Codec]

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
    codec = Http1Codec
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
    codec = GrpcCodec
    TXN, RANGE = b"/etcdserverpb.KV/Txn", b"/etcdserverpb.KV/Range"

    async def open_accounts(self, post: Post, group: list[str]) -> None:
        """Put all balances in one transaction."""
        await post(self.TXN, b"".join(_put_on_success(name.encode(), OPENING_BALANCE) for name in group))

    async def transfer(self, post: Post, source: str, target: str, amount: int) -> None:
        """Retry at once after a conflict, with the values that the failed transaction returns."""
        changes = {source.encode(): -amount, target.encode(): amount}
        reads = [field(OP_RANGE, field(KEY, key)) for key in changes]
        response = fields(await post(self.TXN, b"".join(field(TXN_SUCCESS, read) for read in reads)))
        while True:
            request = b"".join(field(TXN_FAILURE, read) for read in reads)
            for (key, change), result in zip(changes.items(), response[TXN_RESPONSES], strict=True):
                [(revision, balance)] = _accounts(fields(result)[OP_RANGE][0])
                request += _compare_revision(key, revision) + _put_on_success(key, balance + change)
            response = fields(await post(self.TXN, request))
            if TXN_SUCCEEDED in response:
                return

    async def balances(self, post: Post, group: list[str]) -> list[int]:
        """Read the range of the group."""
        request = field(KEY, group[0].encode()) + field(RANGE_END, group[-1].encode() + b"\0")
        return [balance for _, balance in _accounts(await post(self.RANGE, request))]

    async def next_to_fail(self) -> Host:
        """Return the Raft leader."""
        return await self.store.leader()


def _put_on_success(key: bytes, balance: int) -> bytes:
    return field(TXN_SUCCESS, field(OP_PUT, field(KEY, key) + field(PUT_VALUE, b"%d" % balance)))


def _compare_revision(key: bytes, revision: int) -> bytes:
    compare = field(COMPARE_TARGET, TARGET_MOD) + field(COMPARE_KEY, key) + field(COMPARE_MOD_REVISION, revision)
    return field(TXN_COMPARE, compare)


def _accounts(range_response: bytes) -> list[tuple[int, int]]:
    """Return the revision and the balance of each account."""
    found = map(fields, fields(range_response).get(RANGE_KVS, []))
    return [(it[KV_MOD_REVISION][0], int(it[KV_VALUE][0])) for it in found]
