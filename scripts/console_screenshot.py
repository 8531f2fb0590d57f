"""Makes docs/images/console.png: starts a cluster, loses writes in it, and photographs the Faults view in Chromium.

Usage, from the repository's root: PYTHONPATH=. .venv/bin/python scripts/console_screenshot.py
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.browser import Page

TARGET = Path("docs/images/console.png")
BYTES_MAX = 150_000
PAUSE_S = 8
"""The time between two steps, which spreads them over the timeline."""


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        quorate = [sys.executable, "-m", "quorate"]
        command = [*quorate, "up", "--data-dir", f"{folder}/data", "--with-parent", "--faults", "--console-port", "0"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as up:
            try:
                assert up.stdout is not None
                console = next(line.split()[1] for line in up.stdout if line.startswith("console "))
                photograph(console, Path(folder, "profile"))
            finally:
                up.terminate()
    if (size := TARGET.stat().st_size) > BYTES_MAX:
        sys.exit(f"{TARGET} has {size} bytes, expected at most {BYTES_MAX}")


def photograph(console: str, profile: Path) -> None:
    with Page(console.replace("/?", "/ui/faults?service=kafka&"), profile) as page:
        page.resize(1280, 774)
        page.prefer("light")
        time.sleep(3 * PAUSE_S)
        page.follow("#writer [value='acks=1']")
        time.sleep(PAUSE_S)
        leader = page.until("document.querySelector('#writer header b')?.innerText")
        page.follow(f"form[aria-label='{leader}'] [value=cut]")
        page.until("document.querySelector('#writer dd.bad') !== null")
        time.sleep(PAUSE_S)
        page.follow("#heal button")
        time.sleep(PAUSE_S)
        TARGET.parent.mkdir(exist_ok=True)
        TARGET.write_bytes(page.screenshot())


if __name__ == "__main__":
    main()
