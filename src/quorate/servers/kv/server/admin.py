"""The cluster administration API, which ``quorate member`` uses: HTTP on a Unix socket in a member's data directory.

The paths are below ``/quorate/v1/``::

    GET    status                   this member, the leader and the members
    PUT    members/N                add member N; the body has its addresses: {"peer": "host:port", ...}
    DELETE members/N                remove member N
    PUT    leader/N                 transfer the leadership to member N
    PUT    snapshot                 ensure a snapshot with all acknowledged writes; returns {"index": I}
    GET    snapshot?index=&offset=  read a chunk of it (``consensus.paxos.snapshot_transfer``)

If a chunk has another index than the requested one, the snapshot has been replaced, and the client must start again.

The query parameter ``timeout_ms`` of a membership change limits how long a new member may take to catch up (default: 30
s). Any member accepts a change and forwards it to the leader. While there is no leader, it responds with 503.

The socket's file permissions are the only access control: the member's own user may do all of this. The public HTTP
port serves only ``status``, and ``/health``.
"""

import struct
from collections.abc import Callable

from quorate import builds
from quorate.common.address import is_host_port
from quorate.common.net.http import json_body
from quorate.common.net.http.message import (
    Pending,
    Request,
    Response,
    error_response,
    json_response,
    method_not_allowed,
    not_found,
)
from quorate.common.time_units import DAY, MILLISECOND, SECOND
from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos.health import health_of
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consensus.paxos.snapshot_transfer import REQUEST
from quorate.servers.kv.protocol.admin_paths import PREFIX, SNAPSHOT, STATUS
from quorate.servers.kv.protocol.wire import ADDRESS_NAMES
from quorate.servers.kv.server.service import KvService

_CHANGE_TIMEOUT = 30 * SECOND


class AdminApi:
    """The HTTP router of the administration API."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self, request: Request) -> Response | Pending:
        if request.path == STATUS:
            return self.status(request)
        words = request.path.removeprefix(PREFIX).split("/")
        if words == [SNAPSHOT]:
            return self._snapshot(request)
        if len(words) != 2 or not _is_number(words[1]):
            return not_found()
        sid = int(words[1])
        if not 1 <= sid <= 0xFFFF:
            return error_response(400, f"member {sid}: expected a number from 1 to 65535")
        if words[0] == "members":
            return self._members(request, sid)
        if words[0] == "leader":
            if request.method != "PUT":
                return method_not_allowed("PUT")
            return self._change(lambda ended: self._host.hand_over(sid, ended))
        return not_found()

    def status(self, request: Request) -> Response:
        """Serve ``status``. It is harmless, so the public HTTP port serves it too."""
        return json_response(self._status()) if request.method == "GET" else method_not_allowed("GET")

    def health(self, request: Request) -> Response:
        """Respond with 200 if the member is ready, and otherwise with 503 and the reason."""
        if request.method != "GET":
            return method_not_allowed("GET")
        problem = self._host.problem
        return json_response({}) if problem is None else error_response(503, problem)

    def _status(self) -> dict[str, object]:
        host = self._host
        group = host.group
        log = group.peer.acceptor.log
        return {
            "id": host.settings.sid,
            "leader": group.leader,
            "leading": group.leading,
            "applied": group.applied,
            "last": log.last,
            "ballot": group.peer.acceptor.promised,
            "members": [{"id": member.sid, **host.settings.resolve(member).addresses} for member in log.members],
            "health": health_of(host)._asdict(),
            "build": builds.running(),
        }

    def _snapshot(self, request: Request) -> Response | Pending:
        group = self._host.group
        pending = Pending()
        if request.method == "PUT":
            service = group.service
            assert isinstance(service, KvService)

            def fresh(has_leader: bool) -> None:
                if has_leader:
                    group.back_up(lambda index: pending.respond(json_response({"index": index})))
                else:
                    pending.respond(error_response(503, "there is no leader"))

            service.read(fresh)
            return pending
        if request.method != "GET":
            return method_not_allowed("GET, PUT")
        try:
            chunk_request = REQUEST.pack(int(request.argument("index") or ""), int(request.argument("offset") or ""))
            group.read_snapshot(
                0,
                chunk_request,
                lambda chunk: pending.respond(Response(200, b"".join(chunk), "application/octet-stream")),
            )
        except ValueError, struct.error:
            return error_response(400, "expected index=NUMBER&offset=NUMBER")
        except RemoteProtocolError as error:
            return error_response(400, str(error))
        return pending

    def _members(self, request: Request, sid: int) -> Response | Pending:
        host = self._host
        text = request.argument("timeout_ms") or ""
        timeout = min(int(text) * MILLISECOND, DAY) if _is_number(text) else _CHANGE_TIMEOUT
        if request.method == "DELETE":
            return self._change(lambda ended: host.remove_member(sid, timeout, ended))
        if request.method != "PUT":
            return method_not_allowed("DELETE, PUT")
        try:
            addresses = json_body.loads(request.body)
            valid = isinstance(addresses, dict) and PEER in addresses and set(addresses) <= set(ADDRESS_NAMES)
        except ValueError, RecursionError:
            valid = False
        if not valid or not all(is_host_port(value) for value in addresses.values()):
            return error_response(400, f'expected an object of addresses: {{"{PEER}": "host:port", …}}')
        return self._change(lambda ended: host.add_member(PaxosMember(sid, addresses), timeout, ended))

    def _change(self, begin: Callable[[Callable[[QuorateError | None], None]], None]) -> Response | Pending:
        pending = Pending()

        def ended(error: QuorateError | None) -> None:
            if error is None:
                pending.respond(json_response({}))
            elif isinstance(error, LocalProtocolError):
                pending.respond(json_response({"error": str(error)}, 503))
            else:
                status = 400 if isinstance(error, UsageError) else 409
                pending.respond(json_response({"error": str(error)}, status))

        begin(ended)
        return pending


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 20
