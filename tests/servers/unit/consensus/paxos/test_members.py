"""The member list in a log entry or a snapshot."""

import struct

import pytest

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.members import MEMBERS_MAX, PaxosMember, unpack


def listed(*sids: int, text: bytes = b"") -> bytes:
    return struct.pack(">H", len(sids)) + b"".join(struct.pack(">HH", sid, len(text)) + text for sid in sids)


@pytest.mark.parametrize(
    ("payload", "problem"),
    [
        (listed(1, 2)[:-1], "truncated"),
        (listed(1, text=b"peer"), "malformed"),
        (listed(1, text=b"peer=\xff"), "malformed"),
        (listed(1) + b"x", "invalid"),
        (listed(2, 1), "invalid"),
        (listed(0, 1), "invalid"),
        (listed(*range(1, MEMBERS_MAX + 2)), "invalid"),
    ],
    ids=["cut", "no address", "not UTF-8", "trailing byte", "unsorted", "sid 0", "too many"],
)
def test_invalid_member_list_is_rejected(payload: bytes, problem: str) -> None:
    with pytest.raises(RemoteProtocolError, match=f"{problem} member list"):
        unpack(payload)


def test_members_are_equal_if_their_sids_and_addresses_are() -> None:
    member = PaxosMember(1, {"peer": "a:1"})
    assert len({member, PaxosMember(1, {"peer": "a:1"})}) == 1
    assert member not in (PaxosMember(2, {"peer": "a:1"}), PaxosMember(1, {}), None)
