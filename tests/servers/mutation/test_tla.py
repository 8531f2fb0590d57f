"""The TLA+ specifications in spec/: Zab, Sentinel's strict mode, and a log in a database.

TLC finds no violation in them and detects planted bugs. It accepts the traces of simulated members as behaviours of
Zab, and rejects tampered traces.
"""

import re
import shutil
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from tests.servers.mutation.bugs.zab import BUGS

from lab.simulation.zookeeper import options as swarm
from lab.simulation.zookeeper.run import SIMULATION
from lab.spec import tlc, zab_trace
from lab.spec.spec_trace import record
from lab.spec.zab_trace import Step, Verdict
from quorate.errors import UsageError

SPEC = Path(__file__).parents[3] / "lab" / "spec"
STEPS = 250
"""The number of steps to check per trace. A prefix of a behaviour is a behaviour, and TLC's time is superlinear."""


@pytest.fixture(scope="module", autouse=True)
def _tlc() -> None:
    try:
        tlc.find_tlc()
    except tlc.TlcMissingError as error:
        pytest.skip(str(error))


# ---- Specification


def copy_zab(folder: Path, *replacements: tuple[str, str]) -> None:
    text = (SPEC / "Zab.tla").read_text()
    for old, new in replacements:
        assert text.count(old) == 1, f"{old!r} is not in the specification once"
        text = text.replace(old, new)
    (folder / "Zab.tla").write_text(text)


def explore(folder: Path, *replacements: tuple[str, str], invariant: str = "", short: bool = False) -> tlc.TlcResult:
    """Run TLC on the edited specification with two epochs and one transaction. ``invariant`` replaces all others."""
    copy_zab(folder, *replacements)
    shutil.copy(SPEC / "MCZab.tla", folder)
    config = (SPEC / "MCZab.cfg").read_text().replace("MaxTxns = 2", "MaxTxns = 1")
    if invariant:
        config = config[: config.index("INVARIANTS")] + f"INVARIANT {invariant}\n"
    (folder / "MCZab.cfg").write_text(config)
    return tlc.run(folder / "MCZab.tla", folder / "MCZab.cfg", short=short)


@pytest.mark.soak
def test_all_states_within_bounds_are_safe(tmp_path: Path) -> None:
    outcome = explore(tmp_path)
    assert outcome.violated == ""
    assert (outcome.distinct, outcome.depth) == (109_308, 26)


@pytest.mark.parametrize(
    ("old", "new", "invariants"),
    [
        pytest.param(
            "> Cardinality(c.voters)",
            ">= Cardinality(c.voters) - 1",
            {"Leadership"},
            id="a minority is enough",
        ),
        pytest.param(
            "AcceptEpoch(s, leader, e) ==\n    /\\ e > acceptedEpoch[s]",
            "AcceptEpoch(s, leader, e) ==\n    /\\ e >= acceptedEpoch[s]",
            {"Leadership"},
            id="an epoch is accepted twice",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            ": AsRecent(s, n)",
            ": TRUE",
            {"LeaderCompleteness"},
            id="a leader ignores a more recent history",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            "/\\ Len(h) >= Shared(history[s], Whole(e))",
            "/\\ TRUE",
            {"Durability"},
            id="synchronisation drops the common prefix",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            "\\A k \\in (committed[e] + 1)..n :",
            "\\A k \\in {} :",
            {"Durability"},
            id="a leader commits without acknowledgements",
        ),
    ],
)
def test_planted_specification_bug_is_detected(tmp_path: Path, old: str, new: str, invariants: set[str]) -> None:
    outcome = explore(tmp_path, (old, new), short=True)
    assert outcome.violated in invariants
    assert len(outcome.counterexample) == outcome.depth > 3


@pytest.mark.soak
def test_bounds_reach_commit_after_leader_change(tmp_path: Path) -> None:
    """Otherwise the invariants would hold vacuously."""
    unreached = "Unreached == ~(committed[2] = 0 /\\ Initial(2) # <<>>)\n"
    outcome = explore(tmp_path, ("Safety ==", unreached + "\nSafety =="), invariant="Unreached")
    assert outcome.violated == "Unreached"


