"""The playground: its challenges, its rules, and a player who moves at random."""

import os
import re
from collections.abc import Callable
from importlib import import_module
from random import Random
from typing import Any

import pytest

from quorate.demos.playground import kafka, optimistic, paxos, registry, sentinel, session, two_phase_commit, zab
from quorate.demos.playground.challenges import MODULES, load
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.world import Rule, World

PLAYGROUNDS = {name: load(name) for name in MODULES}
RULES = {
    name: {rule for rule in vars(import_module(each.world.__module__)).values() if isinstance(rule, Rule)}
    for name, each in PLAYGROUNDS.items()
}
CHALLENGES = [(name, number) for name, each in PLAYGROUNDS.items() for number in range(len(each.challenges))]
WEIGHTS = dict.fromkeys(Verb, 1) | dict.fromkeys((Verb.WRITE, Verb.REPAIR, Verb.RESTART, Verb.WAIT, Verb.ACT), 4)
WEIGHTS[Verb.DELIVER] = 40
RARE = {
    zab.KEEP_COMMITTED: ("zab", "deliver w3 deliver p13 p23 k1 k2 e1 e2 r1 r2 run h13 h23"),
    two_phase_commit.RECHECK: ("2pc", "w1 d12 d13 d21 d31 k3 e3 r3"),
}
"""The rules that random moves seldom reach, each with its playground and the moves that lead to it."""
QUICK = ("paxos", "zab", "2pc")
"""The playgrounds in which CI makes 100,000 moves."""
HARMFUL = {
    "2pc": [3],
    "optimistic": [0, 2],
    "paxos": [3],
    "zab": [3],
    "kafka": [1, 3],
    "sentinel": [1],
    "registry": [0, 3],
}
"""The challenges whose solution violates the guarantee."""


def check_log(world: World, played: list[Move]) -> None:
    assert not world.violation or world.has_erased, world.violation


def check_optimistic(world: optimistic.OptimisticLocking, played: list[Move]) -> None:
    assert optimistic.Condition.VERSION not in world.harmful
    assert bool(world.violation) == bool(world.harmful)


def check_kafka(world: kafka.Kafka, played: list[Move]) -> None:
    """With acks=all, only an unclean election or an erased disk loses a record."""
    assert not world.lost & world.acknowledged(-1) or world.elected_uncleanly or world.has_erased, world.violation


def check_sentinel(world: sentinel.Sentinel, played: list[Move]) -> None:
    """Only a failover loses a write, and never one that all replicas have confirmed. An epoch has one leader."""
    assert all(len(leaders) == 1 for leaders in world.leaders.values())
    if world.lost and not world.has_erased:
        assert world.leaders
        assert max(world.waits[name] for name in world.lost) < 2


def check_registry(world: registry.Registry, played: list[Move]) -> None:
    """Only Eureka's servers disagree, and only after a partition."""
    assert world.disagreeing <= ({"Eureka"} if Move(Verb.CUT, (1, 2)) in played else set())


CHECKS: dict[str, Callable[[Any, list[Move]], None]] = {
    "optimistic": check_optimistic,
    "kafka": check_kafka,
    "sentinel": check_sentinel,
    "registry": check_registry,
}
"""Each asserts that the guarantee was violated only in the ways that the original system allows."""


def play_at_random(name: str, seed: int) -> set[Rule | None]:
    """Play a whole session, and return the rules that it has applied. Every other session may erase disks."""
    random, applied = Random(seed), set()
    world: World = PLAYGROUNDS[name].world()
    weights = {verb: weight * random.uniform(0.2, 2) for verb, weight in WEIGHTS.items()}
    weights[Verb.ERASE] *= seed % 2
    played: list[Move] = []
    try:
        for _ in range(session.MOVES_MAX):
            moves = world.moves()
            played += random.choices(moves, [weights[move.verb] for move in moves])
            world.play(played[-1])
            CHECKS.get(name, check_log)(world, played)
            applied.add(world.rule)
        if not world.has_erased:
            recover(world)
            CHECKS.get(name, check_log)(world, played)
    except Exception as error:
        error.add_note(f"/ui/learn/playground?name={name}&moves={'.'.join(map(str, played))}")
        raise
    return applied


