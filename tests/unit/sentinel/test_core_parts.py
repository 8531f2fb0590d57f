"""The small parts of the monitor: INFO, versions, parameters, names, and the settings that change while it runs."""

import pytest
from tests.simulation.sentinel.scenario import FIRST, Scenario

from quorate.common.address import is_address
from quorate.sentinel.commands.sentinel_set import set_options
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.monitor.replica_selection import candidates
from quorate.sentinel.monitor.resolver import is_name
from quorate.sentinel.protocol.info_parser import ParsedInfo
from quorate.sentinel.protocol.rdb_versions import can_load_rdb

REPLICA = """# Server\r
redis_version:7.0.15\r
run_id:0123456789012345678901234567890123456789\r
# Replication\r
role:slave\r
master_host:10.0.0.1\r
master_port:6379\r
master_link_status:down\r
slave_repl_offset:1234\r
master_link_down_since_seconds:7\r
slave_priority:10\r
replica_announced:0\r
master_replid:aa\r
master_repl_offset:1234\r
"""


def test_info_of_a_replica() -> None:
    report = ParsedInfo(REPLICA)
    assert (report.role, report.master_host, report.master_port) == ("slave", "10.0.0.1", 6379)
    assert (report.link_up, report.link_down_ms, report.offset) == (False, 7000, 1234)
    assert (report.priority, report.announced, report.version) == (10, False, "redis 7.0.15")
    assert len(report.runid) == 40


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("slave0:ip=10.0.0.2,port=6379,state=online,offset=1,lag=0", [("10.0.0.2", 6379)]),
        ("slave10:ip=::1,port=1,state=online,offset=1,lag=0,type=replica", [("::1", 1)]),
        ("slave0:10.0.0.2,6379,online", [("10.0.0.2", 6379)]),
        ("slave0:ip=10.0.0.2,port=99999", []),
        ("slave0:", []),
        ("slave_priority:100", []),
    ],
)
def test_a_master_lists_its_replicas(line: str, found: list[tuple[str, int]]) -> None:
    assert ParsedInfo(f"role:master\r\n{line}\r\n").replicas == found


def test_what_is_missing_or_nonsense_in_info_has_a_value() -> None:
    report = ParsedInfo("role:?\r\nslave_priority:many\r\nno colon\r\nmaster_repl_offset:\xb2\r\n")
    assert (report.role, report.priority, report.offset, report.runid, report.version) == ("", 0, 0, "", "redis")


@pytest.mark.parametrize(
    ("replica", "master", "can"),
    [
        ("redis 7.0.15", "redis 6.2.14", True),
        ("redis 6.2.14", "redis 7.0.15", False),
        ("redis 7.0.15", "valkey 9.1.2", False),
        ("redis 8.2.3", "valkey 9.1.2", True),
        ("valkey 9.1.2", "redis 8.2.3", False),
        ("valkey 8.1.8", "valkey 9.1.2", True),
        ("valkey 9.1.2", "redis 7.0.15", True),
        ("", "redis 8.2.3", True),
        ("redis unstable", "redis 8.2.3", True),
    ],
)
def test_who_can_copy_from_whom(replica: str, master: str, can: bool) -> None:
    """The table that was found by trying all of them."""
    assert can_load_rdb(replica, master) is can


def test_parameters_are_set_from_left_to_right() -> None:
    parameters = DebugParameters()
    assert parameters.change(["INFO-period", "100", "ping-period", "0", "ask-period", "5"]) == (
        "ERR Invalid argument '0' for SENTINEL DEBUG 'ping-period'"
    )
    assert (parameters.info_period, parameters.ping_period, parameters.ask_period) == (100, 1000, 1000)
    assert parameters.change(["nonsense", "1"]).startswith("ERR Unknown option")
    assert list(parameters.as_dict())[:2] == ["INFO-PERIOD", "PING-PERIOD"]
    assert len(parameters.as_dict()) == 13


def test_addresses_and_names() -> None:
    assert is_address("10.0.0.1")
    assert is_address("::1")
    assert not is_address("localhost")
    assert is_name("redis-1.example")
    for wrong in ("", "a b", "a\nsentinel myid x", 'a"', "ä", "x" * 300):
        assert not is_name(wrong)


def test_the_best_replica_has_the_lowest_priority_then_the_highest_offset() -> None:
    scenario = Scenario(replicas=3)
    master = scenario.master(1)
    first, second, third = master.replicas.values()
    for replica, priority, offset in ((first, 100, 9), (second, 10, 5), (third, 10, 7)):
        replica.priority, replica.offset = priority, offset
    monitor = scenario.monitor(1)
    assert candidates(master, monitor.parameters, monitor.env.now()) == [third, second, first]
    third.priority = 0
    second.has_master_data = False
    assert candidates(master, monitor.parameters, monitor.env.now()) == [first, second]


def test_options_before_a_wrong_one_hold() -> None:
    scenario = Scenario()
    answers: list[str] = []
    set_options(
        scenario.monitor(1), scenario.master(1), ["quorum", "3", "quorum", "x", "parallel-syncs", "7"], answers.append
    )
    scenario.until(lambda: answers)
    assert answers == ["ERR Invalid argument 'x' for SENTINEL SET 'quorum'"]
    config = scenario.master(1).config
    assert (config.quorum, config.parallel_syncs) == (3, 1)


def test_a_hello_from_anybody_is_checked() -> None:
    scenario = Scenario()
    monitor = scenario.monitor(1)
    known = dict(scenario.master(1).sentinels)
    id_ = "ab" * 20
    for payload in (
        "",
        "a,b,c",
        f"10.0.0.9,26379,{id_},0,other,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,short,0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,99999,{id_},0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},-1,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},{'9' * 40},mymaster,10.0.0.{FIRST},6379,0",
        f"a\nb,26379,{id_},0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},0,mymaster,,0,7",
    ):
        monitor.hello(payload.encode())
    assert scenario.master(1).sentinels == known
    monitor.hello(f"10.0.0.9,26379,{id_},0,mymaster,10.0.0.{FIRST},6379,0".encode())
    assert set(scenario.master(1).sentinels) == {*known, id_}
