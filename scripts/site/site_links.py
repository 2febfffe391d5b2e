"""Checks that each link within the site leads to a file, and to an element of it if the link has an anchor.

A general link checker such as lychee rejects thousands of links that work, because rustdoc resolves them in scripts:
links between crates go through pages that redirect, and links to source code name ranges of lines.
"""

from __future__ import annotations

import html
import posixpath
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

if TYPE_CHECKING:
    from pathlib import Path

# These read only the output of mdBook and rustdoc, where a `<` always starts a tag, except in scripts.
SCRIPT_BODY = re.compile(r"(<script\b[^>]*>).*?</script>", re.DOTALL)
LINK = re.compile(r'<(?:a|img|link|script|iframe)\b[^>]*? (?:href|src)="([^"]*)"')
ID = re.compile(r'<\w[^>]*? id="?([^" >]+)')
REDIRECT = re.compile(r'<meta http-equiv="refresh" content="0;URL=([^"]+)"')
LINE_RANGE = re.compile(r"(\d+)-(\d+)")


@dataclass
class Page:
    """What the check needs from an HTML file."""

    links: set[str]
    ids: set[str]
    redirect: str | None


def read_page(path: Path) -> Page:
    """Extract the links and ids of an HTML file."""
    text = SCRIPT_BODY.sub(r"\1", path.read_text(encoding="utf-8"))
    redirect = REDIRECT.search(text)
    links = {html.unescape(link) for link in LINK.findall(text)}
    return Page(links, {html.unescape(name) for name in ID.findall(text)}, redirect[1] if redirect else None)


def link_problem(link: str, source: str, files: dict[str, Page | None]) -> str | None:
    """Explain why a link on the page `source` is dead, or return None if it works or is not within the site."""
    url = urlsplit(link)
    if url.scheme in {"http", "https", "mailto", "javascript"}:
        return None
    target = posixpath.normpath(posixpath.join(posixpath.dirname(source), unquote(url.path))) if url.path else source
    if url.scheme or target not in files:
        return "no such file"
    page = files[target]
    if page is None or not url.fragment:
        return None
    if page.redirect:
        return link_problem(f"{page.redirect}#{url.fragment}", target, files)
    if target.startswith("rustdoc/src/") and (lines := LINE_RANGE.fullmatch(url.fragment)):
        return None if page.ids.issuperset(lines.groups()) else "no such lines"
    return None if page.ids & {url.fragment, unquote(url.fragment)} else "no such anchor"


def check_links(site: Path) -> tuple[int, list[str]]:
    """Return the number of links, and one message for each dead one."""
    files = {
        path.relative_to(site).as_posix(): read_page(path) if path.suffix == ".html" else None
        for path in sorted(site.rglob("*"))
        if path.is_file()
    }
    links = [(source, link) for source, page in files.items() if page for link in sorted(page.links)]
    return len(links), [
        f"{source}: {link}: {problem}" for source, link in links if (problem := link_problem(link, source, files))
    ]
