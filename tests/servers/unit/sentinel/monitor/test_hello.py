"""The hellos that a sentinel publishes."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, ME, Bench

from quorate.servers.sentinel.config.model import TlsConfig

PUBLISH = "PUBLISH __sentinel__:hello"


@pytest.mark.parametrize(
    ("settings", "address"),
    [
        ({}, "10.0.1.1,26379"),
        ({"announce_ip": "1.2.3.4", "announce_port": 5}, "1.2.3.4,5"),
        ({"tls": TlsConfig(port=7, replication=True)}, "10.0.1.1,7"),
        ({"tls": TlsConfig(port=7)}, "10.0.1.1,26379"),
        ({"tls": TlsConfig(replication=True)}, "10.0.1.1,26379"),
    ],
)
def test_every_instance_gets_a_hello_each_publish_period(settings: dict[str, object], address: str) -> None:
    bench = Bench(1, 1, config_epoch=2, down_after_ms=200)
    for name, value in {"current_epoch": 3, **settings}.items():
        setattr(bench.config, name, value)
    bench.start(publish_period=300).go(300)
    for peer in (bench.server, *bench.replicas, *bench.voters):
        assert peer.commands(PUBLISH) == [f"{PUBLISH} {address},{ME},3,m,10.0.0.1,6379,2"] * 2
        assert peer.intervals(PUBLISH) == [300]


def test_hello_carries_only_saved_epochs() -> None:
    """Otherwise, a restart could lead to a hello with an older configuration."""
    bench = Bench(1, 1).start(publish_period=10)
    bench.save_ms = 30
    voter = bench.voters[0]
    for number in range(1, 100):
        if number % 20 == 1:
            bench.hello(voter, config_epoch=number)
        elif number % 20 == 11:
            bench.hello(voter, epoch=number)
        bench.go()
        fields = voter.commands(PUBLISH)[-1].split(",")
        assert int(fields[3]) <= bench.file.current_epoch
        assert int(fields[7]) <= bench.saved.config_epoch
    bench.until(lambda: voter.commands(PUBLISH)[-1].endswith(",81"), 60)


def test_hello_never_pairs_a_new_address_with_an_old_epoch_and_is_not_dropped() -> None:
    bench = Bench(1, 1).start(publish_period=100)
    bench.save_ms = 20
    bench.go(90)
    bench.hello(bench.voters[0], epoch=1)
    bench.go(15)
    bench.switch(bench.replicas[0])
    bench.go(50)
    assert [text[-17:] for text in bench.voters[0].commands(PUBLISH)] == ["m,10.0.0.1,6379,0", "m,10.0.0.2,6379,2"]


def test_rejected_hello_is_repeated_early() -> None:
    bench = Bench(0, 0, down_after_ms=100)
    bench.server.replies["PUBLISH"] = DENIED
    bench.start().go(430)
    assert [interval // 30 for interval in bench.server.intervals(PUBLISH)] == [6, 6]
