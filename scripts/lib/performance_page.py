"""Reads and replaces the generated tables of docs/performance.md. Each follows a line like `<!-- latency -->`."""

from __future__ import annotations

import re

TABLE = r"(?:^\|.*\n)+"


def _find(page: str, name: str) -> re.Match[str]:
    if not (found := re.search(rf"^<!-- {name} -->\n\n({TABLE})", page, re.MULTILINE)):
        raise ValueError(f"the page has no table of {name}")
    return found


def with_table(page: str, name: str, output: str) -> str:
    """Replace the table of a measurement with the one in its output."""
    if not (new := re.search(TABLE, output, re.MULTILINE)):
        raise ValueError(f"{name} has printed no table")
    old = _find(page, name)
    return page[: old.start(1)] + new[0] + page[old.end(1) :]


def rows_of(page: str, name: str) -> list[dict[str, str]]:
    """Return the cells of a measurement's table, by column."""
    lines = _find(page, name)[1].splitlines()
    columns, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return [dict(zip(columns, row, strict=True)) for row in rows]
