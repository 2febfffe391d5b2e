"""Keys and expiry times at the limits of what Redis clients can store."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import redis

if TYPE_CHECKING:
    from blocking import MakeClient
    from cluster import Cluster


@pytest.mark.parametrize("expires_ms", [9_000_000_000_001, 253_402_300_800_000, 2**48 - 1])
def test_a_distant_expiry_is_read_and_kept(cluster: Cluster, make_client: MakeClient, expires_ms: int) -> None:
    key = f"distant/{make_client.__name__}/{expires_ms}"
    with redis.Redis("127.0.0.1", cluster.redis_ports[0]) as other, make_client(cluster.addrs, timeout=10) as store:
        other.set(key, "1", pxat=expires_ms)
        assert store.add(key).expires is not None
        store.update(key, lambda old: (old or b"") + b"0", keep_ttl=True)
        assert (other.get(key), other.pexpiretime(key)) == (b"20", expires_ms)
        store.put(key, "sibling", context="none")
        assert [value.expires_ms for value in store.get_siblings(key).values] == [None, expires_ms]


@pytest.mark.parametrize("key", [b"\0", b".", b"..", b"//a/../", b"%2F?#+ \r\n", b"\xfe" * 1024], ids=len)
def test_any_key_is_read_listed_and_deleted(cluster: Cluster, make_client: MakeClient, key: bytes) -> None:
    with redis.Redis("127.0.0.1", cluster.redis_ports[0]) as other, make_client(cluster.addrs, timeout=10) as store:
        other.set(key, key)
        assert store.get(key) == key
        assert sum(listed == key for listed in store.keys(key)) == 1  # other tests write longer keys with this prefix
        store.delete(key, consistency="atomic")
        assert other.get(key) is None
