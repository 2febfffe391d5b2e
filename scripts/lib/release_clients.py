"""The writes that go into the fixtures of a release, and the contents that follow from their acknowledgements."""

from __future__ import annotations

import json
import threading
from base64 import b64encode
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from release_nodes import REQUEST_ERRORS, Node, key_path

if TYPE_CHECKING:
    from collections.abc import Callable

# What each key must contain, or None if it must be absent. tests/it/releases/contents.rs describes the fields.
Contents = dict[str, dict[str, Any] | None]

# The lowest levels at which a release has these features.
TTL_LEVEL = CONDITIONS_LEVEL = LAYOUT_LEVEL = EXPORT_LEVEL = 3
REDIS_LEVEL = SIBLINGS_LEVEL = 4
SUSPENSION_LEVEL = 5
TRANSACTIONS_LEVEL = ARCHIVE_LEVEL = 6
PENDING_WRITES_LEVEL = 7
STREAMS_LEVEL = 8
IDEMPOTENCY_LEVEL = 9

TEN_YEARS_MS = 315_360_000_000
JSON = {"Content-Type": "application/json"}


def put(node: Node, key: str, value: str, query: str = "", headers: dict[str, str] | None = None) -> Contents:
    """Write a value, and return what was acknowledged."""
    response = node.call("PUT", key_path(key, query), value, headers)
    state: dict[str, Any] = {"value": value, "version": response.headers["Quorate-Version"]}
    if "Quorate-Expires" in response.headers:
        state["expires_ms"] = int(response.headers["Quorate-Expires"])
    if headers and "Content-Type" in headers:
        state["content_type"] = headers["Content-Type"]
    return {key: state}


def delete(node: Node, key: str, query: str = "") -> Contents:
    """Delete a key."""
    node.call("DELETE", key_path(key, query))
    return {key: None}


def collection(key: str, *reads: tuple[list[str], list[str]]) -> Contents:
    """Describe a Redis collection by commands, and the strings and numbers in their replies."""
    return {key: {"reads": [{"command": command, "reply": reply} for command, reply in reads]}}


def flatten(pairs: dict[str, str]) -> list[str]:
    """List the keys and values alternately."""
    return [word for pair in pairs.items() for word in pair]


def write_values(node: Node, level: int, part: str) -> Contents:
    """Write each kind of HTTP value below the prefix `part`."""
    contents: Contents = {}
    for number in range(12):
        contents |= put(node, f"{part}/value/{number}", f"value {number} of {part}")
    contents |= put(node, f"{part}/empty", "")
    contents |= put(node, f"{part}/binary\x00\xff", "".join(map(chr, range(256))))
    contents |= put(node, f"{part}/large", "0123456789" * 7000)
    put(node, f"{part}/deleted", "deleted")
    contents |= delete(node, f"{part}/deleted")
    if level >= TTL_LEVEL:
        contents |= put(node, f"{part}/typed", '{"a":1}', headers=JSON)
        contents |= put(node, f"{part}/expiring", "in ten years", f"ttl_ms={TEN_YEARS_MS}")
        # An older value must not reappear from under an expired one.
        put(node, f"{part}/expired", "older")
        contents |= put(node, f"{part}/expired", "expired", "ttl_ms=1")
    if level >= CONDITIONS_LEVEL:
        contents |= put(node, f"{part}/claimed", "first", headers={"If-None-Match": "*"})
        rejected = node.request("PUT", key_path(f"{part}/claimed"), "second", {"If-None-Match": "*"})
        assert rejected.status == HTTPStatus.PRECONDITION_FAILED, rejected
    if level >= SIBLINGS_LEVEL:
        # Unlike a TTL, this expiry time outlasts the test. It is in the year 2223.
        contents |= put(node, f"{part}/expiring-late", "in centuries", "copied_expires_ms=8000000000000")
        for value in ("left", "right"):
            put(node, f"{part}/siblings", value, "siblings=true", {"Quorate-Context": "none"})
        contents[f"{part}/siblings"] = {"siblings": ["left", "right"]}
    if level >= TRANSACTIONS_LEVEL:
        contents |= put_together(node, [f"{part}/together/a", f"{part}/together/b"], "both")
    return contents


