"""Take screenshots of the web console on a cluster with sample data. Run it through scripts/check/screenshots."""

from __future__ import annotations

import argparse
import json
import os
import struct
import subprocess
import time
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from chromium import Tab, open_tab
from local_nodes import LocalCluster, local_cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

DESKTOP, PHONE = 1280, 390
CHART_SECONDS = 60
# The screenshots in the documentation, by state and theme.
PUBLISHED = {
    ("healthy", "light"): "console-overview.png",
    ("dead-node", "dark"): "console-node-down.png",
    ("top", "light"): "console-top.png",
    ("siblings", "light"): "console-siblings.png",
}
JSON = {"Content-Type": "application/json"}


class Camera:
    """Writes the screenshots of the current state of the page."""

    def __init__(self, tab: Tab, directory: Path, *, takes_all: bool) -> None:
        """With `takes_all`, write every variant instead of the published ones."""
        self._tab, self._directory, self._takes_all = tab, directory, takes_all

    def take(self, state: str) -> None:
        """Write the variants of one state."""
        # The console does not poll while it is hidden, so all variants show the same moment.
        self._tab.evaluate("Object.defineProperty(document, 'hidden', { value: true, configurable: true }).title")
        for theme in ("light", "dark"):
            if self._takes_all:
                for width in (PHONE, DESKTOP):
                    self._tab.screenshot(self._directory / f"{state}-{theme}-{width}.png", theme, width)
            elif name := PUBLISHED.get((state, theme)):
                self._tab.screenshot(self._directory / name, theme, DESKTOP)
        self._tab.evaluate("delete document.hidden")


def write_samples(cluster: LocalCluster) -> None:
    """Write one key of each kind that the console can show."""

    def put(path: str, value: object, headers: dict[str, str], node: str = "n1") -> None:
        body = value if isinstance(value, bytes) else json.dumps(value).encode()
        status, _, problem = cluster.request(node, "PUT", f"/kv/{path}", body, headers)
        if status != HTTPStatus.NO_CONTENT:
            raise RuntimeError(problem)

    scores = [(12.0, b"carol"), (31.5, b"bob"), (47.0, b"alice")]
    zset = struct.pack("<BI", 1, len(scores)) + b"".join(struct.pack("<dI", s, len(m)) + m for s, m in scores)
    put("shop/leaderboard", zset, {"Content-Type": "application/vnd.quorate.zset"})
    put("shop/config", {"currency": "EUR", "free_shipping_above": 50, "features": ["reviews", "gifts"]}, JSON)
    put("shop/banner?ttl_ms=86400000", b"Free shipping until Sunday", {"Content-Type": "text/plain"})
    put("shop/locks/restock?ttl_ms=600000", b"worker-7", {})
    put("shop/signing-key", bytes(range(0, 256, 4)), {})
    for node, items in (("n1", {"milk": 2, "bread": 1}), ("n2", {"milk": 2, "tea": 1})):
        put("shop/carts/alice", {"items": items}, JSON | {"Quorate-Context": "none"}, node)


@contextmanager
def background(*command: str) -> Iterator[None]:
    """Run a process until the block ends."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def tour(binary: str, cluster: LocalCluster, tab: Tab, camera: Camera, *, takes_all: bool) -> None:
    """Bring the cluster and the console into each state."""
    member = cluster.addresses[0]
    config = ["--config", str(cluster.directory / "nodes.json")]
    bench = [binary, "bench", *config, "--keys", "20000", "--key-prefix", "users/"]
    bench += ["--value-bytes", "500-1500", "--warm-up", "0"]
    subprocess.run([*bench, "--load", "--secs", "1"], check=True, capture_output=True)
    write_samples(cluster)

    for state, fragment, text in (
        ("keys", "keys/shop/", "Redis sorted set"),
        ("json", "key/shop/config", "current"),
        ("collection", "key/shop/leaderboard", "alice[^]*current"),
        ("siblings", "key/shop/carts/alice", "2 siblings"),
    ):
        tab.call("Page.navigate", url=f"http://{member}/ui#/{fragment}")
        tab.wait_for(f"\\blive[^]*{text}")
        camera.take(state)

    # Restart the nodes, so that the charts do not begin with the bulk load.
    tab.call("Page.navigate", url="about:blank")
    cluster.stop(*cluster.ids)
    cluster.start(*cluster.ids)
    cluster.wait_until_ready(*cluster.ids)
    with background(
        *bench, "--mix", "b", "--rate", "300", "--arrivals", "poisson", "--connections", "12", "--secs", "900"
    ):
        tab.call("Page.navigate", url=f"http://{member}/ui")
        time.sleep(CHART_SECONDS)
        tab.wait_for("all replicas were equal")
        camera.take("healthy")
        tab.call("Page.navigate", url=f"http://{member}/ui#/top/")
        tab.wait_for("Hottest keys")
        camera.take("top")
        tab.call("Page.navigate", url=f"http://{member}/ui#/")
        cluster.kill("n2")
        tab.wait_for("n2 has been down for [12]\\d s")
        camera.take("dead-node")
        if not takes_all:
            return

        # n2 stays down, because the change would otherwise finish before the page shows it.
        join = ["--id", "n4", "--join", member, "--listen", f"127.0.0.1:{cluster.unused_port()}"]
        with background(binary, "serve", *config, *join, "--data-dir", str(cluster.directory / "n4")):
            tab.wait_for("Ready to join: n4")
            cluster.request("n1", "POST", "/admin/layout?add=n4")
            tab.wait_for("n4: [1-9][^]*joining")
            camera.take("joining")
            cluster.kill("n1")
            tab.wait_for("Continue on another node")
            camera.take("offline")


def main() -> None:
    """Start a cluster and a browser, and take the screenshots."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", action="store_true", help="every state, theme and width")
    parser.add_argument("directory", type=Path)
    arguments = parser.parse_args()
    arguments.directory.mkdir(parents=True, exist_ok=True)
    binary = Path(os.environ["QUORATE_BIN"]).resolve()
    with local_cluster(binary, 3, {"timeout_ms": 5000}) as cluster, open_tab() as tab:
        cluster.start(*cluster.ids)
        cluster.wait_until_ready(*cluster.ids)
        camera = Camera(tab, arguments.directory, takes_all=arguments.all)
        tour(str(binary), cluster, tab, camera, takes_all=arguments.all)


if __name__ == "__main__":
    main()
