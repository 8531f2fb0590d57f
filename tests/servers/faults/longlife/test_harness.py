"""The checks of the long-life harness detect leaks and unexpected log lines, without false positives."""

import pytest
from tests.servers.faults.longlife.harness import MIB, Usage, leaks, unexpected

STEADY = Usage(memory=30 * MIB, open_files=30, threads=3, disk=MIB, disk_files=10)


@pytest.mark.parametrize(("name", "each"), [("memory", MIB // 2), ("open_files", 1), ("disk", MIB // 4)])
def test_steady_growth_is_reported_as_leak(name: str, each: int) -> None:
    samples = [STEADY._replace(**{name: getattr(STEADY, name) + each * number}) for number in range(40)]
    assert [leak.split()[0] for leak in leaks(samples)] == [name]


def test_warm_up_single_step_and_sawtooth_are_not_leaks() -> None:
    for extras in zip(*[(min(at, 20), 100 * (at > 25), at % 8 * at) for at in range(40)], strict=True):
        assert not leaks([STEADY._replace(open_files=30 + extra) for extra in extras])


def test_every_line_above_info_must_be_expected() -> None:
    harmless = [
        "2026-12-26 07:00:30,704 [myid:1] INFO  quorate.servers.kafka: started",
        "4711:X 26 Dec 2026 07:00:30.704 * +slave slave",
        "4711:X 26 Dec 2026 07:00:30.704 # +sdown master",
    ]
    bad = [
        "2026-12-26 07:00:30,704 [myid:1] WARN  quorate.servers.kafka: INFO is missing",
        "4711:X 26 Dec 2026 07:00:30.704 # the configuration could not be saved",
        "Traceback (most recent call last):",
    ]
    assert unexpected([*harmless, *bad], [r"\+sdown"]) == bad
