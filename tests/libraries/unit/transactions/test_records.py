"""Encoding, decoding and amending decision records."""

import json
from typing import Any

import pytest

from quorate.errors import RemoteProtocolError
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import (
    Decision,
    DecisionRecord,
    Resolution,
    amended,
    merged,
    unpack,
)

NOW = 1_700_000_000.125


def record(**more: Any) -> DecisionRecord:
    gtid = new("shop", NOW, 5.0, 1)
    return DecisionRecord(gtid, Decision.COMMIT, [Branch(gtid, "a", "17"), Branch(gtid, "b")], NOW, "me", **more)


def test_record_round_trip() -> None:
    for made in (record(), record(reason="why", done=True, heuristic={"a": "rolled back"})):
        found = unpack(made.pack())
        assert found.pack() == made.pack()
        assert [(branch.gtid, branch.participant, branch.token) for branch in found.branches] == [
            (made.gtid, "a", "17"), (made.gtid, "b", ""),
        ]  # fmt: skip
        assert (found.decision, found.at, found.by, found.reason, found.done) == (
            made.decision, made.at, made.by, made.reason, made.done,
        )  # fmt: skip
        assert found.heuristic == made.heuristic


def damaged() -> list[bytes]:
    good = json.loads(record().pack())
    found = [
        b"",
        b"null",
        b"[]",
        b"{}",
        b"7",
        b'"q"',
        b"\xff\xfe",
        b"{",
        record().pack()[:-1],
        record().pack() + b"x",
        b"[" * 100_000,
    ]
    values: tuple[Any, ...] = (None, [], {}, "x", -1, 10**400, float("nan"), {"a": {"b": "c"}})
    for key in good:
        for value in values:
            if key in ("at", "by") and not isinstance(value, (dict, list)) and value is not None:
                continue
            if (key, value) == ("branches", {}) or (key == "by") or (key == "branches" and isinstance(value, dict)):
                continue
            found.append(json.dumps({**good, key: value}).encode())
        found.append(json.dumps({name: value for name, value in good.items() if name != key}).encode())
    found.append(json.dumps({**good, "at": 10**400}).encode())
    found.append(json.dumps({**good, "heuristic": ["a"]}).encode())
    return found


@pytest.mark.parametrize("data", damaged())
def test_malformed_record_is_rejected(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        unpack(data)


def test_newer_record_version_is_rejected() -> None:
    with pytest.raises(RemoteProtocolError, match="a decision record of version 2, expected 1"):
        unpack(record().pack().replace(b'"v":1', b'"v":2'))


def test_amending_only_adds_information() -> None:
    stored = record(done=True, heuristic={"a": "rolled back"})
    gtid: Gtid = stored.gtid
    found = amended(stored, heuristic={"b": "rolled back"}, branches=[Branch(gtid, "a", "18"), Branch(gtid, "c", "3")])
    assert found.done
    assert found.heuristic == {"a": "rolled back", "b": "rolled back"}
    assert {branch.participant: branch.token for branch in found.branches} == {"a": "17", "b": "", "c": "3"}
    assert stored.heuristic == {"a": "rolled back"}
    assert len(stored.branches) == 2
    found = amended(found, branches=[Branch(gtid, "b", "19")])
    assert {branch.participant: branch.token for branch in found.branches} == {"a": "17", "b": "19", "c": "3"}


REPAIRED = Resolution("operator", NOW, "repaired")
LOST = {"a": "rolled back"}


@pytest.mark.parametrize(
    ("more", "settled"),
    [
        ({}, False),
        ({"done": True}, True),
        ({"done": True, "heuristic": LOST}, False),
        ({"done": True, "heuristic": LOST, "resolved": REPAIRED}, True),
        ({"heuristic": LOST, "resolved": REPAIRED}, False),
    ],
)
def test_record_is_settled_when_it_is_done_and_acknowledged(more: dict[str, Any], settled: bool) -> None:
    packed = record(**more).pack()
    assert unpack(packed).settled == settled
    assert json.loads(packed).keys() - {"v", "gtid", "decision", "branches", "at", "by"} == more.keys()


def test_acknowledgement_covers_only_the_outcomes_that_the_operator_saw() -> None:
    acknowledged = amended(record(heuristic=LOST), resolved=REPAIRED)
    assert amended(acknowledged, heuristic=LOST).resolved == REPAIRED
    assert amended(acknowledged, heuristic={"b": "rolled back"}).resolved is None
    assert merged(record(heuristic=LOST), acknowledged).resolved == REPAIRED
    assert merged(record(heuristic=LOST | {"b": "rolled back"}), acknowledged).resolved is None
