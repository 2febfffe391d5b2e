"""The loads of the memory measurement: each Redis command family and HTTP data route at its largest size."""

from __future__ import annotations

import struct
import threading
import time
from base64 import b64encode
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING

from bulk_client import BulkClient, Effect, Parts, Ports, Stream, command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

KIB, MIB = 1 << 10, 1 << 20
# These follow docs/reference/limits.md.
VALUE_BYTES = 8 * MIB
MESSAGE_BYTES = 4 * MIB
SIBLINGS_BYTES = VALUE_BYTES // 3 - KIB
TRANSACTION_KEYS = 10_240
COMMAND_KEYS = 40_960
BATCH_ITEMS = 256
PIPELINE_KEYS = 64
# Stored values stay this far below their limit, so that updates can add their tags.
HEADROOM_BYTES = 32 * KIB
# Values up to this size take a different path through a node than large ones.
SMALL_BYTES = 64 * KIB
PATIENCE_SECONDS = 60
PATIENT = f"timeout_ms={PATIENCE_SECONDS * 1000}"
YEAR_AHEAD_MS = (int(time.time()) + 365 * 86400) * 1000
# Without it, all clients would miss the cache at once.
_TEMPLATE_LOCK = threading.Lock()


@cache
def value(size: int) -> bytes:
    """Return the shared value of this size."""
    return b"v" * size


_base64 = cache(b64encode)


def item(op: str, key: str, content: bytes | None = None) -> Parts:
    """Encode an item of a batch or a transaction."""
    start = f'{{"op":"{op}","key":"{key}"'.encode()
    return [start, b"}"] if content is None else [start, b',"value":"', _base64(content), b'"}']


@cache
def _collection(kind: str) -> bytes:
    """Encode a collection as in docs/format.md. Its elements are short, which makes it largest when decoded."""

    def element(number: int) -> bytes:
        string = struct.pack("<I", 5) + b"%05x" % number
        return {"hash": string * 2, "zset": struct.pack("<d", number) + string}.get(kind, string)

    count = (MIB - HEADROOM_BYTES) // len(element(0))
    return struct.pack("<BI", 1, count) + b"".join(map(element, range(count)))


