"""Slow and failing name lookups, with a simulated resolver."""

from __future__ import annotations

import socket
import threading
from typing import TYPE_CHECKING

import pytest
from stand import DONE, FOUND, Stand

from quorate_kv import UnavailableError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from blocking import MakeClient


@pytest.fixture(autouse=True)
def lookups(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Resolve `MS.test` to 127.0.0.1 after MS milliseconds, and record the names. `both.test` has ::1 first."""
    real, has_ended, names = socket.getaddrinfo, threading.Event(), []

    def look_up(host: str, port: int | None, *_: object, **__: object) -> object:
        if not host.endswith(".test"):
            return real(host, port, type=socket.SOCK_STREAM)
        names.append(host)
        label = host.split(".", maxsplit=1)[0]
        if label == "missing":
            raise socket.gaierror("no such name")
        has_ended.wait(0 if label == "both" else int(label) / 1000)
        ips = ["::1", "127.0.0.1"] if label == "both" else ["127.0.0.1"]
        return [found for ip in ips for found in real(ip, port, type=socket.SOCK_STREAM)]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield names
    has_ended.set()


def named(node: Stand, name: str) -> str:
    return node.addr.replace("127.0.0.1", name)


def test_a_lookup_may_take_longer_than_the_connect_timeout(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([named(node, "1200.test")], timeout=30, retries=0) as store:
        store.put("cat", "meow")
        assert node.requests == 1


def test_a_read_may_spend_more_than_half_of_its_time_on_a_lookup(make_client: MakeClient) -> None:
    with Stand(FOUND) as node, make_client([named(node, f"3100.{i}.test") for i in "abc"], timeout=6) as store:
        assert store.get("cat") == b"meow"


def test_a_write_goes_to_another_node_while_a_lookup_hangs(make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([named(node, "600000.test"), named(node, "0.test")], timeout=30) as store:
        store.put("cat", "meow")
        assert node.requests == 1


def test_a_slow_lookup_is_resumed_if_the_other_node_is_down(make_client: MakeClient, lookups: list[str]) -> None:
    with socket.socket() as down, Stand(DONE) as node:
        down.bind(("127.0.0.1", 0))
        with make_client([named(node, "2000.test"), f"127.0.0.1:{down.getsockname()[1]}"], timeout=30) as store:
            store.put("cat", "meow")
        assert lookups == ["2000.test"]


def test_every_address_of_a_name_is_tried(make_client: MakeClient) -> None:
    with Stand(FOUND) as node, make_client([named(node, "both.test")], timeout=30, retries=0) as store:
        assert store.get("cat") == b"meow"


def test_a_failed_lookup_reports_its_reason(make_client: MakeClient) -> None:
    with make_client(["missing.test:1"], timeout=30) as store, pytest.raises(UnavailableError, match="no such name"):
        store.put("cat", "meow")
