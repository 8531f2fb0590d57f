"""The evidence that a member of a Paxos group gives to ``quorate status``."""

from quorate.common import internal_errors
from quorate.common.health import LEADER, MEMBERS, Health, history_view
from quorate.servers.consensus.paxos.host import Host


def health_of(host: Host) -> Health:
    """Return whether a quorum confirms the member, and its view of the group."""
    group = host.group
    entries, position = group.peer.acceptor.log, group.history.position(group.applied)
    view = {
        LEADER: host.name_of(group.leader) if group.leader else "none",
        **history_view(position.origin, position.term),
        MEMBERS: ", ".join(map(host.name_of, sorted(entries.sids))),
    }
    pending = ["a change of the members is not committed yet. Wait for that"] * (entries.members_at > entries.decided)
    if host.unapplied_edit:
        pending.append(host.unapplied_edit)
    pending += host.left_out().values()
    return Health(host.problem or "", pending, view, internal_errors.repeated())
