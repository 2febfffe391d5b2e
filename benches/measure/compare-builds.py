"""Compare the CPU time and the throughput of two builds of the binary, for several kinds of requests.

For each case, a cluster of each build runs on loopback, and wrk loads them in turns of one second, so that both meet
the same drift of the machine. The figures are the medians of NEW against OLD. Needs Linux, wrk and openssl.
"""

from __future__ import annotations

import argparse
import secrets
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from local_nodes import local_cluster
from measurement import IS_SMALL, default_binary, size
from wrk import Case, Cluster, drive, fill

if TYPE_CHECKING:
    from collections.abc import Iterator


CASES = {
    "default": Case(),
    "curl": Case(
        fields=("User-Agent: curl/7.88.1", "Accept: */*"),
        put_fields=("Content-Type: application/x-www-form-urlencoded",),
    ),
    "requests": Case(
        fields=(
            "User-Agent: python-requests/2.32.3",
            "Accept-Encoding: gzip, deflate",
            "Accept: */*",
            "Connection: keep-alive",
        )
    ),
    "go": Case(fields=("User-Agent: Go-http-client/1.1", "Accept-Encoding: gzip")),
    "fetch": Case(
        fields=(
            "connection: keep-alive",
            "accept: */*",
            "accept-language: *",
            "sec-fetch-mode: cors",
            "user-agent: node",
            "accept-encoding: gzip, deflate",
        ),
        put_fields=("content-type: text/plain;charset=UTF-8",),
    ),
    "token": Case(token=secrets.token_hex(32)),
    "4-kib": Case(keys=20_000, value_bytes=4096),
    "64-kib": Case(keys=2000, value_bytes=65536),
    "one-connection": Case(connections=1, keys=20_000),
    "five-nodes": Case(nodes=5, connections=65, keys=50_000),
    "tls": Case(has_tls=True),
    "conditions": Case(mixes=("create",), put_fields=("If-None-Match: *",)),
    "ttl": Case(query="?ttl_ms=3600000"),
    "atomic": Case(query="?consistency=atomic", get_query="?consistency=atomic"),
}


def make_certificates(directory: Path, ids: list[str]) -> None:
    """Make an authority, and a certificate for each node."""

    def make(name: str, *options: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{name}.crt", *options]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)

    make("ca", "-addext", "keyUsage=critical,keyCertSign")
    for node in ids:
        names = f"subjectAltName=DNS:{node},IP:127.0.0.1"
        make(node, "-CA", "ca.crt", "-CAkey", "ca.key", "-addext", names, "-addext", "basicConstraints=CA:FALSE")


@contextmanager
def cluster(binary: Path, case: Case, consistency: str | None = None) -> Iterator[Cluster]:
    """Run a new cluster whose nodes are ready."""
    fields: dict[str, object] = {"consistency": consistency} if consistency else {}
    if case.token:
        fields |= {"client_auth": "token", "client_tokens": [case.token]}
    if case.has_tls:
        fields["tls"] = {"cert": "{id}.crt", "key": "{id}.key", "ca": "ca.crt"}
    with local_cluster(binary, case.nodes, fields) as nodes:
        if case.has_tls:
            make_certificates(nodes.directory, nodes.ids)
        nodes.start(*nodes.ids)
        nodes.wait_until_ready(*nodes.ids)
        yield Cluster(nodes.addresses, [nodes.pid(node) for node in nodes.ids])


def compare(old: Path, new: Path, name: str, turns: int, new_consistency: str | None) -> int:
    """Print a line for each mix of a case, and return the number of failed requests."""
    case, failed = CASES[name], 0
    with cluster(old, case) as before, cluster(new, case, new_consistency) as after:
        if "get" in case.mixes:
            fill(before, case)
            fill(after, case)
        for mix in case.mixes:
            pairs = []
            for turn in range(turns):
                step = 1 if turn % 2 else -1
                pairs.append([drive(nodes, case, mix) for nodes in (before, after)[::step]][::step])
            cpu = median(new.ticks_each / old.ticks_each for old, new in pairs)
            rate = median(new.rate / old.rate for old, new in pairs)
            failures = sum(old.failed + new.failed for old, new in pairs)
            sys.stdout.write(f"{name:16}{mix:8}CPU {cpu:.2f}   throughput {rate:.2f}   failed {failures}\n")
            sys.stdout.flush()
            failed += failures
    return failed


def main() -> None:
    """Compare the cases that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, nargs="?", metavar="OLD", help="default: the current build")
    parser.add_argument("new", type=Path, nargs="?", metavar="NEW", help="default: the current build")
    parser.add_argument("--new-consistency", metavar="LEVEL", help="the default of the cluster of NEW, such as plain")
    cases = ["token", "tls", "conditions"] if IS_SMALL else list(CASES)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=cases, help="default: all")
    parser.add_argument("--turns", type=int, default=size(10, 1), help="of each build, for each figure; default: 10")
    options = parser.parse_args()
    old, new = options.old or default_binary(), options.new or default_binary()
    if sum(compare(old, new, name, options.turns, options.new_consistency) for name in options.cases):
        sys.exit("requests have failed, so the figures are invalid")


if __name__ == "__main__":
    main()
