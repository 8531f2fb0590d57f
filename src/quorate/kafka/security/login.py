"""The credentials with which a node authenticates to other nodes over SASL."""

from typing import Final, NamedTuple

SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
"""By mechanism."""


class Login(NamedTuple):
    """``mechanism``: PLAIN or one of HASHES."""

    mechanism: str
    user: str
    password: str
