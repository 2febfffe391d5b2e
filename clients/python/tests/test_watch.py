"""Prefix watches against servers with scripted responses."""

from __future__ import annotations

import asyncio
import json
from datetime import datetime, timezone
from typing import TYPE_CHECKING

import pytest
from stand import END, HANG_UP, Stand, answer

from quorate_kv import (
    AsyncClient,
    BadAnswerError,
    GoneError,
    ListedKey,
    RefusedError,
    UnavailableError,
    Watch,
    WatchEvent,
    _changes,
    _watcher,
)
from quorate_kv._sse import MAX_EVENT_BYTES, Event, Parser

if TYPE_CHECKING:
    from blocking import BlockingWatch, MakeClient

GONE = "event: gone\ndata: {}\n\n"


def chunk(text: str) -> bytes:
    return b"%x\r\n%s\r\n" % (len(text.encode()), text.encode())


def stream(*events: str) -> bytes:
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\nTransfer-Encoding: chunked\r\n\r\n"
    return head + b"".join(map(chunk, events))


def position(name: str) -> str:
    return f"event: position\nid: {name}\ndata: {{}}\n\n"


def version(time: int) -> str:
    return f"{time:016x}-n1.1"


def data(key: str, time: int, **fields: object) -> str:
    return json.dumps({"key": key, "version": version(time), "deleted": False, **fields})


def change(key: str, time: int, **fields: object) -> str:
    return f"data: {data(key, time, **fields)}\n\n"


def page(keys: dict[str, int], **fields: object) -> bytes:
    listed = [{"key": key, "version": version(time)} for key, time in keys.items()]
    return answer(200, json.dumps({"keys": listed, **fields}))


def scripted(*responses: bytes) -> Stand:
    stand = Stand(HANG_UP)
    stand.script = list(responses)
    return stand


def expect(events: Watch | BlockingWatch, *expected: str) -> None:
    """Assert the next events, each with the position after it."""
    for description in expected:
        event = next(events)
        words = [event.kind, event.key.decode(), (event.version or "")[:16].lstrip("0"), f"@{events.position}"]
        assert " ".join(filter(None, words)) == description


def parse(raw: bytes, chunk_bytes: int) -> list[Event]:
    parser, events = Parser(), []
    for start in range(0, len(raw), chunk_bytes):
        parser.feed(raw[start : start + chunk_bytes])
        while event := parser.next_event():
            events.append(event)
    return events


@pytest.mark.parametrize("line_end", ["\n", "\r", "\r\n"])
def test_events_do_not_depend_on_line_ends_or_chunk_boundaries(line_end: str) -> None:
    text = (
        "\ufeffevent: a\n: comment\nid:1\ndata:  é\u2028:\ndata\nretry: 5\nData: x\n\n\n"
        "event: dropped\n\nid: 2\nid: 3\0\n\n\ufeffdata: x\ndata\n\nid: 4\ndata: cut off\n"
    )
    raw = text.replace("\n", line_end).encode()
    expected = [Event("a", " é\u2028:\n", "1"), Event("message", None, "2"), Event("message", "", None)]
    for chunk_bytes in range(1, len(raw) + 1):
        assert parse(raw, chunk_bytes) == expected


def test_the_size_of_an_event_is_limited_but_not_that_of_a_stream() -> None:
    for raw in (b"x", b"data\n"):
        with pytest.raises(BadAnswerError):
            parse(raw * (MAX_EVENT_BYTES + 1), 1000)
    assert parse(b": ping\n" * MAX_EVENT_BYTES, 1000) == []


def test_versions_are_ordered_by_their_parts_and_not_as_text() -> None:
    versions = _changes.Versions(tracks_existing=False)
    ascending = [f"{1:016x}-{writer}" for writer in ("n1.f", "n1.10", "n1-a.1", "n1.x.1")]
    assert all(versions.changed(data("k", 0, version=it)) for it in ascending)
    assert not any(versions.changed(data("k", 0, version=it)) for it in ascending)


