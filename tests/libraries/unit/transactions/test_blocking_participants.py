"""The methods of a participant with ``blocks`` run off the event loop, however they are defined."""

import asyncio
import threading
from functools import partial
from types import SimpleNamespace

from quorate.transactions.executors.aio import AsyncExecutor
from quorate.transactions.protocol.flow import invoke


def test_a_method_that_is_not_bound_to_its_participant_runs_in_a_thread() -> None:
    participant = SimpleNamespace(blocks=True, prepare=partial(threading.get_ident))
    thread = asyncio.run(AsyncExecutor().run(invoke("prepare", participant, participant.prepare)))
    assert thread != threading.get_ident()
