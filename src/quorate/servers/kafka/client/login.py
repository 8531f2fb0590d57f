"""The credentials with which a node authenticates to other nodes over SASL."""

from typing import Final, NamedTuple

from quorate.common.time_units import SECOND

REAUTHENTICATION_INTERVAL_MIN: Final = 1 * SECOND
"""A connection may re-authenticate at most this often, as in Kafka's ``KafkaChannel``."""
SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
"""The hash function of each SCRAM mechanism."""


class Login(NamedTuple):
    """A user name and password. ``mechanism`` is PLAIN or a key of ``SCRAM_HASHES``."""

    mechanism: str
    user: str
    password: str
