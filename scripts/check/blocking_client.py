#!/usr/bin/env python3
"""Check that Python's blocking client matches the asyncio client, from which it is generated.

Run it through scripts/check/python, which installs ruff beside the interpreter.
"""

import argparse
import re
import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2] / "clients" / "python"
SOURCE = PROJECT / "src" / "quorate_kv" / "_aio.py"
TARGET = SOURCE.with_name("_client.py")
HEADER = "# Generated from _aio.py by `scripts/check/python generate`. Do not edit.\n"

# Patterns and their replacements, in order.
REWRITES = [
    (r"The asyncio client", "The synchronous client"),
    (r"An asyncio client for one cluster, .*", "A thread-safe, synchronous client for one cluster."),
    (r"import asyncio\b", "import time"),
    (r"\basyncio\.sleep\b", "time.sleep"),
    (r"(?<= )\(\s*await (.+)\s*\)(?=\.\w+\(\)\n)", r"\1"),
    (r"\b(async|await) ", ""),
    (r"\bAsync(?=[A-Z])", ""),
    (r"\bAwaitable\[(\w+)\]", r"\1"),
    (r"\baclose\b", "close"),
    (r"\b__a(enter|exit)__", r"__\1__"),
]
# Ruff's fixes for unused imports, the order of imports, and `yield from`.
FIXES = "F401,I001,UP028"


def ruff(text: str, *arguments: str) -> str:
    """Return `text` as a command of ruff rewrites it."""
    command = [sys.executable, "-m", "ruff", *arguments, "--quiet", "--stdin-filename", str(TARGET)]
    return subprocess.run(command, cwd=PROJECT, input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


def generate() -> str:
    """Return the source of the blocking client."""
    text = SOURCE.read_text(encoding="utf-8")
    for pattern, replacement in REWRITES:
        text = re.sub(pattern, replacement, text)
    return ruff(ruff(HEADER + text, "check", "--select", FIXES, "--fix-only", "--unsafe-fixes"), "format")


def main() -> None:
    """Check or rewrite the blocking client."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="rewrite the blocking client")
    if parser.parse_args().update:
        TARGET.write_text(generate(), encoding="utf-8")
    elif TARGET.read_text(encoding="utf-8") != generate():
        sys.exit(f"{TARGET.name} is out of date: edit only {SOURCE.name}, and run `scripts/check/python generate`")


if __name__ == "__main__":
    main()
