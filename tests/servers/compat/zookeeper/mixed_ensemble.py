"""Helpers for tests of ensembles that mix Apache ZooKeeper and Quorate members.

The kind ``THEIRS`` is Apache ZooKeeper 3.10, and ``THEIRS_3_8`` is Debian's 3.8.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ensembles import Ensemble, Member
from tests.support.zookeeper_trees import assert_equal_trees, metrics
from tests.support.zookeeper_wire import RawClient, create_body, path_version_body, path_watch_body, set_body

from quorate.servers.zookeeper.protocol.constants import Code, Op

PROPERTIES = {"zookeeper.snapshotSizeFactor": "-1"}
"""Makes an Apache leader send a SNAP for transactions that are no longer in memory, instead of reading its logs."""
SETTINGS = {"tickTime": "500", "initLimit": "40", "syncLimit": "10"}
SNAP = "Getting a snapshot from leader"
DIFF = "Getting a diff from the leader"
TRUNC = "Truncating log to get in sync with the leader"


@contextmanager
def mixed(folder: Path, *kinds: str, observers: tuple[int, ...] = (), sids: tuple[int, ...] = ()) -> Iterator[Ensemble]:
    """Yield an ensemble that is not started. On exit, all members must be running, and their state is compared."""
    ensemble = Ensemble(kinds, folder, settings=SETTINGS, observers=observers, properties=PROPERTIES, sids=sids)
    try:
        yield ensemble
        assert_equal_trees(ensemble)
        for member in ensemble.members:
            assert metrics(member)["digest_mismatches_count"] == "0", f"member {member.sid}"
            assert "Digests are not matching" not in member.process.output(), f"member {member.sid}"
    finally:
        ensemble.close()


def start(*members: Member) -> None:
    for member in members:
        member.start()
    for member in members:
        member.wait_serving()


def call(client: RawClient, op: int, body: bytes) -> None:
    reply = client.call(op, body)[-1]
    assert reply.err == 0, f"{Op(op).name}: error {reply.err}"


def write(member: Member, prefix: str, count: int = 20) -> None:
    """Create and set ``count`` nodes. Some get a sequential child, and some are deleted."""
    with RawClient(member.host, member.client_port) as client:
        call(client, Op.CREATE, create_body(prefix, b"parent"))
        for number in range(count):
            path = f"{prefix}/{number}"
            call(client, Op.CREATE, create_body(path, b"%d" % number))
            call(client, Op.SET_DATA, set_body(path, b"set %d" % number))
            if number % 4 == 0:
                call(client, Op.CREATE2, create_body(f"{path}/child-", b"", None, 2))
            elif number % 5 == 0:
                call(client, Op.DELETE, path_version_body(path))
        call(client, Op.CLOSE_SESSION, b"")


def exists(member: Member, path: str) -> bool:
    with RawClient(member.host, member.client_port) as client:
        call(client, Op.SYNC, path_version_body(path)[:-4])
        error = client.call(Op.EXISTS, path_watch_body(path))[-1].err
        call(client, Op.CLOSE_SESSION, b"")
    assert error in (0, Code.NO_NODE)
    return error == 0


def new_output(member: Member, before: str) -> str:
    return member.process.output()[len(before) :]
