"""Session passwords, which a client presents to resume its session on any server (ZooKeeperServer.generatePasswd).

The password depends only on the session id, so every server of an ensemble can check it, whether it runs Apache
ZooKeeper or Quorate. It prevents resuming the wrong session by mistake, and is not a secret.
"""

from struct import Struct
from typing import Final

PASSWORD_BYTES = 16

_SECRET = 0xB3415C00

# java.util.Random is a 48-bit linear congruential generator whose high 32 bits are the next int.
_MULTIPLIER = 0x5DEECE66D
_INCREMENT = 0xB
_MASK = (1 << 48) - 1
# nextBytes emits each int in little-endian order.
_FOUR_INTS: Final = Struct("<IIII")


def session_password(session: int) -> bytes:
    """Return the 16-byte password of ``session``, a signed 64-bit id."""
    first = ((session ^ _SECRET ^ _MULTIPLIER) * _MULTIPLIER + _INCREMENT) & _MASK
    second = (first * _MULTIPLIER + _INCREMENT) & _MASK
    third = (second * _MULTIPLIER + _INCREMENT) & _MASK
    fourth = (third * _MULTIPLIER + _INCREMENT) & _MASK
    return _FOUR_INTS.pack(first >> 16, second >> 16, third >> 16, fourth >> 16)
