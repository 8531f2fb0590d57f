"""A sentinel with many masters opens and resets their links in steps."""

from collections import Counter
from collections.abc import Callable

import pytest
from tests.servers.unit.sentinel.client_bench import Bench
from tests.support.clock import Clock

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.heartbeat import OPENS_PER_TURN
from quorate.servers.sentinel.monitor.instances import S_DOWN

MASTERS = 100
TURN_MS = 50


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """A sentinel whose event loop iterations are ``TURN_MS`` apart, so that a time identifies one."""

    def call_soon(self: Clock, callback: Callable[[], None]) -> None:
        self.call_at(self.now() + TURN_MS * MILLISECOND, callback)

    monkeypatch.setattr(Clock, "call_soon", call_soon)
    config = SentinelConfig()
    for number in range(MASTERS):
        config.masters[f"m{number}"] = MasterConfig(f"m{number}", "10.0.0.2", 7000 + number, 2, down_after_ms=100)
    return Bench(config)


def test_links_open_in_steps_and_the_wait_is_not_downtime(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: dict[int, int] = {}
    monkeypatch.setattr(bench.env, "connect", lambda host, port, *_: attempts.setdefault(port, bench.env.now()))
    bench.env.spend(30)  # All links are due.
    bench.env.go(1000)
    assert len(attempts) == MASTERS + 1
    assert max(Counter(attempts.values()).values()) == OPENS_PER_TURN
    for number in range(MASTERS):
        master = bench.monitor.masters[f"m{number}"]
        assert master.flags & S_DOWN
        assert master.s_down_at - attempts[7000 + number] == 70 * MILLISECOND


def test_many_masters_are_reset_in_steps_before_the_reply(bench: Bench) -> None:
    masters = list(bench.monitor.masters.values())
    for master in masters:
        master.runid = "old"
    client = bench.client()
    assert client.execute("sentinel reset *") == []
    assert sum(not master.runid for master in masters) == OPENS_PER_TURN
    bench.monitor.remove("m", lambda _: None)
    bench.env.go(1000)
    assert client.read_replies() == [MASTERS + 1]
    assert not any(master.runid for master in bench.monitor.masters.values())
    assert client.execute("sentinel reset none") == [0]