def test_syntax_error_in_specification_raises(tmp_path: Path) -> None:
    with pytest.raises(tlc.TlcError, match=r"line \d+"):
        explore(tmp_path, ("Safety ==", "Safety == /\\"), short=True)


# ---- Reconfiguration


def explore_reconfig(folder: Path, model: str, *replacements: tuple[str, str], invariant: str = "") -> tlc.TlcResult:
    """Run TLC on the edited specification with reconfiguration. ``invariant`` replaces all others.

    A server is a digit. The model "123 > 1 24; 2; 1:2:0 23:14" starts with the voters 1, 2 and 3, and a reconfig may
    propose the voters {1} or {2, 4}. There are two transactions. Each further word is an epoch: the servers that may
    lead it, the others that may accept it, and optionally the number of transactions that it must commit before the
    next one starts (0: it must be established). The epochs run one after another.
    """

    def servers(digits: str) -> str:
        return "{" + ", ".join(sorted(set(digits))) + "}"

    change, transactions, epochs = model.split("; ")
    voters, targets = change.split(" > ")
    roles = [[*epoch.split(":"), "-1"][:3] for epoch in epochs.split()]
    cast = ", ".join(
        f"[leaders |-> {servers(leaders)}, learners |-> {servers(learners)}, goal |-> {goal}]"
        for leaders, learners, goal in roles
    )
    constants = {
        "Server": "= " + servers(re.sub(r"\D", "", change)),
        "Voters": "= " + servers(voters),
        "Targets": "= {" + ", ".join(map(servers, targets.split())) + "}",
        "MaxEpoch": f"= {len(roles)}",
        "MaxTxns": f"= {transactions}",
        "Cast": "<- Roles",
        "Serial": "= TRUE",
    }
    config = (SPEC / "MCZabReconfig.cfg").read_text()
    for name, value in constants.items():
        config = re.sub(rf" {name} .*", f" {name} {value}", config)
    if invariant:
        config = config[: config.index("INVARIANTS")] + f"INVARIANT {invariant}\n"
    copy_zab(folder, *replacements)
    (folder / "Model.tla").write_text(f"---- MODULE Model ----\nEXTENDS MCZabReconfig\nRoles == <<{cast}>>\n====\n")
    (folder / "Model.cfg").write_text(config)
    shutil.copy(SPEC / "MCZabReconfig.tla", folder)
    return tlc.run(folder / "Model.tla", folder / "Model.cfg", timeout=3600, short=bool(replacements))


@pytest.mark.soak
def test_reconfiguration_is_safe() -> None:
    """One voter grows to three, so the old and the new quorum can be disjoint. Two epochs run at the same time."""
    outcome = tlc.run(SPEC / "MCZabReconfig.tla", SPEC / "MCZabReconfig.cfg", short=True)
    assert (outcome.violated, outcome.distinct) == ("", 18_353)


GROW = "1 > 123; 2; 1:2 2:3"
SHRINK = "123 > 1; 2; 1:23 2:13"
TWO_CHANGES = "123 > 1 2; 2; 1:2 2:3 1:"
OLD_ACKS = "IsQuorum(Acknowledged(e, k), Joint(e, k).old)"
NEW_ACKS = "IsQuorum(Acknowledged(e, k), Joint(e, k).new)"
PENDING_EPOCH_ACKS = "IsQuorum({m.from : m \\in acks}, Pending(s))"

