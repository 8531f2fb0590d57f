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

CHALLENGE_SIZE = 32
_PREFIX = b"coordinators:"


def coordinators_key(key: bytes) -> bytes:
    """The one that goes with a cluster's key; a coordinators' key stays as it is."""
    return key if key.startswith(_PREFIX) else _PREFIX + hmac.digest(key, b"decides", "sha256").hex().encode()


def proof(key: bytes, challenge: bytes) -> bytes:
    return hmac.digest(coordinators_key(key), challenge, "sha256")


def is_proof(found: bytes, keys: Sequence[bytes], challenge: bytes) -> bool:
    """Whether any of the keys made it. All are compared, so that the time tells nothing."""
    fits = [hmac.compare_digest(found, proof(key, challenge)) for key in keys]
    return any(fits)
