"""The terms in which the search explains a wrong outcome. ``anomalies`` and ``shapes`` have the rules.

The names of the races follow Berenson et al., "A Critique of ANSI SQL Isolation Levels" (1995).
"""

from enum import Enum
from typing import NamedTuple


class Anomaly(Enum):
    """A kind of bug. The value is the title of its findings."""

    LOST_UPDATE = "lost update: a write relies on a read that is out of date"
    CHECK_THEN_ACT = "lost update: two requests pass the same check, and both write"
    EARLY_UNLOCK = "lost update: a lock is released before the commit"
    EXPIRED_LOCK = "lost update: a lock is used after its session has ended"
    WRITE_SKEW = "write skew: a request decides on data that another one changes"
    PHANTOM = "phantom: a row is added between a query and the write that relies on it"
    PHANTOM_ERROR = "phantom: a query misses a new row, so the write after it fails"
    DELETED_ROW = "non-repeatable read: a row is deleted between its check and its use"
    READ_SKEW = "read skew: a request sees data from both before and after another one's write"
    WRITE_CYCLE = "write cycle: the writes of two requests interleave"
    WRITE_CONFLICT = "write conflict: a request fails because another one has written first"
    DEADLOCK = "deadlock: two transactions wait for each other's locks"
    SLOW_READER = "stale cache: a cache gets an old value from a slow reader"
    EARLY_INVALIDATION = "stale cache: a cache is invalidated before the commit, and refilled with the old value"
    DUPLICATE_JOB = "duplicate job: two workers take the same job"
    EARLY_JOB = "early job: background work overtakes the request that has started it"
    RACE = "race: two concurrent runs give a result that no serial order gives"

    DUAL_WRITE = "dual write: one system gets a change, and the other does not"
    DUPLICATE_WRITE = "duplicate write: an effect happens twice"
    IGNORED_ERROR = "ignored error: a write fails, but its request reports success"
    EMPTY_SUCCESS = "ignored error: a write fails, but its request gets an empty response that means success"
    LOST_WORK = "lost work: accepted work is not done"
    STALL = "stalled app: after one error, a process lives on, but does no further work"
    OLD_MASTER = "stalled app: after a Redis failover, the requests do not work again"
    PARTIAL_WRITE = "partial write: a failed action is left half done"
    WRONG_RECOVERY = "wrong recovery: the handling of a failure leaves wrong data"
    FAILED_CHECK = "a check fails"

    LOST_REDIS_WRITE = "lost write: a Redis failover takes back an acknowledged write"
    LOST_RECORD = "lost record: a Kafka failover takes back an acknowledged record"
    EXPIRED_LEASE = "expired lease: a process pauses, and then writes although another one has taken over"
    FAILED_READ = "failed read: an app goes on as if there were no data"
    LATE_REQUEST = "late request: a call is executed after its caller has given up"
    REPLICA_LAG = "replica lag: a decision relies on a replica that lacks the latest commit"
    REORDERED_RECORDS = "another order: a record overtakes an earlier one"
    REORDERED_REQUESTS = "another order: an old request arrives late or twice, and is applied"


class Assumption(NamedTuple):
    """What an application relies on, and an experiment breaks. ``advice`` has the sentence for each anomaly."""

    anomaly: Anomaly
    subject: str
    """The lock, topic or replica, with a name that is the same in every search. Each gets one finding."""
    seconds: int = 0
    """The shortest delay that breaks the assumption, or 0 if any does."""


class Cause(NamedTuple):
    """The explanation of a wrong outcome."""

    anomaly: Anomaly
    place: str
    """The statement to blame, such as ``UPDATE stock``."""
    id: str
    """Six hexadecimal digits, which stand for that statement in one route. They stay the same until it changes."""
    statement: str = ""
    """The statement without its values and its route. Other routes may send it from the same line, or another."""
