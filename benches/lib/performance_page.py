"""Reads and replaces the generated tables of docs/performance.md. Each follows a line like `<!-- latency -->`."""

from __future__ import annotations

import re

from measurement import markdown_table

TABLE = r"(?:^\|.*\n)+"


def _find(page: str, name: str) -> re.Match[str]:
    if not (found := re.search(rf"^<!-- {name} -->\n\n({TABLE})", page, re.MULTILINE)):
        raise ValueError(f"the page has no table of {name}")
    return found


def _cells(table: str) -> list[list[str]]:
    """Return the header and the rows of a table."""
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
    return [header, *rows]


def _rows(table: str) -> list[dict[str, str]]:
    columns, *rows = _cells(table)
    return [dict(zip(columns, row, strict=True)) for row in rows]


def _matching(column: str, printed: list[str]) -> str:
    """Return the printed column for one of the page. In a small run, its name can have another size in it."""
    if column in printed:
        return column
    pattern = r"[\d,]+".join(re.escape(part) for part in re.split(r"\d[\d,]*", column))
    return next((it for it in printed if re.fullmatch(pattern, it)), column)


def with_table(page: str, name: str, output: str) -> str:
    """Replace the rows of a measurement's table with those in its output. The page's header selects the columns."""
    if not (new := re.search(TABLE, output, re.MULTILINE)):
        raise ValueError(f"{name} has printed no table")
    old = _find(page, name)
    columns = [_matching(column, _cells(new[0])[0]) for column in _cells(old[1])[0]]
    table = markdown_table(columns, ([row[column] for column in columns] for row in _rows(new[0])))
    return page[: old.start(1)] + table + page[old.end(1) :]


def rows_of(page: str, name: str) -> list[dict[str, str]]:
    """Return the cells of a measurement's table, by column."""
    return _rows(_find(page, name)[1])
