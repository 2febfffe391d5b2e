"""Prefix watches against real nodes."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from cluster import PATIENCE_S, Cluster

from quorate_kv import Client, UnavailableError, Watch

if TYPE_CHECKING:
    from pathlib import Path

    from blocking import BlockingWatch, MakeClient


def wait_until_watches_work(store: Client) -> None:
    """Wait until the nodes of a new cluster have agreed on their level."""
    end = time.monotonic() + PATIENCE_S
    while True:
        try:
            with store.watch():
                return
        except UnavailableError:  # noqa: PERF203
            assert time.monotonic() < end
            time.sleep(0.05)


def catch_up(events: Watch | BlockingWatch, copy: dict[bytes, str | None], expected: dict[bytes, str]) -> None:
    """Apply events to `copy` until it equals `expected`."""
    end = time.monotonic() + PATIENCE_S
    while copy != expected:
        assert time.monotonic() < end, (copy, expected)
        event = next(events)
        if event.kind == "put":
            copy[event.key] = event.version
        elif event.kind == "deleted":
            copy.pop(event.key, None)


def test_a_copy_stays_current_while_each_node_is_killed(tmp_path: Path, make_client: MakeClient) -> None:
    with Cluster(tmp_path) as cluster, Client(cluster.addrs, timeout=10) as writer, make_client(cluster.addrs) as store:
        wait_until_watches_work(writer)
        expected = {b"k/%d" % i: writer.put(b"k/%d" % i, "old").version for i in range(30)}
        copy: dict[bytes, str | None] = {}
        with store.list_and_watch("k/") as events:
            catch_up(events, copy, expected)
            for turn, node in enumerate(cluster.ids):
                cluster.kill(node)
                writer.get("k/0")  # moves the writer off its connection to the killed node
                writer.put("other", "x")
                for key in [b"k/%d" % i for i in range(10 * turn, 10 * turn + 10)]:
                    writer.delete(key)
                    del expected[key]
                    expected[key + b"\xff"] = writer.put(key + b"\xff", "new").version
                catch_up(events, copy, expected)
                cluster.restart(node)


def test_a_saved_position_resumes_on_another_node(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"resume/{make_client.__name__}"
    with Client(cluster.addrs[:1], timeout=10) as first, make_client(cluster.addrs[1:]) as second:
        wait_until_watches_work(first)
        with first.watch(key) as started:
            position = started.position
        written = first.put(key, "meow", ttl=600)
        with second.watch(key, after=position) as events:
            changes = (event for event in (next(events) for _ in range(10)) if event.kind == "put")
            event, value = next(changes), first.get(key)
            assert value is not None
            assert (event.key, event.version, event.expires) == (key.encode(), written.version, value.expires)
