"""A headless Chromium for the scripts, controlled with the Chrome DevTools Protocol (CDP) over pipes."""

from __future__ import annotations

import base64
import json
import os
import subprocess
import tempfile
import time
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PATIENCE_SECONDS = 90
FLAGS = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-lcd-text",
    "--hide-scrollbars",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)


class Tab:
    """One browser tab."""

    def __init__(self, requests: IO[bytes], responses: IO[bytes]) -> None:
        """Open a tab in the browser at the other end of these pipes."""
        self._requests, self._responses = requests, responses
        self._buffer = b""
        self._last_id = 0
        self._session: dict[str, str] = {}
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)

    def call(self, method: str, **params: object) -> dict[str, Any]:
        """Call a CDP method and return its result."""
        self._last_id += 1
        request = {"id": self._last_id, "method": method, "params": params, **self._session}
        self._requests.write(json.dumps(request).encode() + b"\0")
        self._requests.flush()
        while (message := self._receive()).get("id") != request["id"]:
            pass
        if "error" in message:
            raise RuntimeError(message["error"])
        return dict(message["result"])

    def evaluate(self, expression: str) -> object:
        """Return the value of a JavaScript expression."""
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in result:
            raise RuntimeError(result["exceptionDetails"])
        return result["result"].get("value")

    def wait_for(self, pattern: str) -> None:
        """Wait until the text of the page matches a regular expression."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not self.evaluate(f"new RegExp({json.dumps(pattern)}).test(document.body?.innerText)"):
            if time.monotonic() > deadline:
                message = f"the page does not show {pattern!r}: {self.evaluate('document.body.innerText')}"
                raise TimeoutError(message)
            time.sleep(0.1)

    def screenshot(self, path: Path, theme: str, width: int) -> None:
        """Write the whole page as a PNG, in the light or the dark theme."""
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
        height: object = 100
        for _ in range(2):  # The height of the page depends on its width.
            self.call(
                "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
            )
            self.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
            height = self.evaluate("document.documentElement.scrollHeight")
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", format="png")["data"]))

    def _receive(self) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            if not (chunk := os.read(self._responses.fileno(), 1 << 20)):
                message = "Chromium has exited"
                raise EOFError(message)
            self._buffer += chunk
        text, _, self._buffer = self._buffer.partition(b"\0")
        return dict(json.loads(text))


@contextmanager
def open_tab() -> Iterator[Tab]:
    """Start QUORATE_CHROMIUM, or `chromium` by default, and stop it on exit."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        flags = [*FLAGS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        # Chromium expects the pipes as file descriptors 3 and 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh"]
        command += [os.environ.get("QUORATE_CHROMIUM", "chromium"), *flags]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                if process.stdin and process.stdout:
                    yield Tab(process.stdin, process.stdout)
            finally:
                process.terminate()
