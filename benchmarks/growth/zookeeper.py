"""The growth of a ZooKeeper ensemble of three with the number of znodes.

The znodes hold 100 bytes each, in directories of 1,000. A tenth as many ephemeral znodes belong to one session.
"""

import collections
from collections.abc import Iterable
from pathlib import Path

from kazoo.client import KazooClient, TransactionRequest
from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import wait_until

from benchmarks.growth.measurement import TIMEOUT_S, Measurement

UNIT = "znodes"
SIZES = (3_000, 30_000, 300_000)
_DIRECTORY = 1000
_MULTI = 100
_IN_FLIGHT = 4
_VALUE = bytes(100)


def measure(measurement: Measurement, folder: Path) -> None:
    size = measurement.size
    paths = [f"/d{number // _DIRECTORY}/n{number}" for number in range(size)]
    # A few snapshots at every size, and a log that is too short for a new member.
    ensemble = Ensemble([OURS] * 3, folder, {"snapCount": str(max(size // _MULTI // 2, 4)), "initLimit": "100"})
    measurement.attach(*(member.process for member in ensemble.members))
    with ensemble:
        leader = ensemble.leader()
        follower = next(member for member in ensemble.members if member is not leader)
        client, owner = KazooClient(leader.address, timeout=40), KazooClient(leader.address, timeout=40)
        client.start(TIMEOUT_S)
        owner.start(TIMEOUT_S)

        def caught_up() -> None:
            zxid = leader.zxid
            wait_until(lambda: follower.zxid >= zxid, TIMEOUT_S, "the follower has caught up")

        try:
            with measurement.phase("filling, with snapshots"):
                _write(client, "create", [(f"/d{number}",) for number in range(-(-size // _DIRECTORY))])
                _write(client, "create", [(path, _VALUE) for path in paths])
                caught_up()
            measurement.record_memory()
            with measurement.restarting(follower.process):
                caught_up()
            follower.kill()
            follower.wipe()
            with measurement.phase("an empty member catches up"):
                follower.start()
                caught_up()
            _write(owner, "create", [(f"{path}e", _VALUE, None, True) for path in paths[::10]])
            with measurement.phase("a session ends that owns a tenth"):
                owner.stop()
                caught_up()
            with measurement.phase("deleting all"):
                _write(client, "delete", [(path,) for path in paths])
                caught_up()
        finally:
            for one in (client, owner):
                one.stop()
                one.close()


def _write(client: KazooClient, operation: str, arguments: list[tuple[object, ...]]) -> None:
    """Run ``operation`` once for each tuple of arguments, in multis."""
    pending = collections.deque()  # type: ignore[var-annotated]
    for start in range(0, len(arguments), _MULTI):
        multi: TransactionRequest = client.transaction()
        for one in arguments[start : start + _MULTI]:
            getattr(multi, operation)(*one)
        pending.append(multi.commit_async())
        if len(pending) == _IN_FLIGHT:
            _check(pending.popleft().get())
    for response in pending:
        _check(response.get())


def _check(results: Iterable[object]) -> None:
    for result in results:
        if isinstance(result, Exception):
            raise result
