"""Read-only Consul transactions are linearizable reads. The tests run complete members in virtual time."""

from base64 import b64decode

from tests.support.virtual_consul import MEMBERS, VirtualConsul

GET = [{"KV": {"Verb": "get", "Key": "a"}}]


def test_read_only_transaction_does_not_write_to_the_log() -> None:
    with VirtualConsul() as store:
        store.request(1, "PUT", "/v1/kv/a", "old")
        store.advance(1)
        leader = store.world.service(store.world.leader())
        assert leader is not None
        before = leader.replica.applied
        for sid in MEMBERS:
            for verb, status in {"get": 200, "get-tree": 200, "check-not-exists": 409, "unknown": 409}.items():
                assert store.request(sid, "PUT", "/v1/txn", [{"KV": {"Verb": verb, "Key": "a"}}]).status == status
        assert leader.replica.applied == before


def test_partitioned_leader_serves_no_stale_read() -> None:
    with VirtualConsul() as store:
        old = store.world.leader()
        store.request(old, "PUT", "/v1/kv/a", "old")
        store.cut_off(old)
        store.advance(5)
        assert store.request(old % 3 + 1, "PUT", "/v1/kv/a", "new").json is True
        assert store.request(old, "PUT", "/v1/txn", GET).status == 500
        held = store.send(old, "PUT", "/v1/txn", GET)
        store.advance(2)
        store.world.network.heal()
        store.until(lambda: held.status != 0, "the pending read completes")
        assert b64decode(held.json["Results"][0]["KV"]["Value"]) == b"new"
