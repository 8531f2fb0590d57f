"""Each Zab invariant on hand-written states that violate or satisfy it."""

from typing import Any

import pytest

from quorate.consensus.zab.configuration import Configuration
from quorate.consensus.zab.messages import ZabEntry
from quorate.verification.explorer.zab_invariants import INVARIANTS, HistoryVariables, first_violation
from quorate.verification.explorer.zab_node import FOLLOWING, LEADING, LOOKING, Entries, NodeView, configuration_of

INITIAL = configuration_of((1, 2, 3))
CHANGED = configuration_of((3, 4), version=1 << 32 | 1)
RECONFIG = ZabEntry(CHANGED.version, CHANGED.text)
RECONFIG.config = CHANGED.text


def entries(*names: str) -> Entries:
    """Build entries. ``1.2`` is the second entry of epoch 1, and ``1.2x`` is a different one with the same zxid."""
    made = []
    for name in names:
        epoch, counter = name.rstrip("x").split(".")
        made.append(ZabEntry(int(epoch) << 32 | int(counter), name.encode()))
    return tuple(made)


def view(**fields: Any) -> NodeView:
    """Return an empty member in the LOOKING state, with ``fields`` overridden."""
    made = NodeView.__new__(NodeView)
    nothing: dict[str, Any] = {
        "role": LOOKING, "following": -1, "established": False, "serving": False, "synced": False, "epoch": 0,
        "applied": (), "durable": (), "log_gap": "", "history": (), "active": INITIAL, "stored_version": 0,
    }  # fmt: skip
    for name, value in (nothing | fields).items():
        setattr(made, name, value)
    return made


def having(*names: str, **fields: Any) -> NodeView:
    """Return a member that has these entries applied, in memory and on disk."""
    all_of_it = entries(*names)
    return view(applied=all_of_it, durable=all_of_it, history=all_of_it, **fields)


def record(
    *agreed: str, proposers: dict[str, int] | None = None, leaders: tuple[tuple[int, int], ...] = ()
) -> HistoryVariables:
    made = [(e.zxid, e.payload, sid) for name, sid in (proposers or {}).items() for e in entries(name)]
    return HistoryVariables((INITIAL,), entries(*agreed), leaders, tuple(made))


def reconfigured(*active: Configuration) -> HistoryVariables:
    """Return the variables after RECONFIG was proposed and applied, and these configurations became active."""
    return HistoryVariables((INITIAL, *active), (RECONFIG,)).with_proposal(3, RECONFIG)


def storing(*sids: int) -> list[NodeView]:
    """Return four members, of which ``sids`` have RECONFIG and its configuration on disk."""
    return [view(durable=(RECONFIG,), stored_version=CHANGED.version) if sid in sids else view() for sid in range(1, 5)]


def leading(epoch: int, *names: str, established: bool = True) -> NodeView:
    return having(*names, role=LEADING, epoch=epoch, established=established)


def following(leader: int, epoch: int, *names: str) -> NodeView:
    return having(*names, role=FOLLOWING, following=leader, epoch=epoch, serving=True, synced=True)


