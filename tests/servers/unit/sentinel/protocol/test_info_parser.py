"""Parsing of the INFO replies of masters and replicas."""

import pytest

from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

pytestmark = pytest.mark.slow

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


def test_replica_info() -> None:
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
def test_master_info_lists_replicas(line: str, found: list[tuple[str, int]]) -> None:
    assert ParsedInfo(f"role:master\r\n{line}\r\n").replicas == found


def test_missing_or_invalid_fields_get_defaults() -> None:
    report = ParsedInfo("role:?\r\nslave_priority:many\r\nno colon\r\nmaster_repl_offset:\xb2\r\n")
    assert (report.role, report.priority, report.offset, report.runid, report.version) == ("", 0, 0, "", "redis")
