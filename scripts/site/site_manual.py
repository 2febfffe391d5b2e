"""Builds the manual with mdBook, from the Markdown files of the whole repository."""

from __future__ import annotations

import posixpath
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from site_map import ROOT, page_url, relative_url

if TYPE_CHECKING:
    from site_map import SiteMap
    from site_rustdoc import Crate

SUMMARY = "docs/SUMMARY.md"
RUST_API = "docs/reference/rust-api.md"
# Pages that remain only because messages of a release name them. The site redirects them instead of listing them.
MOVED = {"docs/operations.md": "docs/README.md"}

SUMMARY_TARGET = re.compile(r"(?<=\]\()[^)]+(?=\)$)", re.MULTILINE)
# Code is matched only so that it is skipped.
CODE_OR_LINK = re.compile(
    r"^ *```(?s:.*?)^ *```|(?P<ticks>`+)(?s:.+?)(?P=ticks)|(?P<start>\]\(|^\[[^\]]+\]: +)(?P<link>[^\s)]+)",
    re.MULTILINE,
)


def read(path: str) -> str:
    """Return the text of a file of the repository."""
    return (ROOT / path).read_text(encoding="utf-8")


def read_summary() -> str:
    """Return the summary with paths from the repository's root."""
    return SUMMARY_TARGET.sub(lambda target: posixpath.normpath(f"docs/{target[0]}"), read(SUMMARY))


def summary_problems(site_map: SiteMap) -> list[str]:
    """Return one message for each page that the summary lacks, and for each of its entries that is not a page."""
    listed = set(SUMMARY_TARGET.findall(read_summary()))
    pages = {path for path in site_map.files if path.endswith(".md")} - {SUMMARY, *MOVED}
    unlisted = [f"{path} is not on the site: add it to {SUMMARY}" for path in sorted(pages - listed)]
    return unlisted + [f"{path} is in the summary, but does not exist" for path in sorted(listed - pages)]


def chapter_name(path: str) -> str:
    """Return the name under which mdBook must find a page to render it at its URL."""
    return page_url(path).removesuffix(".html") + ".md"


def chapter_text(path: str, site_map: SiteMap, crates: list[Crate]) -> str:
    """Return a page with links that work on the site, and with links to rustdoc if it is about crates."""
    directory, url = posixpath.dirname(path), page_url(path)
    text = CODE_OR_LINK.sub(
        lambda it: it["start"] + site_map.translate(it["link"], directory, url) if it["link"] else it[0], read(path)
    )
    published = [crate for crate in crates if crate.is_published]
    if path == RUST_API:
        rows = (f"| [`{it.name}`]({relative_url(it.url, url)}) | {it.description} |\n" for it in published)
        return f"{text}\n| Crate | Purpose |\n|---|---|\n{''.join(rows)}"
    for crate in published:
        if path == f"{crate.directory}/README.md":
            title, _, body = text.partition("\n")
            return f"{title}\n\n[API reference]({relative_url(crate.url, url)})\n{body}"
    return text


def redirects() -> str:
    """Return mdBook's settings for the moved pages."""
    urls = {page_url(old): page_url(new) for old, new in MOVED.items()}
    return "\n[output.html.redirect]\n" + "".join(
        f'"/{old}" = "{relative_url(new, old)}"\n' for old, new in urls.items()
    )


def build_manual(site_map: SiteMap, crates: list[Crate]) -> None:
    """Add the pages of the summary to the site."""
    summary = read_summary()
    chapters = {chapter_name(path): chapter_text(path, site_map, crates) for path in SUMMARY_TARGET.findall(summary)}
    chapters["SUMMARY.md"] = SUMMARY_TARGET.sub(lambda path: chapter_name(path[0]), summary)
    with tempfile.TemporaryDirectory() as book:
        for name in ("book.toml", "site.css"):
            shutil.copy(Path(__file__).with_name(name), book)
        with Path(book, "book.toml").open("a", encoding="utf-8") as settings:
            settings.write(redirects())
        for name, text in chapters.items():
            chapter = Path(book, "src", name)
            chapter.parent.mkdir(parents=True, exist_ok=True)
            chapter.write_text(text, encoding="utf-8")
        subprocess.run(["mdbook", "build"], cwd=book, check=True)
        shutil.copytree(Path(book, "book"), site_map.site, dirs_exist_ok=True)
