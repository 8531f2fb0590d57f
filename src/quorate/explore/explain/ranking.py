"""Ranks a wrong outcome by its damage.

The highest severity is for outcomes that are almost never intended: an acknowledged write is lost, or an effect happens
twice. Outcomes that the developers may have accepted on purpose rank lower. Examples are an optional step whose error
is ignored, and a row that survives a concurrent deletion.
"""

from quorate.explore.common.data import NEW_ID, TIME, Change, ChangeKind, Difference
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import ExperimentOutcome, Severity
from quorate.explore.judge.noise import without_times


def severity_of(outcome: ExperimentOutcome) -> Severity:
    difference = outcome.difference
    if difference is None or outcome.failure:
        return Severity.DATA_LOSS  # The user's own check has failed.
    if difference.has_stale_cache or outcome.cause.anomaly in (Anomaly.SLOW_READER, Anomaly.EARLY_INVALIDATION):
        return Severity.WRONG_DATA  # The database still has the right data.
    return _of_race(outcome, difference) if outcome.race else _of_failure(outcome, difference)


def _of_race(outcome: ExperimentOutcome, difference: Difference) -> Severity:
    has_deletion = any(action.name.startswith("DELETE ") for action in outcome.actions)
    if not difference.has_wrong_data:
        if has_deletion or not difference.impossible:
            return Severity.WRONG_RESPONSE
        # Both requests succeeded, although only one should. This is less severe if the same request was sent twice.
        is_double_submission = len(set(difference.impossible)) == 1
        return Severity.WRONG_DATA if is_double_submission else Severity.DATA_LOSS
    kinds = {change.kind for change in difference.changes if not is_only_a_time(change)}
    if ChangeKind.DOUBLED in kinds:
        return Severity.DATA_LOSS
    if outcome.actions and all(action.name.startswith("GET ") for action in outcome.actions):
        return Severity.WRONG_DATA  # GET requests usually write only caches and statistics.
    if has_deletion:
        # In a race with a deletion, only damage to existing entries is severe. A new row, such as a history entry, may
        # legitimately describe the deleted data.
        kinds &= {change.kind for change in difference.changes if _is_in_old_entry(change)}
    have_all_succeeded = all(action.succeeded for action in outcome.actions)
    return Severity.DATA_LOSS if kinds and have_all_succeeded else Severity.WRONG_DATA


def _of_failure(outcome: ExperimentOutcome, difference: Difference) -> Severity:
    anomaly, changes = outcome.cause.anomaly, difference.changes
    loses_only_messages = all(change.kind is ChangeKind.MISSING and change.entry.kind.is_message for change in changes)
    is_doubled = any(change.kind is ChangeKind.DOUBLED for change in changes)
    if loses_only_messages or (anomaly is Anomaly.DUPLICATE_WRITE and is_doubled):
        return Severity.DATA_LOSS
    if anomaly is Anomaly.PARTIAL_WRITE:
        return Severity.NOT_ATOMIC
    has_succeeded = all(action.succeeded for action in outcome.actions)
    only_adds = all(change.kind is ChangeKind.EXTRA for change in changes)
    if not has_succeeded or only_adds or all(map(is_only_a_time, changes)):
        return Severity.WRONG_DATA
    is_lost = anomaly in (Anomaly.LOST_WORK, Anomaly.DUAL_WRITE, Anomaly.IGNORED_ERROR)
    has_lost_message = any(change.entry.kind.is_message for change in changes)
    is_best_effort = is_lost and outcome.may_be_optional and not has_lost_message
    return Severity.WRONG_DATA if is_best_effort else Severity.DATA_LOSS


def _is_in_old_entry(change: Change) -> bool:
    is_back = change.kind is ChangeKind.EXTRA and change.was_in_seed and bool(change.entry.identity)
    is_changed = change.expected is not None and NEW_ID not in map(change.entry.fields.get, change.entry.identity)
    return is_back or is_changed


def is_only_a_time(change: Change) -> bool:
    """Return whether an entry differs only in when something has happened, as in ``updated_at``."""
    if change.expected is None:
        return False
    versions = (change.entry.fields, change.expected.fields)
    values = [[fields.get(name, "") for fields in versions] for name in change.columns]
    # A time that the user has chosen is the same in all runs, so neither of its versions is masked.
    is_masked = all(one.count(TIME) != other.count(TIME) for one, other in values)
    return is_masked and all(without_times(one) == without_times(other) for one, other in values)
