"""The messages that follow a snapshot."""

from quorate.servers.consensus.zab.messages import Commits, Message, NewLeader, Proposals, ZabEntry, without_covered


def test_transactions_that_a_snapshot_includes_are_not_sent_again() -> None:
    entries = [ZabEntry(zxid, b"") for zxid in (5, 6, 7)]
    leader = NewLeader(0, b"")
    messages: list[Message] = [Proposals(entries), leader, Commits(5, 5), Commits(6, 7), Proposals(entries, True)]
    assert without_covered(messages, 4) == messages
    assert without_covered(messages, 6) == [Proposals(entries[2:]), leader, Commits(7, 7), Proposals(entries[2:], True)]
    assert without_covered(messages, 7) == [leader]
