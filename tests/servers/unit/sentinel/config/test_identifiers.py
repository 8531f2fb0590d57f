"""The file, the commands, hellos and votes agree on which ids, names, addresses and numbers are valid."""

from pathlib import Path

import pytest
from tests.servers.unit.sentinel.client_bench import Bench

from quorate.errors import ConfigError
from quorate.servers.sentinel.config.file import load
from quorate.servers.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.servers.sentinel.protocol.resp import ReplyError, Value, command
from quorate.servers.sentinel.protocol.split_args import quoted

pytestmark = pytest.mark.slow

ID = "a" * 40
MONITOR = "sentinel monitor m 10.0.0.1 6379 2"


def loaded(tmp_path: Path, text: str) -> SentinelConfig | None:
    path = tmp_path / "sentinel.conf"
    path.write_bytes(text.encode("utf-8", "surrogateescape"))
    try:
        return load(str(path)).config
    except ConfigError:
        return None


def reloaded(tmp_path: Path, bench: Bench) -> SentinelConfig:
    """Return what the sentinel would read after a restart."""
    assert execute(bench, "sentinel", "flushconfig") == "OK"
    path = tmp_path / "empty.conf"
    path.write_text("")
    config = loaded(tmp_path, load(str(path)).render(bench.config))
    assert config is not None
    return config


def execute(bench: Bench, *words: str | int) -> Value:
    client = bench.client()
    client.send(command(*words))
    bench.saved()
    (reply,) = client.read_replies()
    return reply


def hello(bench: Bench, host: str = "10.0.0.9", run_id: str = ID, name: str = "m", master: str = "10.0.0.1") -> bool:
    """Publish a hello, and return whether its sender is known afterwards."""
    execute(bench, "publish", "__sentinel__:hello", f"{host},26379,{run_id},0,{name},{master},6379,0")
    return run_id in bench.monitor.masters[name].sentinels


def votes(bench: Bench, host: str = "10.0.0.1", run_id: str = ID) -> bool:
    reply = execute(bench, "sentinel", "is-master-down-by-addr", host, 6379, 1, run_id)
    return reply == [0, run_id.encode("utf-8", "surrogateescape"), 1]


@pytest.mark.parametrize(
    ("run_id", "valid"),
    [
        *((one, True) for one in ("A" * 40, "sentinel-1".ljust(40, "_"), "#=\\" + "a" * 37)),
        *(
            (one, False)
            for one in ("a" * 39, "é" * 20, "é" * 40, "\udc80" * 40, *(char + "a" * 39 for char in ", \"'\n"))
        ),
    ],
    ids=ascii,
)
def test_the_file_and_hellos_accept_the_same_ids(tmp_path: Path, run_id: str, valid: bool) -> None:
    assert bool(loaded(tmp_path, f"sentinel myid {quoted(run_id)}")) == valid
    assert bool(loaded(tmp_path, f"{MONITOR}\nsentinel known-sentinel m 10.0.0.9 1 {quoted(run_id)}")) == valid
    assert hello(Bench(), run_id=run_id) == valid
    assert votes(Bench(), run_id=run_id)  # As in Redis, a candidate need not be known.


@pytest.mark.parametrize(
    ("host", "valid"),
    [
        *((one, True) for one in ("10.0.0.9", "FD00:0::9", "fe80::9%eth0", "Sentinel_1.example.")),
        *((one, False) for one in ("[::1]", "10.0.0.9:26379", "$POD_IP", "a b", "fe80::9%a b")),
    ],
)
def test_a_host_is_valid_everywhere_or_nowhere(tmp_path: Path, host: str, valid: bool) -> None:
    for line in ("announce-ip {}", "monitor n {} 1 1", "known-replica m {} 1", f"known-sentinel m {{}} 1 {ID}"):
        text = f"sentinel resolve-hostnames yes\n{MONITOR}\nsentinel {line.format(quoted(host))}"
        assert bool(loaded(tmp_path, text)) == valid
    bench = Bench(SentinelConfig(resolve_hostnames=True))
    assert (execute(bench, "sentinel", "config", "set", "announce-ip", host) == "OK") == valid
    assert hello(bench, host) == valid
    reloaded(tmp_path, bench)


