#!/usr/bin/env python3
"""Check the links and source paths in all Markdown files, and run the shell examples of the README and the tutorials.

Usage: QUORATE_BIN=path/to/quorate scripts/check/docs.py [links] [design] [paths] [examples]; the default is all.

`design` checks the references to design chapters in all text files, including source comments.

Each page's examples run in order, in a temporary directory and on free ports. Every command in a `sh` or `console`
block must succeed. In a `console` block it must also print the lines that follow it, where `...` matches any number
of lines. `cargo run` is replaced by QUORATE_BIN, and other cargo commands are left to .ci/run.
In a `sh` block, a line that ends with `&&` continues on the next one.
"""

from __future__ import annotations

import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).resolve().parents[2]
# A heading after `#` selects only the text from there to the next heading.
PAGES_WITH_EXAMPLES = (
    "README.md",
    "docs/getting-started.md",
    "docs/counters-and-locks.md",
    "docs/siblings.md",
    "docs/transactions.md",
    "docs/retries.md",
    "docs/operations/backup-and-restore.md#Practice an undo",
)
DOCUMENTED_PORTS = range(9001, 9005)
TIMEOUT_SECONDS = 120
MAX_TIMEOUTS = 4  # for a command that keeps printing

# Commands that the reader leaves running in a terminal, each with the output that shows that it has started.
SERVERS = {
    r"quorate cluster": "nodes are ready",
    r"quorate watch\b.*": "watching for changes",
    r"quorate backup --follow\b.*": "the archive is complete up to",
}
# A command that blocks until a later one has run.
LONG_POLL = r"quorate get --wait\b.*"
# Output that differs between runs: versions, and the replicas that responded first.
VOLATILE = re.compile(r"\b[0-9a-f]{16}-\w+\.[0-9a-f]+\b|(?<=acks=)\S+")

CODE_SPAN = re.compile(r"(`+).+?\1")
SOURCE_PATH = re.compile(r"`((?:crates|bins|scripts|tests)/[\w./-]+|\w[\w/-]*\.(?:rs|py))[` ]")
LINK_TARGET = re.compile(r"\]\(\s*<?([^\s)>]+)|^\s*\[[^\]]+\]:\s+<?([^\s>]+)|\b(?:href|src)=\"([^\"]+)")
DESIGN_PATH = re.compile(r"\bdocs/(?:design|decisions)/[\w/-]+(?:\.\w+)?(?:#[\w-]+)?")
# A line break and a comment marker may separate the word from its number.
NUMBERED_DECISION = re.compile(r"\bdecisions?(?: +| *\n[ \t]*(?://[/!]?|#)? *(?!\d+\. ))\[?\d+\b", re.IGNORECASE)


class ExampleError(Exception):
    """An example does not behave as documented."""


@dataclass
class Example:
    """A shell command on a page. `output` is None if the page does not show any."""

    line: int
    command: str
    output: list[str] | None = None


def markdown_lines(page: Path) -> Iterator[tuple[int, str | None, str]]:
    """Yield the number, code block language (None in prose) and text of each line, except the fences."""
    language: str | None = None
    for number, text in enumerate(page.read_text(encoding="utf-8").splitlines(), 1):
        if text.lstrip().startswith("```"):
            language = text.strip().lstrip("`") if language is None else None
        else:
            yield number, language, text


def markdown_files() -> Iterator[Path]:
    """Find the project's Markdown files, skipping hidden directories and build output."""
    for directory, subdirectories, names in os.walk(ROOT):
        subdirectories[:] = sorted(
            name
            for name in subdirectories
            if not name.startswith(".") and name != "target" and not Path(directory, name, "CACHEDIR.TAG").exists()
        )
        yield from (Path(directory, name) for name in sorted(names) if name.endswith(".md"))


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of a page, and those of its `<a id>` elements."""
    found: set[str] = set()
    seen: Counter[str] = Counter()
    for _, language, text in markdown_lines(page):
        if language is None and (heading := re.fullmatch(r"#{1,6} +(.*?) *", text)):
            title = re.sub(r"\]\([^)]*\)", "", heading[1])
            slug = re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
            found.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
            seen[slug] += 1
        elif language is None:
            found.update(re.findall(r'<a id="([^"]+)">', CODE_SPAN.sub("", text)))
    return found


def link_problem(page: Path, link: str) -> str | None:
    """Explain why a relative link is broken, or return None if it works."""
    path, _, anchor = link.partition("#")
    target = (page.parent / unquote(path)).resolve() if path else page
    if not target.is_relative_to(ROOT) or not target.exists():
        return "no such file"
    if target.is_dir():
        target /= "README.md"
    if anchor and target.suffix == ".md" and not (target.exists() and unquote(anchor) in anchors(target)):
        return "no such heading"
    return None


def check_links() -> list[str]:
    """Return one message for each broken relative link."""
    links = [
        (page, number, "".join(groups))
        for page in markdown_files()
        for number, language, text in markdown_lines(page)
        if language is None
        for groups in LINK_TARGET.findall(CODE_SPAN.sub("", text))
        if not re.match(r"[a-z]+:", "".join(groups))
    ]
    sys.stdout.write(f"checked {len(links)} links\n")
    return [
        f"{page.relative_to(ROOT)}:{number}: {link}: {problem}"
        for page, number, link in links
        if (problem := link_problem(page, link))
    ]


def repository_files() -> list[str]:
    """List the files of the repository, including those that are not committed yet."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
    return [file for file in listed.split("\0") if (ROOT / file).is_file()]


