"""A worker of a batch: ``python -m quorate.simulation.engine.batch_worker`` runs the seeds it is handed and tells what came of them.

It speaks JSON lines with :mod:`quorate.simulation.engine.batch`, its parent. First comes what to run, ``{"location", "options"}``, and is answered by ``{"ready": true}``; then lists of seeds, each seed answered by one line. It ends when
its input does, even in the middle of a run: a parent that is gone, however it went, leaves no worker behind.
"""

import gc
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Mapping
from queue import SimpleQueue
from typing import Any, BinaryIO, Final

from quorate.errors import UsageError
from quorate.simulation.engine.batch import options_with
from quorate.simulation.engine.loader import import_simulation
from quorate.simulation.engine.result import Simulation

_GC_INTERVAL: Final = 10
"""Runs."""


def main() -> int:
    # what the code under test prints must not get between our lines
    output = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    commands: SimpleQueue[Any] = SimpleQueue()
    threading.Thread(target=_read_commands, args=(sys.stdin.buffer, commands), daemon=True).start()
    task = commands.get()
    try:
        simulation = import_simulation(task["location"])
    except UsageError as error:
        _send(output, {"usage": str(error)})
        return 1
    except Exception:
        _send(output, {"broken": traceback.format_exc()})
        return 1
    _send(output, {"ready": True})
    # a run leaves a few megabytes in cycles: they are collected between runs, not looked for in their midst
    gc.collect()
    gc.freeze()
    gc.disable()
    runs = 0
    while True:
        for seed in commands.get():
            _send(output, _run(simulation, seed, task["options"]))
            runs += 1
            if runs % _GC_INTERVAL == 0:
                gc.collect()


def _read_commands(source: BinaryIO, commands: "SimpleQueue[Any]") -> None:
    for line in source:
        commands.put(json.loads(line))
    os._exit(0)


def _run(simulation: Simulation, seed: int, changes: Mapping[str, object]) -> dict[str, object]:
    started = time.process_time_ns()
    try:
        result = simulation.run(seed, options_with(simulation, seed, changes))
    except UsageError as error:
        return {"seed": seed, "usage": str(error)}
    except Exception:
        return {"seed": seed, "crash": traceback.format_exc(), "cpu": time.process_time_ns() - started}
    response: dict[str, object] = {
        "seed": seed,
        "cpu": time.process_time_ns() - started,
        "failure": result.failure,
        "events": result.events,
        "virtual": result.virtual,
        "recovery": result.recovery,
        "commits": result.commits,
        "operations": result.operations,
        "digest": result.digest,
        "probes": dict(result.probes),
    }
    if result.failure:
        response["options"] = dict(result.options)
    return response


def _send(output: BinaryIO, response: Mapping[str, object]) -> None:
    output.write(json.dumps(response).encode() + b"\n")
    output.flush()


if __name__ == "__main__":
    sys.exit(main())
