"""Kill a node while a client writes, and draw what happened as an SVG. Run it through scripts/check/screenshots."""

from __future__ import annotations

import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from html import escape
from http import HTTPStatus
from pathlib import Path

from local_nodes import LocalCluster, local_cluster

WRITES_PER_SECOND = 8
KILL_SECOND, RESTART_SECOND, END_SECOND = 4, 10, 16
WIDTH, HEIGHT, LEFT, RIGHT = 880, 400, 120, 856
STYLE = """
svg { --text: #1b2430; --soft: #5a6676; --line: #dfe4ea; --page: #fff; --ok: #0b8a55; --bad: #c7352a; --hint: #b57600;
  font: 13px system-ui, sans-serif; }
@media (prefers-color-scheme: dark) {
  svg { --text: #e4e9ef; --soft: #9aa7b6; --line: #2a3441; --page: #171e28;
    --ok: #56d39b; --bad: #ff8a80; --hint: #f0b94d; }
}
text { fill: var(--text); }
.page { fill: var(--page); stroke: var(--line); }
.title { font-size: 17px; font-weight: 600; }
.soft { fill: var(--soft); font-size: 12px; }
.code { font: 12px ui-monospace, monospace; }
.middle { text-anchor: middle; }
.ok { fill: var(--ok); }
.bad { fill: var(--bad); }
.ack { fill: #2186c4; }
.hint { fill: var(--hint); }
.area { opacity: .14; }
.lane { stroke: var(--line); }
.event { stroke: var(--soft); stroke-dasharray: 3 3; }
"""


@dataclass
class Write:
    """One write, and the number of hints for n2 right after it."""

    second: float
    status: int
    receipt: str
    hints: int


@dataclass
class Recording:
    """The writes, when n2 was killed and restarted, and how many of the keys it has in the end."""

    writes: list[Write]
    killed: float
    restarted: float
    keys_on_n2: int


def record(cluster: LocalCluster) -> Recording:
    """Write through n1 at a steady rate, while n2 is killed and restarted."""
    start = time.monotonic()

    def wait_until(second: float) -> float:
        time.sleep(max(start + second - time.monotonic(), 0))
        return time.monotonic() - start

    def crash() -> tuple[float, float]:
        killed = wait_until(KILL_SECOND)
        cluster.kill("n2")
        restarted = wait_until(RESTART_SECOND)
        cluster.start("n2")
        return killed, restarted

    def write(number: int) -> Write:
        second = wait_until((number + 0.5) / WRITES_PER_SECOND)
        status, headers, _ = cluster.request("n1", "PUT", f"/kv/order/{number}", b"paid")
        hints = sum(cluster.json(node, "/debug/hints")["count"] for node in ("n1", "n3"))
        return Write(second, status, headers.get("Quorate-Receipt", ""), hints)

    def is_on_n2(number: int) -> bool:
        _, _, body = cluster.request("n2", "POST", "/internal/get", json.dumps({"key": f"order/{number}"}).encode())
        return bool(json.loads(body)["found"])

    numbers = range(END_SECOND * WRITES_PER_SECOND)
    with ThreadPoolExecutor() as pool:
        events = pool.submit(crash)
        writes = [write(number) for number in numbers]
    return Recording(writes, *events.result(), keys_on_n2=sum(map(is_on_n2, numbers)))


def x_of(second: float) -> float:
    """Return the horizontal position of a time."""
    return round(LEFT + min(second / END_SECOND, 1) * (RIGHT - LEFT), 1)


def text(x: float, y: float, content: str, style: str = "") -> str:
    """Return a text element."""
    return f'<text x="{x}" y="{y}" class="{style}">{escape(content)}</text>'


def ticks(writes: list[Write], y: int, style: str) -> str:
    """Return a path with a small bar for each write."""
    bars = "".join(f"M{x_of(it.second) - 1.5:.1f} {y - 8}h3v16h-3z" for it in writes)
    return f'<path class="{style}" d="{bars}"/>'


def draw(recording: Recording) -> str:
    """Return the SVG document."""
    writes = recording.writes
    succeeded = [it for it in writes if it.status == HTTPStatus.NO_CONTENT]
    killed, restarted = x_of(recording.killed), x_of(recording.restarted)
    title = f"A node is killed, and {len(succeeded)} of {len(writes)} writes succeed"
    parts = [
        f'<rect class="page" x=".5" y=".5" width="{WIDTH - 1}" height="{HEIGHT - 1}" rx="8"/>',
        text(24, 34, title, "title"),
        text(
            24,
            54,
            "A recording of three nodes. A write returns when two have it on disk; blue bars show which two.",
            "soft",
        ),
        f'<rect class="bad area" x="{killed}" y="170" width="{restarted - killed:.1f}" height="24"/>',
        text((killed + restarted) / 2, 186, "down", "bad middle"),
    ]
    for x, label in ((killed, "kill -9 n2"), (restarted, "n2 restarts")):
        parts += [f'<path class="event" d="M{x} 92V294"/>', text(x, 86, label, "middle")]

    parts += [text(24, 116, "Client writes"), ticks(succeeded, 112, "ok")]
    parts.append(ticks([it for it in writes if it not in succeeded], 112, "bad"))
    for node, y in (("n1", 152), ("n2", 182), ("n3", 212)):
        acked = [it for it in succeeded if node in it.receipt.partition("acks=")[2].split()[0].split(",")]
        parts += [text(24, y + 4, node), ticks(acked, y, "ack")]

    peak = max(writes, key=lambda it: it.hints)
    outline = "".join(f"L{x_of(it.second)} {294 - 52 * it.hints / max(peak.hints, 1):.1f}" for it in writes)
    parts += [
        text(24, 276, "Hints for n2"),
        f'<path class="hint" opacity=".55" d="M{LEFT} 294{outline}V294z"/>',
        text(x_of(peak.second) + 14, 256, f"{peak.hints} missed writes are handed off;", "soft"),
        text(x_of(peak.second) + 14, 272, f"n2 then has {recording.keys_on_n2} of {len(writes)} keys", "soft"),
        f'<path class="lane" d="M{LEFT} 294.5H{RIGHT}"/>',
        *(text(x_of(second), 311, f"{second} s", "soft middle") for second in range(0, END_SECOND + 1, 2)),
    ]
    for label, second, y in (
        ("Before", KILL_SECOND - 1, 341),
        ("While down", RESTART_SECOND - 1, 361),
        ("After", END_SECOND - 1, 381),
    ):
        sample = writes[second * WRITES_PER_SECOND]
        parts += [
            text(24, y, label, "soft"),
            text(LEFT, y, f"{sample.status} Quorate-Receipt: {sample.receipt}", "code"),
        ]

    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" height="{HEIGHT}">'
    return "\n".join([head, f"<title>{title}</title>", f"<style>{STYLE}</style>", *parts, "</svg>\n"])


def main() -> None:
    """Record a run, and write the diagram to the file named by the first argument."""
    with local_cluster(Path(os.environ["QUORATE_BIN"]), 3, {}) as cluster:
        cluster.start(*cluster.ids)
        cluster.wait_until_ready(*cluster.ids)
        Path(sys.argv[1]).write_text(draw(record(cluster)))


if __name__ == "__main__":
    main()
