"""Explains the result of a ``writer.Writer``: why writes were lost, or why the service was unavailable.

The inputs are the writer's acknowledged writes, its *read-backs* (reads that check for lost writes) and the
supervisor's events. A loss is attributed to a recorded fault only if the member and the time both match. Times are in
seconds since the Unix epoch. This module does no I/O.
"""

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.cluster.messages import Event
from quorate.common.time_units import SECOND
from quorate.console.language import _, counted, translatable

_IN_FLIGHT: Final = 1 * SECOND
"""A fault may also affect the writes that were acknowledged this long before it."""
_LOSSES_SHOWN: Final = 3
_ENDED_BY: Final = {"start": ("kill", "pause"), "resume": ("pause",), "heal": ("cut",)}
_FAULTS: Final = {
    "kill": translatable("{member} was killed at {time}."),
    "pause": translatable("{member} was paused at {time}."),
    "cut": translatable("{member} was partitioned from the others at {time}."),
}
_RULES: Final = {
    "": translatable(
        "A write is acknowledged only when a majority has stored it. A new leader needs a majority too, and"
        " any two majorities overlap."
    ),
    "acks=all": translatable(
        "With acks=all, a record is acknowledged only when all in-sync replicas have it, so a fault makes "
        "writes wait or fail."
    ),
    "acks=1": translatable(
        "With acks=1, the leader acknowledges a record before any follower has fetched it, so a new leader may lack it."
    ),
    "WAIT": translatable(
        "With WAIT, a write counts only when a replica has it. Only strict mode ensures that the sentinels "
        "promote such a replica."
    ),
    "plain writes": translatable(
        "A Redis master acknowledges a write before any replica has it, so a new master may lack it."
    ),
}
"""The rule for acknowledgements in each mode of a writer. The services without modes use a majority."""


class Loss(NamedTuple):
    """Consecutive writes that were lost.

    ``member`` names the server that acknowledged them. ``lacking`` names the server that did not have them. Either name
    is "" if it is unknown.
    """

    writes: int
    first: float
    last: float
    member: str
    lacking: str


class Run(NamedTuple):
    """The observations of a writer until the time ``until``."""

    mode: str
    started: float
    until: float
    verified: int
    verified_until: float
    """The start time of the newest write that a read-back has looked for."""
    losses: Sequence[Loss]
    outages: Sequence[tuple[float, float]]
    unavailable: bool


class Finding(NamedTuple):
    """A result, with the sentences that explain it."""

    heading: str
    tone: str
    sentences: list[str]


def explain(run: Run, events: Sequence[Event], size: int) -> list[Finding]:
    """Return the findings, newest first. ``events`` are those of the service, which has ``size`` members."""
    events = [event for event in events if event.time <= run.until]
    faults = [event for event in events if event.what in _FAULTS and event.time >= run.started]
    findings = [_loss(loss, run.mode, events) for loss in run.losses[::-1][:_LOSSES_SHOWN]]
    if run.unavailable:
        return [_outage(run, events, size), *findings]
    return [_no_loss(run, faults[-1], events)] if faults and not findings else findings


def _clock(at: float) -> str:
    return time.strftime("%H:%M:%S", time.gmtime(at))


def _described(fault: Event) -> str:
    return _(_FAULTS[fault.what], member=fault.member, time=_clock(fault.time))


def _in_effect(events: Sequence[Event], start: float, end: float) -> list[Event]:
    """Return the faults of members that were in effect at any time from ``start`` to ``end``."""
    faults: list[Event] = []
    for event in events:
        if event.what in _FAULTS and event.time <= end:
            faults.append(event)
        elif event.what in _ENDED_BY and event.time <= start:
            ended = _ENDED_BY[event.what]
            faults = [one for one in faults if one.what not in ended or event.member not in (one.member, "")]
    return faults


def _loss(loss: Loss, mode: str, events: Sequence[Event]) -> Finding:
    heading = counted(loss.writes, "{count} acknowledged write was lost", "{count} acknowledged writes were lost")
    period = _(
        "{member} acknowledged these writes from {first} to {last}.",
        member=loss.member or _("The service"),
        first=_clock(loss.first),
        last=_clock(loss.last),
    )
    margin, pair = _IN_FLIGHT / SECOND, (loss.member, loss.lacking)
    faults = [one for one in _in_effect(events, loss.first, loss.last + margin) if one.member in pair]
    replication_stopped = any(one.time <= loss.first + margin for one in faults)
    if not replication_stopped or loss.member == loss.lacking or mode == "acks=all":
        unknown = _(
            "No recorded fault shows that replication had stopped by then. The data may have been deleted or "
            "reset, or a server may have restarted without it."
        )
        return Finding(heading, "bad", [period, unknown])
    if mode == "acks=1":
        takeover = _(
            "{new} became the leader without these records. On rejoining, {old} truncates its log to match. "
            "With acks=all, they would not have been acknowledged.",
            new=loss.lacking,
            old=loss.member,
        )
    else:
        takeover = _(
            "The sentinels promoted {new}, which lacked these writes. On rejoining, {old} replaces its data "
            "with that of the new master.",
            new=loss.lacking,
            old=loss.member,
        )
    return Finding(heading, "bad", [*map(_described, faults), period, _(_RULES[mode]), takeover])


def _outage(run: Run, events: Sequence[Event], size: int) -> Finding:
    start, end = run.outages[-1]
    faults = _in_effect(events, run.until, run.until)
    sentences = [*map(_described, faults)]
    observers = {event.member for event in events if event.what == "observer"}
    voters = size - len(observers)
    left = voters - len({fault.member for fault in faults} - observers)
    if not run.mode and left <= voters // 2:
        sentences.append(
            _("That leaves {left} of {total} voting members, which is no majority.", left=left, total=voters)
        )
    if faults:
        sentences.append(_(_RULES[run.mode]))
    sentences.append(_("A write without an acknowledgement may or may not be stored, and never counts as lost."))
    return Finding(_("No write was acknowledged for {seconds:.1f} s", seconds=end - start), "warn", sentences)


def _no_loss(run: Run, fault: Event, events: Sequence[Event]) -> Finding:
    sentences = [_described(fault)]
    if run.verified_until <= fault.time:
        sentences.append(_("No write since then has been read back."))
        return Finding(_("The result is not known yet"), "plain", sentences)
    elections = [one for one in events if one.time > fault.time and one.what in ("leader", "master")]
    if elections:
        sentences.append(
            _(
                "{member} took the lead {seconds:.1f} s later.",
                member=elections[-1].member,
                seconds=elections[-1].time - fault.time,
            )
        )
    if outage := sum(end - start for start, end in run.outages if end > fault.time):
        sentences.append(_("Writes were unavailable for {seconds:.1f} s.", seconds=outage))
    sentences.append(
        _("The last read-back looked for {count:,} of the acknowledged writes, and found them all.", count=run.verified)
    )
    return Finding(_("No loss has been found"), "good", [*sentences, _(_RULES[run.mode])])
