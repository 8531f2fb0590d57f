"""Runs the ``quorate`` command, and records the longest turn of its event loop.

    python -m benchmarks.growth.probe FILE ARGUMENT...

A timer fires every 2 ms. A turn delays it, so the gap between two firings is the longest turn between them, plus at
most 2 ms. FILE holds the longest gaps so far, and the benchmark resets it. During a turn that exceeds the limit, the
stack is written to standard error, which shows where the time goes.
"""

import mmap
import signal
import struct
import sys
import time
import traceback
from types import FrameType
from typing import Any, Final

import uvloop

from quorate.cli.main import main as quorate

RECORD: Final = struct.Struct("dd")
"""The longest gap in CPU seconds of the loop's thread, and the longest in elapsed seconds."""
LIMIT_S: Final = 0.1
STACK_PREFIX: Final = "long turn: "
_INTERVAL_S: Final = 0.002


def _print_stack(_: int, frame: FrameType | None) -> None:
    calls = [f"{call.f_code.co_qualname}:{line}" for call, line in traceback.walk_stack(frame)]
    print(STACK_PREFIX + " < ".join(calls[:8]), file=sys.stderr)


def _record_turns(loop: Any, record: mmap.mmap) -> None:
    def tick(cpu_before: float, before: float) -> None:
        cpu, now = time.thread_time(), time.monotonic()
        longest_cpu, longest = RECORD.unpack(record)
        RECORD.pack_into(record, 0, max(longest_cpu, cpu - cpu_before), max(longest, now - before))
        signal.setitimer(signal.ITIMER_PROF, LIMIT_S, LIMIT_S)
        loop.call_later(_INTERVAL_S, tick, cpu, now)

    signal.signal(signal.SIGPROF, _print_stack)
    loop.call_soon(lambda: tick(time.thread_time(), time.monotonic()))


def main() -> int:
    with open(sys.argv.pop(1), "r+b") as file:
        record = mmap.mmap(file.fileno(), RECORD.size)
    new_event_loop = uvloop.new_event_loop

    def probed_loop() -> Any:
        loop = new_event_loop()
        _record_turns(loop, record)
        return loop

    uvloop.new_event_loop = probed_loop
    try:
        return quorate()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


if __name__ == "__main__":
    sys.exit(main())
