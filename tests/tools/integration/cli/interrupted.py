"""Runs the program and raises SIGINT at a chosen function call.

Usage: interrupted.py FUNCTION TIMES ARGS... The signal comes at call number TIMES of FUNCTION, which may be ``any``.
``cb`` is the weak reference callback that runs after an import; Python reports its exceptions as ignored.
"""

import signal
import sys
from types import FrameType

from quorate.cli.main import main

_, function, times, *words = sys.argv
sys.argv[1:] = words
left = int(times)


def profile(frame: FrameType, event: str, argument: object) -> None:
    global left
    if event == "call" and function in ("any", frame.f_code.co_name):
        left -= 1
        if left == 0:
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)


sys.setprofile(profile)
sys.exit(main())
