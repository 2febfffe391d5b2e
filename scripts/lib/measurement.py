"""The binary and the sizes that benches/measure/run selects, and the turns and tables of a measurement."""

import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import TypeVar

from local_nodes import call_shell

Name = TypeVar("Name")
Result = TypeVar("Result")

# Whether this run only checks that the script works.
IS_SMALL = os.environ.get("MEASURE_SMALL") == "true"
# The exit status of a measurement whose table is complete and valid, but shows a failure of Quorate.
MISSED_LIMIT = 3


def size(full: int, small: int) -> int:
    """Return the size that applies to this run."""
    return small if IS_SMALL else full


def default_binary() -> Path:
    """Return QUORATE_BIN if it is set, and otherwise build the optimized binary."""
    return Path(call_shell("measure.sh", ["program"], os.environ))


def markdown_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table."""
    lines = [f"| {' | '.join(cells)} |" for cells in (columns, *rows)]
    lines.insert(1, "|---" * len(columns) + "|")
    return "\n".join(lines).replace("|  |", "| |") + "\n"


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print a table, and an empty line."""
    sys.stdout.write(markdown_table(columns, rows) + "\n")


def miss_limit(reason: str) -> None:
    """Exit with MISSED_LIMIT."""
    sys.stderr.write(f"{reason}\n")
    sys.exit(MISSED_LIMIT)


def take_turns(cases: Mapping[Name, Callable[[], Result]], rounds: int) -> dict[Name, list[Result]]:
    """Run each case once per round, in alternating order, so that all meet the same drift of the machine."""
    results: dict[Name, list[Result]] = {name: [] for name in cases}
    for number in range(rounds):
        for name in list(cases)[:: -1 if number % 2 else 1]:
            results[name].append(cases[name]())
    return results


def median_ratio(figures: Iterable[float], bases: Iterable[float]) -> float:
    """Return the median of the ratios within each round."""
    return median(figure / base for figure, base in zip(figures, bases, strict=True))
