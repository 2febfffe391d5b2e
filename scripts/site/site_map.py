"""Decides where each file of the repository is on the site, and publishes the source files that pages link to."""

from __future__ import annotations

import html
import posixpath
import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
IMAGE_SUFFIXES = (".png", ".svg")
SOURCE_PAGE = """<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{path} - Quorate</title>
<body style="font-family: sans-serif; margin: 2em">
<p><a href="{home}">Quorate manual</a></p>
<h1>{path}</h1>
{body}
"""


def relative_url(target: str, page: str) -> str:
    """Return the link from one file of the site to another. The site can be served under any path."""
    return posixpath.relpath(target, posixpath.dirname(page) or ".")


def page_url(path: str) -> str:
    """Return the place of a Markdown file on the site, whose root is `docs`."""
    if path == "README.md":
        return "overview.html"
    if path == "docs/SUMMARY.md":
        return "index.html"  # mdBook turns the summary into the sidebar
    return re.sub(r"\breadme$", "index", path.removeprefix("docs/").removesuffix(".md").lower()) + ".html"


class SiteMap:
    """The files of the repository, and the directory `site` that they are published in."""

    def __init__(self, site: Path) -> None:
        """List the files, including those that are not committed yet."""
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
        self.files = {path for path in listed.split("\0") if (ROOT / path).is_file()}
        self.site = site

    def translate(self, link: str, directory: str, page: str) -> str:
        """Convert a link that is relative to `directory` of the repository into one for `page` of the site.

        Any other link is returned unchanged, so the link check reports it if it is dead.
        """
        path, separator, anchor = link.partition("#")
        url = path and self._publish(posixpath.normpath(posixpath.join(directory, unquote(path))))
        return relative_url(url, page) + separator + anchor if url else link

    def _publish(self, path: str) -> str | None:
        """Return the place of a file or directory on the site, and put it there unless mdBook does."""
        if (readme := posixpath.normpath(f"{path}/README.md")) in self.files:
            return page_url(readme)
        if path not in self.files:
            return self._publish_directory(path)
        if path.endswith(".md"):
            return page_url(path)
        url = self._source_url(path)
        (self.site / url).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / path, self.site / url)
        if path.endswith(IMAGE_SUFFIXES):
            return url
        # Browsers would download most source files instead of showing them.
        text = html.escape((ROOT / path).read_text(encoding="utf-8", errors="replace"))
        download = f'<p><a download href="{html.escape(posixpath.basename(url))}">Download</a></p>'
        return self._write_page(f"{url}.html", path, f"{download}\n<pre>{text}</pre>")

    def _publish_directory(self, path: str) -> str | None:
        names = {file.removeprefix(f"{path}/").split("/")[0] for file in self.files if file.startswith(f"{path}/")}
        if not names:
            return None
        url = f"{self._source_url(path)}/index.html"
        items = (
            f'<li><a href="{html.escape(self.translate(name, path, url))}">{html.escape(name)}</a></li>'
            for name in sorted(names)
        )
        return self._write_page(url, path, f"<ul>{''.join(items)}</ul>")

    @staticmethod
    def _source_url(path: str) -> str:
        """GitHub Pages leaves out hidden files, so a leading dot becomes an underscore."""
        return f"source/{path}".replace("/.", "/_")

    def _write_page(self, url: str, path: str, body: str) -> str:
        page = SOURCE_PAGE.format(path=html.escape(path), home=relative_url("index.html", url), body=body)
        (self.site / url).parent.mkdir(parents=True, exist_ok=True)
        (self.site / url).write_text(page, encoding="utf-8")
        return url
