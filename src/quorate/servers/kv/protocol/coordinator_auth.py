"""Challenge-response authentication of transaction coordinators.

If the cluster has a key, a member's response to HELLO contains a random challenge. The coordinator sends PROVE with the
HMAC-SHA256 (RFC 2104) of the challenge. The coordinators' key is derived from the cluster key by a one-way function, so
a host that has only the coordinators' key cannot impersonate a member.

The coordinators' key is the text ``coordinators:``, followed by the hex HMAC-SHA256 of the text ``decides`` under the
cluster key.

The response to a client on the same machine also names the file of the cluster key. A coordinator that runs as the
member's user can read that file, and needs no key of its own. Tor's controllers authenticate in the same way
(control-spec, SAFECOOKIE).
"""

import hmac
from collections.abc import Sequence

CHALLENGE_SIZE = 32
_PREFIX = b"coordinators:"


def coordinators_key(key: bytes) -> bytes:
    """Derive the coordinators' key from a cluster key. A coordinators' key is returned unchanged."""
    return key if key.startswith(_PREFIX) else _PREFIX + hmac.digest(key, b"decides", "sha256").hex().encode()


def proof(key: bytes, challenge: bytes) -> bytes:
    """Return the proof for a challenge. ``key`` is the cluster key or the coordinators' key."""
    return hmac.digest(coordinators_key(key), challenge, "sha256")


def is_proof(found: bytes, keys: Sequence[bytes], challenge: bytes) -> bool:
    """Return True if any of the keys made this proof. All keys are compared, to avoid a timing side channel."""
    matches = [hmac.compare_digest(found, proof(key, challenge)) for key in keys]
    return any(matches)
