"""How a coordinator of transactions proves to a member that it may decide them.

Where the cluster has a key, a member's answer to HELLO has a challenge of random bytes. The coordinator sends PROVE with
the HMAC-SHA256 (RFC 2104) of the challenge. Its key follows from the cluster's key, and not the other way round: a host
that has only the coordinators' key cannot pass for a member.

The answer to a client on the same machine also names the file of the cluster's key. A coordinator that runs as the
member's user can read that file, and needs no key of its own. Tor's controllers log in in this way (control-spec,
SAFECOOKIE).
"""

import hmac
from collections.abc import Sequence

from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import read_keys

CHALLENGE_SIZE = 32
_PREFIX = b"coordinators:"
_SUFFIX = ".key"
"""Of the names of files that a member may name: no other file is read because somebody says so."""


def coordinators_key(key: bytes) -> bytes:
    """The one that goes with a cluster's key; a coordinators' key stays as it is."""
    return key if key.startswith(_PREFIX) else _PREFIX + hmac.digest(key, b"decides", "sha256").hex().encode()


def proof(key: bytes, challenge: bytes) -> bytes:
    return hmac.digest(coordinators_key(key), challenge, "sha256")


def is_proof(found: bytes, keys: Sequence[bytes], challenge: bytes) -> bool:
    """Whether any of the keys made it. All are compared, so that the time tells nothing."""
    fits = [hmac.compare_digest(found, proof(key, challenge)) for key in keys]
    return any(fits)


def proof_from(file: str, named: str, challenge: bytes) -> bytes:
    """With the key in the client's own ``file`` if it has one, else in the file that a member on this machine has ``named``; empty if that cannot be read.

    Raises UsageError if the client's own cannot."""
    if not file and not named.endswith(_SUFFIX):
        return b""
    try:
        return proof(read_keys(file or named)[0], challenge)
    except UsageError:
        if file:
            raise
        # it is not for this user: the member refuses what needs a key, and says why
        return b""
