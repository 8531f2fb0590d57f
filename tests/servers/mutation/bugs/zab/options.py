"""Simulation options that several bugs need."""

from typing import Final

from quorate.common.time_units import MICROSECOND, MILLISECOND

SLOW_WRITES: Final = {
    "tick": 50 * MILLISECOND,
    "duration": 2000 * MILLISECOND,
    "disk_latency": 10 * MILLISECOND,
    "requests": 300,
}
"""A write takes so long that a client can reconnect, or its session can expire, before the commit."""

LAGGING_FOLLOWERS: Final = {
    **SLOW_WRITES,
    "disk_latency": 100 * MICROSECOND,
    "delay": 100 * MICROSECOND,
    "voters": 3,
    "enabled": ["lagging"],
    "faults": 30,
    "clients": 20,
    "session_ticks": 20,
}
"""Writes are fast except at a lagging follower. With many clients, some have no pending write there."""
