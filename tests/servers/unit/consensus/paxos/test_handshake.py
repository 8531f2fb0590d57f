"""The member handshake, which requires the cluster key and a proof that is bound to the connection."""

from collections.abc import Sequence
from itertools import count

import pytest

from quorate.servers.consensus.paxos.handshake import NONCE_SIZE, Handshake, HandshakeError

CLUSTER = 7
KEY, OTHER = b"k" * 64, b"o" * 64
PROOF = 32

_nonces = count(1)


def initiator(sid: int = 2, to: int = 1, keys: Sequence[bytes] = (KEY,), cluster: int = CLUSTER) -> Handshake:
    return Handshake(cluster, sid, to, next(_nonces).to_bytes(NONCE_SIZE), keys)


def responder(sid: int = 1, keys: Sequence[bytes] = (KEY,), cluster: int = CLUSTER) -> Handshake:
    return Handshake(cluster, sid, 0, next(_nonces).to_bytes(NONCE_SIZE), keys)


def run_handshake(one: Handshake, two: Handshake) -> None:
    """Exchange data in both directions until the handshake ends. Raises HandshakeError if it fails."""
    data = one.begin()
    while data:
        data = two.feed(data)
        one, two = two, one


@pytest.mark.parametrize("keys", [(KEY,), (b"",)])
def test_members_with_same_key_authenticate(keys: Sequence[bytes]) -> None:
    one, two = initiator(keys=keys), responder(keys=keys)
    run_handshake(one, two)
    assert one.done
    assert two.done
    assert (one.sid, two.sid) == (1, 2)


def test_fragmented_handshake_keeps_trailing_frames() -> None:
    one, two = initiator(), responder()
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
def test_both_keys_are_accepted_during_rotation(mine: Sequence[bytes], theirs: Sequence[bytes]) -> None:
    for one, two in ((initiator(keys=mine), responder(keys=theirs)), (initiator(keys=theirs), responder(keys=mine))):
        run_handshake(one, two)
        assert one.done
        assert two.done


@pytest.mark.parametrize(
    ("mine", "theirs", "initiator_error", "responder_error"),
    [
        (KEY, OTHER, "member 1 does not have this member's cluster key", "a different cluster key"),
        (KEY, b"", "member 1 does not have this member's cluster key", "a cluster key, and this member has none"),
        (b"", KEY, "member 1 has a cluster key, and this one has none", "a different cluster key"),
    ],
)
def test_key_mismatch_fails_on_both_sides(
    mine: bytes, theirs: bytes, initiator_error: str, responder_error: str
) -> None:
    one, two = initiator(keys=(mine,)), responder(keys=(theirs,))
    with pytest.raises(HandshakeError, match=initiator_error) as refused:
        one.feed(two.feed(one.begin()))
    with pytest.raises(HandshakeError, match=responder_error):
        two.feed(refused.value.response)
    assert not one.done
    assert not two.done


def test_listener_rejects_wrong_proof() -> None:
    one, two = initiator(keys=(OTHER, KEY)), responder()
    with pytest.raises(HandshakeError, match="member 2 does not have") as refused:
        two.feed(one.feed(two.feed(one.begin())))
    with pytest.raises(HandshakeError, match="member 1 rejects this member"):
        one.feed(refused.value.response)
    assert not one.done


def test_reflected_or_replayed_proof_is_rejected() -> None:
    listener = responder()
    hello = initiator().begin()
    response = listener.feed(hello)
    reflected = response[-PROOF:]
    with pytest.raises(HandshakeError):
        listener.feed(b"\1" + reflected)

    # An attacker without the key replays a member's messages.
    one, two = initiator(), responder()
    recorded = one.begin()
    proof = one.feed(two.feed(recorded))
    two.feed(proof)
    again = responder()
    again.feed(recorded)
    with pytest.raises(HandshakeError):
        again.feed(proof)


def test_handshake_for_another_member_is_rejected() -> None:
    """A man in the middle forwards the connection from member 2 to member 3 instead of member 1."""
    one, three = initiator(sid=2, to=1), responder(sid=3)
    with pytest.raises(HandshakeError, match="wants to reach member 1, but this is member 3"):
        three.feed(one.begin())


@pytest.mark.parametrize(
    ("hello", "why"),
    [
        (initiator(cluster=8).begin(), "member 2 belongs to cluster 0x8, this one to 0x7"),
        (initiator(to=4).begin(), "wants to reach member 4"),
        (initiator(sid=1).begin(), "member 1 wants to reach member 1, but this is member 1"),
        (b"GET / HTTP/1.1\r\n", "its handshake starts with b'GET '"),
        (b"QPAX\0\1" + bytes(12), "uses version 1 of the member protocol, expected 5"),
    ],
)
def test_invalid_handshake_reports_reason(hello: bytes, why: str) -> None:
    with pytest.raises(HandshakeError, match=why):
        responder().feed(hello)
