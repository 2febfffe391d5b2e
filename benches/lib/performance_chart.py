"""Draws the tables of docs/performance.md as an SVG. As a script, it converts that page on stdin."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from html import escape

from performance_page import rows_of

PANEL_WIDTH, MARGIN, LABEL_WIDTH, BAR_WIDTH = 430, 24, 96, 180
HEADER_HEIGHT, GROUP_GAP, LINE_HEIGHT = 52, 26, 19
STYLE = """
svg { --text: #1b2430; --soft: #5a6676; --line: #dfe4ea; --page: #fff; --own: #2186c4; --other: #97a3b1;
  font: 13px system-ui, sans-serif; }
@media (prefers-color-scheme: dark) {
  svg { --text: #e4e9ef; --soft: #9aa7b6; --line: #2a3441; --page: #171e28; --own: #4fb0ee; --other: #657384; }
}
text { fill: var(--text); }
.page { fill: var(--page); stroke: var(--line); }
.title { font-size: 16px; font-weight: 600; }
.group { font-weight: 600; }
.soft { fill: var(--soft); font-size: 12px; }
.own { fill: var(--own); }
.other { fill: var(--other); }
"""


@dataclass(frozen=True)
class Panel:
    """Bars by request and store, the figure and the text beside it."""

    title: str
    subtitle: str
    bars: dict[str, dict[str, tuple[float, str]]]
    has_one_scale: bool = True

    def height(self) -> int:
        """Return the height in pixels."""
        return HEADER_HEIGHT + sum(GROUP_GAP + LINE_HEIGHT * len(stores) for stores in self.bars.values())

    def draw(self, left: int, top: int) -> list[str]:
        """Return the SVG elements."""
        parts = [text(left, top + 16, "title", self.title), text(left, top + 35, "soft", self.subtitle)]
        y = top + HEADER_HEIGHT - LINE_HEIGHT // 2
        for request, stores in self.bars.items():
            compared = self.bars.values() if self.has_one_scale else [stores]
            longest = max(figure for group in compared for figure, _ in group.values()) or 1
            y += GROUP_GAP
            parts.append(text(left, y, "group", request))
            for store, (figure, label) in stores.items():
                y += LINE_HEIGHT
                x, width = left + LABEL_WIDTH, max(round(BAR_WIDTH * figure / longest), 1)
                kind = "own" if store == "Quorate" else "other"
                bar = f'<rect class="{kind}" x="{x}" y="{y - 11}" width="{width}" height="13"/>'
                parts += [text(left, y, "soft", store), bar, text(x + width + 6, y, "soft", label)]
        return parts


def text(x: int, y: int, kind: str, content: str) -> str:
    """Return a text element."""
    return f'<text class="{kind}" x="{x}" y="{y}">{escape(content)}</text>'


def bars(rows: list[dict[str, str]], column: str, label: str) -> dict[str, dict[str, tuple[float, str]]]:
    """Make a bar of one column for each row. `label` is a format for the figure, with the row's cells by name."""
    groups: dict[str, dict[str, tuple[float, str]]] = {}
    for row in rows:
        bar = float(row[column].replace(",", "")), label.format(row[column], **row)
        groups.setdefault(row["Request"].replace("`", ""), {})[row["Store"].partition(",")[0]] = bar
    return groups


def chart(page: str) -> str:
    """Return the SVG for the text of the page."""
    costs = [row for row in rows_of(page, "request-costs") if not row["Store"].endswith("HTTP")]
    growth = [row for row in rows_of(page, "growth") if row["Clients"] == "Route each key"]
    latency = rows_of(page, "latency")
    nodes = max((int(column.split()[0]) for row in growth for column in row if column.endswith("growth")), default=0)
    lines = [
        [
            Panel(
                "Throughput",
                "Per second on three nodes; each command has its own scale",
                bars(costs, "Per second", "{}"),
                has_one_scale=False,
            ),
            Panel(
                "CPU time", "Per command, on all nodes; shorter is better", bars(costs, "CPU µs per request", "{} µs")
            ),
        ],
        [
            Panel(
                f"Growth from 3 to {nodes} nodes",
                f"Equal CPU per node, clients route each key; linear is {nodes // 3}",
                bars(growth, f"{nodes} nodes: growth", "{} times"),
            ),
            Panel(
                "Latency at a fixed rate",
                "Median; shorter is better",
                bars(latency, "p50, ms", "{} ms (p99 {p99, ms})"),
            ),
        ],
    ]
    parts, top = [], MARGIN
    for line in lines:
        panels = [panel for panel in line if panel.bars]
        parts += [it for column, panel in enumerate(panels) for it in panel.draw(MARGIN + column * PANEL_WIDTH, top)]
        top += max((panel.height() + MARGIN for panel in panels), default=0)
    width = MARGIN + 2 * PANEL_WIDTH
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {top}" width="{width}" role="img">',
        "<title>Throughput, CPU time, growth and latency of Quorate and other stores</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="page" x=".5" y=".5" width="{width - 1}" height="{top - 1}" rx="8"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


if __name__ == "__main__":
    sys.stdout.write(chart(sys.stdin.read()))
