"""The clients and a cluster of real nodes."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from cluster import Cluster, free_ports

from quorate_kv import Client, ConditionError, IndeterminateError, RefusedError, UnavailableError

if TYPE_CHECKING:
    from datetime import datetime

    from blocking import MakeClient


def test_a_value_is_read_as_it_was_written(cluster: Cluster, make_client: MakeClient) -> None:
    with make_client(cluster.addrs) as store:
        for value in [b"meow", b"", b"\0\xff" * 50_000]:
            written = store.put("cat", value, w="all")
            found = store.get("cat", r=3, consistency="quorum", timeout=10)
            assert found == value
            assert found is not None
            assert found.version == written.version
            assert found.receipt.startswith("r=3/3 from=")
            assert written.receipt.startswith("w=3/3 acks=")
        store.delete("cat", wait_for_owners=True, timeout=10)
        assert store.get("cat") is None
        store.put("cat", "Miau, ein süßer Ton", consistency="atomic")
        assert store.get(b"cat", consistency="atomic") == "Miau, ein süßer Ton".encode()


def test_each_key_is_another_one(cluster: Cluster, make_client: MakeClient) -> None:
    keys: list[str | bytes] = [
        "a",
        "a/b",
        "a//b",
        "a/../b",
        "a/./b",
        "b",
        ".",
        "..",
        "a b",
        "a+b",
        "a%20b",
        "a?b",
        "a#b",
        "é",
        b"\0\xff",
        "k" * 1024,
    ]
    with make_client(cluster.addrs) as store:
        for number, key in enumerate(keys):
            store.put(key, str(number))
        for number, key in enumerate(keys):
            assert store.get(key) == str(number).encode(), key
        for key in ["", "k" * 1025]:
            with pytest.raises(ValueError, match="1 to 1024 bytes"):
                store.get(key)
        with pytest.raises(RefusedError, match="w"):
            store.put("a", "b", w=9)


def test_a_write_with_a_condition_happens_only_if_it_holds(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"condition/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:
        first = store.put(key, "1", if_absent=True).version
        with pytest.raises(ConditionError) as raised:
            store.put(key, "2", if_absent=True)
        assert raised.value.current == first
        second = store.put(key, "2", if_match=first).version
        with pytest.raises(ConditionError) as raised:
            store.put(key, "3", if_match=first)
        assert raised.value.current == second
        with pytest.raises(ConditionError):
            store.delete(key, if_match=first)
        assert store.get(key, consistency="quorum") == b"2"
        store.delete(key, if_match=second)
        with pytest.raises(ConditionError) as raised:
            store.put(key, "3", if_match="*")
        assert raised.value.current is None


def test_a_value_has_a_type_and_an_end(cluster: Cluster, make_client: MakeClient) -> None:
    with make_client(cluster.addrs, timeout=10) as store:
        store.put("end", "meow", ttl=0.4, content_type="text/plain", w="all")
        found = store.get("end")
        assert found is None or (found.content_type == "text/plain" and found.expires is not None)
        time.sleep(0.5)
        assert store.get("end") is None
        store.put("end", "meow", w="all")
        found = store.get("end")
        assert found is not None
        assert (found.content_type, found.expires) == ("application/octet-stream", None)


def test_keys_are_listed_by_prefix(cluster: Cluster, make_client: MakeClient) -> None:
    prefix = f"list/{make_client.__name__}/".encode()
    keys = sorted([prefix + b"%d" % number for number in range(1_005)] + [prefix + b"a&b", prefix + b"\xff"])
    with make_client(cluster.addrs, timeout=10) as store:
        versions = {key: store.put(key, "", w="all").version for key in keys}
        store.put(prefix[:-1], "")
        listed = list(store.keys(prefix))
        assert listed == keys
        assert {key: key.version for key in listed} == versions
        assert list(store.keys(prefix + b"none")) == []


def test_a_change_is_waited_for(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"wait/{make_client.__name__}"

    def write(value: str) -> None:
        with Client(cluster.addrs, timeout=10) as other:
            other.put(key, value) if value else other.delete(key)

    with make_client(cluster.addrs) as store:
        for absent in [None, "absent"]:
            with pytest.raises(TimeoutError):
                store.wait_for_change(key, absent, timeout=0.1)
        known = None
        for value in ["1", "2", ""]:
            writer = threading.Timer(0.2, write, [value])
            writer.start()
            found = store.wait_for_change(key, known)
            writer.join()
            assert found == (value.encode() or None)
            known = found.version if found is not None else None
            if known is not None:
                with pytest.raises(TimeoutError):
                    store.wait_for_change(key, known, timeout=0.1)


def test_nodes_are_killed_in_turn_and_no_write_is_sent_twice(cluster: Cluster, make_client: MakeClient) -> None:
    prefix = f"killed/{make_client.__name__}/"
    stop = threading.Event()
    outcomes: list[tuple[str, bool]] = []

    def write(name: str) -> None:
        """Write until the test ends, without a break at kills."""
        with make_client(cluster.addrs, timeout=10) as store:
            while not stop.wait(0.005):
                key = f"{prefix}{name}/{len(outcomes)}"
                try:
                    store.put(key, key)
                except (IndeterminateError, UnavailableError):
                    outcomes.append((key, False))
                else:
                    outcomes.append((key, True))

    writers = [threading.Thread(target=write, args=[name], daemon=True) for name in "ab"]
    for writer in writers:
        writer.start()
    with make_client(cluster.addrs, timeout=10) as store:
        for node in cluster.ids:
            cluster.kill(node)
            for number in range(20):
                key = f"{prefix}{node}/{number}"
                store.put(key, key)
                assert store.get(key) == key.encode()
            cluster.restart(node)
        stop.set()
        for writer in writers:
            writer.join()
        done = [key for key, is_done in outcomes if is_done]
        assert len(done) > len(outcomes) * 0.9
        for key in done:
            assert store.get(key, consistency="quorum") == key.encode()
    assert cluster.writes_sent_twice(prefix) == []


def test_a_cluster_that_is_not_there_is_unavailable(make_client: MakeClient) -> None:
    [unused_port] = free_ports(1)
    with make_client([f"127.0.0.1:{unused_port}"], timeout=0.1) as store:
        with pytest.raises(UnavailableError, match=str(unused_port)):
            store.put("cat", "meow")
        with pytest.raises(UnavailableError):
            store.get("cat")


def test_the_examples_of_the_readme_run(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    readme = (Path(__file__).parents[1] / "README.md").read_text()
    for block in readme.split("```python\n")[1:]:
        code = block.split("```")[0]
        for port, addr in zip((9001, 9002, 9003), cluster.addrs, strict=True):
            code = code.replace(f"127.0.0.1:{port}", addr)
        exec(compile(code, "README.md", "exec"), {})  # noqa: S102
        assert capsys.readouterr().out == "b'meow'\n"


def test_an_update_begins_again_when_another_client_was_faster(cluster: Cluster, make_client: MakeClient) -> None:
    key, seen = f"update/{make_client.__name__}", []
    with make_client(cluster.addrs, timeout=10) as store, Client(cluster.addrs, timeout=10) as rival:

        def append(value: bytes | None) -> bytes:
            seen.append(value)
            if value != b"rival":
                rival.put(key, "rival", content_type="text/plain", consistency="atomic")
            return (value or b"") + b"!"

        store.update(key, append)
        found = store.get(key, consistency="atomic")
        assert found is not None
        assert (seen, bytes(found), found.content_type) == ([None, b"rival"], b"rival!", "text/plain")
        with pytest.raises(ConditionError):
            store.update(key, append, timeout=0)


def test_an_update_keeps_the_expiry_only_on_request(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"update-ttl/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:

        def expiry_after_update(**options: Any) -> datetime | None:  # noqa: ANN401
            store.update(key, lambda value: (value or b"") + b"!", **options)
            found = store.get(key, consistency="atomic")
            assert found is not None
            return found.expires

        first = expiry_after_update(ttl=3600, keep_ttl=True)
        assert first is not None
        assert expiry_after_update(keep_ttl=True) == first
        assert expiry_after_update(ttl=7200, keep_ttl=True) == first
        assert expiry_after_update(ttl=7200) not in (first, None)
        assert expiry_after_update() is None
        assert expiry_after_update(keep_ttl=True) is None


def test_plain_calls_write_and_read(cluster: Cluster, make_client: MakeClient) -> None:
    key = "plain"
    with make_client(cluster.addrs, timeout=30) as store:
        store.put(key, "a", consistency="plain", timeout=30)
        assert store.get(key, consistency="plain", timeout=30) == b"a"