def put_together(node: Node, keys: list[str], value: str) -> Contents:
    """Write one value to several keys in a transaction."""
    items = [{"op": "put", "key": key, "value": b64encode(value.encode()).decode()} for key in keys]
    response = node.call("POST", "/transaction", json.dumps({"items": items}), JSON)
    version = json.loads(response.body)["results"][0]["version"]
    return {key: {"value": value, "version": version} for key in keys}


def write_collections(node: Node, part: str, size: int) -> Contents:
    """Write each kind of Redis collection, with `size` elements. One more is added and removed."""
    members = [f"member-{number:03}-" + "x" * 40 for number in range(size)]
    scores = [str(number) for number in range(size)]
    count = [str(size)]

    key = f"{part}/list"
    node.redis("RPUSH", key, "removed", *members)
    node.redis("LPOP", key)
    contents = collection(key, (["LRANGE", key, "0", "-1"], members))

    key = f"{part}/hash"
    node.redis("HSET", key, "removed", "0", *flatten(dict(zip(members, scores, strict=True))))
    node.redis("HDEL", key, "removed")
    contents |= collection(key, (["HMGET", key, *members], scores), (["HLEN", key], count))

    key = f"{part}/set"
    node.redis("SADD", key, "removed", *members)
    node.redis("SREM", key, "removed")
    contents |= collection(key, (["SMISMEMBER", key, *members], ["1"] * size), (["SCARD", key], count))

    key = f"{part}/zset"
    node.redis("ZADD", key, "0", "removed", *flatten(dict(zip(scores, members, strict=True))))
    node.redis("ZREM", key, "removed")
    scored = flatten(dict(zip(members, scores, strict=True)))
    return contents | collection(key, (["ZRANGE", key, "0", "-1", "WITHSCORES"], scored))


def write_stream(node: Node, key: str, size: int) -> Contents:
    """Write a stream with a consumer group, which has acknowledged the first of three entries."""
    entries = []
    for number in range(1, size + 1):
        entry = [f"{number}-0", "job", f"job-{number}-" + "x" * 150]
        node.redis("XADD", key, *entry)
        entries += entry
    node.redis("XGROUP", "CREATE", key, "workers", "0")
    node.redis("XREADGROUP", "GROUP", "workers", "alice", "COUNT", "3", "STREAMS", key, ">")
    node.redis("XACK", key, "workers", "1-0")
    pending = ["2", "2-0", "3-0", "alice", "2"]
    return collection(key, (["XRANGE", key, "-", "+"], entries), (["XPENDING", key, "workers"], pending))


def write_huge_list(node: Node, key: str) -> Contents:
    """Write a list of more than 1 MiB, which exports and backups split into parts."""
    elements = [f"{number}-" + "x" * 28_000 for number in range(40)]
    node.redis("RPUSH", key, *elements)
    return collection(key, (["LRANGE", key, "0", "-1"], elements))


def write_all_kinds(node: Node, level: int, part: str) -> Contents:
    """Write every kind of data that the level has below the prefix `part`."""
    contents = write_values(node, level, part)
    if level >= REDIS_LEVEL:
        node.redis("INCRBY", f"{part}/counter", "40")
        contents[f"{part}/counter"] = {"value": str(node.redis("INCR", f"{part}/counter"))}
        contents |= write_collections(node, part, 3)
    if level >= STREAMS_LEVEL:
        contents |= write_stream(node, f"{part}/stream", 4)
        contents |= write_stream(node, f"{part}/paged/stream", 40)
        contents |= write_collections(node, f"{part}/paged", 100)
    return contents


