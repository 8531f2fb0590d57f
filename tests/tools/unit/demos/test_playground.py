"""The playground: its challenges, its rules, and a player who moves at random."""

import os
import re
from random import Random

import pytest

from quorate.demos.playground import paxos, session, two_phase_commit, zab
from quorate.demos.playground.challenges import PLAYGROUNDS
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.world import Rule, World
from quorate.errors import UsageError

RULES = {
    name: {rule for rule in vars(module).values() if isinstance(rule, Rule)}
    for name, module in {"paxos": paxos, "zab": zab, "2pc": two_phase_commit}.items()
}
CHALLENGES = [(name, number) for name, each in PLAYGROUNDS.items() for number in range(len(each.challenges))]
WEIGHTS = dict.fromkeys(Verb, 1) | {Verb.DELIVER: 40, Verb.WRITE: 4, Verb.REPAIR: 4, Verb.RESTART: 4, Verb.WAIT: 4}


def play_at_random(name: str, seed: int) -> set[Rule | None]:
    """Play a whole session, and return the rules that it has applied. Every other session may erase disks."""
    random, applied = Random(seed), set()
    world: World = PLAYGROUNDS[name].world()
    weights = {verb: weight * random.uniform(0.2, 2) for verb, weight in WEIGHTS.items()}
    weights[Verb.ERASE] *= seed % 2
    played: list[Move] = []
    for _ in range(session.MOVES_MAX):
        moves = world.moves()
        played += random.choices(moves, [weights[move.verb] for move in moves])
        try:
            world.play(played[-1])
            assert not world.violation or any(move.verb is Verb.ERASE for move in played), world.violation
        except Exception as error:
            error.add_note(f"/ui/learn/playground?name={name}&moves={'.'.join(map(str, played))}")
            raise
        applied.add(world.rule)
    if not any(move.verb is Verb.ERASE for move in played):
        check_recovery(world)
    return applied


def check_recovery(world: World) -> None:
    """Check that the nodes come to rest once all faults are repaired."""
    for move in world.moves():
        if move.verb in (Verb.REPAIR, Verb.RESTART):
            world.play(move)
    for _ in range(1000):
        if (following := world.next_move()) is None:
            break
        world.play(following)
    assert (world.next_move(), world.violation) == (None, None)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_100_000_random_moves_apply_every_rule_and_violate_nothing(name: str) -> None:
    applied = set().union(*(play_at_random(name, seed) for seed in range(100_000 // session.MOVES_MAX)))
    rare = zab.KEEP_COMMITTED  # It has its own test.
    assert applied - {None, rare} == RULES[name] - {rare}


@pytest.mark.soak
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_other_random_moves_violate_nothing(name: str) -> None:
    for _ in range(1000):
        play_at_random(name, int.from_bytes(os.urandom(4)))


@pytest.mark.parametrize(("name", "number"), CHALLENGES)
def test_a_solution_solves_its_challenge_and_only_an_erased_disk_does_harm(name: str, number: int) -> None:
    challenge = PLAYGROUNDS[name].challenges[number]
    world = PLAYGROUNDS[name].world()
    session.expand(world, challenge.start)
    assert not challenge.is_solved(world)
    session.expand(world, challenge.solution)
    assert challenge.is_solved(world)
    assert bool(world.violation) == ("erase" in challenge.task)


@pytest.mark.parametrize(
    ("name", "number", "script", "is_solved"),
    [
        ("paxos", 2, "p12 p13 w1 t2 t3 run h12 h13 run", True),
        ("paxos", 3, "p13 w1 deliver k1 k2 e2 r2 run", True),
        ("paxos", 1, "w1 d12 d21 t2 t3 d32 d23 d32 d23 d32 d23 d32 d23 d32 d23", False),
        ("paxos", 2, "p12 p13 t2 t3 deliver h12 h13 run w3 k3 run r3 run", False),
        ("zab", 0, "w3 run k3", False),
        ("2pc", 3, "w1 run k2 e2", False),
    ],
)
def test_a_hint_solves_its_challenge_but_a_short_cut_does_not(
    name: str, number: int, script: str, is_solved: bool
) -> None:
    challenge = PLAYGROUNDS[name].challenges[number]
    world = PLAYGROUNDS[name].world()
    session.expand(world, f"{challenge.start} {script}")
    assert bool(challenge.is_solved(world)) == is_solved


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


def test_a_zab_member_says_why_it_refuses_to_discard_committed_entries() -> None:
    world = PLAYGROUNDS["zab"].world()
    session.expand(world, "deliver w3 deliver p13 p23 k1 k2 e1 e2 r1 r2 run h13 h23")
    rules: list[Rule | None] = []
    while len(rules) < 100 and (move := world.next_move()):
        world.play(move)
        rules.append(world.rule)
    assert zab.KEEP_COMMITTED in rules


def test_a_bug_in_a_flow_is_not_shown_as_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(two_phase_commit._RemoteLog, "records")
    with pytest.raises(AttributeError, match="records"):
        session.expand(PLAYGROUNDS["2pc"].world(), "t5")


@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_each_rule_has_its_source(name: str) -> None:
    for rule in RULES[name]:
        assert f"def {re.split('[.:]', rule.source)[-1]}(" in session.source_of(rule.source)["code"]


@pytest.mark.parametrize(
    ("moves", "problem"),
    [
        ("t1.d21", "move 2 is d21, which is not possible"),
        ("t9", "move 1 is t9, which is not possible"),
        ("t1..d12", "'' is not a move"),
        ("run", "'run' is not a move"),
        (".".join(["t1"] * 401), "401 moves, expected at most 400"),
    ],
)
def test_a_bad_list_of_moves_is_refused(moves: str, problem: str) -> None:
    with pytest.raises(UsageError, match=problem):
        session.replay("paxos", moves)
