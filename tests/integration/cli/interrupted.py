"""Runs the program with a Ctrl-C at one moment: interrupted.py FUNCTION TIMES WORDS… sends it when FUNCTION (or any) is called for the TIMES-th time.

``cb`` is called when a module was imported, by a weak reference: an exception there is reported as ignored.
"""

import signal
import sys
from types import FrameType

from quorate.cli.main import main

_, function, times, *words = sys.argv
sys.argv[1:] = words
left = int(times)


def look(frame: FrameType, event: str, argument: object) -> None:
    global left
    if event == "call" and function in ("any", frame.f_code.co_name):
        left -= 1
        if left == 0:
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)


sys.setprofile(look)
sys.exit(main())