def change_values(node: Node, part: str, query: str = "") -> Contents:
    """Replace some values of `write_values`, and delete others, so that a stale copy is visible."""
    contents: Contents = {}
    for number in range(0, 10, 2):
        contents |= put(node, f"{part}/value/{number}", f"changed {number}", query)
        contents |= delete(node, f"{part}/value/{number + 1}", query)
    return contents


@dataclass
class Writer:
    """A client with its own keys. It runs numbered writes in order, and stops at the first that is not acknowledged."""

    write: Callable[[int], object]
    # The contents of its keys after the write with this number.
    after: Callable[[int], Contents]
    acknowledged: int = 0
    thread: threading.Thread = field(init=False)

    def start(self) -> None:
        """Begin writing. The first write must succeed, so that there always is an acknowledged one."""
        self.write(0)
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        try:
            while True:
                self.write(self.acknowledged + 1)
                self.acknowledged += 1
        except REQUEST_ERRORS:
            pass

    def outcomes(self) -> list[Contents]:
        """Wait until a write has failed, and return the contents without and with that write."""
        self.thread.join()
        return [self.after(self.acknowledged), self.after(self.acknowledged + 1)]


def value_writer(node: Node, key: str, query: str = "") -> Writer:
    """Replace one value."""
    return Writer(lambda n: put(node, key, str(n), query), lambda n: {key: {"value": str(n)}})


def removing_writer(node: Node, prefix: str, remove: Callable[[str], object]) -> Writer:
    """Create keys, and remove each with the next write."""

    def write(number: int) -> object:
        key = f"{prefix}/{number // 2}"
        return remove(key) if number % 2 else put(node, key, "present")

    def after(number: int) -> Contents:
        # Both outcomes must name the same keys, so this includes the next one.
        contents: Contents = {f"{prefix}/{index}": None for index in range(number // 2 + 2)}
        if number % 2 == 0:
            contents[f"{prefix}/{number // 2}"] = {"value": "present"}
        return contents

    return Writer(write, after)


def conditional_writer(node: Node, key: str) -> Writer:
    """Replace one value with conditional writes."""
    return Writer(
        lambda n: put(node, key, str(n), headers={"If-Match" if n else "If-None-Match": "*"}),
        lambda n: {key: {"value": str(n)}},
    )


def transaction_writer(node: Node, prefix: str) -> Writer:
    """Give three keys the same value."""
    keys = [f"{prefix}/{name}" for name in "abc"]
    return Writer(lambda n: put_together(node, keys, str(n)), lambda n: {key: {"value": str(n)} for key in keys})


def writers(nodes: list[Node], level: int) -> list[Writer]:
    """Return a writer for each kind of request that the level has."""
    first = nodes[0]
    last = nodes[-1]
    result = [value_writer(node, f"load/value/{index}") for index, node in enumerate(nodes)]
    result.append(removing_writer(first, "load/deleted", lambda key: delete(first, key)))
    if level >= TTL_LEVEL:
        result.append(removing_writer(last, "load/expired", lambda key: put(last, key, "expired", "ttl_ms=1")))
    if level >= CONDITIONS_LEVEL:
        result += [conditional_writer(node, f"load/conditional/{index}") for index, node in enumerate(nodes)]
    if level >= REDIS_LEVEL:
        counter = "load/counter"
        result.append(Writer(lambda _: first.redis("INCR", counter), lambda n: {counter: {"value": str(n + 1)}}))
        queue = "load/queue"
        result.append(
            Writer(
                lambda n: last.redis("RPUSH", queue, str(n)),
                lambda n: collection(queue, (["LRANGE", queue, "0", "-1"], [str(job) for job in range(n + 1)])),
            )
        )
    if level >= TRANSACTIONS_LEVEL:
        result += [transaction_writer(node, f"load/transaction/{index}") for index, node in enumerate(nodes)]
    return result
