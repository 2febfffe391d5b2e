"""Counters, expiry and locks, with both clients."""

from __future__ import annotations

import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import TYPE_CHECKING

import pytest
from stand import HANG_UP, RECEIPT, SILENCE, Stand, answer

from quorate_kv import (
    BadAnswerError,
    Client,
    ConditionError,
    IndeterminateError,
    LockLostError,
    RefusedError,
)

if TYPE_CHECKING:
    from blocking import MakeClient
    from cluster import Cluster

LONG = 600


def test_counters_keep_their_expiry_until_it_is_changed(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"counter/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store:
        assert store.expire(key, LONG) is None
        first, second = store.add(key, ttl=LONG), store.add(key, -8, ttl=1)
        assert (first, second, second.expires) == (1, -7, first.expires)
        assert pickle.loads(pickle.dumps(second)).version == second.version > first.version  # noqa: S301
        with pytest.raises(ConditionError):
            store.expire(key, LONG, if_match=first.version)
        assert first.expires is not None
        later = first.expires + timedelta(milliseconds=1)
        assert store.expire(key, later, if_match=second.version) is not None
        assert store.add(key, 0).expires == later
        store.expire(key, None)
        assert store.add(key, 0).expires is None
        with pytest.raises(RefusedError, match=r"409: .*overflow"):
            store.add(key, -(2**63))
        for bad in (1.5, "1", True, None):
            with pytest.raises(TypeError, match="by must be int"):
                store.add(key, bad)  # type: ignore[arg-type]


def test_updates_are_not_resent_after_an_unknown_outcome(make_client: MakeClient) -> None:
    with Stand(HANG_UP) as node, make_client([node.addr, node.addr], timeout=10) as store:
        with pytest.raises(IndeterminateError):
            store.add("n")
        with pytest.raises(IndeterminateError):
            store.expire("n", 1)
        assert node.requests == 2


def test_responses_of_other_servers_are_errors(make_client: MakeClient) -> None:
    with Stand(SILENCE) as node, make_client([node.addr], timeout=10) as store:
        node.script = [answer(404, "<html>"), answer(200, "ok", RECEIPT), answer(200, "ok")]
        with pytest.raises(RefusedError):
            store.expire("n", 1)
        with pytest.raises(BadAnswerError):
            store.add("n")
        with pytest.raises(BadAnswerError):
            store.lock("lock").acquire()


def test_holders_exclude_each_other_and_get_increasing_tokens(cluster: Cluster, make_client: MakeClient) -> None:
    key, tokens = f"lock/{make_client.__name__}", []

    def work(addr: str) -> None:
        with make_client([addr], timeout=10) as store:
            for _ in range(3):
                with store.lock(key, ttl=LONG, timeout=60) as lock:
                    tokens.append(lock.token)
                    assert (store.add(f"{key}/holders"), store.add(f"{key}/holders", -1)) == (1, 0)
                assert not lock.is_held

    with ThreadPoolExecutor() as pool:
        list(pool.map(work, cluster.addrs))
    assert (len(tokens), tokens) == (9, sorted(set(tokens)))


def test_a_taken_lock_times_out_and_a_deleted_one_is_lost(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"lock/deleted/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store, Client(cluster.addrs, timeout=10) as rival:
        lock, successor = store.lock(key, ttl=LONG), rival.lock(key, ttl=LONG)
        lock.acquire()
        for timeout in (0, 0.05):
            with pytest.raises(TimeoutError):
                store.lock(key, timeout=timeout).acquire()
        rival.delete(key, consistency="atomic")
        with successor, pytest.raises(LockLostError, match="deleted or overwritten"):
            lock.release()


def test_a_lock_renews_itself(cluster: Cluster, make_client: MakeClient) -> None:
    key = f"lock/renewed/{make_client.__name__}"
    with make_client(cluster.addrs, timeout=10) as store, store.lock(key, ttl=4.5) as lock:
        renewed = store.wait_for_change(key, lock.token)
        assert renewed is not None
        assert lock.is_held


def test_a_lease_is_lost_when_no_node_responds(make_client: MakeClient) -> None:
    with Stand(answer(204, headers=RECEIPT)) as node, make_client([node.addr], timeout=10) as store:
        lock = store.lock("lock", ttl=0.5)
        lock.acquire()
        node.says = SILENCE
        lock.wait_lost()
        assert not lock.is_held
        with pytest.raises(LockLostError, match="not renewed in time"):
            lock.release()


def test_a_lock_recognizes_its_value_after_lost_responses(cluster: Cluster, make_client: MakeClient) -> None:
    key, relay = f"lock/unknown/{make_client.__name__}", cluster.relays["n1"]
    relay.lose_responses = [b"PUT ", b"PATCH ", b"DELETE "]
    with make_client(cluster.addrs[:1], timeout=10) as store:
        with store.lock(key, ttl=LONG) as lock:
            value = store.get(key, consistency="atomic")
            assert value is not None
            assert lock.token < value.version, "renewals do not change the token"
        assert (store.get(key, consistency="atomic"), relay.lose_responses) == (None, [])


def test_an_error_in_the_block_is_not_replaced_by_one_of_the_release(make_client: MakeClient) -> None:
    with Stand(answer(403)) as node, make_client([node.addr], timeout=10) as store:
        node.script = [answer(204, headers=RECEIPT)]
        with pytest.raises(KeyError), store.lock("lock", ttl=LONG):
            raise KeyError
        assert node.heads[1].startswith(b"DELETE ")


def test_misuse_of_a_lock_is_explained(make_client: MakeClient) -> None:
    with Stand(answer(204, headers=RECEIPT)) as node, make_client([node.addr], timeout=10) as store:
        with pytest.raises(ValueError, match="ttl of a lock"):
            store.lock("lock", ttl=0)
        lock = store.lock("lock", ttl=LONG)
        with pytest.raises(RuntimeError, match="not been acquired"):
            lock.release()
        with lock, pytest.raises(RuntimeError, match="only once"):
            lock.acquire()
