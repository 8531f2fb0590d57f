"""The signs that a server with unrelated replication ids belongs to another deployment."""

import pytest

from quorate.servers.sentinel.monitor.replicas.foreign_servers import foreign_sign
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

RESTARTED = "role:master config_file:ours.conf master_replid:a aof_enabled:0 rdb_last_load_keys_loaded:1"
REPLICA = "role:slave master_port:1 master_link_status:up"


def report(fields: str) -> ParsedInfo:
    return ParsedInfo("\r\n".join([*RESTARTED.split(), *fields.split()]).replace("EMPTY", "# Keyspace"))


@pytest.mark.parametrize(
    ("fields", "sign"),
    [
        ("uptime_in_seconds:3600", None),
        (f"{REPLICA} master_host:theirs", "it replicates theirs:1"),
        (f"{REPLICA} master_host:ours", None),
        (f"{REPLICA} master_host:theirs master_link_status:down", None),
        ("slave0:ip=theirs,port=1", "it has its own replicas"),
        ("slave0:ip=theirs,port=1 slave1:ip=ours,port=1", None),
        ("config_file:theirs.conf", "it has another configuration file"),
        ("config_file:theirs.conf EMPTY", None),
        ("master_replid2:b", "it started from an unknown master's snapshot"),
        ("rdb_last_load_keys_loaded:0 uptime_in_seconds:61", "clients write to it"),
        ("rdb_last_load_keys_loaded:0 uptime_in_seconds:60", None),
    ],
)
def test_sign(fields: str, sign: str | None) -> None:
    assert foreign_sign(report(fields), report(""), lambda host, port: host == "ours") == sign