@pytest.mark.parametrize("lists", [False, True])
def test_memory_is_bounded_except_for_existing_keys(monkeypatch: pytest.MonkeyPatch, *, lists: bool) -> None:
    monkeypatch.setattr(_changes, "GENERATION_KEYS", 10)
    versions = _changes.Versions(tracks_existing=lists)
    versions.changed(data("forever", 2))
    versions.changed(data("expired", 2, expires_ms=10))
    for i in range(20):
        assert i > 10 or versions.changed(data("forever", 1)) is None
        versions.changed(data(f"other/{i}", 100_000 << 16, deleted=True))
    assert (versions.changed(data("forever", 1)) is None) == lists
    versions.start_listing()
    assert [event.key for event in versions.end_listing()] == [b"forever"] * lists


@pytest.mark.parametrize("lists", [False, True])
def test_a_value_that_is_stored_again_is_news_only_if_it_undoes_another_change(*, lists: bool) -> None:
    versions = _changes.Versions(tracks_existing=lists)
    events = [data("k", 1), data("k", 1, order=version(3)), data("k", 2), data("k", 4)]
    events += [data("k", 1, order=version(5)), data("k", 4)]
    delivered = [news.version for event in events if (news := versions.changed(event))]
    assert delivered == [version(1), version(4), version(1)]


def test_a_key_with_siblings_is_news_unless_its_order_is_older() -> None:
    versions = _changes.Versions(tracks_existing=True)
    merged = data("k", 1, order=version(3), siblings=True)
    events = [data("k", 3, deleted=True, siblings=True), merged, merged, data("k", 2, siblings=True)]
    assert [news.kind for event in events if (news := versions.changed(event))] == ["deleted", "put", "put"]


def test_a_listing_overrides_earlier_events() -> None:
    versions = _changes.Versions(tracks_existing=True)
    versions.changed(data("restored", 5))
    versions.changed(data("missed", 5))
    versions.start_listing()
    assert versions.listed(ListedKey(b"restored", version(3)))
    assert versions.end_listing() == [WatchEvent(kind="deleted", key=b"missed")]
    assert versions.changed(data("restored", 4))
    assert not versions.changed(data("missed", 4))
    assert versions.changed(data("missed", 5))


def test_a_watch_resumes_on_the_next_node_and_drops_duplicate_and_outdated_events(make_client: MakeClient) -> None:
    cut_off = "id: p9\n" + change("x", 9).rstrip()
    before = stream(position("p1"), "id: p2\n", change("a", 5), change("b", 1, deleted=True), cut_off) + END
    after = stream(position("p2"), change("a", 5), change("a", 4, deleted=True), change("b", 2), position("p3"))
    with (
        scripted(before) as first,
        scripted(after) as second,
        make_client([first.addr, second.addr], token="sesame") as store,
        store.watch(b"a/\xff") as events,
    ):
        assert events.position == "p1"
        expect(events, "put a 5 @p2", "deleted b 1 @p2", "progress @p2", "put b 2 @p2", "progress @p3")
        assert first.head.startswith(b"GET /watch?prefix=a%2F%FF ")
        assert b"last-event-id" not in first.head
        assert b"last-event-id: p2\r\n" in second.head
        assert b"authorization: bearer sesame\r\n" in second.head


def test_a_change_has_any_key_and_its_expiry_and_unknown_events_are_skipped(make_client: MakeClient) -> None:
    fields = {"key_base64": "/w==", "version": version(1), "deleted": False, "expires_ms": 1000, "new": 1}
    sent = stream(position("p1"), "event: future\nid: p2\ndata: ?\n\n", f"data: {json.dumps(fields)}\n\n")
    with scripted(sent) as node, make_client([node.addr]) as store, store.watch() as events:
        expect(events, "progress @p2")
        expires = datetime.fromtimestamp(1, timezone.utc)
        assert next(events) == WatchEvent(kind="put", key=b"\xff", version=version(1), expires=expires)


