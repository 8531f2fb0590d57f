"""The state in the data directory of a stopped member."""

import pytest
from tests.servers.unit.consensus.paxos.harness import NOOP, OLD, Letters, Node, commands, members

from quorate.errors import CorruptionError
from quorate.servers.consensus.paxos import offline, snapshots
from quorate.servers.consensus.paxos.journal import Journal
from quorate.servers.consensus.paxos.messages import Kind, PaxosEntry
from quorate.servers.consensus.terms import Term, TermHistory

TERM = Term(1, 0xA, OLD, 0, (1, 2))


def stopped(snapshot_entries: int) -> Node:
    node = Node(snapshot_entries=snapshot_entries, kept_entries=1)
    node.follow(OLD, (PaxosEntry(Kind.NOOP, TERM.pack()), *commands("ab"), NOOP, *commands("c")), 3)
    node.run(10)
    return node


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_state_is_the_snapshot_and_the_commands_after_it(has_snapshot: bool) -> None:
    disk, state = stopped(3 if has_snapshot else 9).journal_disk, Letters()
    history, listed, rest = offline.read(disk, Journal(disk).recover()[0], state, "")
    assert history == TermHistory((TERM,), 5)
    assert (listed, state.state, rest) == (
        (members(1, 2, 3), "ab", [b"c"]) if has_snapshot else ((), "", [b"a", b"b", b"c"])
    )


def test_trimmed_log_without_its_snapshot_is_corruption() -> None:
    disk = stopped(3).journal_disk
    disk.files.remove(snapshots.path_of(3))
    with pytest.raises(CorruptionError, match="no snapshot covers the trimmed entries up to 2"):
        offline.read(disk, Journal(disk).recover()[0], Letters(), "")
