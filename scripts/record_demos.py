"""Records the demos for the console and the documentation site, and films one of their pages for the README.

Usage, from the repository's root, after `make demo bench-deps`, with PostgreSQL on the PATH:
PYTHONPATH=. .venv/bin/python scripts/record_demos.py [NAME...]
"""

import io
import subprocess
import sys
import tempfile
from pathlib import Path

from PIL import Image
from tests.support.browser import Page

from quorate.demos import MECHANISMS
from quorate.demos.events import Step
from quorate.demos.page import RECORDINGS, recording, render

FILMED = "paxos"
FILMS = {"en": Path("docs/images/learn.gif"), "zh": Path("docs/images/learn.zh-CN.gif")}
WIDTH = 1000
FRAME_MS, FLIGHT_MS, READING_MS = 100, 700, 1000


def record(name: str) -> None:
    events = subprocess.check_output([sys.executable, "-m", "quorate", "demo", name, "--json"])
    (RECORDINGS / f"{name}.jsonl").write_bytes(events)


def film(language: str) -> None:
    """Write an animation of the steps from the demo's fault on, without the explanations."""
    events = recording(FILMED)
    steps = [event for event in events if isinstance(event, Step)]
    fault = [step.kind for step in steps].index("fault")
    frames, durations = [], []
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        file = Path(folder, "page.html")
        file.write_text(render(FILMED, events, language), encoding="utf-8")
        with Page(file.as_uri(), Path(folder, "profile"), WIDTH) as page:
            page.prefer("light")
            for _ in range(fault):
                page.press("ArrowRight", 39)
            page.resize(WIDTH, page.run("document.querySelector('.history').offsetTop - 1"))
            for step in steps[fault:]:
                flight = range(FRAME_MS, FLIGHT_MS, FRAME_MS) if step.target else ()
                page.run("window.moving = document.getAnimations(); moving.forEach((each) => each.pause())")
                for at in () if step.kind == "say" else (*flight, FLIGHT_MS):
                    page.run(f"moving.forEach((each) => each.currentTime = {at})")
                    frames.append(Image.open(io.BytesIO(page.screenshot())).convert("RGB"))
                    durations.append(READING_MS if at == FLIGHT_MS else FRAME_MS)
                page.press("ArrowRight", 39)
    # With one palette for all frames, each stores only what has changed.
    samples = frames[::5]
    sheet = Image.frombytes(
        "RGB", (WIDTH, frames[0].height * len(samples)), b"".join(map(Image.Image.tobytes, samples))
    )
    palette = sheet.quantize(255, Image.Quantize.FASTOCTREE)
    first, *others = [frame.quantize(palette=palette, dither=Image.Dither.NONE) for frame in frames]
    first.save(FILMS[language], save_all=True, append_images=others, duration=durations, loop=0)


def main() -> None:
    names = sys.argv[1:] or list(MECHANISMS)
    for name in names:
        record(name)
    if FILMED in names:
        for language in FILMS:
            film(language)


if __name__ == "__main__":
    main()
