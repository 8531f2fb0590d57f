"""``python -m lab simulate``: output, exit status and determinism."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest
from tests.servers.unit.simulation.lock_service import FORGETFUL, LOCATION, SIMULATION
from tests.support.limits import TIMEOUT_S

from lab import commands as program
from lab.commands.simulate import parse_seeds
from lab.simulation.protocols import PROTOCOLS
from quorate.cli.interrupts import INTERRUPTED
from quorate.errors import UsageError

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[4]
SLICE = "1..60"
EXPLODING = LOCATION.replace("SIMULATION", "EXPLODING")
BROKEN = "tests.servers.mutation.bugs.zab:acknowledge-before-durable"
"""A bug that shows in nearly every run."""


@pytest.fixture(autouse=True)
def lock_service(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Register the test lock service as a protocol, and write files to a temporary folder."""
    monkeypatch.setitem(PROTOCOLS, "lock", LOCATION)
    monkeypatch.setitem(PROTOCOLS, "forgetful", LOCATION.replace("SIMULATION", "FORGETFUL"))
    monkeypatch.chdir(tmp_path)


def simulate(capfd: pytest.CaptureFixture[str], *words: str) -> tuple[int, str, str]:
    capfd.readouterr()
    status = program.main(["simulate", *words])
    out, err = capfd.readouterr()
    return status, out, err


def first_failing() -> int:
    return next(seed for seed in range(1, 61) if FORGETFUL.run(seed).failure)


# ---- many runs


def test_passing_seeds_are_summarized(capfd: pytest.CaptureFixture[str]) -> None:
    status, out, err = simulate(capfd, "lock", "--seeds", SLICE, "--workers", "2")
    assert (status, err) == (0, "")
    lines = out.splitlines()
    assert re.fullmatch(r"60 seeds, 0 failed, in [\d.]+ s with 2 workers", lines[0])
    events = sum(SIMULATION.run(seed).events for seed in range(1, 61))
    assert lines[1].startswith(f"{events:,} events, ")
    operations = sum(SIMULATION.run(seed).operations for seed in range(1, 61))
    assert lines[2] == f"{operations:,} operations, {operations:,} commits"
    assert re.fullmatch(r"longest recovery 0.0 virtual seconds, seed \d+", lines[3])
    assert len(lines) == 4


def test_each_failure_is_one_line_and_the_status_1(capfd: pytest.CaptureFixture[str]) -> None:
    expected = {
        f"seed {seed} failed: {result.failure}" for seed in range(1, 61) if (result := FORGETFUL.run(seed)).failure
    }
    status, out, _ = simulate(capfd, "forgetful", "--seeds", SLICE, "--workers", "2")
    assert status == 1
    assert {line for line in out.splitlines() if line.startswith("seed ")} == expected
    assert f"60 seeds, {len(expected)} failed" in out


def test_simulator_exception_is_a_failure(capfd: pytest.CaptureFixture[str]) -> None:
    status, out, _ = simulate(capfd, EXPLODING, "--seeds", "4..6")
    assert status == 1
    assert "seed 5 failed: the simulator crashed: ZeroDivisionError: the simulator itself is wrong\n" in out
    assert "3 seeds, 1 failed" in out


def test_stop_after_option(capfd: pytest.CaptureFixture[str]) -> None:
    words = ("--seeds", "1..100000", "--stop-after", "1", "--workers", "1")
    status, out, _ = simulate(capfd, "forgetful", *words)
    assert status == 1
    assert out.startswith(f"seed {first_failing()} failed: mutual exclusion")


def test_time_budget_option(capfd: pytest.CaptureFixture[str]) -> None:
    status, out, _ = simulate(capfd, "lock", "--seeds", "1..100000000", "--time-budget", "1s", "--workers", "1")
    assert status == 0
    assert " with 1 worker\n" in out


def test_verbose_lists_probe_counts(capfd: pytest.CaptureFixture[str]) -> None:
    crashes = [SIMULATION.run(seed).probes["crash"] for seed in range(1, 11)]
    _, out, _ = simulate(capfd, "lock", "--seeds", "1..10", "--verbose")
    assert re.search(rf"^ *{sum(crashes)} times in +{sum(map(bool, crashes))} runs  crash$", out, re.MULTILINE)


def test_random_seeds_are_printed_for_replay(capfd: pytest.CaptureFixture[str]) -> None:
    _, out, _ = simulate(capfd, "forgetful", "--seeds", "random:40", "--workers", "1")
    seeds = re.match(r"seeds (\d+\.\.\d+)\n", out)
    assert seeds is not None
    _, again, _ = simulate(capfd, "forgetful", "--seeds", seeds[1], "--workers", "1")

    def failures(text: str) -> list[str]:
        return [line for line in text.splitlines() if line.startswith("seed ")]

    assert failures(out) == failures(again)


