"""The members of the in-sync set that the other sentinels cannot reach.

ODOWN exists only at a sentinel that has the master in SDOWN itself, and only for the master. The leader must also know
that a quorum has lost a master that it still reaches, and must not promote a replica that the quorum has lost too. So
each follower's note names the members that are down for it. The note also names those that are down for a quorum,
because the leader may have a link to only one sentinel of that quorum.
"""

from collections import Counter

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.instances import S_DOWN, Instance

DOWN = b"down "
"""The start of a note that names members."""


def is_down(server: Instance, now: int) -> bool:
    """Return whether a server has given no valid reply to PING for down-after-milliseconds.

    This is the first condition of SDOWN. The flag itself is cleared by each switch, and also covers a wrong role.
    """
    since = server.link.ping_since
    return bool(since) and now - since >= server.down_after_ms * MILLISECOND


def note(agreement: Agreement, down: list[str]) -> bytes:
    """Return a follower's note. ``down`` has the run ids of the members that are down for it."""
    own = [_short(runid) for runid in down]
    agreed = _agreed(agreement, [own, *[one for one, _ in _reports(agreement)]])
    return DOWN + b",".join(own) + b";" + b",".join(agreed) if own else b""


def is_down_for_quorum(agreement: Agreement, runid: str) -> bool:
    """Return whether the notes of the followers show that a member is down for a quorum of them."""
    reports, name = _reports(agreement), _short(runid)
    return name in _agreed(agreement, [own for own, _ in reports]) or any(name in agreed for _, agreed in reports)


def _short(runid: str) -> bytes:
    """Return a name that is short enough for a note to list the largest set twice."""
    return runid[:16].encode("utf-8", "replace")


def _reports(agreement: Agreement) -> list[tuple[list[bytes], list[bytes]]]:
    """Return both lists of each note. The note of a sentinel that is down is outdated."""
    notes = [
        channel.status.note.removeprefix(DOWN).partition(b";")
        for sentinel in agreement.master.sentinels.values()
        if (channel := agreement.channels.get(sentinel.runid)) is not None and not sentinel.flags & S_DOWN
        if channel.status.note.startswith(DOWN)
    ]
    return [(own.split(b","), agreed.split(b",")) for own, _, agreed in notes]


def _agreed(agreement: Agreement, lists: list[list[bytes]]) -> list[bytes]:
    """Return the names that a quorum lists. A minority cannot overrule the leader, however low the quorum is."""
    master = agreement.master
    needed = max(master.config.quorum, (len(master.sentinels) + 1) // 2 + 1)
    return [name for name, count in Counter([name for one in lists for name in one]).items() if count >= needed]
