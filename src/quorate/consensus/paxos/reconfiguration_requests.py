"""Changes of members that an operator asks any member for: it has each one made by the leader of its group.

Request: ``u64 number, u8 what, u16 sid, u64 patience``, and for a new member its record (``members``). Answer: ``u64 number,
u8 status``, and what went wrong, as text. ``number`` is the asking member's.
"""

import struct
from collections.abc import Callable
from struct import Struct

from quorate.consensus.paxos import members, wire
from quorate.consensus.paxos.group import Group
from quorate.consensus.paxos.members import PaxosMember
from quorate.consensus.paxos.reconfiguration import Ended
from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError

ADD, REMOVE, LEAD = range(1, 4)
_REQUEST = Struct(">QBHQ")
_ANSWER = Struct(">QB")
_DONE, _NOT_LEADING, _WRONG, _FAILED = range(4)
_UNDER_WAY_MAX = 1000
_TEXT_MAX = 1000

Send = Callable[[int, int, int, list[bytes]], None]
"""An item to a member: its sid, the group, the item's kind, its body."""


class Change:
    """``member``: one to be added, with its addresses; else only its sid counts. ``patience``: nanoseconds that it may take to catch up."""

    __slots__ = ("member", "patience", "what")

    def __init__(self, what: int, member: PaxosMember, patience: int) -> None:
        self.what = what
        self.member = member
        self.patience = patience

    def begin(self, group: Group, ended: Ended) -> None:
        """At the group's leader."""
        if self.what == LEAD:
            group.hand_over(self.member.sid, ended)
        else:
            group.change(self.member, self.what == ADD, self.patience, ended)


class Changes:
    """Those that were asked for at this member, or at this leader by others."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._number = 0
        self._waiting: dict[int, tuple[int, Ended]] = {}
        """By number: the leader that was asked, and the callback."""

    def ask(self, group: Group, linked: Callable[[int], bool], change: Change, ended: Ended) -> None:
        """LocalProtocolError says that no member leads, or another one since: it may be asked for again."""
        leader = group.leader
        if group.leading:
            change.begin(group, ended)
        elif not linked(leader):
            ended(LocalProtocolError(f"group {group.group} has no leader that this member reaches"))
        elif len(self._waiting) >= _UNDER_WAY_MAX:
            ended(QuorateError("too many changes of members are under way"))
        else:
            self._number += 1
            self._waiting[self._number] = leader, ended
            member = change.member
            head = _REQUEST.pack(self._number, change.what, member.sid, change.patience)
            packed = [members.pack([member])] if change.what == ADD else []
            self._send(leader, group.group, wire.CHANGE, [head, *packed])

    def asked(self, sender: int, group: Group, body: bytes) -> None:
        """By another member. Raises RemoteProtocolError."""
        try:
            number, what, sid, patience = _REQUEST.unpack_from(body)
        except struct.error as error:
            raise RemoteProtocolError(f"a change of members in {len(body)} bytes: {error}") from None
        if what == ADD:
            found = members.unpack(body[_REQUEST.size :])
            if [member.sid for member in found] != [sid]:
                raise RemoteProtocolError(f"a change that adds member {sid}, with a record of {found}")
            member = found[0]
        elif what in (REMOVE, LEAD) and len(body) == _REQUEST.size and sid:
            member = PaxosMember(sid, {})
        else:
            raise RemoteProtocolError(f"a change of members of unknown kind {what}")

        def ended(error: QuorateError | None) -> None:
            status, text = _DONE, ""
            if error is not None:
                status = (
                    _NOT_LEADING
                    if isinstance(error, LocalProtocolError)
                    else _WRONG
                    if isinstance(error, UsageError)
                    else _FAILED
                )
                text = str(error)
            self._send(sender, group.group, wire.CHANGED, [_ANSWER.pack(number, status), text.encode()[:_TEXT_MAX]])

        Change(what, member, patience).begin(group, ended)

    def answered(self, sender: int, body: bytes) -> None:
        """Raises RemoteProtocolError."""
        if len(body) < _ANSWER.size:
            raise RemoteProtocolError(f"an answer to a change of members in {len(body)} bytes")
        number, status = _ANSWER.unpack_from(body)
        leader, ended = self._waiting.get(number, (0, _nobody))
        if leader != sender:
            return
        del self._waiting[number]
        if status == _DONE:
            ended(None)
        else:
            kind = {_NOT_LEADING: LocalProtocolError, _WRONG: UsageError}.get(status, QuorateError)
            ended(kind(body[_ANSWER.size :].decode("utf-8", "replace")))

    def lost(self, sid: int) -> None:
        """The connection with that member is gone."""
        for number in [number for number, (leader, _) in self._waiting.items() if leader == sid]:
            _, ended = self._waiting.pop(number)
            ended(
                LocalProtocolError(
                    f"the connection with member {sid}, which leads, was lost; whether the change is made is not known"
                )
            )


def _nobody(error: QuorateError | None) -> None:
    """Waits for an answer that comes twice."""
