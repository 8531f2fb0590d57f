"""The rules that give a member its vote.

A vote belongs to a journal, not to a sid, because a member with a new journal has forgotten what it promised and
accepted. So each journal has a random id. The configuration records it, and a member announces it on each connection.
A member counts in a quorum only if the two agree, and so do the ids of the directory.

The leader *admits* another journal with two entries. The first revokes the old journal's vote, and the second grants
one to the new journal. Each changes the voters by one, as in ``members``. The first is chosen by the other members
alone. So every later election learns of it, and counts neither the old disk nor a promise that was made from it.

A founder that missed the first election is recorded without a journal. Its first journal counts in an election, because
the operator has declared that the member is new. If a joiner replaces that founder, the joiner must be admitted before
it votes, because the founder may already have voted.

The directory and the journal have separate ids, because a log can be lost while its directory keeps its id. So a
*joiner*, which was formatted for an existing cluster, has no vote. Neither has an old disk that is mounted again after
it was replaced. A node that is not in the member list receives the log, but does not vote.

A cluster is created by a quorum of *founders* whose logs are empty. The first leader's first write lists the members,
with the cluster's name and ``accept_quorum``. A founder that meets a member with a log permanently becomes a joiner,
because the cluster exists already.

An admission has two conditions. The member must have the committed state. And after the member has connected, a quorum
of the *other* members must confirm that they still follow this leader (Liskov and Cowling, "Viewstamped Replication
Revisited", 2012, section 4.3).

Sometimes too few members have a vote to form a quorum. All members are then admitted together, on two conditions.
First, all of them must take part in the election, so that none can be relying on a promise that another has forgotten.
Second, the most up-to-date log must be safe to adopt. It is safe if it certainly has every committed entry, as in a
group of two, or if it has just been restored from a backup. Kafka's static quorum is an exception. Apache's recovers by
itself when most of its disks were formatted again, so ours does too, once every controller takes part.

A script that formats every empty directory as a founder, as Kafka's images do, can let a founder vote after its disk
was wiped. That happens if another member goes down before the founder's first start, returns only after the wipe, and
then connects to the founder.
"""

from collections.abc import Collection, Mapping
from typing import Final

from quorate.servers.consensus.paxos.members import DIRECTORY, PEER, Members, PaxosMember
from quorate.servers.consensus.paxos.settings import PaxosSettings

Announced = Mapping[int, PaxosMember]
"""The announcements of this member and the connected ones. It is empty in a group that trusts its disks."""

REVOKED: Final = 2
"""The id of no journal."""
_FOUNDER: Final = 1
"""The bit that is set in the id of a founder's journal."""


def journal_id(random: int, founder: bool) -> int:
    """Return the id of a new journal, from 56 random bits."""
    return (random + 1) << 2 | (_FOUNDER if founder else 0)


def is_recorded(record: PaxosMember, announced: Announced) -> bool:
    """Return whether a member runs on the journal and the directory that ``record`` names."""
    member = announced.get(record.sid)
    if member is None:
        return True
    return member.journal == record.journal and member.addresses.get(DIRECTORY) == record.addresses.get(DIRECTORY)


def may_vote(record: PaxosMember, announced: Announced) -> bool:
    """Return whether a member counts in an election."""
    return is_recorded(record, announced) or (not record.journal and announced[record.sid].journal & _FOUNDER > 0)


def updated(record: PaxosMember, announced: Announced) -> PaxosMember:
    """Return the record that a member asks for. It keeps its addresses if it announces none."""
    member = announced.get(record.sid, record)
    if PEER in member.addresses or member is record:
        return member
    kept = {name: address for name, address in record.addresses.items() if name != DIRECTORY}
    return PaxosMember(record.sid, kept | member.addresses, member.journal, member.rules)


def electorate(
    settings: PaxosSettings, members: Members, announced: Announced, present: Collection[int], last: int
) -> list[int]:
    """Return the members that count if this one and ``present`` hold an election. It fails without this member.

    ``last`` is the last index of the best log. If too few have a vote, but all take part, none can hold a
    promise that another has forgotten. All then count, provided that the log is known to be complete (as in a group of
    two), or is to be taken as it is (after a restore, or with ``adopts_best_log``).
    """
    taking_part = [member for member in members if member.sid == settings.sid or member.sid in present]
    voters = [member.sid for member in taking_part if may_vote(member, announced)]
    size, quorums = len(members), settings.quorums(len(members))
    if len(taking_part) == size and len(voters) < max(quorums) and last:
        complete = len(voters) + quorums[1] > size
        restored = bool(voters) and not any(member.journal for member in members)
        if complete or restored or settings.adopts_best_log:
            return [member.sid for member in members]
    return voters