def test_an_ignored_hello_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench()
    for _ in range(3):
        assert not hello(bench, run_id="short")
        assert not hello(bench, "sentinel-1")
    invalid, unresolved = caplog.messages
    assert invalid.startswith("invalid hello b'10.0.0.9,26379,short,")
    assert "'sentinel-1': a name needs `sentinel resolve-hostnames yes`" in unresolved


def test_a_master_name_may_contain_commas() -> None:
    bench = Bench()
    assert execute(bench, "sentinel", "monitor", "a,b", "10.0.0.1", 6379, 2) == "OK"
    assert hello(bench, name="a,b")


@pytest.mark.parametrize(
    ("ours", "theirs"), [("FD00:0:0::01", "fd00::1"), ("fd00::1", "fd00:0::1"), ("::FFFF:a00:1", "::ffff:10.0.0.1")]
)
def test_spellings_of_an_ipv6_address_are_one_master(ours: str, theirs: str) -> None:
    assert votes(Bench(SentinelConfig(masters={"n": MasterConfig("n", ours, 6379, 2)})), theirs)


def test_a_peer_may_use_another_name_of_the_master() -> None:
    bench = Bench(SentinelConfig(resolve_hostnames=True))
    bench.names["redis-1"] = ["10.0.0.1"]
    assert hello(bench, master="redis-1")
    assert votes(bench, "redis-1")


def test_disabling_host_names_saves_addresses(tmp_path: Path) -> None:
    bench = Bench(SentinelConfig(resolve_hostnames=True))
    bench.names["redis-2"] = ["10.0.0.2"]
    assert execute(bench, "sentinel", "monitor", "n", "redis-2", 6379, 2) == "OK"
    assert hello(bench, "sentinel-1")
    disable = "sentinel", "config", "set", "resolve-hostnames", "no"
    assert "'sentinel-1' has no address yet" in str(execute(bench, *disable))
    assert reloaded(tmp_path, bench).masters["n"].host == "redis-2"
    bench.names["sentinel-1"] = ["10.0.0.9"]
    bench.env.go(2000)
    assert execute(bench, *disable) == "OK"
    masters = reloaded(tmp_path, bench).masters
    assert (masters["n"].host, masters["m"].sentinels[0].host) == ("10.0.0.2", "10.0.0.9")


def test_the_largest_numbers_of_the_commands_can_be_read_again(tmp_path: Path) -> None:
    bench = Bench()
    assert execute(bench, "sentinel", "monitor", "n", "10.0.0.2", 6379, (1 << 63) - 1) == "OK"
    for option in (
        "quorum",
        "down-after-milliseconds",
        "failover-timeout",
        "parallel-syncs",
        "master-reboot-down-after-period",
        "forget-replicas-after-milliseconds",
        "forget-sentinels-after-milliseconds",
    ):
        assert execute(bench, "sentinel", "set", "m", option, "9" * 18) == "OK"
    assert reloaded(tmp_path, bench).masters == bench.config.masters


def test_protect_data_is_saved_and_takes_only_yes_or_no(tmp_path: Path) -> None:
    bench = Bench()
    for value, expected in (("YES", True), ("no", False)):
        assert execute(bench, "sentinel", "set", "m", "protect-data", value) == "OK"
        assert reloaded(tmp_path, bench).masters["m"].protect_data is expected
    reply = execute(bench, "sentinel", "set", "m", "protect-data", "1")
    assert reply == ReplyError("ERR Invalid argument '1' for SENTINEL SET 'protect-data'")


def test_the_current_epoch_covers_the_last_vote(tmp_path: Path) -> None:
    config = loaded(tmp_path, f"{MONITOR}\nsentinel leader-epoch m 9\nsentinel current-epoch 3")
    assert config is not None
    assert config.current_epoch == 9


@pytest.mark.parametrize(
    "words",
    [
        ("monitor", "a\tb", "10.0.0.2", 1, 1),
        ("set", "m", "auth-pass", "a\tb"),
        ("config", "set", "sentinel-user", "\t"),
    ],
)
def test_commands_refuse_control_characters(words: tuple[str | int, ...]) -> None:
    bench = Bench()
    assert str(execute(bench, "sentinel", *words)).endswith("control characters are not allowed")
    assert bench.config == Bench().config


def test_config_set_names_the_option_without_a_value() -> None:
    bench = Bench()
    reply = execute(bench, "sentinel", "config", "set", "announce-port", 1, "announce-ip")
    assert reply == ReplyError("ERR Missing argument 'announce-ip' value")
    assert bench.config.announce_port == 0
