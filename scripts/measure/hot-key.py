"""Measure one hot key on a cluster of three nodes, and compare the figures with their thresholds.

The script measures adds to one counter against plain PUTs to many keys, a mix of writers on one key, and the pause
when the key's preferred coordinator is paused or killed. Needs Linux and wrk.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import cycle, pairwise
from statistics import median
from typing import TYPE_CHECKING

from local_nodes import LocalCluster, local_cluster
from measurement import IS_SMALL, default_binary, size
from wrk import Case, Cluster, drive

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

CONNECTIONS = Case.connections
MIN_RATIO = 0.4
MAX_FAILED_SHARE = 0.001
MAX_PAUSE_SECONDS = {signal.SIGSTOP: 2.0, signal.SIGKILL: 0.5}


@dataclass(frozen=True)
class Response:
    """A response, and when it arrived."""

    status: int
    etag: str
    body: bytes
    at: float

    @property
    def has_failed(self) -> bool:
        """Whether the status is a server error."""
        return self.status >= HTTPStatus.INTERNAL_SERVER_ERROR

    @property
    def is_unknown(self) -> bool:
        """Whether the request has failed, but may have taken effect."""
        return self.has_failed and json.loads(self.body).get("outcome") != "rejected"


class Client:
    """One connection, which records its responses."""

    def __init__(self, port: int, key: str) -> None:
        """Connect to a node, to send requests for a key."""
        self._connection = HTTPConnection("127.0.0.1", port, timeout=60)
        self._path = f"/kv/{key}"
        self.responses: list[Response] = []

    def send(self, method: str, path: str, body: str | None = None, headers: dict[str, str] | None = None) -> Response:
        """Send a request."""
        self._connection.request(method, path, body, headers or {})
        reply = self._connection.getresponse()
        self.responses.append(Response(reply.status, reply.getheader("ETag", ""), reply.read(), time.monotonic()))
        return self.responses[-1]

    def add(self) -> Response:
        """Add 1 to the key."""
        return self.send("POST", f"{self._path}?add=1")

    def read(self) -> Response:
        """Read the key atomically."""
        return self.send("GET", f"{self._path}?consistency=atomic")

    def write(self) -> Response:
        """Write the key atomically."""
        return self.send("PUT", f"{self._path}?consistency=atomic", "0")

    def swap(self) -> Response:
        """Read the key, and write it if it is still unchanged."""
        etag = self.read().etag
        return self.send("PUT", self._path, "0", {"If-Match": etag} if etag else {"If-None-Match": "*"})


def run(
    ports: list[int],
    key: str,
    steps: Sequence[Callable[[Client], Response]],
    seconds: float,
    halfway: Callable[[], None] = lambda: None,
) -> list[Response]:
    """Repeat each step on its own connection, spread over the ports, and return all responses."""
    end = time.monotonic() + seconds

    def repeat(step: Callable[[Client], Response], port: int) -> list[Response]:
        client = Client(port, key)
        while time.monotonic() < end:
            step(client)
        return client.responses

    with ThreadPoolExecutor(len(steps)) as pool:
        results = pool.map(repeat, steps, cycle(ports))
        time.sleep(seconds / 2)
        halfway()
        return [response for responses in results for response in responses]


def report(what: str, figure: str, *, is_correct: bool = True, is_fast: bool = True) -> bool:
    """Print a figure, and return whether it meets its thresholds. A small run need not be fast."""
    is_met = is_correct and (is_fast or IS_SMALL)
    verdict = "MISSED" if not is_met else "ok" if is_fast else "ignored"
    sys.stdout.write(f"{verdict:7} {what}: {figure}\n")
    sys.stdout.flush()
    return is_met


def check_throughput(cluster: LocalCluster, turns: int) -> bool:
    """Compare adds to one counter with PUTs to many keys, in alternating turns."""
    nodes = Cluster(cluster.addresses, [cluster.pid(node) for node in cluster.ids])
    pairs = [(drive(nodes, Case(), "add", 2), drive(nodes, Case(), "put", 2)) for _ in range(turns)]
    adds, puts = (median(pair[place].rate for pair in pairs) * 1e6 for place in (0, 1))
    ratio = median(add.rate / put.rate for add, put in pairs)
    failed = sum(add.failed for add, _ in pairs)
    figure = f"{adds:.0f} adds/s, {puts:.0f} PUTs/s, ratio {ratio:.2f} (at least {MIN_RATIO}), {failed} adds failed"
    return report(f"{CONNECTIONS} connections", figure, is_fast=ratio >= MIN_RATIO and failed == 0)


def check_sum(cluster: LocalCluster, seconds: float) -> bool:
    """Check that each add gets a sum of its own. wrk cannot, because it abandons its last requests."""
    responses = run(cluster.ports, "exact", [Client.add] * CONNECTIONS, seconds)
    sums = [int(it.body) for it in sorted(responses, key=lambda it: it.etag) if it.status == HTTPStatus.OK]
    stored = int(Client(cluster.ports[0], "exact").read().body)
    is_exact = sums == list(range(1, len(responses) + 1)) and stored == len(responses)
    return report("sum", f"{len(responses)} adds, {len(sums)} acknowledged, {stored} stored", is_correct=is_exact)


def check_mix(cluster: LocalCluster, seconds: float) -> bool:
    """Count the failures of twelve atomic writers, conditional writers and adders each."""
    responses = run(cluster.ports, "mixed", [Client.write] * 12 + [Client.swap] * 12 + [Client.add] * 12, seconds)
    failed = sum(response.has_failed for response in responses)
    figure = f"{failed} of {len(responses)} requests failed (below {MAX_FAILED_SHARE:.1%})"
    return report("mixed writers", figure, is_fast=failed < MAX_FAILED_SHARE * len(responses))


def check_failover(cluster: LocalCluster, fault: signal.Signals) -> bool:
    """Measure the longest time without a successful add when the preferred coordinator gets a signal."""
    key, limit = fault.name, MAX_PAUSE_SECONDS[fault]
    preferred = cluster.json("n1", f"/debug/ring?key={key}")["preference"][0]
    ports = [port for node, port in zip(cluster.ids, cluster.ports, strict=True) if node != preferred]
    pid = cluster.pid(preferred)
    try:
        responses = run(ports, key, [Client.add] * 16, 6, lambda: os.kill(pid, fault))
        times = [*sorted(it.at for it in responses if it.status == HTTPStatus.OK), time.monotonic()]
    finally:
        if fault == signal.SIGSTOP:
            os.kill(pid, signal.SIGCONT)
    cluster.wait_until_ready(*(node for node in cluster.ids if node != preferred or fault == signal.SIGSTOP))
    pause = max(later - earlier for earlier, later in pairwise(times))
    done, unknown = len(times) - 1, sum(response.is_unknown for response in responses)
    stored = int(Client(ports[0], key).read().body)
    figure = f"pause {pause:.2f} s (at most {limit}), {done} acknowledged, {unknown} unknown, {stored} stored"
    return report(key, figure, is_fast=pause <= limit, is_correct=done <= stored <= done + unknown)


def main() -> None:
    """Run all measurements on one cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=size(5, 1), help="of each load, two seconds long; default: 5")
    options = parser.parse_args()
    with local_cluster(default_binary(), 3, {}) as cluster:
        cluster.start(*cluster.ids, options=["--new-cluster"])
        cluster.wait_until_ready(*cluster.ids)
        results = [
            check_throughput(cluster, options.turns),
            check_sum(cluster, options.turns),
            check_mix(cluster, 2 * options.turns),
            *(check_failover(cluster, fault) for fault in MAX_PAUSE_SECONDS),
        ]
    if not all(results):
        sys.exit("a threshold was missed")


if __name__ == "__main__":
    main()