def recover(world: World) -> None:
    """Check that the nodes come to rest once all faults are repaired."""
    for move in world.moves():
        if move.verb in (Verb.REPAIR, Verb.RESTART):
            world.play(move)
    for _ in range(1000):
        if (following := world.next_move()) is None:
            break
        world.play(following)
    assert world.next_move() is None


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in PLAYGROUNDS if name not in QUICK])
def test_800_random_moves_do_only_the_harm_that_the_original_allows(name: str) -> None:
    assert play_at_random(name, 0) | play_at_random(name, 1) <= {None, *RULES[name]}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.slow if name in QUICK else pytest.mark.soak) for name in PLAYGROUNDS]
)
def test_100_000_random_moves_apply_every_rule_and_do_no_other_harm(name: str) -> None:
    applied = set().union(*(play_at_random(name, seed) for seed in range(100_000 // session.MOVES_MAX)))
    assert applied - {None, *RARE} == RULES[name] - RARE.keys()


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_other_random_moves_do_no_other_harm(name: str) -> None:
    for _ in range(1000 if name in QUICK else 100):
        play_at_random(name, int.from_bytes(os.urandom(4)))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "number"), CHALLENGES)
def test_a_solution_solves_its_challenge(name: str, number: int) -> None:
    challenge = PLAYGROUNDS[name].challenges[number]
    world = PLAYGROUNDS[name].world()
    session.expand(world, challenge.start)
    assert not challenge.is_solved(world)
    session.expand(world, challenge.solution)
    assert challenge.is_solved(world)
    assert bool(world.violation) == (number in HARMFUL[name])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "number", "script", "is_solved"),
    [
        ("paxos", 2, "p12 p13 w1 t2 t3 run h12 h13 run", True),
        ("paxos", 3, "p13 w1 deliver k1 k2 e2 r2 run", True),
        ("paxos", 1, "w1 d12 d21 t2 t3 d32 d23 d32 d23 d32 d23 d32 d23 d32 d23", False),
        ("paxos", 2, "p12 p13 t2 t3 deliver h12 h13 run w3 k3 run r3 run", False),
        ("zab", 0, "w3 run k3", False),
        ("2pc", 3, "w1 run k2 e2", False),
        ("optimistic", 0, "a10 deliver a20 deliver", False),
        ("optimistic", 2, "a02 a10 d10 d01 a20 d20 d02 d20 d02 a21 d20 d02 d20 d02 deliver", False),
        ("optimistic", 1, "a00 a10 a20 deliver a02 a10 a20 deliver", False),
        ("kafka", 1, "a00 k2 k3 w1 run k1 r2 run a41 run", False),
        ("kafka", 1, "a00 w1 run k1 k2 k3 e1 e2 e3 r1 r2 r3 run", False),
        ("kafka", 2, "w1 k1 t4 deliver r1 run", True),
        ("kafka", 2, "a00 w1 d10 k1 t4 deliver r1 run", True),
        ("kafka", 3, "k2 k3 w1 run k1 e1 r1 run", True),
        ("kafka", 3, "a40 w1 run k1 k2 k3 e1 e2 e3 r1 r2 r3 run", False),
        ("kafka", 3, "k2 k3 w1 run k1 r2 run a41 run", True),
        ("kafka", 3, "k2 k3 w1 run k1 r2 run r1 run", False),
        ("kafka", 3, "a40 k2 k3 w1 run k1 r2 run a41 run", False),
        ("sentinel", 1, "k1 run w2 run k2 e2 r2", False),
        ("sentinel", 2, "p12 p13 w1 run", False),
        ("sentinel", 2, "a01 w1 t1 d10 k1 e1 r1", False),
        ("sentinel", 3, "k1 t5 t6 k4 k5", False),
        ("sentinel", 3, "p13 p23 t6 run", False),
        ("registry", 0, "p12 a01 deliver", False),
        ("registry", 0, "p12 a01 deliver a70", False),
        ("registry", 0, "p12 k6 a01 deliver", False),
        ("registry", 0, "p12 a60 a01 deliver", False),
        ("registry", 0, "a70 p12 r7 a01 deliver", True),
        ("registry", 2, "a70 a00 a00 a00 a00", False),
        ("registry", 3, "p12 a70 h12", False),
        ("registry", 3, "a70 p12 r7 a00 h12", False),
        ("registry", 3, "a70 p12 r7 k7 a00 a00 h12", False),
        ("registry", 3, "p12 a60 a00 h12", True),
    ],
)
def test_a_hint_solves_its_challenge_but_a_short_cut_does_not(
    name: str, number: int, script: str, is_solved: bool
) -> None:
    challenge = PLAYGROUNDS[name].challenges[number]
    world = PLAYGROUNDS[name].world()
    session.expand(world, f"{challenge.start} {script}")
    assert bool(challenge.is_solved(world)) == is_solved


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "script", "rule"),
    [
        ("paxos", "t1 deliver w1 d12 k1 t2 deliver t3 d32 d23 d32 d23", paxos.ADOPT),
        ("paxos", "t1 deliver w1 d12 k1 t3 deliver t2 d23 d32 d23 d32", paxos.KEEP),
        ("paxos", "t1 deliver w1 d12 c21 d21", paxos.CHOOSE),
        ("paxos", "t1 deliver w1 d12 c21 d21 d21", paxos.NOTHING_NEW),
        ("paxos", "t1 deliver w1 t2 d23 d32 t3 d32 d23 d32 d12", paxos.REJECT),
        ("zab", "deliver w3 c31 d31 d31", zab.CLOSE),
        ("zab", "deliver k1 r1 d12 d13 d21 d31 d13", zab.JOIN),
        ("2pc", "w1 d12 d13 d21 d31 d14 t1 d41", two_phase_commit.IGNORE),
        ("kafka", "a40 k2 k3 t4 t4 deliver w1", kafka.REFUSE),
        ("kafka", "w1 a20 deliver a20 deliver t1", kafka.SHRINK),
        ("sentinel", "k1 t5", sentinel.SUSPECT),
        ("sentinel", "k1 t5 t6", sentinel.AGREE),
        ("registry", "k7 a00", registry.EXPIRE),
        ("2pc", "w1 w1 d12 d12", two_phase_commit.VOTE_NO),
        ("2pc", "w1 d12 d21 x13 t1", two_phase_commit.APPLY_ABORT),
        ("2pc", "w1 d12 d21 x13 t1 d12", two_phase_commit.UNDO),
        ("2pc", "w1 d12 d13 d21 d31 d14 d41 d12 k3 r3", two_phase_commit.REMEMBER),
        ("2pc", "w1 d12 d13 d21 d31 d14 d41 d12 k3 e3 r3", None),
        ("2pc", "w1 d12 d13 d21 d31 d14 d41 d12 k3 e3 r3 d21 n d13 d31 d13 d31", two_phase_commit.RECHECK),
    ],
)
def test_a_step_names_the_rule_that_it_has_applied(name: str, script: str, rule: Rule | None) -> None:
    world = PLAYGROUNDS[name].world()
    session.expand(world, script)
    assert world.rule == rule