RECONFIG_BUGS = {
    "a reconfig needs only the new quorum": ("123 > 1; 1; 1:2:1 2:3", OLD_ACKS, f"IsReconfig(<<e, k>>) \\/ {OLD_ACKS}"),
    "a reconfig needs only the old quorum": (GROW, NEW_ACKS, f"IsReconfig(<<e, k>>) \\/ {NEW_ACKS}"),
    "ACKEPOCH needs only the old quorum": ("1 > 123; 2; 1:23:2 1: 1:2", PENDING_EPOCH_ACKS, "TRUE"),
    "an entry behind a reconfig needs only the old quorum": (GROW, NEW_ACKS, f"IsReconfig(<<e, k>>) => {NEW_ACKS}"),
    "a leader synchronises a learner with an older configuration": (
        "1 > 123; 2; 1:2 2:3 1:3",
        "Admitted(s, e, h) == ",
        "Admitted(s, e, h) == TRUE \\/ ",
    ),
    "NEWLEADER needs only the new quorum": (
        "123 > 1; 1; 1:2:0 1:2:0 2:3",
        "IsQuorum(Acknowledged(e, 0), NewLeader(e).old)",
        "TRUE",
    ),
    "NEWLEADER needs only the old quorum": (
        "1 > 123; 1; 1::0 1:2:0 2:3",
        "IsQuorum(Acknowledged(e, 0), NewLeader(e).new)",
        "TRUE",
    ),
    "a learner enters an epoch before it stores the configuration": (
        "123 > 1; 2; 1:2:0 1:2:1 2:3",
        "pending[s] = Announced(s, e)",
        "TRUE",
    ),
    "a server activates an uncommitted configuration": (
        "123 > 1; 1; 1:2:0 1::0 2:3",
        "\\E c \\in Chosen :",
        "\\E c \\in Chosen \\union {Pending(s)} :",
    ),
    "a second reconfig does not activate the first": (TWO_CHANGES, "Activated(s, Proposal(zxid).old)", "TRUE"),
    "an entry behind a reconfig needs only the new quorum": (
        SHRINK,
        OLD_ACKS,
        f"IsReconfig(<<e, k>>) => {OLD_ACKS}",
    ),
}
"""The model and the replacement of each bug. The first also runs outside ``make soak``."""


@pytest.mark.parametrize(
    "bug", [pytest.param(bug, marks=pytest.mark.soak if n else ()) for n, bug in enumerate(RECONFIG_BUGS)]
)
def test_planted_reconfig_bug_loses_a_commit(tmp_path: Path, bug: str) -> None:
    model, old, new = RECONFIG_BUGS[bug]
    assert explore_reconfig(tmp_path, model, (old, new), invariant="NoCommitIsLost").violated == "NoCommitIsLost"


def test_epoch_has_two_leaders_without_the_pending_quorum(tmp_path: Path) -> None:
    model = "123 > 1; 1; 1:2:1 12:3"
    outcome = explore_reconfig(tmp_path, model, (PENDING_EPOCH_ACKS, "TRUE"), invariant="Leadership")
    assert outcome.violated == "Leadership"


@pytest.mark.soak
@pytest.mark.parametrize("model", [SHRINK, TWO_CHANGES])
def test_reconfiguration_with_two_transactions_is_safe(tmp_path: Path, model: str) -> None:
    assert explore_reconfig(tmp_path, model).violated == ""


# ---- The decision log inside a database


def test_logging_last_resource_is_safe() -> None:
    assert tlc.run(SPEC / "LastResource.tla", SPEC / "LastResource.cfg", short=True).violated == ""


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param('row\' = "abort"', "row' = row", id="recovery aborts without a row"),
        pytest.param(
            ' /\\ home # "inserted"', "", id="an abort does not wait for an uncommitted row", marks=pytest.mark.soak
        ),
        pytest.param(
            'phase # "working" /\\ ~passed',
            'phase # "working"',
            id="the branch ignores the horizon",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            'home \\notin {"checked", "inserted"}',
            "TRUE",
            id="the horizon does not wait for a branch",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            "UNCHANGED <<home, branch, row, passed, belief>>\n\nResolves",
            'Learn(Coordinator, "abort") /\\ UNCHANGED <<home, branch, row, passed>>\n\nResolves',
            id="an error or silence is no",
            marks=pytest.mark.soak,
        ),
    ],
)
def test_planted_last_resource_bug_splits_a_transaction(tmp_path: Path, old: str, new: str) -> None:
    text, config = ((SPEC / f"LastResource.{extension}").read_text() for extension in ("tla", "cfg"))
    assert text.count(old) == 1
    (tmp_path / "LastResource.tla").write_text(text.replace(old, new))
    (tmp_path / "LastResource.cfg").write_text(config.replace("    Honesty\n", ""))
    assert tlc.run(tmp_path / "LastResource.tla", tmp_path / "LastResource.cfg", short=True).violated == "Atomicity"


