"""Suggests a fix for each anomaly, in the terms of the framework that has sent its statements.

Each fix for a framework is part of a program in examples/recipes, in which the search finds nothing.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import ExperimentOutcome
from quorate.explore.services import SQL_SERVICES
from quorate.explore.stacks.frames import Framework


class Advice(NamedTuple):
    """The fix for one anomaly."""

    general: str
    recipe: str = ""
    """The anchor in docs/fix/recipes.md."""
    idioms: Mapping[Framework, str] = {}
    """The form of the fix in some frameworks. The first one that the code uses is shown."""
    request_recipe: str = ""
    """The anchor to show instead if a request has sent one of the statements."""
    assumption: str = ""
    """For the anomaly of an ``Assumption``: its sentence, which may use ``{subject}`` and ``{seconds}``."""
    lesson: str = ""
    """The argument of ``quorate demo`` that shows the mechanism."""


_LOCK_ROWS: Final = {
    Framework.DJANGO: "In Django, read with select_for_update() inside transaction.atomic().",
    Framework.SQLALCHEMY: "In SQLAlchemy, read with select(…).with_for_update() in the transaction that writes.",
    Framework.JPA: "With JPA, read through a repository method that has @Lock(LockModeType.PESSIMISTIC_WRITE), inside "
    "a @Transactional method.",
    Framework.MYBATIS_PLUS: 'With MyBatis-Plus, add .last("FOR UPDATE") to the query, inside a @Transactional method.',
    Framework.SPRING: "In Spring, the read and the write must be in the same @Transactional method.",
}
_UNIQUE: Final = {
    Framework.DJANGO: "In Django, add a UniqueConstraint to the model, and use get_or_create().",
    Framework.SQLALCHEMY: "In SQLAlchemy, add the row inside session.begin_nested(), and catch IntegrityError.",
    Framework.JPA: "With JPA, call saveAndFlush(), and catch DataIntegrityViolationException outside the transaction.",
    Framework.SPRING: "In Spring, catch DuplicateKeyException around the insert.",
}
_SKIP_LOCKED: Final = {
    Framework.DJANGO: "In Django, read the jobs with select_for_update(skip_locked=True) inside transaction.atomic().",
    Framework.SQLALCHEMY: "In SQLAlchemy, read the jobs with select(…).with_for_update(skip_locked=True).",
    Framework.SPRING: "Every instance runs a @Scheduled method. Make it @Transactional, and lock the rows in it.",
}
_ATOMIC: Final = {
    Framework.DJANGO: "In Django, put them inside transaction.atomic().",
    Framework.SQLALCHEMY: "In SQLAlchemy, commit the session only once, after the last write.",
    Framework.SPRING: "In Spring, make them in one @Transactional method.",
}
_GUARD_CACHE: Final = {
    Framework.CACHEOPS: "With django-cacheops, you can pass keep_fresh=True to @cached_as instead.",
    Framework.SPRING: "In Spring, make the @Cacheable and @CacheEvict methods @Transactional, and put the cache inside "
    "the transaction with @EnableTransactionManagement(order = Ordered.LOWEST_PRECEDENCE - 1). In Spring Boot 4, also "
    "give the cache a RedisCacheWriter with immediateWrites().",
}
_TASKS: Final = {
    Framework.DJANGO: "For a task of Celery or Django, call quorate.outbox.delay(connection, task, …) "
    "inside transaction.atomic().",
    Framework.SQLALCHEMY: "For a Celery task, call quorate.outbox.delay(session, task, …) before the session's commit.",
}
_CONNECTION_ERRORS: Final = {
    Framework.SPRING: "Spring MVC can mistake a closed database connection for a client that has gone, and then sends "
    "an empty status 200. Add an @ExceptionHandler for DataAccessException and TransactionException."
}

ADVICE: Final = {
    Anomaly.LOST_UPDATE: Advice(
        "Lock the row before you read it (SELECT ... FOR UPDATE), or make the write conditional on what was read "
        "(WHERE version = ..., WATCH, quorate.optimistic). Write only the fields that change, and let the server do "
        "the arithmetic.",
        "a-lost-update",
        _LOCK_ROWS,
    ),
    Anomaly.CHECK_THEN_ACT: Advice(
        "Repeat the check in the write, and test how many rows it has changed (UPDATE ... WHERE, SET NX). Or lock the "
        "row before the check (SELECT ... FOR UPDATE).",
        "check-then-act",
        _LOCK_ROWS,
    ),
    Anomaly.EARLY_UNLOCK: Advice(
        "The next holder of the lock reads before the previous one has committed. Release the lock after the commit.",
        "a-lock-released-before-the-commit",
        {
            Framework.SPRING: "A @Transactional method commits after its finally block. Take the lock outside it, for "
            "example around a TransactionTemplate."
        },
    ),
    Anomaly.EXPIRED_LOCK: Advice(
        "A process cannot know that it still holds a lock. Let the write itself check the lock, or a fencing token.",
        "a-lock-used-after-its-session-ended",
    ),
    Anomaly.WRITE_SKEW: Advice(
        "Lock all rows on which the decision depends (SELECT ... FOR UPDATE), and not only the one that you change.",
        "write-skew",
        _LOCK_ROWS,
    ),
    Anomaly.PHANTOM: Advice(
        "A query cannot lock a row that does not exist yet. If the row must be unique, add a unique constraint, and "
        "handle its violation. For a count, a sum or a maximum, lock the parent row before the query.",
        "a-phantom",
        _UNIQUE,
    ),
    Anomaly.PHANTOM_ERROR: Advice(
        "The constraint has protected the data, but its violation is not handled. Respond as if the check had found "
        "the row, or use the existing row (ON CONFLICT DO NOTHING).",
        "a-phantom",
        _UNIQUE,
    ),
    Anomaly.DELETED_ROW: Advice(
        "Lock the row when you check it (SELECT ... FOR UPDATE), so that the deletion has to wait. Or test how many "
        "rows your write has changed, and respond as if the check had found none.",
        "check-then-act",
        _LOCK_ROWS,
    ),
    Anomaly.READ_SKEW: Advice(
        "Take the result from the write itself (RETURNING, the reply of INCR) instead of reading it in another step. "
        "Let a reader use one statement or one snapshot, and let a writer commit only once."
    ),
    Anomaly.WRITE_CYCLE: Advice("Put the writes into one transaction.", idioms=_ATOMIC),
    Anomaly.WRITE_CONFLICT: Advice(
        "Treat the conflict as a normal outcome: repeat the whole transaction, or respond with status 409. Or avoid it "
        "by locking the row before you read it (SELECT ... FOR UPDATE).",
        "a-lost-update",
        _LOCK_ROWS,
    ),
    Anomaly.DEADLOCK: Advice(
        "Let all transactions lock their rows in the same order, such as by id. An INSERT also locks the rows that "
        "its foreign keys refer to, so lock those first if you change them later.",
        "a-deadlock",
    ),
    Anomaly.SLOW_READER: Advice(
        "Invalidating after the commit does not prevent this. Let the reader lock the row (SELECT ... FOR SHARE) until "
        "it has stored the value, so that the writer has to wait. If a decorator stores it, the transaction must "
        "enclose that call. For a list that gets new rows, let both lock the parent row.",
        "a-stale-cache",
        _GUARD_CACHE,
    ),
    Anomaly.EARLY_INVALIDATION: Advice(
        "Invalidate the cache after the commit. A slow reader can then still store an old value. To prevent both, "
        "invalidate after the write, and let the reader lock the row (SELECT ... FOR SHARE) until it has stored it.",
        "a-stale-cache",
        _GUARD_CACHE,
    ),
    Anomaly.DUPLICATE_JOB: Advice(
        "Claim a job in the step that finds it: lock its row until the work is committed (FOR UPDATE SKIP LOCKED), or "
        "change its state with a conditional UPDATE and test the row count.",
        "two-schedulers",
        _SKIP_LOCKED,
    ),
    Anomaly.EARLY_JOB: Advice(
        "Start the job only after the request's last write is committed, or store the job in the same transaction (an "
        "outbox).",
        "a-dual-write",
        _TASKS,
    ),
    Anomaly.RACE: Advice(
        "The search has not recognized a pattern. Look at what the delayed request had read before its pause, and make "
        "that read and the following write one atomic step."
    ),
    Anomaly.DUAL_WRITE: Advice(
        "No order of two writes to different systems is safe. Keep both in one database, or store the second one in "
        "the first one's transaction and deliver it afterwards (an outbox). Its receiver must tolerate duplicates.",
        "a-dual-write",
        _TASKS,
    ),
    Anomaly.DUPLICATE_WRITE: Advice(
        "The first attempt had taken effect when it was repeated. Choose an id before the first attempt, send it with "
        "every attempt, and let the receiver reject an id that it has seen (a unique constraint, an idempotency key). "
        "Store the id atomically with the effect, and keep it until the last retry.",
        "a-record-processed-twice",
        request_recipe="an-idempotency-key",
    ),
    Anomaly.IGNORED_ERROR: Advice(
        "Report success only after the write is confirmed. Check its result, and do not swallow its error.",
        "an-ignored-error",
        _CONNECTION_ERRORS,
    ),
    Anomaly.EMPTY_SUCCESS: Advice(
        "The code that handles errors for all routes sends a success status. Let it send status 500.",
        "an-ignored-error",
        _CONNECTION_ERRORS,
    ),
    Anomaly.LOST_WORK: Advice(
        "Keep a durable note of the work until it is done, and let something retry it. In a worker, take the job under "
        "a lease in one step, and acknowledge it or commit its offset only afterwards. The work must then be "
        "idempotent. If it was skipped because of a lock, repeat that lock's release until it succeeds.",
        "a-lost-job",
    ),
    Anomaly.STALL: Advice(
        "Catch errors inside the worker's loop, and connect again. Or end the whole process when one of its threads "
        "fails, so that its supervisor restarts it."
    ),
    Anomaly.PARTIAL_WRITE: Advice(
        "If callers repeat this action until it succeeds, set `retry` in the scenario. Otherwise, put its writes into "
        "one transaction.",
        idioms=_ATOMIC,
    ),
    Anomaly.WRONG_RECOVERY: Advice(
        "A request that ends with an error may have taken effect, so compensate only for a definite refusal. If the "
        "data marks work in progress, give it a lease, so that another process finishes or removes it.",
        "a-commit-taken-for-a-failure",
    ),
    Anomaly.FAILED_CHECK: Advice(""),
    Anomaly.OLD_MASTER: Advice(
        "Use a client that asks the sentinels for the master whenever it reconnects, and keep no address. Load a "
        "script again after NOSCRIPT.",
        "a-write-that-a-redis-failover-takes-back",
        lesson="sentinel",
    ),
    Anomaly.LOST_REDIS_WRITE: Advice(
        "Let the database enforce the rule, with a unique key or a conditional UPDATE. Or send WAIT after the write, "
        "on the same connection, and fail unless every replica has confirmed it.",
        "a-write-that-a-redis-failover-takes-back",
        assumption="the Redis master never fails before its replicas have a write to {subject}",
        lesson="sentinel",
    ),
    Anomaly.LOST_RECORD: Advice(
        "Produce with acks=all, and give the topic three replicas and min.insync.replicas=2.",
        "a-record-that-only-the-leader-has",
        assumption="no leader of {subject} ever fails before its followers have a record",
        lesson="kafka",
    ),
    Anomaly.EXPIRED_LEASE: Advice(
        "A longer lease or a renewal does not prevent this, because a paused process renews nothing. Let the write "
        "itself check what was read, or the lease's owner (UPDATE ... WHERE), and test how many rows it has changed.",
        "an-expired-lease",
        assumption="the holder of {subject} never pauses for {seconds} s",
        lesson="optimistic",
    ),
    Anomaly.FAILED_READ: Advice(
        "An error does not mean that there is no data. Let the request or the job fail, or read the data from another"
        " source.",
        "a-failed-read",
        assumption="a read of {subject} never fails",
        lesson="sentinel",
    ),
    Anomaly.LATE_REQUEST: Advice(
        "A timeout does not stop a call. Give it an id, and let the receiver store that id with the effect. A "
        "cancellation must store the id too, even if it finds nothing to cancel, so that the late call is refused.",
        "a-late-request",
        assumption="{subject} is never executed after its caller's timeout",
        lesson="2pc",
    ),
    Anomaly.REPLICA_LAG: Advice(
        "Read from the primary whenever a write depends on the result. If a row is missing on a replica, ask the "
        "primary before you conclude that it does not exist.",
        "a-lagging-replica",
        assumption="the replica {subject} is never behind",
        lesson="zab",
    ),
    Anomaly.REORDERED_RECORDS: Advice(
        "Kafka keeps the order only within a partition. Send the records about one thing to one topic, with its id as"
        " the key. Or give each a version, and let the consumer ignore older ones.",
        "records-in-another-order",
        assumption="no later record overtakes one of {subject}",
        lesson="kafka",
    ),
    Anomaly.REORDERED_REQUESTS: Advice(
        "Store the sender's version or time with the data, and ignore a request that is not newer (UPDATE ... WHERE "
        "version < ...). Or take the request only as a hint, and fetch the present state from its sender.",
        "webhooks-in-another-order",
        assumption="each request to {subject} arrives once, and in order",
        lesson="optimistic",
    ),
}


def assumption_of(outcome: ExperimentOutcome) -> str:
    """Return the assumption that a wrong outcome has broken, or an empty string."""
    broken = outcome.assumption
    if broken and broken.anomaly is Anomaly.EXPIRED_LEASE and not broken.seconds:
        return tr("the holder of {subject} never pauses until its lease ends", subject=broken.subject)
    return tr(ADVICE[broken.anomaly].assumption, subject=broken.subject, seconds=broken.seconds) if broken else ""


def fix_for(outcome: ExperimentOutcome) -> str:
    """Return the advice for a wrong outcome whose events have their call sites."""
    advice = ADVICE[outcome.cause.anomaly]
    marked = [event for event in outcome.events if event.role]
    used = {framework for event in marked if event.site for framework in event.site.frameworks}
    # The idioms are for SQL, so they do not help if the race is for a Redis key.
    is_about_sql = any(event.receiver in SQL_SERVICES for event in marked)
    idioms = [tr(idiom) for framework, idiom in advice.idioms.items() if framework in used and is_about_sql]
    sentences = [tr(advice.general), *idioms[:1]]
    if advice.lesson:
        sentences.append(tr("The lesson `quorate demo {name}` shows the mechanism.", name=advice.lesson))
    return " ".join(sentences)


def recipe_for(outcome: ExperimentOutcome) -> str:
    """Return the name of the recipe for a wrong outcome, or an empty string."""
    advice = ADVICE[outcome.cause.anomaly]
    is_in_request = any(event.role and event.request for event in outcome.events)
    return advice.request_recipe if is_in_request and advice.request_recipe else advice.recipe
