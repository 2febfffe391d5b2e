"""Run the measurements of docs/performance.md, print their tables, put them into that page, and draw its chart.

It takes about eleven minutes on two idle cores. Each table is saved at once, and a failed measurement does not stop the
others. Needs Linux, root, ss, wrk, redis-benchmark, redis-server, valkey-server and etcd.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from measurement import IS_SMALL, MISSED_LIMIT, default_binary, markdown_table
from performance_chart import chart
from performance_page import with_table

ROOT = Path(__file__).resolve().parents[2]
PAGE, CHART = "performance.md", "images/performance.svg"
SECTION_WITHIN_SECONDS = 360
STORES = {"Redis": "redis-server", "Valkey": "valkey-server", "etcd": "etcd"}
# The arguments of each measurement, and those that only a full run adds.
MEASUREMENTS: dict[str, tuple[list[str], list[str]]] = {
    "request-costs": (["redis-server", "valkey-server"], ["--turns", "3"]),
    "several-keys": ([], []),
    "transfers": ([], []),
    "latency": ([], ["--turns", "6"]),
    "growth": (["--clients", "any", "routing"], []),
    "host-growth": ([], []),
    "failover": (["--systems", "quorate-incr", "etcd", "valkey"], []),
    "collections": ([], []),
}


def describe_setup(binary: Path, profile: str) -> str:
    """Return a table of the machine and the versions."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    rows = [["Machine", f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else os.uname().machine}"]]
    for name, program in {"Quorate": str(binary), **STORES}.items():
        version = re.search(r"\d+\.\d+\.\d+", subprocess.check_output([program, "--version"], text=True))
        rows.append([name, version[0] if version else "unknown"])
    rows.insert(2, ["Quorate's build", f"`cargo build --profile {profile} -p quorate`"])
    return markdown_table(["Component", "Version"], rows)


def save(docs: Path, name: str, output: str) -> None:
    """Put the table in the output of a measurement into the page, and draw the chart again."""
    page = with_table((docs / PAGE).read_text(), name, output)
    (docs / PAGE).write_text(page)
    (docs / CHART).write_text(chart(page))


def measure(docs: Path, name: str) -> str | None:
    """Run a measurement and save its table. Return the problem, if there is one."""
    arguments, of_full_run = MEASUREMENTS[name]
    command = [str(ROOT / "benches/measure/run"), name, *arguments, *([] if IS_SMALL else of_full_run)]
    start = time.monotonic()
    # Unlike a pipe, a file does not make us wait for a server that a failed measurement has left behind.
    with tempfile.TemporaryFile("w+") as stdout:
        with subprocess.Popen(command, stdout=stdout) as process:
            try:
                process.wait(SECTION_WITHIN_SECONDS)
            except subprocess.TimeoutExpired:
                process.terminate()
        stdout.seek(0)
        output = stdout.read()
    sys.stdout.write(f"\n## {name} ({time.monotonic() - start:.0f} s)\n\n{output}")
    sys.stdout.flush()
    if process.returncode not in (0, MISSED_LIMIT):
        return f"{name} has failed, and the page keeps its earlier table. Repeat it with --only {name}"
    try:
        save(docs, name, output)
    except (ValueError, KeyError) as error:
        return f"cannot put {name} into the page or the chart: {error!r}"
    return f"{name} has missed a limit, as its table in the page shows" if process.returncode else None


def main() -> None:
    """Run the measurements in turn."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, default=list(MEASUREMENTS))
    parser.add_argument("--profile", default="dist", help="the Cargo profile that QUORATE_BIN has; default: dist")
    parser.add_argument("--out", type=Path, metavar="DIR", help="default: docs, or for a small run a temporary one")
    options = parser.parse_args()
    if missing := [it for it in ("ss", "wrk", "redis-benchmark", *STORES.values()) if not shutil.which(it)]:
        sys.exit(f"not on PATH: {', '.join(missing)}")
    binary = default_binary().resolve()
    os.environ["QUORATE_BIN"] = str(binary)
    with tempfile.TemporaryDirectory() as scratch:
        docs = options.out or (Path(scratch) if IS_SMALL else ROOT / "docs")
        (docs / CHART).parent.mkdir(parents=True, exist_ok=True)
        if not (docs / PAGE).exists():
            shutil.copy(ROOT / "docs" / PAGE, docs)
        setup = describe_setup(binary, options.profile)
        sys.stdout.write(setup)
        save(docs, "setup", setup)
        problems = [problem for name in options.only if (problem := measure(docs, name))]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
