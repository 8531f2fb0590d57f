"""Random transaction histories: the tree stays consistent, and replay over a newer state is exact."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.zookeeper.tree_history import (
    History,
    add_quota,
    check,
    everything,
    random_step,
)

from quorate.servers.zookeeper.persistence.snapshot import (
    load_snapshot_file,
    snapshot_file,
)
from quorate.servers.zookeeper.tree.data_tree import DataTree
from quorate.servers.zookeeper.tree.quota import stats_path

pytestmark = pytest.mark.slow


@given(st.randoms(use_true_random=False))
@settings(max_examples=50)
def test_tree_is_consistent_after_any_history(random: Random) -> None:
    history, again = History(), DataTree()
    add_quota(history, "/a")
    for _ in range(60):
        random_step(history, random)
        if random.random() < 0.3:
            for node in history.tree.nodes.values():
                node.stat()
    check(history.tree)
    for txn in history.txns:
        again.apply(txn, reply=False)
    assert everything(again) == everything(history.tree)
    assert list(again.nodes) == list(history.tree.nodes)


@given(st.randoms(use_true_random=False), st.integers(0, 40))
@settings(max_examples=50)
def test_replay_over_a_tree_that_is_ahead_changes_nothing(random: Random, from_: int) -> None:
    """Replay a suffix of the history over the tree that already contains it."""
    history = History()
    for _ in range(40):
        random_step(history, random)
    before = everything(history.tree)
    for txn in history.txns[from_:]:
        history.tree.apply(txn)
    check(history.tree)
    assert everything(history.tree) == before


@given(st.randoms(use_true_random=False), st.integers(1, 500))
@settings(max_examples=60)
def test_replay_over_a_fuzzy_snapshot_is_exact(random: Random, chunk: int) -> None:
    history = History()
    add_quota(history, "/a")
    for _ in range(40):
        random_step(history, random)
    start = history.tree.last_zxid
    pieces = []
    for piece in snapshot_file(history.tree, chunk):
        pieces.append(piece)
        for _ in range(random.randrange(4)):
            random_step(history, random)
    end = history.tree.last_zxid
    tree = load_snapshot_file(pieces, f"snapshot.{start:x}")
    check(tree)
    assert tree.last_zxid == start
    assert tree.snapshot_digest is not None
    for txn in history.txns:
        if txn.zxid > start:
            tree.apply(txn)
            if txn.zxid == tree.snapshot_digest[0]:
                assert tree.digest == tree.snapshot_digest[1]
    check(tree)
    assert tree.last_zxid == end
    assert everything(tree) == everything(history.tree)
    statistics = [tree.nodes[stats_path("/a")].data, history.tree.nodes[stats_path("/a")].data]
    assert statistics[0] == statistics[1]
