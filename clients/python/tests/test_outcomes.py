"""What the clients make of each answer, and of none. The nodes are stand-ins that count requests."""

from __future__ import annotations

import inspect
import pickle
from typing import TYPE_CHECKING

import pytest
from stand import DONE, FOUND, HANG_UP, SILENCE, Stand, answer

from quorate_kv import (
    AsyncClient,
    BadAnswerError,
    Client,
    IndeterminateError,
    LackingError,
    QuorateError,
    RefusedError,
    UnavailableError,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from blocking import MakeClient


@pytest.fixture
def good() -> Iterator[Stand]:
    with Stand(DONE) as node:
        yield node


UNSTATED = '{"detail":"too late"}'
IN_DOUBT = '{"detail":"too late","outcome":"indeterminate","needed":2,"acked":1}'


@pytest.mark.parametrize(
    "says",
    [HANG_UP, SILENCE, answer(503, IN_DOUBT), answer(504, IN_DOUBT), answer(504, UNSTATED), answer(502, "<html>")],
    ids=["hang up", "silence", "503", "504", "unstated", "a proxy"],
)
def test_a_write_in_doubt_is_not_sent_again(says: bytes | None, good: Stand, make_client: MakeClient) -> None:
    with Stand(says) as first, make_client([first.addr, good.addr], timeout=0.3) as store:
        with pytest.raises(IndeterminateError):
            store.put("cat", "meow")
        assert (first.requests, good.requests) == (1, 0)
        store.put("cat", "meow")
        assert (first.requests, good.requests) == (1, 1), "the next call goes to the next node"


@pytest.mark.parametrize(
    "says", [answer(503, '{"detail":"full","outcome":"rejected"}'), None], ids=["rejected", "refused"]
)
def test_a_write_that_has_not_happened_goes_to_the_next_node(
    says: bytes | None, good: Stand, make_client: MakeClient
) -> None:
    with Stand(says) as first:
        if says is None:
            first.__exit__()
        with make_client([first.addr, good.addr]) as store:
            assert store.put("cat", "meow").version == "1-n1.1"
            assert good.requests == 1


@pytest.mark.parametrize("says", [HANG_UP, SILENCE, answer(503, UNSTATED), answer(504), answer(502, "<html>")])
def test_a_read_goes_to_the_next_node(says: bytes | None, make_client: MakeClient) -> None:
    with Stand(says) as first, Stand(FOUND) as second, make_client([first.addr, second.addr], timeout=2) as store:
        assert store.get("cat") == b"meow"
        assert (first.requests, second.requests) == (1, 1)


def test_a_write_that_some_owners_lack_has_happened(make_client: MakeClient) -> None:
    body = '{"detail":"not yet","outcome":"acknowledged","lacking":["n3"]}'
    with Stand(answer(504, body)) as node, make_client([node.addr]) as store:
        with pytest.raises(LackingError) as raised:
            store.put("cat", "meow", wait_for_owners=True)
        assert raised.value.lacking == ("n3",)
        assert node.requests == 1


@pytest.mark.parametrize("status", [400, 401, 403, 404, 413, 421])
def test_what_the_caller_must_change_is_not_repeated(status: int, good: Stand, make_client: MakeClient) -> None:
    with Stand(answer(status, '{"detail":"why"}')) as first, make_client([first.addr, good.addr]) as store:
        for call in (lambda: store.put("cat", "meow"), lambda: store.get("cat")):
            with pytest.raises(RefusedError, match="why") as raised:
                call()
            assert raised.value.status == status
        assert (first.requests, good.requests) == (2, 0)


def test_what_is_no_node_is_told_from_one(make_client: MakeClient) -> None:
    for says in [answer(200, "hello"), answer(302)]:
        with Stand(says) as node, make_client([node.addr]) as store, pytest.raises(BadAnswerError):
            store.get("cat")


def test_errors_survive_pickling() -> None:
    for error in [UnavailableError("a", needed=2, acked=1), LackingError("b", lacking=("n1",)), RefusedError("c")]:
        copy: QuorateError = pickle.loads(pickle.dumps(error))  # noqa: S301
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_both_clients_take_the_same_arguments() -> None:
    for name in ["__init__", "get", "put", "delete", "add", "expire", "wait_for_change"]:
        assert inspect.signature(getattr(Client, name)) == inspect.signature(getattr(AsyncClient, name))


def test_an_update_repeats_no_write_with_an_unknown_outcome(make_client: MakeClient) -> None:
    with Stand(FOUND) as node, make_client([node.addr]) as store:

        def hang_up_from_now_on(_: bytes | None) -> str:
            node.says = HANG_UP
            return "purr"

        with pytest.raises(IndeterminateError):
            store.update("cat", hang_up_from_now_on)
        assert node.requests == 2
