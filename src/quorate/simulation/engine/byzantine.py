"""A member that lies within its rights (docs/decisions/0025).

A liar sends numbers beyond reason, damaged entries, and messages out of turn. Its receiver can tell each of these from the truth, or takes no harm from it.
A liar never makes a plausible false claim about what it holds or has promised: no protocol against crashes survives that.

The nemesis appoints one liar at a time. Each protocol has its lies in a module ``lies``. A run with a liar must keep every promise of a run without one.
"""

from typing import Final, NamedTuple

from quorate.simulation.engine.scheduler import RandomStream

ABSURD_32: Final = (3 << 29, (1 << 31) - 2, (1 << 31) - 1)
ABSURD_64: Final = (3 << 61, (1 << 63) - 2, (1 << 63) - 1)
"""Numbers that fit a signed field of so many bits, and that no cluster can have reached. The least comes first."""


class FaultyPeer(NamedTuple):
    """All lies are drawn from ``stream``, so they shift no other draw of the run."""

    sid: int
    stream: RandomStream