# ---- Sentinel's strict mode


def explore_in_sync_set(
    folder: Path, tasks: str, bounds: str, old: str = "", new: str = "", short: bool = False
) -> tlc.TlcResult:
    """Run TLC on InSyncSet.tla with ``old`` replaced. With a replacement, only a lost write counts as a violation.

    ``bounds`` has the number of servers (2 or 3), and the limits on epochs, writes, restarts and tasks.
    """
    text, config = ((SPEC / f"InSyncSet.{extension}").read_text() for extension in ("tla", "cfg"))
    if old:
        assert text.count(old) == 1, f"{old!r} is not in the specification once"
        text, config = text.replace(old, new), config.replace("    OnlyMembers\n", "")
    servers, *limits = bounds.split()
    if servers == "2":
        config = config.replace(", c}", "}").replace("SYMMETRY Symmetry\n", "")
    for name, bound in zip(("Epoch", "Writes", "Restarts", "Tasks"), limits, strict=True):
        config = re.sub(rf"Max{name} = \d+", f"Max{name} = {bound}", config)
    names = ", ".join(f'"{task}"' for task in tasks.split())
    (folder / "InSyncSet.tla").write_text(text)
    (folder / "InSyncSet.cfg").write_text(re.sub(r" Tasks = \{.*\}", f" Tasks = {{{names}}}", config))
    return tlc.run(folder / "InSyncSet.tla", folder / "InSyncSet.cfg", timeout=3600, short=short)


ALL_TASKS = "join leave failover handover"
BOUNDS = ["3 1 1 0 2", "3 1 1 1 2", "3 2 1 0 2", "3 2 1 1 1", "2 2 1 1 2", "2 1 2 1 3", "2 3 1 0 1", "3 1 2 0 3"]


@pytest.mark.soak
@pytest.mark.parametrize("bounds", BOUNDS)
def test_in_sync_set_keeps_acknowledged_writes(tmp_path: Path, bounds: str) -> None:
    outcome = explore_in_sync_set(tmp_path, ALL_TASKS, bounds)
    assert outcome.violated == ""
    assert outcome.distinct > 1000


def test_ceilings_and_restored_servers_keep_acknowledged_writes(tmp_path: Path) -> None:
    outcome = explore_in_sync_set(tmp_path, f"{ALL_TASKS} ceiling restore", "2 1 1 1 2", short=True)
    assert outcome.violated == ""
    assert outcome.distinct > 1000