def design_problems(text: str) -> Iterator[tuple[re.Match[str], str]]:
    """Yield each dead reference to the design in a text, with an explanation."""
    for match in DESIGN_PATH.finditer(text):
        if problem := link_problem(ROOT / "README.md", match[0]):
            yield match, problem
    for match in NUMBERED_DECISION.finditer(text):
        yield match, "refer to a chapter in docs/design instead"


def check_design() -> list[str]:
    """Return one message for each dead reference to the design in any text file."""
    problems = []
    for file in repository_files():
        content = (ROOT / file).read_bytes()
        if b"\0" in content:
            continue
        text = content.decode(errors="replace")
        for match, problem in design_problems(text):
            number = text.count("\n", 0, match.start()) + 1
            problems.append(f"{file}:{number}: {' '.join(match[0].split())}: {problem}")
    return problems


def check_paths() -> list[str]:
    """Return one message for each source path in a code span that is not the end of an existing path."""
    existing = "\n".join(f"/{file}/" for file in repository_files())
    return [
        f"{page.relative_to(ROOT)}:{number}: {path}: no such file"
        for page in markdown_files()
        for number, language, text in markdown_lines(page)
        if language is None
        for path in SOURCE_PATH.findall(text)
        if f"/{path.rstrip('/')}/" not in existing
    ]


def section_lines(page: str) -> Iterator[tuple[int, str | None, str]]:
    """Yield the `markdown_lines` that an entry of PAGES_WITH_EXAMPLES selects."""
    path, _, section = page.partition("#")
    heading = None
    for number, language, text in markdown_lines(ROOT / path):
        if language is None and text.startswith("#"):
            heading = text.lstrip("# ")
        if section in {"", heading}:
            yield number, language, text


def read_examples(page: str, base_port: int) -> list[Example]:
    """Extract the commands of a page, with the documented ports replaced by those from `base_port` on."""
    ports = {str(port): str(base_port + offset) for offset, port in enumerate(DOCUMENTED_PORTS)}
    examples: list[Example] = []
    for number, language, original in section_lines(page):
        text = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: ports[port[0]], original.strip())
        if language == "sh" and examples and examples[-1].command.endswith("&&"):
            examples[-1].command += f" {text}"
        elif language == "sh" and text:
            examples.append(Example(number, text))
        elif language == "console" and text.startswith("$ "):
            examples.append(Example(number, text.removeprefix("$ "), []))
        elif language == "console":
            if not examples or examples[-1].output is None:
                raise ExampleError(f"line {number}: output without a command")
            examples[-1].output.append(text)
    for example in examples:
        example.command = example.command.replace("cargo run --", "quorate")
    return [example for example in examples if not example.command.startswith("cargo ")]


def free_base_port() -> int:
    """Find consecutive free ports below the ephemeral range, and return the first."""
    for base in random.sample(range(10000, 20000), 100):
        with suppress(OSError), ExitStack() as sockets:
            for offset in range(len(DOCUMENTED_PORTS)):
                sockets.enter_context(socket.create_server(("127.0.0.1", base + offset)))
            return base
    raise ExampleError("found no free ports")