@pytest.mark.parametrize(
    ("name", "script"),
    [
        ("paxos", "t3 deliver w3 deliver k3 k1 k2 e1 e2 r1 r2 run"),
        ("paxos", "t1 deliver w1 deliver k1 k2 k3 e2 e3 r2 r3 run"),
        ("zab", "deliver k3 run r3 run w2 deliver k2 k1 k3 e1 e3 r1 r3 run"),
    ],
)
def test_a_loss_is_seen_although_erased_members_count_their_ballots_anew(name: str, script: str) -> None:
    world = PLAYGROUNDS[name].world()
    session.expand(world, script)
    assert world.violation
    assert "a leader that lacked the acknowledged write A" in world.violation["en"]


@pytest.mark.parametrize(
    ("name", "script", "text"),
    [
        ("optimistic", "a10 a20 deliver a10 deliver", "Version 3 of the row should have had stock 8 and sold 2"),
        ("kafka", "a00 w1 d10 k1 t4 deliver k2 k3 run r1 run a41 run", "a leader lacked it afterwards"),
    ],
    ids=["the row has changed again", "the record has returned"],
)
def test_the_text_of_a_violation_stays_true_after_further_moves(name: str, script: str, text: str) -> None:
    world = PLAYGROUNDS[name].world()
    session.expand(world, script)
    assert text in world.violation["en"]


@pytest.mark.parametrize("rule", RARE)
def test_a_rare_rule_applies_after_its_moves(rule: Rule) -> None:
    name, script = RARE[rule]
    world = PLAYGROUNDS[name].world()
    session.expand(world, script)
    rules: list[Rule | None] = []
    while len(rules) < 100 and (move := world.next_move()):
        world.play(move)
        rules.append(world.rule)
    assert rule in rules


def test_a_bug_in_a_flow_is_not_shown_as_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(two_phase_commit._RemoteLog, "records")
    with pytest.raises(AttributeError, match="records"):
        session.expand(PLAYGROUNDS["2pc"].world(), "t5")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_each_rule_has_its_source(name: str) -> None:
    for rule in RULES[name]:
        assert re.search(rf"def {re.split('[.:]', rule.source)[-1]}\b", session.source_of(rule.source)["code"])


@pytest.mark.parametrize(
    ("moves", "valid"),
    [("t1.d21.d12", "t1"), ("t9", ""), ("t1..d12", "t1"), ("run", ""), ("p12.h12." * 201, ("p12.h12." * 200)[:-1])],
    ids=["not possible", "no such node", "empty", "a script", "too many"],
)
def test_a_damaged_list_of_moves_keeps_the_valid_ones(moves: str, valid: str) -> None:
    assert session.replay("paxos", moves) == session.replay("paxos", valid)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_one_move_after_another_gives_the_state_of_their_replay(name: str) -> None:
    challenge = PLAYGROUNDS[name].challenges[-1]
    moves = session.expand(PLAYGROUNDS[name].world(), f"{challenge.start} {challenge.solution}")
    states = [session.replay(name, ".".join(moves[:count])) for count in range(len(moves) + 1)]
    assert states[-1] == session.replay(name, ".".join(moves))
    assert states[-1]["played"] == len(moves)
