"""Which arguments the clients accept."""

from __future__ import annotations

import ssl
import traceback
from typing import TYPE_CHECKING, Any

import pytest
from stand import DONE, Stand

from quorate_kv import AsyncClient, Client

if TYPE_CHECKING:
    from blocking import MakeClient


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("put", {"key": "cat", "value": 5}),
        ("put", {"key": "cat", "value": [1, 2]}),
        ("put", {"key": "cat", "value": {}}),
        ("put", {"value": "", "key": 5}),
        ("put", {"key": "cat", "value": "", "ttl": True}),
        ("put", {"key": "cat", "value": "", "if_absent": "false"}),
        ("put", {"key": "cat", "value": "", "content_type": 5}),
        ("put", {"key": "cat", "value": "", "w": True}),
        ("get", {"key": 5}),
        ("get", {"key": "cat", "timeout": "5"}),
        ("get", {"key": "cat", "sloppy": "no"}),
        ("delete", {"key": "cat", "if_match": b"1-n1.1"}),
        ("keys", {"prefix": 5}),
        ("wait_for_change", {"key": "cat", "known": b"meow"}),
    ],
    ids=str,
)
def test_an_argument_of_the_wrong_type_is_named_and_not_sent(
    method: str, arguments: dict[str, Any], make_client: MakeClient
) -> None:
    with Stand(DONE) as node, make_client([node.addr]) as store:
        with pytest.raises(TypeError, match=f"^{list(arguments)[-1]} must be"):
            list(getattr(store, method)(**arguments))
        assert node.requests == 0


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("options", [{"tls": False}, {"token": b"sesame"}, {"timeout": "2"}, {"retries": "3"}], ids=str)
def test_an_option_of_the_wrong_type_is_rejected(kind: type[Client | AsyncClient], options: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match=f"^{next(iter(options))} must be"):
        kind(["127.0.0.1:1"], **options)


@pytest.mark.parametrize("value", [bytearray(b"meow"), memoryview(b"meow")])
def test_a_value_may_be_a_buffer(value: bytes, make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr]) as store:
        store.put("cat", value)
        assert b"content-length: 4\r\n" in node.head


@pytest.mark.parametrize("token", ["sesame", "sesame\n", " sesame\r\n"])
def test_a_token_is_sent_without_surrounding_whitespace(token: str, make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([node.addr], token=token) as store:
        store.delete("cat")
        assert b"authorization: bearer sesame\r\n" in node.head


@pytest.mark.parametrize("token", ["sesame\nsesame", "sesame\0", "sesame\u00e9"])
def test_the_error_for_an_invalid_token_does_not_contain_it(token: str, make_client: MakeClient) -> None:
    with pytest.raises(ValueError, match="token") as raised:
        make_client(["127.0.0.1:1"], token=token)
    assert "sesame" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("form", ["127.0.0.1:{}", "http://127.0.0.1:{}", "http://localhost:{}/"])
def test_an_address_may_be_a_url(form: str, make_client: MakeClient) -> None:
    with Stand(DONE) as node, make_client([form.format(node.addr.split(":")[1])], timeout=30) as store:
        store.delete("cat")
        assert node.head.startswith(b"DELETE /kv/cat ")


def test_invalid_addresses_are_rejected(make_client: MakeClient) -> None:
    for bad in ["127.0.0.1", "http://a:1/kv", "ftp://a:1", "a:b@c:1", ":1", "a b:1", "a:65536"]:
        with pytest.raises(ValueError, match="no address"):
            make_client([bad])
    with pytest.raises(ValueError, match="list of addresses"):
        make_client("127.0.0.1:9001")


def test_the_scheme_must_agree_with_tls(make_client: MakeClient) -> None:
    with pytest.raises(ValueError, match="tls"):
        make_client(["https://127.0.0.1:1"])
    with pytest.raises(ValueError, match="tls"):
        make_client(["http://127.0.0.1:1"], tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
