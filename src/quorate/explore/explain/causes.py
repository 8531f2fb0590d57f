"""The terms in which the search explains a wrong outcome. ``anomalies`` and ``shapes`` have the rules.

The names of the races follow Berenson et al., "A Critique of ANSI SQL Isolation Levels" (1995).
"""

from enum import Enum
from typing import NamedTuple


class Anomaly(Enum):
    """A kind of bug. The value is the title of its findings.

    The docstrings become a table in docs/reference/reports.md. In them, A and B are the two requests of a race. The
    members of the last group need none, because ``advice`` has the assumption that each of them breaks.
    """

    LOST_UPDATE = "lost update: a write relies on a read that is out of date"
    """A reads a row, B changes it, and A overwrites it."""
    CHECK_THEN_ACT = "lost update: two requests pass the same check, and both write"
    """As a lost update, and only one request should have succeeded."""
    EARLY_UNLOCK = "lost update: a lock is released before the commit"
    """A takes a lock that B has released, and reads a row before B commits its change."""
    EXPIRED_LOCK = "lost update: a lock is used after its session has ended"
    """A's session expires, B takes over, and A then writes."""
    WRITE_SKEW = "write skew: a request decides on data that another one changes"
    """A reads a row, B changes it, and A writes another row."""
    PHANTOM = "phantom: a row is added between a query and the write that relies on it"
    """A's query misses B's new row, and A writes."""
    PHANTOM_ERROR = "phantom: a query misses a new row, so the write after it fails"
    """A's query misses B's new row, and A's write fails."""
    DELETED_ROW = "non-repeatable read: a row is deleted between its check and its use"
    """A reads a row, B deletes it, and A goes on."""
    READ_SKEW = "read skew: a request sees data from both before and after another one's write"
    """A read sees half of the other request's work."""
    WRITE_CYCLE = "write cycle: the writes of two requests interleave"
    """A writes first in one place, and B in another."""
    WRITE_CONFLICT = "write conflict: a request fails because another one has written first"
    """A reads a row, B changes it, and A's write fails."""
    DEADLOCK = "deadlock: two transactions wait for each other's locks"
    """Each request needs a lock that the other holds."""
    SLOW_READER = "stale cache: a cache gets an old value from a slow reader"
    """A reads a row, B changes it, and A caches the old value."""
    EARLY_INVALIDATION = "stale cache: a cache is invalidated before the commit, and refilled with the old value"
    """A invalidates the cache, and B refills it before A's commit."""
    DUPLICATE_JOB = "duplicate job: two workers take the same job"
    """Two workers find the same job, or one takes back the other's running job."""
    EARLY_JOB = "early job: background work overtakes the request that has started it"
    """A request's job runs before the request's last write."""
    RACE = "race: two concurrent runs give a result that no serial order gives"
    """The search has found no cycle, so only the pause is marked."""

    DUAL_WRITE = "dual write: one system gets a change, and the other does not"
    """After a fault, only one of two systems has a request's change. A write cycle across two systems has this name
    too."""
    DUPLICATE_WRITE = "duplicate write: an effect happens twice"
    """After a fault, a write was made again, although its first attempt had taken effect."""
    IGNORED_ERROR = "ignored error: a write fails, but its request reports success"
    """A write was refused, but its request reported success."""
    EMPTY_SUCCESS = "ignored error: a write fails, but its request gets an empty response that means success"
    """As an ignored error, and the response lacks its usual body."""
    LOST_WORK = "lost work: accepted work is not done"
    """After a fault, work that was accepted is never done."""
    STALL = "stalled app: after one error, a process lives on, but does no further work"
    """After an injected error, the same processes do not do the work of the next action."""
    OLD_MASTER = "stalled app: after a Redis failover, the requests do not work again"
    """After a Redis failover, the same processes do not do the work of the next action."""
    PARTIAL_WRITE = "partial write: a failed action is left half done"
    """A failed request has made only some of its writes."""
    WRONG_RECOVERY = "wrong recovery: the handling of a failure leaves wrong data"
    """The handling of the failure has left other data than any fault-free run."""
    FAILED_CHECK = "a check fails"
    """The scenario's ``check`` fails, and the writes show no reason."""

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
