"""A page in a real Chromium, driven through the DevTools protocol over two pipes."""

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.limits import TIMEOUT_S

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
_SANDBOX = ["--no-sandbox"] if os.geteuid() == 0 else []
"""Chromium's sandbox does not run as root."""
_LEAN = [
    "--disable-extensions",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,RenderDocument,SpareRendererForSitePerProcess",
]
"""Turns off work that a page cannot observe, such as rendering the address bar's popups."""
_WAIT = """new Promise((done, fail) => {
  const late = Date.now() + %d;
  const poll = () => {
    const found = (() => %s)();
    if (found) done(found);
    else if (Date.now() > late) fail(document.body.innerText);
    else setTimeout(poll, 20);
  };
  poll();
})"""
_CENTER = """(() => {
  const element = document.querySelector(%s);
  element.scrollIntoView({ block: "center" });
  const { x, y, width, height } = element.getBoundingClientRect();
  return [x + width / 2, y + height / 2];
})()"""


class Page:
    """A browser tab. ``until`` waits for a JavaScript expression to be truthy and returns its value."""

    def __init__(self, url: str, profile: Path, width: int = 1000) -> None:
        assert CHROMIUM is not None
        ours, theirs = os.pipe(), os.pipe()
        command = [
            CHROMIUM, "--headless", *_SANDBOX, *_LEAN, "--hide-scrollbars", "--disable-gpu", "--disable-dev-shm-usage",
            "--remote-debugging-pipe", f"--user-data-dir={profile}", f"--window-size={width},900", "about:blank",
        ]  # fmt: skip
        # Chromium reads from descriptor 3 and writes to descriptor 4.
        shell = ["bash", "-c", f'exec "$@" 3<&{ours[0]} 4>&{theirs[1]}', "bash", *command]
        self._process = subprocess.Popen(
            shell, pass_fds=(ours[0], theirs[1]), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        os.close(ours[0])
        os.close(theirs[1])
        self._to, self._from = os.fdopen(ours[1], "wb", 0), os.fdopen(theirs[0], "rb")
        self._number = 0
        self._session = ""
        self._seen: set[str] = set()
        """The names of the events received so far."""
        self._documents = 0
        """The number of documents that the tab has navigated to."""
        self.errors: list[str] = []
        """Uncaught exceptions, and violations of the content security policy."""
        target = self._request("Target.createTarget", url="about:blank")["targetId"]
        self._session = self._request("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self._request(f"{domain}.enable")
        self.resize(width)
        self.open(url)

    def resize(self, width: int, height: int = 900, scale: float = 1) -> None:
        """Set the size of the viewport. A window cannot be as narrow as a phone."""
        metrics = {"width": width, "height": height, "deviceScaleFactor": scale, "mobile": False}
        self._request("Emulation.setDeviceMetricsOverride", **metrics)

    def prefer(self, scheme: str) -> None:
        """Set the system's colour scheme, light or dark."""
        self._request("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def reduce_motion(self) -> None:
        """Turn the animations off, which take most of the CPU time without a GPU."""
        self._request("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])

    def screenshot(self) -> bytes:
        """Return the viewport as PNG."""
        return base64.b64decode(self._request("Page.captureScreenshot")["data"])

    def open(self, url: str) -> None:
        self._seen.clear()
        self._navigate(url)
        self._wait_for_load()

    def open_redirecting(self, url: str) -> None:
        """Open a page whose script replaces it with another one, and wait for that one."""
        expected = self._documents + 2
        self._navigate(url)
        while self._documents < expected:
            self._next()
        self.until("document.readyState == 'complete'")

    def _navigate(self, url: str) -> None:
        """Begin to load a page. Chromium's own error page must not pass for it."""
        failure = self._request("Page.navigate", url=url).get("errorText")
        assert not failure, f"{url}: {failure}"

    @contextmanager
    def another_tab(self, url: str) -> Iterator[None]:
        """Keep a page open in a tab behind this one."""
        target = self._request("Target.createTarget", url=url, background=True)["targetId"]
        yield
        self._request("Target.closeTarget", targetId=target)

    def follow(self, selector: str) -> None:
        """Wait for a link or a button, click it, and wait for the next page."""
        self._seen.clear()
        element = f"document.querySelector({json.dumps(selector)})"
        self.until(f"{element} !== null && setTimeout(() => {element}.click())")
        self._wait_for_load()

    def _wait_for_load(self) -> None:
        while "Page.loadEventFired" not in self._seen:
            self._next()

    def _request(self, method: str, **parameters: Any) -> Any:
        self._number += 1
        message: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        self._to.write(json.dumps(message).encode() + b"\0")
        while (found := self._next()).get("id") != self._number:
            pass
        assert "error" not in found, found
        return found["result"]

    def _next(self) -> Any:
        text = bytearray()
        while (byte := self._from.read(1)) != b"\0":
            assert byte, "Chromium has exited"
            text += byte
        found = json.loads(text)
        self._seen.add(method := found.get("method", ""))
        self._documents += method == "Page.frameNavigated"
        if method == "Runtime.exceptionThrown" or (
            method == "Log.entryAdded" and found["params"]["entry"]["source"] == "security"
        ):
            self.errors.append(json.dumps(found["params"]))
        return found

    def run(self, script: str) -> Any:
        """Return the value of a JavaScript expression. Promises are awaited."""
        found = self._request("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in found, found["exceptionDetails"]
        return found["result"].get("value")

    def until(self, condition: str) -> Any:
        return self.run(_WAIT % (TIMEOUT_S * 1000, condition))

    def click(self, selector: str, count: int = 1) -> None:
        """Click an element with the mouse. With a ``count`` of 2, this is the second click of a double click."""
        x, y = self.run(_CENTER % json.dumps(selector))
        for kind in ("mousePressed", "mouseReleased"):
            self._request("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=count)

    def press(self, key: str, code: int) -> None:
        """Send the keyboard events of one key press."""

        for kind in ("keyDown", "keyUp"):
            self._request("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code)

    def __enter__(self) -> Page:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        self._to.close()
        self._from.close()
