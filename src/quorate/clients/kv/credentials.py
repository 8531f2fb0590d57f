"""Finds the key with which a coordinator authenticates (see ``kv.protocol.coordinator_auth``)."""

from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import read_keys
from quorate.servers.kv.protocol.coordinator_auth import proof

_SUFFIX = ".key"
"""The required suffix of a key file that a member names, so that a member cannot make us read arbitrary files."""


def proof_from(file: str, named: str, challenge: bytes) -> bytes:
    """Return the proof for a challenge, or ``b""`` if no key is available.

    Args:
        file: The client's own key file, or "" if it has none.
        named: The key file that a member on this machine has named. It is used only if ``file`` is empty.
        challenge: The challenge in the member's response to HELLO.

    Raises:
        UsageError: The client's own key file cannot be read.
    """
    if not file and not named.endswith(_SUFFIX):
        return b""
    try:
        return proof(read_keys(file or named)[0], challenge)
    except UsageError:
        if file:
            raise
        # This user has no permission to read the member's key. The member will reject the requests that need it, with a
        # reason.
        return b""