IN_SYNC_SET_BUGS = {
    "a failover fences only some replicas": ("failover", "3 1 1 0 1", "l.view.replicas = Bounded(l)", "TRUE"),
    "a leader ignores a higher epoch": ("failover", "3 2 1 0 1", "redis[s].epoch <= e", "TRUE"),
    "a failover ignores the floor": ("failover", "3 1 1 0 2", "l.fenced[m], l.view.floor.offset)", "l.fenced[m], 0)"),
    "a restarted server stays a member": ("failover", "3 1 1 1 1", ".claimed /\\ Alive(m)", ".claimed"),
    "a replica leaves with its link": (
        "leave failover",
        "3 1 1 0 2",
        "IF closing THEN Unlinked(redis, s) ELSE redis",
        "redis",
    ),
    "a replica leaves with the password": ("leave failover", "3 1 1 0 2", ", ![e].password = NewPassword(e)]", "]"),
    "a replica leaves without a floor": ("leave failover", "3 1 1 0 2", ", !.floor = cut]", "]"),
    "a failover promotes a lower offset": (
        "failover",
        "3 1 1 0 1",
        "Bound(l, n).offset <= l.fenced[m].offset",
        "TRUE",
    ),
    "a handover does not wait": (
        "handover",
        "3 1 1 0 1",
        "Reached(m, Position(m.server), l.fenced[old].offset)",
        "TRUE",
    ),
    "a claim keeps earlier claims": ("failover", "3 2 1 0 1", ".claimed = {e}]", ".claimed = @ \\cup {e}]"),
    "a deposed leader commits": ("failover", "3 2 1 0 1", "leader[e].view = agreed", "TRUE"),
    "a restart keeps the password": (
        "failover",
        "3 1 1 1 1",
        "accepts |-> NoPassword, sends",
        "accepts |-> @.accepts, sends",
    ),
    "a new master keeps the password": (
        "handover failover",
        "3 1 1 0 3",
        "           NewPassword(e))",
        "leader[e].password)",
    ),
    "a server joins before the promotion": (
        "join failover",
        "3 1 2 0 3",
        "redis[master.server].upstream = IsMaster",
        "TRUE",
    ),
    "offsets of another history count": ("join failover", "3 1 2 0 3", "position.id # m.foreign /\\ ", ""),
    "a replica with a ceiling gets the password": (
        "leave ceiling failover",
        "3 1 1 0 2",
        " /\\ m \\notin DOMAIN l.view.ceilings\n",
        "\n",
    ),
    "an old snapshot is restored": ("leave restore", "2 1 1 1 2", " /\\ own.offset >= bound.offset", ""),
    "another history is restored": ("leave restore", "2 1 2 1 2", " /\\ own.id = bound.id", ""),
}
"""The tasks, the bounds and the replacement of each bug. The first also runs outside ``make soak``."""


@pytest.mark.parametrize(
    "bug", [pytest.param(bug, marks=pytest.mark.soak if n else ()) for n, bug in enumerate(IN_SYNC_SET_BUGS)]
)
def test_planted_in_sync_set_bug_loses_a_write(tmp_path: Path, bug: str) -> None:
    assert explore_in_sync_set(tmp_path, *IN_SYNC_SET_BUGS[bug], short=True).violated in ("OnMember", "OnMaster")


# ---- Traces


SEED = 1


def modelled_options(seed: int) -> dict[str, Any]:
    """Return the seed's options without the faults that the specification omits: disk damage and faulty peers."""
    options = swarm.complete(seed, swarm.GLOBAL_SESSIONS)  # a read-only member commits outside an epoch
    omitted = ("wipe", "bit_flip", "liar", "reconfig")  # a trace has a fixed set of voters
    options["enabled"] = [fault for fault in options["enabled"] if fault not in omitted]
    return options


@cache
def trace(seed: int) -> tuple[int, tuple[Step, ...]]:
    options = modelled_options(seed)
    result, recorder = record(seed, options)
    assert not result.failure
    assert SIMULATION.run(seed, options).digest == result.digest, "recording must not change the run"
    return options["voters"], tuple(recorder.steps[:STEPS])


def validate(voters: int, steps: Sequence[Step]) -> Verdict:
    return zab_trace.validate(SPEC, voters, steps)


@pytest.mark.parametrize("seed", [SEED, *[pytest.param(seed, marks=pytest.mark.soak) for seed in (2, 6)]])
def test_simulated_trace_is_accepted(seed: int) -> None:
    voters, steps = trace(seed)
    verdict = validate(voters, steps)
    assert verdict.accepted, str(verdict)
    assert {event for event, *_ in steps} == set(zab_trace.EVENTS)


