"""Edges of the tables of rights in Kafka, ZooKeeper and Sentinel, which ordinary requests do not show."""

from tests.servers.unit.kafka.security.test_authorizer import ALICE, acl, authorizer
from tests.servers.unit.sentinel.client_bench import Bench

from quorate.servers.kafka.metadata.acls import DENY, READ, TOPIC, AclTable
from quorate.servers.zookeeper.config.sasl import BUILT_IN
from quorate.servers.zookeeper.protocol.acl import AclEntry, Id
from quorate.servers.zookeeper.server.auth import expansion
from quorate.servers.zookeeper.tree.permissions import _address, is_ip_range, permitted


def test_kafka_indexes_are_built_on_demand_and_keep_nothing_of_a_deleted_entry() -> None:
    table, entry = AclTable(), acl("t", READ)
    table[b"1"] = entry
    assert (len(table), table.of_principal(ALICE)) == (1, [entry])
    del table[b"1"]
    assert not table._by_name
    assert not table._by_principal


def test_kafka_principal_with_only_denials_has_no_rights_and_no_cached_decisions() -> None:
    found = authorizer(acl("t", READ, DENY))
    assert not found.has_rights(ALICE)
    assert not found.authorize(ALICE, "h", READ, TOPIC, "u")
    assert not found._cache


def test_zookeeper_expansion_counts_each_identity_for_each_auth_entry() -> None:
    entries = (AclEntry(1, "auth", ""), AclEntry(2, "auth", ""))
    assert expansion([entries], (Id("digest", "a:b"), Id("digest", "c:d")), BUILT_IN) == 4 * (12 + len("digesta:b"))


def test_zookeeper_overlong_address_matches_nothing_and_stays_out_of_the_cache() -> None:
    address, overlong = "10.0.0.1", "0" * 2000
    before = _address.cache_info()
    assert not is_ip_range(overlong)
    for own, allowed in ((address, overlong), (overlong, address)):
        assert not permitted((AclEntry(1, "ip", allowed),), 1, (Id("ip", own),))
    assert _address.cache_info() == before


def test_sentinel_category_has_only_listed_commands() -> None:
    (names,) = Bench().client().execute("acl cat connection")
    assert isinstance(names, list)
    assert b"client|setname" in names
    assert b"client|setinfo" not in names
