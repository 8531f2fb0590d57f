"""Routes membership changes and leadership transfers from any member to the group's leader.

A request is ``u64 number, u8 action, u16 sid, u64 timeout``, followed for a new member by its record (``members``). A
response is ``u64 number, u8 status``, followed by the error text. The requesting member picks ``number``.
"""

import struct
from collections.abc import Callable
from struct import Struct

from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos import members, wire
from quorate.servers.consensus.paxos.group import Group
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.paxos.reconfiguration import ChangeCallback

ADD, REMOVE, LEAD = range(1, 4)
_REQUEST = Struct(">QBHQ")
_RESPONSE = Struct(">QB")
_DONE, _NOT_LEADING, _INVALID, _FAILED = range(4)
_PENDING_MAX = 1000
_TEXT_MAX = 1000

Send = Callable[[int, int, list[bytes]], None]
"""A function that sends an item. Its arguments are the receiver's sid, the item's kind and its body."""


class ChangeRequest:
    """A request to add or remove ``member``, or to make it the leader.

    Only ADD uses the member's addresses. ``timeout`` is the time in nanoseconds that a new member has to catch up.
    """

    def __init__(self, action: int, member: PaxosMember, timeout: int) -> None:
        self.action = action
        self.member = member
        self.timeout = timeout

    def begin(self, group: Group, callback: ChangeCallback) -> None:
        """Start the change on the group's leader."""
        if self.action == LEAD:
            group.hand_over(self.member.sid, callback)
        else:
            group.change(self.member, self.action == ADD, self.timeout, callback)


class ChangeRouter:
    """Forwards this member's change requests to the leader, and handles those that other members forward."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._number = 0
        self._waiting: dict[int, tuple[int, ChangeCallback]] = {}
        """The leader and the callback of each forwarded request, by request number."""

    def submit(
        self, group: Group, linked: Callable[[int], bool], change: ChangeRequest, callback: ChangeCallback
    ) -> None:
        """Start a change, or forward it to the leader.

        A LocalProtocolError in the callback means that there is no leader, or that it has changed. The caller may
        retry.
        """
        leader = group.leader
        if group.leading:
            change.begin(group, callback)
        elif not linked(leader):
            callback(LocalProtocolError("there is no leader that this member can reach"))
        elif len(self._waiting) >= _PENDING_MAX:
            callback(QuorateError("too many membership changes are in progress"))
        else:
            self._number += 1
            self._waiting[self._number] = leader, callback
            member = change.member
            head = _REQUEST.pack(self._number, change.action, member.sid, change.timeout)
            packed = [members.pack([member])] if change.action == ADD else []
            self._send(leader, wire.CHANGE, [head, *packed])

    def handle_request(self, sender: int, group: Group, body: bytes) -> None:
        """Handle a request that another member forwarded. Raises RemoteProtocolError."""
        try:
            number, action, sid, timeout = _REQUEST.unpack_from(body)
        except struct.error as error:
            raise RemoteProtocolError(f"malformed membership change of {len(body)} bytes: {error}") from None
        if action == ADD:
            found = members.unpack(body[_REQUEST.size :])
            if [member.sid for member in found] != [sid]:
                raise RemoteProtocolError(f"a request to add member {sid} carries the record {found}")
            member = found[0]
        elif action in (REMOVE, LEAD) and len(body) == _REQUEST.size and sid:
            member = PaxosMember(sid, {})
        else:
            raise RemoteProtocolError(f"membership change of unknown kind {action}")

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
            self._send(sender, wire.CHANGED, [_RESPONSE.pack(number, status), text.encode()[:_TEXT_MAX]])

        ChangeRequest(action, member, timeout).begin(group, callback)

    def handle_response(self, sender: int, body: bytes) -> None:
        """Handle the leader's response. Raises RemoteProtocolError."""
        if len(body) < _RESPONSE.size:
            raise RemoteProtocolError(
                f"response to a membership change has {len(body)} bytes, expected at least {_RESPONSE.size}"
            )
        number, status = _RESPONSE.unpack_from(body)
        leader, callback = self._waiting.get(number, (0, None))
        if callback is None or leader != sender:
            return
        del self._waiting[number]
        if status == _DONE:
            callback(None)
        else:
            kind = {_NOT_LEADING: LocalProtocolError, _INVALID: UsageError}.get(status, QuorateError)
            callback(kind(body[_RESPONSE.size :].decode("utf-8", "replace")))

    def lost(self, sid: int) -> None:
        """Fail the requests that were forwarded to member ``sid``, whose connection was lost."""
        for number in [number for number, (leader, _) in self._waiting.items() if leader == sid]:
            _, callback = self._waiting.pop(number)
            callback(
                LocalProtocolError(
                    f"the connection to the leader, member {sid}, was lost; the outcome of the change is unknown"
                )
            )
