"""The choice of the next master (``Failover`` and ``Choose`` in lab/spec/InSyncSet.tla).

Every acknowledged write is below the floor, or a replica of the set has acknowledged it. So the choice needs an upper
bound for each of these replicas: its final position, or its ceiling. Any server whose data reaches the highest bound
can become the master, unless ``Servers.objection`` rejects it. A replica of the set is preferred, because the others
then stay in the set.
"""

from dataclasses import dataclass

from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.servers import Servers
from quorate.servers.sentinel.monitor.strict.session import Session


@dataclass(frozen=True, slots=True)
class Successor:
    """A server that has every acknowledged write."""

    session: Session
    member: SetMember | None
    """None unless the server qualifies as a replica of the set."""
    floor: Position
    """The position beyond which no write was acknowledged."""


@dataclass(frozen=True, slots=True)
class NoSuccessor:
    """The finding that no server may replace the master now."""

    reason: str
    advice: str = "SENTINEL RECOVER accepts the loss"


WAIT_FOR_LOAD = "the sentinels try again when it has finished"
WAIT_FOR_REPAIR = "the sentinels try again when that has changed"


def find_successor(view: InSyncSet, servers: Servers, final: bool) -> Successor | NoSuccessor:
    """Choose the next master.

    Args:
        view: The agreed value.
        servers: The leader's sessions.
        final: True to use only the positions of fenced replicas. False to predict the result from the last INFOs.
    """
    bounds = [view.floor]
    for member in view.replicas:
        bound = upper_bound(member, servers.replica(member), final)
        if bound is None:
            return _unbounded(member, servers)
        bounds.append(bound)
    floor = max(bounds)
    members = [
        (member, session)
        for member in view.replicas
        if (session := servers.replica(member)) is not None
        and not session.loading
        and (
            member.has_reached(session.info, floor.offset) or (not final and _keeps_up(member, session, view, servers))
        )
    ]
    if promotable := [one for one in members if not servers.objection(one[1], view)]:
        member, session = min(promotable, key=lambda one: (-one[1].info.offset, *_preference(one[1], servers)))
        return Successor(session, member, floor)
    # A server that has restarted from a snapshot knows its position. An append-only file has none.
    others = [
        (session, bound, offset)
        for session in servers
        if session.claimed and not session.loading and view.master and session.info.runid != view.master.runid
        for bound in bounds
        if bound.offset == floor.offset and (offset := bound.reached_by(session.info)) is not None
    ]
    if usable := [one for one in others if not servers.objection(one[0], view)]:
        session, floor, _ = min(usable, key=lambda one: (-one[2], -one[0].info.offset, *_preference(one[0], servers)))
        return Successor(session, None, floor)
    if complete := [*[one[1] for one in members], *[one[0] for one in others]]:
        objections = ", and ".join(sorted({reason for one in complete if (reason := servers.objection(one, view))}))
        return NoSuccessor(f"no server with all acknowledged writes can be promoted: {objections}", WAIT_FOR_REPAIR)
    reason = "no replica has all acknowledged writes"
    loading = next((session for session in servers if session.claimed and session.loading), None)
    if loading is None:
        return NoSuccessor(reason)
    return NoSuccessor(f"{reason}, and {loading.instance.address} is loading its data", WAIT_FOR_LOAD)


def _keeps_up(member: SetMember, session: Session, view: InSyncSet, servers: Servers) -> bool:
    """Return whether a replica lacks only writes that are in transit. Under load, no two INFOs show the same offset."""
    if (
        view.master is None
        or not servers.reachable(view.master)
        or not session.info.link_up
        or servers.stalled(session)
    ):
        return False
    recorded = max([view.floor, *[one.ceiling for one in view.replicas if one.ceiling is not None]])
    return member.has_reached(session.info, recorded.offset)


def upper_bound(member: SetMember, session: Session | None, final: bool) -> Position | None:
    """Return the position beyond which a replica has acknowledged nothing, or None if that is unknown."""
    if session is None or (final and not session.fenced):
        return member.ceiling if member.cut_off else None
    info = session.info
    if session.loading:
        return member.ceiling
    if info.replid == member.foreign:
        return Position()
    if info.intact:
        return Position(info.offset, info.replid)
    # Its load has failed, or it has lost its link while it was frozen.
    return member.ceiling and max(member.ceiling, Position(info.history_offset, info.replid))


def _unbounded(member: SetMember, servers: Servers) -> NoSuccessor:
    session, reason = servers.replica(member), f"{member} may have acknowledged writes, and"
    if session is not None and session.loading:
        return NoSuccessor(f"{reason} is loading its data", WAIT_FOR_LOAD)
    lost = servers.lost(member) or (session is not None and not session.info.intact)
    return NoSuccessor(f"{reason} {'has lost its data' if lost else 'is not available'}")


def _preference(session: Session, servers: Servers) -> tuple[bool, int, str]:
    return servers.down_for_quorum(session.info.runid), session.priority, session.info.runid