BROKEN: list[tuple[str, list[NodeView], HistoryVariables, str]] = [
    ("Leadership1", [leading(3), leading(3), view()], record(), "members 1 and 2 both lead epoch 3"),
    ("Leadership2", [view()] * 3, record(leaders=((1, 3), (2, 1), (2, 2))), "members 1 and 2 both led epoch 2"),
    ("PrefixConsistency", [having("1.1"), having("1.1x")], record("1.1"), "member 2 applied 1.1, others 1.1"),
    ("PrefixConsistency", [view(), having("1.2")], record("1.1", "1.2"), "member 2 applied 1.2, others 1.1, 1.2"),
    ("Integrity", [having("1.1")], record("1.1", proposers={"1.1x": 1}), "member 1 applied 1.1, which no leader"),
    (
        "Agreement",
        [having("1.1", "2.1"), having("1.1", "3.1")],
        record(),
        "member 1 alone applied 2.1, member 2 alone 3.1",
    ),
    ("TotalOrder", [having("1.1", "1.2"), having("1.2")], record(), "member 1 applied 1.1 before 1.2, which member 2"),
    ("LocalPrimaryOrder", [having("1.2")], record(proposers={"1.1": 2, "1.2": 2}), "not before it 0x100000001"),
    ("GlobalPrimaryOrder", [having("2.1", "1.1")], record(), "member 1 applied 2.1, 1.1"),
    (
        "PrimaryIntegrity",
        [leading(2), following(1, 2, "1.1")],
        record(),
        "member 2 applied 1.1, its leader 1 of epoch 2 did",
    ),
    (
        "ProcessConsistency",
        [leading(2), following(1, 2, "1.1")],
        record(),
        "member 2 has 1.1, its leader 1 of epoch 2 has n",
    ),
    ("LeaderLogCompleteness", [leading(2), view()], record("1.1"), "leader 1 of epoch 2 has nothing without 1.1"),
    (
        "CommittedLogDurability",
        [having("1.1"), view(), view()],
        record("1.1"),
        "1.1 was applied and is on the disk of 1 only",
    ),
    (
        "LogOrder",
        [view(), view(log_gap="the log goes from 0x1 to 0x3")],
        record(),
        "on the disk of member 2 the log goes",
    ),
    ("CommittedLogDurability", storing(1, 2, 3), reconfigured(CHANGED), "is on the disk of 1, 2, 3 only"),
    ("JointQuorum", storing(1, 2, 3), reconfigured(CHANGED), "1, 2, 3 only: no new quorum"),
    (
        "ProcessConsistency",
        [leading(2), view(following=1, epoch=2, synced=True, active=CHANGED)],
        record(),
        "member 2 has activated voters 3, 4",
    ),
    ("JointQuorum", storing(3, 4), reconfigured(CHANGED), "3, 4 only: no old quorum"),
    ("ReconfigIntegrity", storing(1, 2), reconfigured(), "the reconfig 1.1 was applied, but no member has activated"),
    ("ReconfigIntegrity", storing(2, 3, 4), HistoryVariables((INITIAL, CHANGED)), "but no leader proposed it"),
]


@pytest.mark.parametrize(("name", "views", "past", "words"), BROKEN, ids=[f"{case[0]} {case[3]}" for case in BROKEN])
def test_violating_state_is_detected(name: str, views: list[NodeView], past: HistoryVariables, words: str) -> None:
    assert words in INVARIANTS[name](views, past)
    assert first_violation(views, past)


def test_every_invariant_has_violating_state() -> None:
    assert {case[0] for case in BROKEN} == set(INVARIANTS)


SOUND: list[tuple[list[NodeView], HistoryVariables]] = [
    ([leading(2, "1.1"), following(1, 2, "1.1"), leading(1, "1.1")], record("1.1", proposers={"1.1": 3})),
    (
        [leading(2, "1.1", "2.1"), following(1, 2, "1.1"), view(durable=entries("1.1", "2.1"))],
        record("1.1", "2.1", proposers={"1.1": 3, "2.1": 1}),
    ),
    # An unapplied proposal of an old leader stays in its log.
    (
        [view(durable=entries("1.1")), leading(2, "2.1"), following(2, 2, "2.1")],
        record("2.1", proposers={"1.1": 1, "2.1": 2}),
    ),
    # An old leader that does not know the new epoch lacks the entries applied in it.
    (
        [leading(1), leading(2, "2.1"), following(2, 2, "2.1")],
        record("2.1", proposers={"2.1": 2}, leaders=((1, 1), (2, 2))),
    ),
    # A leader has no epoch until a quorum has acknowledged it.
    ([leading(0, established=False), leading(0, established=False)], record()),
    (storing(2, 3, 4), reconfigured(CHANGED)),
]


@pytest.mark.parametrize("case", range(len(SOUND)))
def test_valid_state_is_accepted(case: int) -> None:
    views, past = SOUND[case]
    assert first_violation(views, past) == ""


def test_history_variables_keep_longest_history_and_all_leaders() -> None:
    past = record().after(1, leading(2, "1.1")).after(3, leading(1, "1.1", "1.2")).after(2, having("1.1"))
    assert past.agreed == entries("1.1", "1.2")
    assert past.leaders == ((1, 3), (2, 1))
    assert past.after(1, leading(2, "1.1")) is past
    assert past.after(2, leading(0)) is past
    assert past.after(2, view(active=CHANGED)).after(1, view()).configurations == (INITIAL, CHANGED)
