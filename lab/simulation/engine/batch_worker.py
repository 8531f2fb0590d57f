"""The worker process of a batch, started as ``python -m lab.simulation.engine.batch_worker``.

It exchanges JSON lines with its parent, :mod:`lab.simulation.engine.batch`. The first line is
``{"location", "options"}``, and the response is ``{"ready": true}``. Each later line is a list of seeds, and each seed
gets one line in response. The worker exits at the end of its input, even during a run, so it never outlives its parent.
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

from lab.simulation.engine.batch import options_with
from lab.simulation.engine.loader import import_simulation
from lab.simulation.engine.result import Simulation
from quorate.errors import UsageError

_GC_INTERVAL: Final = 10
"""The number of runs between two garbage collections."""


def main() -> int:
    # Output of the code under test must not mix with the JSON lines.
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
    # A run leaves a few megabytes in reference cycles. They are collected between runs, not during them.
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


def _read_commands(source: BinaryIO, commands: SimpleQueue[Any]) -> None:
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