@pytest.mark.parametrize(
    ("bug", "event", "seed"),
    [
        ("acknowledge-before-durable", "begun", 1),
        pytest.param("epoch-before-history", "entered", 3, marks=pytest.mark.soak),
        pytest.param("leader-counts-itself", "applied", 1, marks=pytest.mark.soak),
        pytest.param("minority-commits", "applied", 1, marks=pytest.mark.soak),
    ],
)
def test_trace_with_planted_bug_is_rejected(bug: str, event: str, seed: int) -> None:
    """Most of these runs pass the simulation's own checks, because the bug causes no damage in them."""
    with BUGS[bug].applied():
        _, recorder = record(seed, modelled_options(seed))
    verdict = validate(len(recorder.voters), recorder.steps[:STEPS])
    assert verdict.step is not None, f"{bug}: {verdict}"
    assert verdict.step[0] == event, str(verdict)


def test_commit_without_quorum_is_rejected() -> None:
    """The followers' acknowledgements of the first transaction are removed from the trace."""
    voters, steps = trace(SEED)
    commit = next(n for n, (event, _, _, counter) in enumerate(steps) if event == "applied" and counter)
    _, leader, epoch, _ = steps[commit]
    tampered = [s for s in steps[:commit] if s[:3] != ("history", leader, epoch)]
    tampered = [s for s in tampered if s[0] != "history" or s[2] != epoch]
    line = len(tampered)
    verdict = validate(voters, [*tampered, *steps[commit:]])
    assert (verdict.line, verdict.step, verdict.violated) == (line, steps[commit], "")


@pytest.mark.soak
def test_omitted_step_is_detected() -> None:
    voters, steps = trace(SEED)
    begun = next(n for n, step in enumerate(steps) if step[0] == "begun")
    tampered = [*steps[:begun], *steps[begun + 1 :]]
    verdict = validate(voters, tampered)
    assert not verdict.accepted
    assert tampered[verdict.line][0] == "entered"


def test_loss_of_durable_entry_is_rejected() -> None:
    """A member restarts without an entry that it had acknowledged."""
    voters, steps = trace(SEED)
    logged = max(n for n, (event, _, _, counter) in enumerate(steps) if event == "history" and counter > 1)
    _, member, epoch, counter = steps[logged]
    lost: Step = ("history", member, epoch, counter - 1)
    verdict = validate(voters, [*steps[: logged + 1], ("looking", member, 0, 0), lost])
    assert (verdict.line, verdict.step) == (logged + 2, lost)


@pytest.mark.soak
def test_epoch_accepted_twice_is_rejected() -> None:
    voters, steps = trace(SEED)
    accepted = next(n for n, step in enumerate(steps) if step[0] == "accepted")
    verdict = validate(voters, [*steps[: accepted + 1], steps[accepted]])
    assert (verdict.line, verdict.step) == (accepted + 1, steps[accepted])


# ---- Trace files


def test_trace_file_round_trip(tmp_path: Path) -> None:
    voters, steps = trace(SEED)
    zab_trace.write(tmp_path / "trace", voters, steps)
    assert zab_trace.read(tmp_path / "trace") == (voters, list(steps))


@pytest.mark.parametrize(
    ("text", "where"),
    [
        ("", ":1: "),
        ('{"voters": 0}\n', ":1: "),
        ('{"voters": 3}\n["looking", 4, 0, 0]\n', ":2: "),
        ('{"voters": 3}\n["looking", 1, 0, 0]\n["slept", 1, 0, 0]\n', ":3: "),
        ('{"voters": 3}\n["looking", 1, 0]\n', ":2: "),
        ('{"voters": 3}\n' + "[" * 300, ":2: "),
        ('{"voters": 3}\n' + "[" * 150 + "\n", ":2: "),
    ],
)
def test_malformed_trace_file_is_rejected(tmp_path: Path, text: str, where: str) -> None:
    path = tmp_path / "trace"
    path.write_text(text)
    with pytest.raises(UsageError, match=where):
        zab_trace.read(path)
