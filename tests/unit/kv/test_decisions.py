"""Decision records in the store: their format matches the decision log's, and only valid decision keys are used."""

import pytest

from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands, decisions
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker
from quorate.transactions import gtid as gtids
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord, unpack

GTID = gtids.new("shop", 1_700_000_000.0, 5.0, 7)
KEY = f"quorate/txn/shop/d/{GTID.text}"


def item(value: bytes, modified: int = 3) -> StoredItem:
    return StoredItem(b"k", value, 1, modified, modified)


def test_decision_keys_are_derived_from_locker() -> None:
    place = decisions.decision_keys_of(Locker(f"{GTID.text}/kv".encode(), KEY.encode(), 0))
    assert place is not None
    assert (place.key, place.horizon, place.gtid) == (KEY.encode(), b"quorate/txn/shop/horizon", GTID.text)
    assert decisions.key_of(decisions.prefix_of("shop"), GTID.text) == KEY
    assert KEY.encode().startswith(commands.RESERVED)
    assert commands.RESERVED < KEY.encode() < commands.RESERVED_END
    assert len(f"{GTID.text}/{'p' * gtids.NAME_MAX}") <= commands.ID_MAX
    assert len(KEY) <= commands.DECISION_KEY_MAX


@pytest.mark.parametrize(
    "decision",
    [
        "",
        "x",
        KEY[:-1],
        KEY + "x",
        f"quorate/txn//d/{GTID.text}",
        f"quorate/txn/a/b/d/{GTID.text}",
        f"other/d/{GTID.text}",
        f"quorate/txn/shop/{GTID.text}",
    ],
)
def test_invalid_decision_key_is_ignored(decision: str) -> None:
    assert decisions.decision_keys_of(Locker(f"{GTID.text}/kv".encode(), decision.encode(), 0)) is None


def test_non_utf8_decision_key_is_ignored() -> None:
    assert decisions.decision_keys_of(Locker(b"\xff/kv", b"quorate/txn/shop/d/\xff", 0)) is None


def test_abort_is_a_valid_decision_record() -> None:
    write = decisions.abort(decisions.DecisionKeys("quorate/txn/shop/", GTID.text), 1_700_000_009.25, "h:1")
    record = unpack(write.value)
    assert (write.kind, write.key) == (commands.PUT, KEY.encode())
    assert (record.gtid, record.decision, record.at, record.by) == (GTID, Decision.ABORT, 1_700_000_009.25, "h:1")
    assert (record.reason, record.branches, record.done) == ("undecided, and its time is up", [], False)


def test_decision_log_records_are_parsed() -> None:
    branches = [Branch(GTID, "kv", "1,2")]
    for decision in Decision:
        assert decisions.is_commit(item(DecisionRecord(GTID, decision, branches, 1.0, "h:1").pack())) is (
            decision is Decision.COMMIT
        )


@pytest.mark.parametrize(
    "value", [b"", b"{}", b"[]", b"\xff", b'{"v":2,"decision":"commit"}', b'{"v":1,"decision":"x"}']
)
def test_malformed_record_is_rejected(value: bytes) -> None:
    with pytest.raises(RemoteProtocolError, match="holds no decision of version 1"):
        decisions.is_commit(item(value))


def test_horizon_is_parsed() -> None:
    assert decisions.horizon_of(None) == (0, 0.0)
    assert decisions.horizon_of(item(b"12.5")) == (3, 12.5)
    with pytest.raises(RemoteProtocolError, match="is not a valid horizon"):
        decisions.horizon_of(item(b"soon"))