@pytest.mark.parametrize(
    ("text", "seeds"),
    [("7", [7]), ("1..4", [1, 2, 3, 4]), ("1..2,9,4..5", [1, 2, 9, 4, 5]), ("0..0", [0])],
)
def test_valid_seed_syntax(text: str, seeds: list[int]) -> None:
    found: tuple[Iterable[int], int] = parse_seeds(text)
    assert (list(found[0]), found[1]) == (seeds, len(seeds))


@pytest.mark.parametrize(
    "text", ["", "1..", "5..1", "a", "1...3", "1,,2", "-1", "random:0", "random:x", "1..9999999999999999"]
)
def test_invalid_seed_syntax(text: str) -> None:
    with pytest.raises(UsageError, match="--seeds"):
        parse_seeds(text)


def test_progress_is_shown_only_on_a_terminal(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    try:
        done = subprocess.run(
            [sys.executable, "-m", "lab", "simulate", "zab", "--seeds", "1..6", "--workers", "1"],
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=theirs,
            timeout=TIMEOUT_S,
            check=True,
        )
        os.close(theirs)
        theirs = -1
        shown = b""
        try:
            while data := os.read(ours, 65536):
                shown += data
        except OSError:
            pass  # The terminal has no writer left.
    finally:
        os.close(ours)
        if theirs >= 0:
            os.close(theirs)
    assert b"/6 seeds, 0 failed" in shown
    assert b"\x1b" not in done.stdout
    assert done.stdout.startswith(b"6 seeds, 0 failed")


def test_summary_is_printed_after_interrupt() -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "lab", "simulate", BROKEN, "--seeds", "1..1000000", "--workers", "1"],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        first = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=TIMEOUT_S)
    assert first.startswith(b"seed ")
    assert re.search(rb"^\d+ seeds, \d+ failed, ", out, re.MULTILINE)
    assert err == b""
    assert process.returncode == INTERRUPTED


# ---- usage errors


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["locks"], "unknown protocol 'locks': expected lock"),
        (["lock", "--seeds", "9..1"], "--seeds '9..1': 9..1 ends before it begins"),
        (["lock", "--workers", "-1"], "--workers must not be negative"),
        (["lock", "--stop-after", "-1"], "--stop-after must not be negative"),
        (["lock", "--seed", "-1"], "--seed must not be negative"),
        (["lock", "--seed", "1", "--seeds", "1..2"], "--seed and --seeds are mutually exclusive"),
        (["lock", "--time-budget", "soon"], "--time-budget 'soon' is not a duration"),
        (["lock", "--trace", "a.html"], "--trace applies to a single run and requires --seed"),
        (["lock", "--trace-json", "a.jsonl"], "--trace-json applies to a single run and requires --seed"),
        (["lock", "--shrink"], "--shrink applies to a single run and requires --seed"),
        (["lock", "--option", "clients"], "--option 'clients': expected NAME=VALUE"),
        (["lock", "--option", "clients=two"], "--option 'clients=two': the value is not JSON"),
        (
            ["lock", "--seeds", "1", "--option", "client=2"],
            "unknown simulation option 'client': expected one of clients",
        ),
        (
            ["lock", "--seed", "1", "--option", "client=2"],
            "unknown simulation option 'client': expected one of clients",
        ),
        (["lock", "--seeds", "1", "--option", "clients=0"], "simulation option clients: at least one is needed"),
        (["nowhere:LOCK", "--seed", "1"], "no simulation at nowhere:LOCK: No module named 'nowhere'"),
        (
            ["tests.servers.mutation.bugs.paxos:none", "--seeds", "1"],
            "no simulation at tests.servers.mutation.bugs.paxos:none: no deliberate bug 'none'",
        ),
        (["lock", "--seed", "1", "--options", "none.json"], "none.json: "),
        (["zab", "--seed", "1", "--option", "voters=0"], "simulation option voters: at least one is needed"),
        (["zab", "--seed", "1", "--option", "schedule=[[5]]"], "simulation option schedule"),
        (["zab", "--seed", "1", "--option", 'schedule=[[5,"storm"]]'], "simulation option schedule"),
    ],
)
def test_usage_error_is_one_line_with_status_2(
    words: list[str], message: str, capfd: pytest.CaptureFixture[str]
) -> None:
    status, out, err = simulate(capfd, *words)
    assert (status, out) == (2, "")
    assert err.startswith("quorate: ")
    assert err.count("\n") == 1
    assert message in err


