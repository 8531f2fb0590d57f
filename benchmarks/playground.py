"""Measure the time from a click in the playground until Chromium has laid out the next step.

The session is random, and is filled up to its limit.
"""

import statistics
import tempfile
from pathlib import Path

from tests.support.browser import Page
from tests.support.console import Ui
from tests.support.processes import free_ports

from quorate.console.query import url
from quorate.demos.playground.challenges import MODULES
from quorate.demos.playground.session import MOVES_MAX

_CLICK = """new Promise((done) => {
  const moves = [...document.querySelectorAll("[data-move]")];
  const all = (verbs) => moves.filter((each) => verbs.includes(each.dataset.move[0]));
  const buttons = [Math.random() < 0.9 ? "d" : "", "dxcwatkrph"].map(all).find((found) => found.length);
  const began = performance.now();
  const observer = new MutationObserver(() => {
    observer.disconnect();
    document.body.offsetHeight;
    done(performance.now() - began);
  });
  observer.observe(document.querySelector("#count"), { childList: true });
  buttons[Math.floor(Math.random() * buttons.length)].click();
})"""


def main() -> None:
    with (
        Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}") as ui,
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
        Page("about:blank", Path(profile)) as page,
    ):
        for name in MODULES:
            page.open(ui.url + url("learn/playground", name=name))
            page.until("document.querySelector('[data-move]') !== null")
            times = [page.run(_CLICK) for _ in range(MOVES_MAX)]
            first, last = statistics.median(times[:50]), statistics.median(times[-50:])
            print(f"{name}: median of the first 50 moves {first:.0f} ms, of the last 50 {last:.0f} ms")
            print(f"{name}: slowest move {max(times):.0f} ms")


if __name__ == "__main__":
    main()