def test_an_outage_is_reported_and_retried_but_a_rejection_ends_the_watch(make_client: MakeClient) -> None:
    script = [stream(position("p1")) + END, answer(503), END, stream() + END, stream(position("p2")) + END, answer(401)]
    with scripted(*script) as node, make_client([node.addr]) as store, store.watch() as events:
        expect(events, "retrying @p1", "retrying @p1", "retrying @p1", "progress @p2")
        with pytest.raises(RefusedError, match="401"):
            next(events)
        assert (next(events, None), events.position) == (None, "p2")


def test_a_silent_connection_is_replaced(make_client: MakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_watcher, "MAX_SILENCE_S", 0.05)
    script = [stream(position("p1")), stream(position("p2"))]
    with scripted(*script) as node, make_client([node.addr]) as store, store.watch() as events:
        expect(events, "progress @p2")


def test_a_lost_position_is_an_error_before_and_during_a_stream(make_client: MakeClient) -> None:
    with scripted(answer(410), stream(position("p1"), GONE)) as node, make_client([node.addr]) as store:
        with pytest.raises(GoneError), store.watch(after="p0"):
            pass
        with store.watch(after="p0") as events:
            with pytest.raises(GoneError):
                next(events)
            assert events.position is None
        with pytest.raises(ValueError, match="position"):
            store.watch(after="p0\r\n")


def test_nodes_without_watches_are_skipped_or_named_in_the_error(make_client: MakeClient) -> None:
    with Stand(answer(501)) as old, scripted(stream(position("p1"))) as new:
        with make_client([old.addr]) as store, pytest.raises(RefusedError, match=r"501.*newer version"), store.watch():
            pass
        with make_client([old.addr, new.addr]) as store:
            with store.watch() as events:
                assert events.position == "p1"
            with pytest.raises(UnavailableError, match=f"newer version of Quorate on {old.addr}"), store.watch():
                pass


INVALID_EVENTS = ["data: {}\n\n", "data: []\n\n", "id\n\n", "id: a b\n\n", change("k", 1, version="1"), "x" * 100_000]


def test_an_invalid_stream_is_an_error(make_client: MakeClient) -> None:
    streams = [stream(position("p1"), event) for event in INVALID_EVENTS]
    for sent in [answer(200, "<html>"), stream(change("k", 1)), *streams]:
        with (
            scripted(sent) as node,
            make_client([node.addr]) as store,
            pytest.raises(BadAnswerError),
            store.watch() as events,
        ):
            next(events)


def test_a_listing_follows_the_first_position_and_is_repeated_when_it_is_lost(make_client: MakeClient) -> None:
    script = [
        stream(position("p1"), change("a", 1), change("c", 3), change("d", 3)) + END,
        page({"a": 2}, next="a"),
        page({"b": 2}),
        answer(410),
        stream(position("p2"), change("b", 1), change("e", 5)),
        answer(503),
        page({"a": 2, "c": 4}),
    ]
    with scripted(*script) as node, make_client([node.addr], retries=0) as store, store.list_and_watch() as events:
        expect(events, "put a 2 @None", "put b 2 @None", "synced @p1", "put c 3 @p1", "put d 3 @p1", "retrying @None")
        expect(events, "put c 4 @None", "deleted b @None", "deleted d @None", "synced @p2", "put e 5 @p2")
        assert [b"last-event-id" in head for head in node.heads if b"/watch" in head] == [False, True, False]
        assert all(b"strict=true" in head for head in node.heads if b"/keys" in head)


def test_a_canceled_wait_keeps_the_connection_and_closing_ends_a_wait() -> None:
    async def run(node: Stand) -> None:
        async with AsyncClient([node.addr]) as store, store.watch() as events:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(events), 0.01)
            node.connections[0].sendall(chunk(change("k", 1)))
            assert ((await anext(events)).key, node.requests) == (b"k", 1)
            ended, _ = await asyncio.gather(anext(events, None), events.aclose())
            assert ended is None

    with scripted(stream(position("p1"))) as node:
        asyncio.run(run(node))
