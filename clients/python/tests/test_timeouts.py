"""`timeout` bounds a whole call. Each node here would respond in the end, so a call that overruns would succeed."""

from __future__ import annotations

import re
import socket
import threading
from typing import TYPE_CHECKING

import pytest
from stand import DONE, FOUND, RECEIPT, SILENCE, Stand, answer

from quorate_kv import IndeterminateError, UnavailableError

if TYPE_CHECKING:
    from blocking import MakeClient


def wait_ms(node: Stand) -> int:
    return int(re.findall(rb"wait_ms=(\d+)", node.head)[0])


def test_a_response_that_trickles_in_times_out(make_client: MakeClient) -> None:
    with Stand(DONE, seconds_per_byte=0.03) as node, make_client([node.addr], timeout=0.5) as store:
        with pytest.raises(IndeterminateError):
            store.put("cat", "meow")
        with pytest.raises(UnavailableError):
            store.get("cat")


def test_a_slow_name_lookup_times_out(make_client: MakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    has_ended = threading.Event()
    with Stand(DONE) as node, make_client([node.addr.replace("127.0.0.1", "localhost")], timeout=0.2) as store:
        found = socket.getaddrinfo("127.0.0.1", node.addr.split(":")[1], type=socket.SOCK_STREAM)

        def look_up(*_: object, **__: object) -> object:
            has_ended.wait(30)
            return found

        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        with pytest.raises(UnavailableError):
            store.put("cat", "meow")
        has_ended.set()


def test_a_wait_leaves_an_unresponsive_node_and_continues_for_the_remaining_time(make_client: MakeClient) -> None:
    with Stand(SILENCE) as first, Stand(FOUND) as second, make_client([first.addr, second.addr]) as store:
        assert store.wait_for_change("cat", timeout=4) == b"meow"
        assert wait_ms(first) + wait_ms(second) < 4000


def test_a_wait_ends_although_the_node_has_not_responded(make_client: MakeClient) -> None:
    with Stand(FOUND, seconds_per_byte=0.03) as node, make_client([node.addr]) as store:
        with pytest.raises(UnavailableError):
            store.wait_for_change("cat", timeout=0.5)
        assert node.requests == 1


def test_the_timeouts_of_update_and_keys_replace_that_of_the_client(make_client: MakeClient) -> None:
    page = answer(200, '{"keys":[]}', RECEIPT)
    with Stand(page, seconds_per_byte=0.03) as node, make_client([node.addr], timeout=30) as store:
        with pytest.raises(UnavailableError):
            store.update("cat", lambda _: "meow", timeout=0.3)
        with pytest.raises(UnavailableError):
            list(store.keys(timeout=0.3))