@dataclass
class Terminal:
    """A started example, whose stdout and stderr go to the file `log`."""

    example: Example
    process: subprocess.Popen[bytes]
    log: Path

    def printed(self) -> str:
        """Return the output so far."""
        return self.log.read_text(encoding="utf-8", errors="replace")

    def error(self, problem: str) -> ExampleError:
        """Describe a failure of this example."""
        return ExampleError(f"line {self.example.line}: `{self.example.command}` {problem}:\n{self.printed()}")

    def wait_for(self, text: str) -> None:
        """Wait until the command has printed `text`."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while text not in self.printed():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise self.error(f"did not print {text!r}")
            time.sleep(0.05)

    def exit_code(self) -> int:
        """Wait for as long as the command reports progress. A demo installs libraries, and then has many steps."""
        for _ in range(MAX_TIMEOUTS):
            printed = self.printed()
            with suppress(subprocess.TimeoutExpired):
                return self.process.wait(TIMEOUT_SECONDS)
            if self.printed() == printed:
                break
        raise self.error("did not exit")

    def finish(self) -> None:
        """Wait for the command to exit, and check its exit code and output."""
        if (code := self.exit_code()) != 0:
            raise self.error(f"exited with {code}")
        if self.example.output is None:
            return
        pattern = "".join(
            r"(?:.*\n)*" if line == "..." else re.escape(VOLATILE.sub("*", line)) + r"\n"
            for line in self.example.output
        )
        actual = "".join(VOLATILE.sub("*", line.strip()) + "\n" for line in self.printed().splitlines())
        if not re.fullmatch(pattern, actual):
            raise self.error("printed something else than the page shows")


@contextmanager
def start(example: Example, directory: Path, environment: dict[str, str]) -> Iterator[Terminal]:
    """Start an example in its own process group, and stop that group at the end if the command still runs."""
    log = directory.parent / f"line-{example.line}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["bash", "-o", "pipefail", "-c", example.command],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield Terminal(example, process, log)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
            try:
                process.wait(TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def prepare(home: Path, binary: Path, base_port: int) -> dict[str, str]:
    """Create the reader's working directory `home`/work, and return the environment for commands in it."""
    for name in ("bin", "work"):
        (home / name).mkdir()
    (home / "bin" / "quorate").symlink_to(binary)
    (home / ".curlrc").write_text("silent\nshow-error\nnoproxy = *\n")  # no progress meter, as on a terminal
    return {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")} | {
        "MEASURE_SMALL": "true",  # the demo of job queues has too many jobs for an unoptimized binary
        "PATH": f"{home / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "CURL_HOME": str(home),
        "QUORATE_BIN": str(binary),
        "QUORATE_BASE_PORT": str(base_port),
    }


def run_examples(page: str, binary: Path) -> int:
    """Run the examples of a page as a reader would, and return how many there are."""
    base_port = free_base_port()
    examples = read_examples(page, base_port)
    if not examples:
        raise ExampleError("found no examples")
    with ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        environment = prepare(home, binary, base_port)
        servers: list[Terminal] = []
        long_polls: list[Terminal] = []
        for example in examples:
            example.command = re.sub(r"^scripts/", '"$REPOSITORY"/scripts/', example.command)
            terminal = cleanup.enter_context(start(example, home / "work", environment | {"REPOSITORY": str(ROOT)}))
            if started := [text for command, text in SERVERS.items() if re.fullmatch(command, example.command)]:
                terminal.wait_for(started[0])
                servers.append(terminal)
            elif re.fullmatch(LONG_POLL, example.command):
                long_polls.append(terminal)
            else:
                terminal.finish()
        for terminal in long_polls:
            terminal.finish()
        for terminal in reversed(servers):
            if terminal.process.poll() is not None:
                raise terminal.error("exited before Ctrl-C")
            os.killpg(terminal.process.pid, signal.SIGINT)
            terminal.finish()
    return len(examples)


def check_examples() -> list[str]:
    """Return one message for each page with a failing example."""
    # A background job ignores SIGINT, and the examples would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    binary = Path(os.environ.get("QUORATE_BIN", ""))
    if not binary.is_file():
        return ["set QUORATE_BIN to the path of the quorate binary"]
    problems = []
    for page in PAGES_WITH_EXAMPLES:
        try:
            sys.stdout.write(f"{page}: ran {run_examples(page, binary.resolve())} commands\n")
        except ExampleError as error:  # noqa: PERF203
            problems.append(f"{page}: {error}")
    return problems


def main() -> None:
    """Run the checks named on the command line, and exit with 1 if any fails."""
    checks = {"links": check_links, "design": check_design, "paths": check_paths, "examples": check_examples}
    names = sys.argv[1:] or list(checks)
    if not set(names) <= set(checks):
        sys.exit(__doc__)
    if problems := [problem for name in names for problem in checks[name]()]:
        sys.exit("\n".join(f"FAILED: {problem}" for problem in problems))


if __name__ == "__main__":
    main()
