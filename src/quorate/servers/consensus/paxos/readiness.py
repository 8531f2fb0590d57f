"""The reasons why a member is not ready, and their remedies."""

from collections.abc import Callable

from quorate.servers.consensus.paxos import admission
from quorate.servers.consensus.paxos.group import Group
from quorate.servers.consensus.paxos.messages import proposer_of
from quorate.servers.consensus.terms import term_at


def problem(group: Group, name_of: Callable[[int], str], add: str, recover: str) -> str | None:
    """Return the reason and the remedy, or None if the member is ready. See ``HostSettings`` for the arguments."""
    peer = group.peer
    acceptor, log, sid = peer.acceptor, peer.acceptor.log, peer.settings.sid
    if group.leading and peer.leader is not None and peer.leader.can_choose:
        return None
    leader = proposer_of(peer.following)
    if not peer.reaches(leader) or _follows_outdated_candidate(group):
        return _without_quorum(group, name_of, recover)
    if not 0 < acceptor.catch_up_to <= group.applied or term_at(log.terms, group.applied).epoch != peer.following:
        doing = "fetching a snapshot from" if group.downloading else "catching up with"
        return f"it is {doing} {name_of(leader)}. Wait for that, and stop no other member"
    if sid not in log.sids:
        return f"it is not a member of the cluster. {add}" if add else None
    chosen = [member for member in log.members_of(log.decided) if member.sid == sid]
    if not chosen or not admission.is_recorded(chosen[0], peer.announced):
        return "it has no vote until the leader admits it, which needs a quorum of the others. Start all members"
    return None


def _follows_outdated_candidate(group: Group) -> bool:
    """Return whether this member has promised its vote to one that was removed or replaced, and so cannot win."""
    peer = group.peer
    candidate, log = proposer_of(peer.following), peer.acceptor.log
    if not log.last or peer.acceptor.accepted == peer.following or group.downloading:
        return False
    return candidate not in log.sids or candidate in peer.without_vote()


def _without_quorum(group: Group, name_of: Callable[[int], str], recover: str) -> str:
    peer = group.peer
    settings, log = peer.settings, peer.acceptor.log
    if not log.last and (peer.joining or not log.sids):
        reason = "it has no log, and is waiting for the leader of the cluster that it joins. Start the other members"
        return f"{reason}. {recover}" if recover else reason
    lost = peer.without_vote()
    absent = [sid for sid in log.sids if sid != settings.sid and not peer.reaches(sid)]
    missing = ", ".join(map(name_of, absent))
    sentences = [f"there is no quorum, and it is waiting for {missing or 'an election'}"]
    if lost:
        sentences.append(f"A member that has lost its log has no vote: {', '.join(map(name_of, lost))}")
        sentences.append("If a volume is not mounted, mount it")
    sentences.append("Start the missing members, and check the network" if missing else "Check the members' logs")
    too_few = len(log.sids) - len(absent) < max(settings.quorums(len(log.sids)))
    if recover and (lost or (too_few and log.last) or (peer.following and _follows_outdated_candidate(group))):
        sentences.append(recover)
    return ". ".join(sentences)
