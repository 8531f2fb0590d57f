"""The ranges in which a demo shows a replica's log."""

from quorate.demos.replica_log import ReplicaLog


def test_a_range_ends_at_a_gap_a_new_label_and_the_commit_point() -> None:
    log = ReplicaLog()
    log.update({1: "", 2: "", 4: "", 5: "a", 6: "a", 7: "a"})
    log.committed = 5
    assert log.ranges() == [("1-2", "committed"), ("4", "committed"), ("5 a", "committed"), ("6-7 a", "pending")]


def test_only_an_entry_that_a_reading_lacks_is_discarded() -> None:
    log = ReplicaLog()
    log.update({1: "a", 2: "b"})
    assert log.update({1: "a", 2: "b", 3: "c"}, last=1) == []
    assert log.update({1: "a", 2: "d"}) == [2]
    assert log.ranges() == [("1 a", "pending"), ("2 b", "discarded"), ("2 d", "pending")]
