"""How two members greet: each proves that it has the cluster's key before the other one reads anything else from it.

    the one that dials          the one that is dialled
    Hello                  ->
                           <-   Hello, proof
    u8 1, proof            ->
                           <-   u8 1

A u8 of 0 says that the other end's proof is refused, and ends the connection. Frames follow (``wire``).

A proof is HMAC-SHA256 of the prover's role and both Hellos, with the cluster's key (RFC 2104). A Hello has 32 random bytes,
the cluster, and the numbers of its sender and of the member that it looks for. So no proof is worth anything on another
connection, from the other end, for another member or for another cluster. The first 8 of these bytes are the same in all
greetings of a process, so that two processes that say they are the same member are told apart. A cluster without a key has an empty one: its
members greet in the same way, and anybody who knows the cluster's name can.

While the key is changed a member has several: it proves itself with the first, and takes any.
"""

import hmac
from collections.abc import Callable, Sequence
from struct import Struct

from quorate.errors import RemoteProtocolError

MAGIC = b"QPAX"
VERSION = 2
NONCE_SIZE = 32
PROCESS_SIZE = 8
"""So many of the random bytes are the same in all greetings of a process."""

Keys = Callable[[], Sequence[bytes]]
"""The cluster's keys at this time, at least one."""

_PREAMBLE = Struct(">4sH")
"""Magic and version: what every version's Hello begins with."""
_HELLO = Struct(">4sHQHH32s")
"""Magic, version, cluster, the sender's sid, the receiver's, random bytes."""
_PROOF_SIZE = 32
_YES, _NO = b"\1", b"\0"
_DIALS, _IS_DIALLED = b"dials", b"is dialled"


def no_key() -> Sequence[bytes]:
    """The keys of a cluster without one."""
    return (b"",)


class HandshakeError(RemoteProtocolError):
    """The greeting came to nothing. ``response``: what the other end is to be told before the connection ends."""

    def __init__(self, message: str, response: bytes = b"") -> None:
        super().__init__(message)
        self.response = response


class Handshake:
    """One end's part. ``begin`` and ``feed`` return what is to be sent; afterwards ``done`` says whether both ends are satisfied."""

    __slots__ = (
        "_cluster",
        "_hello",
        "_keys",
        "_nonce",
        "_own_sid",
        "_peer_hello",
        "_received",
        "_size",
        "_step",
        "done",
        "sid",
    )

    def __init__(self, cluster: int, sid: int, expected: int, nonce: bytes, keys: Sequence[bytes]) -> None:
        """``expected``: the sid of the member that was dialled; 0 if the other end dialled. ``nonce``: NONCE_SIZE bytes that nobody can guess."""
        self.sid = expected
        """The other end's, as it says; true once the greeting is over."""
        self.done = False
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
        """By which the other end's process is known again."""
        return self._peer_hello[-NONCE_SIZE:][:PROCESS_SIZE]

    def begin(self) -> bytes:
        return self._hello

    def feed(self, data: bytes) -> bytes:
        """Raises Refused."""
        self._received += data
        response = b""
        while not self.done and len(self._received) >= self._size:
            response += self._step()
        return response

    def rest(self) -> bytes:
        """What came behind the greeting, once it is over."""
        rest, self._received = self._received, b""
        return rest

    def _take(self, size: int) -> bytes:
        taken, self._received = self._received[:size], self._received[size:]
        return taken

    def _then(self, size: int, step: Callable[[], bytes]) -> None:
        self._size, self._step = size, step

    # ---- steps, each with as many bytes as it needs

    def _read_preamble(self) -> bytes:
        """Another version's Hello may be shorter: it is told apart first."""
        magic, version = _PREAMBLE.unpack_from(self._received)
        if magic != MAGIC:
            raise HandshakeError(f"no member of a cluster: it greets with {magic!r}")
        if version != VERSION:
            raise HandshakeError(
                f"the other end speaks version {version} of the members' protocol; this member speaks {VERSION}"
            )
        self._then(_HELLO.size, self._read_hello)
        return b""

    def _read_hello(self) -> bytes:
        dialled = self.sid
        self._peer_hello = self._take(_HELLO.size)
        _, _, cluster, sid, to, _ = _HELLO.unpack(self._peer_hello)
        if cluster != self._cluster:
            raise HandshakeError(f"member {sid} belongs to cluster {cluster:#x}, this one to {self._cluster:#x}")
        if to != self._own_sid or sid in (0, self._own_sid) or (dialled and sid != dialled):
            raise HandshakeError(f"member {sid} looks for member {to}; this is {self._own_sid}")
        if dialled:
            self._then(_PROOF_SIZE, self._read_listener_proof)
            return b""
        self.sid = sid
        self._hello = self._pack(sid)
        self._then(len(_YES), self._read_verdict)
        return self._hello + self._proof(self._keys[0], _IS_DIALLED, self._peer_hello, self._hello)

    def _read_listener_proof(self) -> bytes:
        self._check(_IS_DIALLED, self._hello, self._peer_hello)
        self._then(len(_YES), self._read_final_verdict)
        return _YES + self._proof(self._keys[0], _DIALS, self._hello, self._peer_hello)

    def _read_verdict(self) -> bytes:
        self._check_verdict()
        self._then(_PROOF_SIZE, self._read_dialler_proof)
        return b""

    def _read_dialler_proof(self) -> bytes:
        self._check(_DIALS, self._peer_hello, self._hello)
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
        # all are compared, so that the time tells nothing
        fits = [hmac.compare_digest(found, self._proof(key, role, dialling, dialled)) for key in self._keys]
        if not any(fits):
            what = (
                "does not have this member's cluster key"
                if any(self._keys)
                else "has a cluster key, and this one has none"
            )
            raise HandshakeError(f"member {self.sid} {what}", _NO)

    def _check_verdict(self) -> None:
        if self._take(len(_YES)) != _YES:
            what = (
                "another cluster key than this member" if any(self._keys) else "a cluster key, and this member has none"
            )
            raise HandshakeError(f"member {self.sid} refuses this member: it has {what}")
