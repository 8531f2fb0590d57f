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
from quorate.consensus.paxos.reconfiguration import ChangeCallback
from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError

ADD, REMOVE, LEAD = range(1, 4)
_REQUEST = Struct(">QBHQ")
_RESPONSE = Struct(">QB")
_DONE, _NOT_LEADING, _INVALID, _FAILED = range(4)
_PENDING_MAX = 1000
_TEXT_MAX = 1000

Send = Callable[[int, int, int, list[bytes]], None]
"""An item to a member: its sid, the group, the item's kind, its body."""


class ChangeRequest:
    """``member``: one to be added, with its addresses; else only its sid counts. ``timeout``: nanoseconds that it may take to catch up."""

    __slots__ = ("action", "member", "timeout")

    def __init__(self, action: int, member: PaxosMember, timeout: int) -> None:
        self.action = action
        self.member = member
        self.timeout = timeout

    def begin(self, group: Group, callback: ChangeCallback) -> None:
        """At the group's leader."""
        if self.action == LEAD:
            group.hand_over(self.member.sid, callback)
        else:
            group.change(self.member, self.action == ADD, self.timeout, callback)


class ChangeRouter:
    """Those that were asked for at this member, or at this leader by others."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._number = 0
        self._waiting: dict[int, tuple[int, ChangeCallback]] = {}
        """By number: the leader that was asked, and the callback."""

    def submit(
        self, group: Group, linked: Callable[[int], bool], change: ChangeRequest, callback: ChangeCallback
    ) -> None:
        """LocalProtocolError says that no member leads, or another one since: it may be asked for again."""
        leader = group.leader
        if group.leading:
            change.begin(group, callback)
        elif not linked(leader):
            callback(LocalProtocolError(f"group {group.group} has no leader that this member reaches"))
        elif len(self._waiting) >= _PENDING_MAX:
            callback(QuorateError("too many changes of members are under way"))
        else:
            self._number += 1
            self._waiting[self._number] = leader, callback
            member = change.member
            head = _REQUEST.pack(self._number, change.action, member.sid, change.timeout)
            packed = [members.pack([member])] if change.action == ADD else []
            self._send(leader, group.group, wire.CHANGE, [head, *packed])

    def handle_request(self, sender: int, group: Group, body: bytes) -> None:
        """By another member. Raises RemoteProtocolError."""
        try:
            number, action, sid, timeout = _REQUEST.unpack_from(body)
        except struct.error as error:
            raise RemoteProtocolError(f"a change of members in {len(body)} bytes: {error}") from None
        if action == ADD:
            found = members.unpack(body[_REQUEST.size :])
            if [member.sid for member in found] != [sid]:
                raise RemoteProtocolError(f"a change that adds member {sid}, with a record of {found}")
            member = found[0]
        elif action in (REMOVE, LEAD) and len(body) == _REQUEST.size and sid:
            member = PaxosMember(sid, {})
        else:
            raise RemoteProtocolError(f"a change of members of unknown kind {action}")

        def callback(error: QuorateError | None) -> None:
            status, text = _DONE, ""
            if error is not None:
                status = (
                    _NOT_LEADING
                    if isinstance(error, LocalProtocolError)
                    else _INVALID
                    if isinstance(error, UsageError)
                    else _FAILED
                )
                text = str(error)
            self._send(sender, group.group, wire.CHANGED, [_RESPONSE.pack(number, status), text.encode()[:_TEXT_MAX]])

        ChangeRequest(action, member, timeout).begin(group, callback)

    def handle_response(self, sender: int, body: bytes) -> None:
        """Raises RemoteProtocolError."""
        if len(body) < _RESPONSE.size:
            raise RemoteProtocolError(f"an answer to a change of members in {len(body)} bytes")
        number, status = _RESPONSE.unpack_from(body)
        leader, callback = self._waiting.get(number, (0, _ignore))
        if leader != sender:
            return
        del self._waiting[number]
        if status == _DONE:
            callback(None)
        else:
            kind = {_NOT_LEADING: LocalProtocolError, _INVALID: UsageError}.get(status, QuorateError)
            callback(kind(body[_RESPONSE.size :].decode("utf-8", "replace")))

    def lost(self, sid: int) -> None:
        """The connection with that member is gone."""
        for number in [number for number, (leader, _) in self._waiting.items() if leader == sid]:
            _, callback = self._waiting.pop(number)
            callback(
                LocalProtocolError(
                    f"the connection with member {sid}, which leads, was lost; whether the change is made is not known"
                )
            )


def _ignore(error: QuorateError | None) -> None:
    """Waits for an answer that comes twice."""
