"""The agreed value of a strict master, and the claim that a leader writes on each server."""

import json

import pytest

from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.orders import Claim, parse_claim
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

MEMBER = ["run", "10.0.0.1", 6379, "", [5, "id"], True]


def test_value_survives_its_encoding() -> None:
    value = InSyncSet(3, SetMember("a", "::1", 1), (SetMember("b", "name", 2, "id", Position(5, "id"), True),))
    assert isinstance(InSyncSet.decode(value.encode()).replicas[0].ceiling, Position)
    assert [InSyncSet.decode(one) for one in (value.encode(), InSyncSet().encode(), b"")] == [value, *[InSyncSet()] * 2]


@pytest.mark.parametrize(
    "value",
    [
        1,
        [-1, None, [], [0, ""]],
        [1.0, None, [], [0, ""]],
        [1 << 63, None, [], [0, ""]],
        [1, None, [], [-1, ""]],
        [1, None, [], [0, 0]],
        [1, 0, [], [0, ""]],
        *[
            [1, None, [[*MEMBER[:index], wrong, *MEMBER[index + 1 :]]], [0, ""]]
            for index, wrong in ((0, 1), (1, "a b"), (2, -1), (2, 65536), (3, None), (4, [-1, ""]), (5, 1))
        ],
    ],
)
def test_malformed_value_is_rejected(value: object) -> None:
    with pytest.raises(ValueError, match="an epoch"):
        InSyncSet.decode(json.dumps(value).encode())


@pytest.mark.parametrize(
    ("position", "reached"),
    [
        (Position(9, "new"), 9),
        (Position(10, "new"), None),
        (Position(4, "old"), 4),
        (Position(5, "old"), None),
        (Position(0, "other"), None),
        (Position(), None),
    ],
)
def test_server_has_an_old_stream_only_up_to_its_branch(position: Position, reached: int | None) -> None:
    info = ParsedInfo("master_replid:new\r\nmaster_replid2:old\r\nsecond_repl_offset:5\r\nmaster_repl_offset:9")
    assert position.reached_by(info) == reached


@pytest.mark.parametrize("claim", [Claim("abc", 7), Claim("abc", 7, (10, 20))])
def test_claim_holds_only_for_the_run_of_the_server_that_got_it(claim: Claim) -> None:
    text = str(claim.command("run")[-1])
    assert text == "quorate-abc-7-run" + ".10.20" * any(claim.backlog)
    assert [parse_claim(text, "run"), parse_claim(text, "other"), parse_claim("name", "run")] == [
        claim,
        Claim(),
        Claim(),
    ]