@pytest.mark.parametrize("text", ["[1, 2]", "{", "\ufffd", "3"])
def test_invalid_options_file_is_named(text: str, capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "options.json").write_text(text)
    status, _, err = simulate(capfd, "lock", "--seed", "1", "--options", "options.json")
    assert status == 2
    assert "options.json: " in err


# ---- one run


def digest(out: str) -> str:
    match = re.search(r"digest ([0-9a-f]{8})$", out, re.MULTILINE)
    assert match is not None, out
    return match[1]


def test_single_seed_prints_its_digest(capfd: pytest.CaptureFixture[str]) -> None:
    status, out, _ = simulate(capfd, "lock", "--seed", "3")
    assert status == 0
    assert digest(out) == f"{SIMULATION.run(3).digest:08x}"


def test_failing_seed_is_rendered_shrunk_and_replayed(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    seed = str(first_failing())
    (tmp_path / "drawn").mkdir()
    words = ("--seed", seed)
    status, whole, _ = simulate(capfd, "forgetful", *words, "--trace", "whole.html")
    assert status == 1
    assert whole.startswith(f"seed {seed} failed: mutual exclusion: ")
    status, out, err = simulate(
        capfd, "forgetful", *words, "--shrink", "--trace", "drawn/out.html", "--trace-json", "out.jsonl"
    )
    assert status == 1
    assert f"seed {seed} failed: mutual exclusion: " in out
    assert "still fails: " in err
    assert re.search(r"^injected faults: \d+ -> \d+$", out, re.MULTILINE)
    assert "drawn in drawn/out.html\n" in out
    assert "written to out.jsonl\n" in out
    assert (tmp_path / "drawn" / "out.html").stat().st_size < (tmp_path / "whole.html").stat().st_size
    assert f"digest {digest(out)}" in (tmp_path / "drawn" / "out.html").read_text()
    assert json.loads((tmp_path / "out.jsonl").read_text().splitlines()[0])["digest"] == digest(out)

    repeat = re.search(r"^repeat: python -m lab simulate (.+)$", out, re.MULTILINE)
    assert repeat is not None
    assert repeat[1] == f"forgetful --seed {seed} --options drawn/forgetful-{seed}.json"
    status, again, _ = simulate(capfd, *repeat[1].split())
    assert status == 1
    assert digest(again) == digest(out)


def test_a_run_that_passes_is_not_shrunk(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    status, out, err = simulate(capfd, "lock", "--seed", "3", "--shrink")
    assert (status, err) == (0, "")
    assert "seed 3 did not fail: there is nothing to shrink\n" in out
    assert list(tmp_path.iterdir()) == []


def test_simulator_exception_prints_traceback(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    status, out, err = simulate(capfd, EXPLODING, "--seed", "5", "--trace", "out.html")
    assert status == 1
    assert out.startswith("seed 5 failed: the simulator crashed: ZeroDivisionError: the simulator itself is wrong\n")
    assert err.startswith("Traceback")
    assert list(tmp_path.iterdir()) == []


# ---- determinism


def run_in_subprocess(folder: Path, hash_seed: str, *words: str) -> tuple[str, bytes]:
    """Run in another interpreter. Return its output and its trace."""
    file = folder / f"{hash_seed}.jsonl"
    done = subprocess.run(
        [sys.executable, "-m", "lab", "simulate", *words, "--trace-json", str(file)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert done.stderr == ""
    return done.stdout.replace(file.name, ""), file.read_bytes()


@pytest.mark.parametrize("seed", ["1", *(pytest.param(seed, marks=pytest.mark.soak) for seed in "267")])
def test_trace_is_independent_of_hash_seed(seed: str, tmp_path: Path) -> None:
    first = run_in_subprocess(tmp_path, "1", "zab", "--seed", seed)
    assert first == run_in_subprocess(tmp_path, "2", "zab", "--seed", seed)
    assert first == run_in_subprocess(tmp_path, "random", "zab", "--seed", seed)
    assert len(first[1].splitlines()) > 1000


def test_a_run_does_not_depend_on_the_runs_before_it(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    for name in ("before", "after"):
        simulate(capfd, "zab", "--seed", "3", "--trace-json", f"{name}.jsonl")
        simulate(capfd, "zab", "--seed", "4")
    assert (tmp_path / "before.jsonl").read_bytes() == (tmp_path / "after.jsonl").read_bytes()
