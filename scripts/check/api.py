#!/usr/bin/env python3
"""Compare the public items of the library crates with the listings in api/.

The items are read from the pages that `cargo doc --workspace --no-deps` has written, so this needs neither a nightly
compiler nor another build. Hidden items are not listed. A line that starts with "+ " has not been released yet. Any
other line is permanent, and an exhaustive type that was released cannot gain a field or a variant.

Signatures are not compared: scripts/check/semver and scripts/check/released-tests check those.
"""

import argparse
import html
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
UNRELEASED = "+ "
# The fault-injection enums gain variants in every release; see docs/embedding.md.
GROWING = {"Bug", "Site", "Fault", "Family"}

MEMBER = re.compile(r'id="(variant|structfield|method|tymethod|associatedconstant|associatedtype)\.([\w.]+?)(?:-\d+)?"')
INHERITED = re.compile(
    r'<h2 id="(?:deref-methods|trait-implementations|synthetic-implementations|blanket-implementations|foreign-impls'
    r"|implementors|aliased-type)"
)
TRAITS = re.compile(r'<h2 id="trait-implementations".*?(?=<h2 id="(?:synthetic|blanket)-|\Z)', re.DOTALL)
IMPL = re.compile(r'<section id="impl-(\w+)[^"]*?-for-(\w+)')
DECLARATION = re.compile(r'<pre class="rust item-decl">(.*?)</pre>', re.DOTALL)


def page_items(path: str, kind: str, page: str) -> Iterator[str]:
    """Yield the item that a page documents, its members, and the traits that it implements."""
    declaration = html.unescape(re.sub(r"<[^>]*>", "", "".join(DECLARATION.findall(page)[:1])))
    is_open = "#[non_exhaustive]" in declaration.partition("pub ")[0] or "private fields" in declaration
    yield f"{path} {'exhaustive ' if kind in ('struct', 'enum') and not is_open else ''}{kind}"
    for member_kind, member in MEMBER.findall(INHERITED.split(page)[0]):
        shown = "field" if member_kind == "structfield" or ".field." in member else member_kind
        yield f"{path}::{member.replace('.field.', '::')} {shown}"
    for trait, implementor in IMPL.findall("".join(TRAITS.findall(page))):
        if implementor == path.rpartition("::")[2] and trait != "StructuralPartialEq":
            yield f"{path} impl {trait}"


def crate_items(directory: Path) -> set[str]:
    """Return the public items in the documentation of one crate."""
    if not (directory / "index.html").exists():
        sys.exit(f"{directory} is missing: run `cargo doc --workspace --no-deps` first")
    items: set[str] = set()
    for file in directory.rglob("*.html"):
        page = file.read_text(encoding="utf-8")
        module = "".join(f"{part}::" for part in file.relative_to(directory).parts[:-1])
        kind, _, name = file.stem.partition(".")
        if kind == "index":
            items.update(f"{module}{it} use" for it in re.findall(r'id="reexport\.(\w+)"', page))
        elif name and 'http-equiv="refresh"' not in page:
            items.update(page_items(module + name, kind, page))
    return items


def breaking_changes(released: set[str], current: set[str]) -> Iterator[str]:
    """Yield the differences that can break a program that was written against a release."""
    yield from (f"`{item}` was released, and is gone" for item in sorted(released - current))
    frozen = {item.split()[0] for item in released if " exhaustive " in item} - GROWING
    for item in sorted(current - released):
        if item.endswith((" field", " variant")) and item.rpartition("::")[0] in frozen:
            yield f"`{item}` is new in an exhaustive type that was released"


def main() -> None:
    """Check or update the listing of each crate."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="rewrite the listings")
    parser.add_argument("--release", action="store_true", help="rewrite them, and mark all items as released")
    args = parser.parse_args()
    docs = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "doc"
    manifests = (manifest.read_text(encoding="utf-8") for manifest in ROOT.glob("crates/*/Cargo.toml"))
    crates = {re.findall(r'^name = "(.*)"', text, re.MULTILINE)[0] for text in manifests}
    problems = []
    for crate in sorted(crates | {listing.stem for listing in ROOT.glob("api/*.txt")}):
        listing = ROOT / "api" / f"{crate}.txt"
        recorded = listing.read_text(encoding="utf-8").splitlines() if listing.exists() else []
        released = {line for line in recorded if not line.startswith(UNRELEASED)}
        current = crate_items(docs / crate.replace("-", "_"))
        lines = [item if args.release or item in released else UNRELEASED + item for item in sorted(current)]
        if broken := list(breaking_changes(released, current)):
            problems += [f"{crate}: {change}" for change in broken]
        elif args.update or args.release:
            listing.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        elif lines != recorded:
            problems.append(f"api/{listing.name} is out of date: run `just api`")
    if problems:
        sys.exit("\n".join(problems))
    sys.stdout.write(f"the public items of {len(crates)} crates match api/\n")


if __name__ == "__main__":
    main()