@dataclass(frozen=True)
class Dataset:
    """The keys that are stored before a load starts."""

    count: int = 0
    value_bytes: int = 0
    # "string", "siblings", "hyperloglog", or the type of a collection.
    kind: str = "string"
    key_bytes: int = 8

    def key(self, index: int) -> str:
        """Return the name of a key. The index wraps around."""
        return f"k{index % self.count:0{self.key_bytes - 1}}"

    def store(self, client: BulkClient) -> None:
        """Write all keys."""
        keys, options = [self.key(index) for index in range(self.count)], f"wait=owners&{PATIENT}"
        content, header = value(self.value_bytes), ""
        if self.kind == "siblings":
            keys, header = keys * (SIBLINGS_BYTES // self.value_bytes), "Quorate-Context: none"
        elif self.kind == "hyperloglog":
            # The dense encoding, with a stale cached count and a 1 in each register.
            content = b"HYLL" + bytes(11) + b"\x80" + b"\x41\x10\x04" * 4096
        elif self.kind != "string":
            content, header = _collection(self.kind), f"Content-Type: application/vnd.quorate.{self.kind}"
        if len(content) > SMALL_BYTES:
            for key in keys:
                client.http(f"PUT /kv/{key}?{options}", [content], header=header)
        else:
            for start in range(0, len(keys), 64):
                client.post(f"/batch?{PATIENT}", [item("put", key, content) for key in keys[start : start + 64]])


@dataclass(frozen=True)
class Request:
    """The parameters of one request of a load."""

    number: int
    load: Load
    # A node other than the client's.
    peer: Ports

    @property
    def tag(self) -> str:
        """Eight characters that no other request has. A write uses them as its key, or leaves them in its value."""
        return f"t{self.number:07}"

    @property
    def keys(self) -> list[str]:
        """The stored keys to use. Consecutive requests get different ones if there are enough."""
        data, width = self.load.data, self.load.width
        return [data.key(self.number * width + index) for index in range(width)] if data.count else []

    @property
    def new_keys(self) -> list[str]:
        """Keys that no other request writes."""
        return [f"{self.tag}:{index}" for index in range(self.load.width)]

    def fill(self, template: str) -> str:
        """Replace {tag}, {keys} and {count} in a command or a path."""
        return template.format(tag=self.tag, keys=" ".join(self.keys), count=self.load.width)


if TYPE_CHECKING:
    Send = Callable[[BulkClient, Request], object]


@dataclass(frozen=True)
class Load:
    """A kind of request, which each client repeats."""

    send: Send
    data: Dataset = Dataset()
    # The number of keys per request.
    width: int = 1
    # If set, all clients wait in the same request until this write completes it.
    wake: Send | None = None

    def with_least_data(self) -> Load:
        """Return this load with only the keys that one request needs."""
        return replace(self, data=replace(self.data, count=min(self.data.count, self.width)))


def _created(key: str) -> Effect:
    return Effect(f"EXISTS {key}", ":1")


def _expires(key: str, request: Request) -> Effect:
    return Effect(f"PEXPIRETIME {key}", str(YEAR_AHEAD_MS + request.number), is_lasting=False)


def _read(line: str) -> Send:
    return lambda client, request: client.redis(command(request.fill(line)))


def _create(line: str, *arguments: bytes) -> Send:
    """Send a command that creates the key {tag}."""
    return lambda client, request: client.redis(command(request.fill(line), *arguments), _created(request.tag))


def _update(line: str, query: str) -> Send:
    """Send a command that adds {tag} to the reply to `query`."""
    return lambda client, request: client.redis(command(request.fill(line)), Effect(request.fill(query), request.tag))


def _script(source: str, arguments: str, *, creates: bool = False) -> Send:
    def send(client: BulkClient, request: Request) -> None:
        effects = [_created(request.tag)] if creates else []
        client.redis(command("EVAL", source.encode(), *request.fill(arguments).encode().split()), *effects)

    return send


def _pipeline(*names: str) -> Send:
    return lambda client, request: client.pipeline([command(f"{name} {key}") for key in request.keys for name in names])


def _pipeline_set(client: BulkClient, request: Request) -> None:
    keys = request.new_keys
    client.pipeline([command(f"SET {key}", value(MIB)) for key in keys], list(map(_created, keys)))


def _expire(client: BulkClient, request: Request) -> None:
    commands = [command(f"PEXPIREAT {key} {YEAR_AHEAD_MS + request.number}") for key in request.keys]
    client.pipeline(commands, [_expires(key, request) for key in request.keys])


def _remove(line: str) -> Send:
    """Create a value under the key {tag}, and then send a command that removes that key."""

    def send(client: BulkClient, request: Request) -> None:
        creation = replace(_created(request.tag), is_lasting=False)
        if client.redis(command(f"SETRANGE {request.tag} {LARGE.value_bytes} v"), creation):
            client.redis(command(request.fill(line)), Effect(creation.query, ":0"))

    return send


def _share(request: Request, total_bytes: int = VALUE_BYTES) -> bytes:
    """Return the value of each key in a write of this size, which includes an overhead per key."""
    return value(total_bytes // request.load.width - 160)


def _created_ends(request: Request) -> Iterable[Effect]:
    """Return the effects of an atomic write on its first and its last key."""
    return [_created(f"{request.tag}:{index}") for index in (0, request.load.width - 1)]


@cache
def _template(encode: Callable[[Request], Parts], load: Load) -> bytes:
    return b"".join(encode(Request(0, load, Ports(0, 0))))


def _from_template(encode: Callable[[Request], Parts], request: Request) -> Parts:
    """Encode a request with many keys by replacing its tag. Encoding each key would keep other clients from reading."""
    with _TEMPLATE_LOCK:
        template = _template(encode, request.load)
    return [template.replace(replace(request, number=0).tag.encode(), request.tag.encode())]


def _encode_mget(request: Request) -> Parts:
    return command(request.fill("MGET {keys}"))


def _mget_all(client: BulkClient, request: Request) -> None:
    client.redis(_from_template(_encode_mget, request))


def _encode_mset(request: Request) -> Parts:
    content = _share(request)
    return command("MSET", *(argument for key in request.new_keys for argument in (key.encode(), content)))


def _mset(client: BulkClient, request: Request) -> None:
    client.redis(_encode_mset(request), *_created_ends(request))


def _mset_many(client: BulkClient, request: Request) -> None:
    client.redis(_from_template(_encode_mset, request), *_created_ends(request))


def _multi(client: BulkClient, request: Request) -> None:
    reads = [command(f"GET {key}") for key in request.keys]
    client.multi([*reads, command(f"SET {request.tag}", value(LARGE.value_bytes))], _created(request.tag))


def _encode_hsets(request: Request) -> Parts:
    return [part for key in request.new_keys for part in command(f"HSET {key} f", value(600))]


def _multi_many(client: BulkClient, request: Request) -> None:
    parts = [*command("MULTI"), *_from_template(_encode_hsets, request), *command("EXEC")]
    client.redis(parts, *_created_ends(request), replies=request.load.width + 2)


def _many_arguments(client: BulkClient, request: Request) -> None:
    count = MIB - 2
    client.redis([b"*%d\r\n" % MIB, *command(request.fill("SREM {keys}"))[1:], _absent_members(count)])


@cache
def _absent_members(count: int) -> bytes:
    return b"$6\r\nabsent\r\n" * count


def _publish(client: BulkClient, request: Request) -> bool:
    return client.redis(command(f"PUBLISH {request.tag}", value(MESSAGE_BYTES)))


def _publish_to_peer(client: BulkClient, request: Request) -> None:
    with closing(Stream(request.peer.redis, PATIENCE_SECONDS)) as subscriber:
        subscriber.send(command(f"SUBSCRIBE {request.tag}"))
        if error := subscriber.skip_reply():
            client.outcomes.record(error, is_rejection=error.startswith("TRYAGAIN"))
            return
        rejections = client.outcomes.rejections.total()
        if _publish(client, request):
            subscriber.skip_reply()
        elif client.outcomes.rejections.total() > rejections:
            subscriber.send(command("PING"))
            if request.tag.encode() in subscriber.read_reply():
                client.outcomes.record("a rejected message was delivered")


def _subscribe(client: BulkClient, request: Request) -> None:
    if client.redis(command(f"SUBSCRIBE {request.tag}")):
        client.redis([])
    client.close()


def _get(path: str) -> Send:
    return lambda client, request: client.http(f"GET {request.fill(path)}")


def _put(size: int, query: str = "", header: str = "") -> Send:
    return lambda client, request: client.http(
        f"PUT /kv/{request.tag}{query}", [value(size)], _created(request.tag), header=header
    )


def _replace_if_present(client: BulkClient, request: Request) -> None:
    [key], tag = request.keys, request.tag
    effect = Effect(f"GETRANGE {key} 0 {len(tag)}", tag, is_lasting=False)
    client.http(f"PUT /kv/{key}", [tag.encode(), value(VALUE_BYTES - len(tag))], effect, header="If-Match: *")


def _patch(client: BulkClient, request: Request) -> None:
    [key] = request.keys
    client.http(f"PATCH /kv/{key}?expires_ms={YEAR_AHEAD_MS + request.number}", [], _expires(key, request))


def _get_items(path: str) -> Send:
    return lambda client, request: client.post(path, [item("get", key) for key in request.keys])


def _batch_put(client: BulkClient, request: Request) -> None:
    keys, content = request.new_keys, _share(request, VALUE_BYTES * 3 // 4)  # the limit applies to base64
    client.post("/batch", [item("put", key, content) for key in keys], *map(_created, keys))


def _transaction_put(client: BulkClient, request: Request) -> None:
    content = _share(request)
    client.post("/transaction", [item("put", key, content) for key in request.new_keys], *_created_ends(request))


def _transaction_delete(client: BulkClient, request: Request) -> None:
    deletes = [item("delete", key) for key in request.keys]
    client.post("/transaction", [*deletes, item("put", request.tag, b"v")], _created(request.tag))


LARGE = Dataset(12, VALUE_BYTES - HEADROOM_BYTES)
MEDIUM = Dataset(PIPELINE_KEYS, MIB)
SMALL = Dataset(256, SMALL_BYTES - KIB)
NAMES = Dataset(8000, 1, key_bytes=1000)
HASHES, LISTS, SETS, ZSETS = (Dataset(32, kind=kind) for kind in ("hash", "list", "set", "zset"))
HYPERLOGLOGS = Dataset(1300, kind="hyperloglog")

SUM_LENGTHS = "local n = 0 for _, key in ipairs(%s) do n = n + #(redis.call('GET', key) or '') end return n"
BUILD_VALUE = "return redis.call('SET', KEYS[1], string.rep(string.rep('v', 1024), 8191))"
# Half of the memory limit of a script. Filling all of it can exceed the CPU limit.
FILL_HEAP = "local s, all = string.rep('v', 4096), {} for i = 1, 32 do all[i] = string.rep(s, 256) end return #all"

LOADS = {
    "string-get": Load(_read("GET {keys}"), LARGE),
    "string-set": Load(_create("SET {tag}", value(VALUE_BYTES))),
    "string-append": Load(_update("APPEND {keys} {tag}", f"GETRANGE {{keys}} {LARGE.value_bytes} -1"), LARGE),
    "bitmap-set": Load(_create(f"SETBIT {{tag}} {8 * VALUE_BYTES - 1} 1")),
    "bitmap-op": Load(_create("BITOP XOR {tag} {keys}"), LARGE, 2),
    "hash-read": Load(_read("HGETALL {keys}"), HASHES),
    "hash-write": Load(_update("HSET {keys} {tag} v", "HKEYS {keys}"), HASHES),
    "list-read": Load(_read("LRANGE {keys} 0 -1"), LISTS),
    "list-write": Load(_update("LPUSH {keys} {tag}", f"LRANGE {{keys}} 0 {HEADROOM_BYTES // 12}"), LISTS),
    "list-move": Load(_create("LMOVE {keys} {tag} LEFT LEFT"), LISTS),
    "set-read": Load(_read("SMEMBERS {keys}"), SETS),
    "set-write": Load(_update("SADD {keys} {tag}", "SMEMBERS {keys}"), SETS),
    "set-union": Load(_read("SUNION {keys}"), SETS, 16),
    "set-store": Load(_create("SINTERSTORE {tag} {keys}"), SETS, 16),
    "set-arguments": Load(_many_arguments, SETS),
    "zset-read": Load(_read("ZRANGE {keys} 0 -1"), ZSETS),
    "zset-write": Load(_update("ZADD {keys} -1 {tag}", "ZRANGEBYSCORE {keys} -1 -1"), ZSETS),
    "zset-store": Load(_create("ZUNIONSTORE {tag} {count} {keys}"), ZSETS, 16),
    "hll-count": Load(_read("PFCOUNT {keys}"), HYPERLOGLOGS, HYPERLOGLOGS.count),
    "hll-merge": Load(_create("PFMERGE {tag} {keys}"), HYPERLOGLOGS, HYPERLOGLOGS.count),
    "key-expire": Load(_expire, LARGE),
    "key-copy": Load(_create("COPY {keys} {tag}"), LARGE),
    "key-rename": Load(_remove("RENAME {tag} {tag}:new")),
    "key-delete": Load(_remove("DEL {tag}")),
    "key-dump": Load(_read("DUMP {keys}"), LARGE),
    "mget": Load(_read("MGET {keys}"), LARGE, 2),
    "mget-many": Load(_mget_all, Dataset(TRANSACTION_KEYS, 1500), TRANSACTION_KEYS),
    "mget-most": Load(_mget_all, Dataset(1000, 100), COMMAND_KEYS),
    "mset": Load(_mset, width=2),
    "mset-many": Load(_mset_many, width=TRANSACTION_KEYS),
    "multi": Load(_multi, LARGE, 2),
    "multi-many": Load(_multi_many, width=TRANSACTION_KEYS),
    "script-read": Load(_script(SUM_LENGTHS % "KEYS", "{count} {keys}"), LARGE, 2),
    "script-undeclared": Load(_script(SUM_LENGTHS % "ARGV", "0 {keys}"), LARGE, 2),
    "script-undeclared-many": Load(_script(SUM_LENGTHS % "ARGV", "0 {keys}"), SMALL, SMALL.count),
    "script-build": Load(_script(BUILD_VALUE, "1 {tag}", creates=True)),
    "script-heap": Load(_script(FILL_HEAP, "1 {tag}")),
    "pipeline-get": Load(_pipeline("GET"), MEDIUM, PIPELINE_KEYS),
    "pipeline-steps": Load(_pipeline("GET", "STRLEN", "GET"), LARGE, 8),
    "pipeline-set": Load(_pipeline_set, width=16),
    "pipeline-expire": Load(_expire, MEDIUM, PIPELINE_KEYS),
    "pubsub-publish": Load(_publish_to_peer),
    "pubsub-fan-out": Load(_subscribe, wake=_publish),
    "keys": Load(_read("KEYS k*"), NAMES),
    "scan": Load(_read("SCAN 0 MATCH k* COUNT 1000"), NAMES),
    "http-get": Load(_get("/kv/{keys}"), LARGE),
    "http-put": Load(_put(VALUE_BYTES)),
    "http-put-plain": Load(_put(VALUE_BYTES, "?consistency=plain")),
    "http-put-if-absent": Load(_put(VALUE_BYTES, header="If-None-Match: *")),
    "http-put-if-match": Load(_replace_if_present, LARGE),
    "http-patch": Load(_patch, LARGE),
    "http-siblings-get": Load(_get("/kv/{keys}?siblings=true"), Dataset(12, SIBLINGS_BYTES // 2, "siblings")),
    "http-siblings-put": Load(_put(SIBLINGS_BYTES, "?siblings=true", "Quorate-Context: none")),
    "http-batch-get": Load(_get_items("/batch"), MEDIUM, 8),
    "http-batch-get-many": Load(_get_items("/batch"), Dataset(BATCH_ITEMS, VALUE_BYTES // BATCH_ITEMS), BATCH_ITEMS),
    "http-batch-put": Load(_batch_put, width=32),
    "http-transaction-get": Load(_get_items("/transaction"), MEDIUM, 8),
    "http-transaction-put": Load(_transaction_put, width=2),
    "http-transaction-delete": Load(_transaction_delete, MEDIUM, MEDIUM.count),
    "http-keys": Load(_get("/keys?prefix=k&strict=true"), NAMES),
    "http-long-poll": Load(_get("/kv/{tag}?wait_ms=20000"), wake=_put(VALUE_BYTES, f"?{PATIENT}")),
}
