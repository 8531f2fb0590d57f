"""Run processes that each crash at one point of a commit.

They are forked from one parent that has imported everything, because the imports take longer than the work::

    python -m tests.libraries.faults.chaos.transactions.crash_runner MODULE 6 < tasks.json

``MODULE`` defines ``die(task)``, which must not return. It may also define ``preload()``, which the parent calls.
"""

import gc
import importlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from tests.support.processes import ROOT

SECONDS = 180.0


def crash_each(module: str, tasks: Sequence[dict[str, Any]], at_once: int) -> None:
    """Run one crashing process per task, ``at_once`` at a time."""
    command = [sys.executable, "-m", __name__, module, str(at_once)]
    done = subprocess.run(
        command, cwd=ROOT, input=json.dumps(tasks), capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"


def _child(die: Any, task: dict[str, Any]) -> int:
    process = os.fork()
    if process:
        return process
    try:
        die(task)
    finally:
        os._exit(1)


def main() -> int:
    worker = importlib.import_module(sys.argv[1])
    if hasattr(worker, "preload"):
        worker.preload()
    gc.freeze()  # A collection in a child would copy all of the parent's memory.
    tasks, at_once = json.load(sys.stdin), int(sys.argv[2])
    running: dict[int, int] = {}
    survived = []
    for number in range(len(tasks) + at_once):
        if number < len(tasks):
            running[_child(worker.die, tasks[number])] = number
        if running and (len(running) == at_once or number >= len(tasks)):
            process, status = os.wait()
            task = tasks[running.pop(process)]
            if os.waitstatus_to_exitcode(status) != -signal.SIGKILL:
                survived.append(task["strike"])
    if survived:
        sys.stdout.write(f"the process was not killed at these points: {survived}\n")
    return 1 if survived else 0


if __name__ == "__main__":
    sys.exit(main())
