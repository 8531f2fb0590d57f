"""What it takes to be believed: the cluster's key, and a proof that was made for this connection."""

from collections.abc import Sequence
from itertools import count

import pytest

from quorate.consensus.paxos.handshake import NONCE_SIZE, Handshake, HandshakeError

CLUSTER = 7
KEY, OTHER = b"k" * 64, b"o" * 64
PROOF = 32

_nonces = count(1)


def dialling(sid: int = 2, to: int = 1, keys: Sequence[bytes] = (KEY,), cluster: int = CLUSTER) -> Handshake:
    return Handshake(cluster, sid, to, next(_nonces).to_bytes(NONCE_SIZE), keys)


def dialled(sid: int = 1, keys: Sequence[bytes] = (KEY,), cluster: int = CLUSTER) -> Handshake:
    return Handshake(cluster, sid, 0, next(_nonces).to_bytes(NONCE_SIZE), keys)


def greet(one: Handshake, two: Handshake) -> None:
    """Carry everything both ways until nothing is left to say. Raises Refused."""
    data = one.begin()
    while data:
        data = two.feed(data)
        one, two = two, one


@pytest.mark.parametrize("keys", [(KEY,), (b"",)])
def test_members_with_one_key_know_each_other(keys: Sequence[bytes]) -> None:
    one, two = dialling(keys=keys), dialled(keys=keys)
    greet(one, two)
    assert one.done
    assert two.done
    assert (one.sid, two.sid) == (1, 2)


def test_bytes_may_come_one_by_one_and_frames_right_behind() -> None:
    one, two = dialling(), dialled()
    response = b"".join(two.feed(bytes((byte,))) for byte in one.begin())
    response = b"".join(one.feed(bytes((byte,))) for byte in response)
    response = two.feed(response + b"a frame")
    assert two.rest() == b"a frame"
    assert one.feed(response + b"another") == b""
    assert one.rest() == b"another"


@pytest.mark.parametrize(
    ("mine", "theirs"),
    [((KEY,), (KEY, OTHER)), ((KEY, OTHER), (OTHER, KEY)), ((OTHER, KEY), (OTHER,)), ((b"", KEY), (KEY, b""))],
)
def test_while_the_key_is_changed_members_take_both(mine: Sequence[bytes], theirs: Sequence[bytes]) -> None:
    for one, two in ((dialling(keys=mine), dialled(keys=theirs)), (dialling(keys=theirs), dialled(keys=mine))):
        greet(one, two)
        assert one.done
        assert two.done


@pytest.mark.parametrize(
    ("mine", "theirs", "says", "hears"),
    [
        (KEY, OTHER, "member 1 does not have this member's cluster key", "a different cluster key"),
        (KEY, b"", "member 1 does not have this member's cluster key", "a cluster key, and this member has none"),
        (b"", KEY, "member 1 has a cluster key, and this one has none", "a different cluster key"),
    ],
)
def test_with_different_keys_both_are_told_and_neither_is_satisfied(
    mine: bytes, theirs: bytes, says: str, hears: str
) -> None:
    one, two = dialling(keys=(mine,)), dialled(keys=(theirs,))
    with pytest.raises(HandshakeError, match=says) as refused:
        one.feed(two.feed(one.begin()))
    with pytest.raises(HandshakeError, match=hears):
        two.feed(refused.value.response)
    assert not one.done
    assert not two.done


def test_the_one_that_is_dialled_takes_no_wrong_proof() -> None:
    one, two = dialling(keys=(OTHER, KEY)), dialled()
    with pytest.raises(HandshakeError, match="member 2 does not have") as refused:
        two.feed(one.feed(two.feed(one.begin())))
    with pytest.raises(HandshakeError, match="member 1 rejects this member"):
        one.feed(refused.value.response)
    assert not one.done


def test_a_proof_is_worth_nothing_from_the_other_end_or_on_another_connection() -> None:
    asked = dialled()
    hello = dialling().begin()
    response = asked.feed(hello)
    reflected = response[-PROOF:]
    with pytest.raises(HandshakeError):
        asked.feed(b"\1" + reflected)

    # what a member said before, said again by somebody without the key
    one, two = dialling(), dialled()
    spoken = one.begin()
    proof = one.feed(two.feed(spoken))
    two.feed(proof)
    again = dialled()
    again.feed(spoken)
    with pytest.raises(HandshakeError):
        again.feed(proof)


def test_a_proof_is_worth_nothing_to_another_member() -> None:
    """Somebody between member 2, which dials member 1, and member 3."""
    one, three = dialling(sid=2, to=1), dialled(sid=3)
    with pytest.raises(HandshakeError, match="wants to reach member 1, but this is member 3"):
        three.feed(one.begin())


@pytest.mark.parametrize(
    ("greeting", "why"),
    [
        (dialling(cluster=8).begin(), "member 2 belongs to cluster 0x8, this one to 0x7"),
        (dialling(to=4).begin(), "wants to reach member 4"),
        (dialling(sid=1).begin(), "member 1 wants to reach member 1, but this is member 1"),
        (b"GET / HTTP/1.1\r\n", "its handshake starts with b'GET '"),
        (b"QPAX\0\1" + bytes(12), "uses version 1 of the member protocol, expected 2"),
    ],
)
def test_strangers_are_told_apart(greeting: bytes, why: str) -> None:
    with pytest.raises(HandshakeError, match=why):
        dialled().feed(greeting)
