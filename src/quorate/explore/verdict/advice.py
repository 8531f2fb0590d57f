"""Suggests a fix for a wrong outcome.

The advice depends mainly on how the data differs, because the same fault can expose many different mistakes.
"""

from enum import Enum

from quorate.explore.data import NEW_ID, TIME, ChangeKind, Difference
from quorate.explore.scenario import SQL_SERVICES
from quorate.explore.verdict.findings import ExperimentOutcome
from quorate.explore.verdict.noise import NAME


class Diagnosis(Enum):
    """A kind of mistake, with its title and its fix."""

    LOST_UPDATE = (
        "a concurrent update is lost or applied twice",
        "The write is based on a read that is out of date. Write only the fields that change, and make the write "
        "conditional on what was read (quorate.optimistic, WHERE version = ..., WATCH), or lock before reading "
        "(SELECT ... FOR UPDATE). If the lock can expire, the write must check it. "
        "See Quorate's docs/testing/recipes.md#a-lost-update",
    )
    CHECK_THEN_ACT = (
        "two concurrent runs pass the same check",
        "Make the check and the write one atomic step: a unique constraint, a conditional UPDATE whose row count is "
        "checked, SET NX, or a lock that is taken before the check. If the lock can expire, the write must check it. "
        "See Quorate's docs/testing/recipes.md#check-then-act",
    )
    LOST_RACE = (
        "the loser of a race fails, but changes data",
        "Put the loser's writes into one transaction. Treat the conflict as a normal outcome: repeat the transaction, "
        "or take the winner's result (ON CONFLICT DO NOTHING).",
    )
    SERVER_ERROR = (
        "a request fails only because another one runs at the same time",
        "Treat the conflict as a normal outcome. After a unique violation, take the winner's row (ON CONFLICT DO "
        "NOTHING, get_or_create). Prevent a deadlock by locking rows in one order. Repeat the transaction after a "
        "serialization failure, or respond with status 409.",
    )
    WRONG_RESPONSE = (
        "a caller gets a response that no serial order gives",
        "Take the result from the write itself (RETURNING, the reply of INCR, the row count) instead of reading it "
        "in another step. Let a reader use one statement or one snapshot, and let a writer commit once.",
    )
    EARLY_JOB = (
        "background work overtakes the request that has started it",
        "Start the job only after the request's last write is committed (transaction.on_commit), or store the job in "
        "the same transaction (an outbox). See Quorate's docs/testing/recipes.md#a-dual-write",
    )
    STALE_CACHE = (
        "a cache keeps a value that is out of date",
        "A reader has filled the cache with the old value after the writer had cleared it. Clear the cache after the "
        "commit (transaction.on_commit). A slow reader can still lose that race, so also put the row's version into "
        "the key, or fill the cache under a lock that the writer waits for.",
    )
    DUPLICATE = (
        "an effect happens twice",
        "The first attempt had taken effect when it was repeated. Choose an id before the first attempt, send it with "
        "every attempt, and let the receiver reject an id that it has seen (a unique constraint, an idempotency key). "
        "Store the id atomically with the effect, and keep it until the last retry. "
        "See Quorate's docs/testing/recipes.md#a-record-processed-twice",
    )
    LOST_MESSAGE = (
        "a message is never sent",
        "Keep a durable note of the message until its receiver has confirmed it. After a database write, store it in "
        "the same transaction (an outbox). In a worker, take the job under a lease in one step, check the result of "
        "the send, and only then acknowledge the job or commit its offset. The receiver must then tolerate "
        "duplicates. See Quorate's docs/testing/recipes.md#a-dual-write",
    )
    LOST_WORK = (
        "accepted work is not done",
        "Report success, acknowledge the job or commit the offset only after the write is confirmed. After an error, "
        "retry or let the work be delivered again; do not swallow the error. The work must then be idempotent. If it "
        "was skipped for a lock, repeat that lock's release until it succeeds. "
        "See Quorate's docs/testing/recipes.md#an-offset-committed-before-the-work",
    )
    PARTIAL = (
        "a failed action is left half done",
        "Put the writes into one transaction, and send messages through an outbox. If callers repeat this action "
        "until it succeeds, set `retry` in the scenario.",
    )
    WRONG_VALUE = (
        "the data ends with a wrong value",
        "A request that ends with an error may have taken effect. Compensate only for a definite refusal. To repeat "
        "it safely, store the operation's id under a unique key in the same transaction; a read beforehand is not "
        "enough. See Quorate's docs/testing/recipes.md#an-update-applied-twice",
    )
    LEFTOVER = (
        "data is left that no fault-free run has",
        "If an error handler wrote it, check that the request had really failed. If it marks work in progress, give "
        "it a lease, so that another process finishes or removes it.",
    )
    FAILED_CHECK = ("a check fails", "")

    def __init__(self, title: str, fix: str) -> None:
        self.title = title
        self.fix = fix


def diagnose(outcome: ExperimentOutcome) -> Diagnosis:
    """Return the mistake that best explains a wrong outcome."""
    difference = outcome.difference
    if difference is None:
        return Diagnosis.FAILED_CHECK
    has_failed = not all(action.succeeded for action in outcome.actions)
    if outcome.race:
        return _diagnose_race(outcome, difference)

    kinds = {change.kind for change in difference.changes}
    # Different rows look equal after masking if they contain only ids and times. So such a row counts as a duplicate
    # only if the run has left no other extra data.
    copies = [change.entry for change in difference.changes if change.kind is ChangeKind.DOUBLED]
    has_content = any(set(entry.fields.values()) - {NEW_ID, TIME} for entry in copies)
    if has_content or (copies and ChangeKind.EXTRA not in kinds):
        return Diagnosis.DUPLICATE
    if all(change.kind is ChangeKind.MISSING and change.entry.kind.is_message for change in difference.changes):
        return Diagnosis.LOST_MESSAGE
    is_incomplete = bool(kinds & {ChangeKind.MISSING, ChangeKind.STALE})
    if has_failed and (is_incomplete or len(difference.serial) < len(outcome.actions)):
        return Diagnosis.PARTIAL
    if is_incomplete:
        return Diagnosis.LOST_WORK
    return Diagnosis.WRONG_VALUE if ChangeKind.CHANGED in kinds else Diagnosis.LEFTOVER


def _diagnose_race(outcome: ExperimentOutcome, difference: Difference) -> Diagnosis:
    has_failed = not all(action.succeeded for action in outcome.actions)
    if not difference.has_wrong_data and not difference.impossible:
        has_server_error = any(action.status >= 500 for action in outcome.actions)
        return Diagnosis.SERVER_ERROR if has_server_error else Diagnosis.WRONG_RESPONSE
    if outcome.with_own_job:
        return Diagnosis.EARLY_JOB
    deletions = " ".join(event.text for event in outcome.events if event.text.startswith(("DEL ", "UNLINK ")))
    names = [change.entry.fields.get(NAME, change.entry.resource).rpartition("/")[2] for change in difference.changes]
    are_cleared_keys = names and all(name in deletions for name in names)
    if are_cleared_keys and any(event.receiver in SQL_SERVICES for event in outcome.events):
        return Diagnosis.STALE_CACHE
    kinds = {change.kind for change in difference.changes}
    if kinds & {ChangeKind.DOUBLED, ChangeKind.EXTRA} or difference.impossible:
        return Diagnosis.CHECK_THEN_ACT
    return Diagnosis.LOST_RACE if has_failed and ChangeKind.STALE not in kinds else Diagnosis.LOST_UPDATE
