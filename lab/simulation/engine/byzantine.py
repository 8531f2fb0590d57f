"""Limited Byzantine faults: one member sends invalid messages.

A faulty peer sends absurd numbers, corrupt entries and out-of-order messages. The receiver can either detect each of
these or is not harmed by it. A faulty peer never makes a plausible false claim about what it holds or has promised,
because no crash-fault-tolerant protocol survives that.

The nemesis picks one faulty peer at a time; the fault kind is ``"liar"``. Each protocol defines its forged messages in
its module ``byzantine``. All invariants must hold as they do without this fault.
"""

from typing import Final, NamedTuple

from lab.simulation.engine.scheduler import RandomStream

ABSURD_32: Final = (3 << 29, (1 << 31) - 2, (1 << 31) - 1)
ABSURD_64: Final = (3 << 61, (1 << 63) - 2, (1 << 63) - 1)
"""Numbers that fit a signed 32-bit or 64-bit field but that no cluster can have reached, in ascending order."""


class FaultyPeer(NamedTuple):
    """The member that sends forged messages. They are all drawn from ``stream``, so they shift no other draw."""

    sid: int
    stream: RandomStream
