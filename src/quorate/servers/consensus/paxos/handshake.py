"""The handshake between two members. Each proves that it has the cluster key before the other reads any frame from it.

    dialler                     listener
    Hello                  ->
                           <-   Hello, proof
    u8 1, proof            ->
                           <-   u8 1

A u8 of 0 rejects the peer's proof and ends the connection. After the handshake, frames follow (``wire``).

A proof is the HMAC-SHA256 (RFC 2104) of the prover's role and both Hellos, under the cluster key. A Hello contains 32
random bytes, the cluster id, and the sids of the sender and the intended receiver. So a proof cannot be replayed on
another connection, in the other direction, or for another member or cluster.

A Hello is ``"QPAX", u16 version, u64`` BLAKE2b-64 of the cluster's name, ``u16 sender, u16 receiver``, and the random
bytes. The role is ``dials`` or ``is dialled``, and the dialler's Hello comes first.

The first 8 random bytes are the same in all handshakes of a process. They distinguish two processes that claim the same
sid.

A cluster without a key uses the empty key, so any client that knows the cluster's name can complete the handshake.
During key rotation a member has several keys: it signs with the first and accepts all of them.
"""

import hmac
from collections.abc import Callable, Sequence
from struct import Struct

from quorate.errors import RemoteProtocolError

MAGIC = b"QPAX"
VERSION = 5
NONCE_SIZE = 32
PROCESS_SIZE = 8
"""The number of random bytes that are the same in all handshakes of a process."""

Keys = Callable[[], Sequence[bytes]]
"""A function that returns the current cluster keys, at least one."""

_PREAMBLE = Struct(">4sH")
"""The magic and the version, with which the Hello of every version starts."""
_HELLO = Struct(">4sHQHH32s")
"""The magic, version, cluster id, sender's sid, receiver's sid, and random bytes."""
_PROOF_SIZE = 32
_YES, _NO = b"\1", b"\0"
_DIALLER_LABEL, _LISTENER_LABEL = b"dials", b"is dialled"


def no_key() -> Sequence[bytes]:
    """Return the keys of a cluster that has no key."""
    return (b"",)


class HandshakeError(RemoteProtocolError):
    """The handshake failed. ``response`` must be sent to the peer before the connection is closed."""

    def __init__(self, message: str, response: bytes = b"") -> None:
        super().__init__(message)
        self.response = response


class Handshake:
    """One side of a handshake. ``begin`` and ``feed`` return the bytes to send; ``done`` is set on success."""

    def __init__(self, cluster: int, sid: int, expected: int, nonce: bytes, keys: Sequence[bytes]) -> None:
        """Create the state of one side.

        Args:
            cluster: The cluster id.
            sid: This member's sid.
            expected: The sid of the member that was dialled, or 0 for an incoming connection.
            nonce: NONCE_SIZE unpredictable bytes.
            keys: The cluster keys.
        """
        self.sid = expected
        """The sid that the peer claims. It is authenticated once ``done`` is set."""
        self.done = False
        self.foreign = 0
        """The sid that the peer has claimed, if it has named another cluster."""
        self._cluster = cluster
        self._own_sid = sid
        self._nonce = nonce
        self._keys = keys
        self._hello = self._pack(expected) if expected else b""
        self._peer_hello = b""
        self._received = b""
        self._size = _PREAMBLE.size
        self._step = self._read_preamble

    def _pack(self, to: int) -> bytes:
        return _HELLO.pack(MAGIC, VERSION, self._cluster, self._own_sid, to, self._nonce)

    @property
    def process(self) -> bytes:
        """The bytes that identify the peer's process."""
        return self._peer_hello[-NONCE_SIZE:][:PROCESS_SIZE]

    def begin(self) -> bytes:
        return self._hello

    def feed(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send. Raises HandshakeError."""
        self._received += data
        response = b""
        while not self.done and len(self._received) >= self._size:
            response += self._step()
        return response

    def rest(self) -> bytes:
        """Return the bytes that were received after the end of the handshake."""
        rest, self._received = self._received, b""
        return rest

    def _take(self, size: int) -> bytes:
        taken, self._received = self._received[:size], self._received[size:]
        return taken

    def _then(self, size: int, step: Callable[[], bytes]) -> None:
        self._size, self._step = size, step

    # ---- steps; each runs when enough bytes have arrived

    def _read_preamble(self) -> bytes:
        """Check the version first, because the Hello of another version may be shorter."""
        magic, version = _PREAMBLE.unpack_from(self._received)
        if magic != MAGIC:
            raise HandshakeError(f"the peer is not a cluster member: its handshake starts with {magic!r}")
        if version != VERSION:
            raise HandshakeError(f"the peer uses version {version} of the member protocol, expected {VERSION}")
        self._then(_HELLO.size, self._read_hello)
        return b""

    def _read_hello(self) -> bytes:
        dialled = self.sid
        self._peer_hello = self._take(_HELLO.size)
        _, _, cluster, sid, to, _ = _HELLO.unpack(self._peer_hello)
        if cluster != self._cluster:
            self.foreign = sid
            raise HandshakeError(f"member {sid} belongs to cluster {cluster:#x}, this one to {self._cluster:#x}")
        if to != self._own_sid or sid in (0, self._own_sid) or (dialled and sid != dialled):
            raise HandshakeError(f"member {sid} wants to reach member {to}, but this is member {self._own_sid}")
        if dialled:
            self._then(_PROOF_SIZE, self._read_listener_proof)
            return b""
        self.sid = sid
        self._hello = self._pack(sid)
        self._then(len(_YES), self._read_verdict)
        return self._hello + self._proof(self._keys[0], _LISTENER_LABEL, self._peer_hello, self._hello)

    def _read_listener_proof(self) -> bytes:
        self._check(_LISTENER_LABEL, self._hello, self._peer_hello)
        self._then(len(_YES), self._read_final_verdict)
        return _YES + self._proof(self._keys[0], _DIALLER_LABEL, self._hello, self._peer_hello)

    def _read_verdict(self) -> bytes:
        self._check_verdict()
        self._then(_PROOF_SIZE, self._read_dialler_proof)
        return b""

    def _read_dialler_proof(self) -> bytes:
        self._check(_DIALLER_LABEL, self._peer_hello, self._hello)
        self.done = True
        return _YES

    def _read_final_verdict(self) -> bytes:
        self._check_verdict()
        self.done = True
        return b""

    # ---- proofs

    def _proof(self, key: bytes, role: bytes, dialling: bytes, dialled: bytes) -> bytes:
        return hmac.digest(key, role + dialling + dialled, "sha256")

    def _check(self, role: bytes, dialling: bytes, dialled: bytes) -> None:
        found = self._take(_PROOF_SIZE)
        # Compare against every key, so that the timing reveals nothing.
        matches = [hmac.compare_digest(found, self._proof(key, role, dialling, dialled)) for key in self._keys]
        if not any(matches):
            what = (
                "does not have this member's cluster key"
                if any(self._keys)
                else "has a cluster key, and this one has none"
            )
            raise HandshakeError(f"member {self.sid} {what}", _NO)

    def _check_verdict(self) -> None:
        if self._take(len(_YES)) != _YES:
            what = "a different cluster key" if any(self._keys) else "a cluster key, and this member has none"
            raise HandshakeError(f"member {self.sid} rejects this member: it has {what}")
