"""The AdminServer's commands that need authorization: snapshot, restore and shed_connections (Commands.java).

The Authorization header is ``digest user:password``, ``ip`` or ``x509``, and that identity needs every permission on
``/``. Names, parameters and status codes are Apache's. Unlike in Apache, every failure has a message in ``error``, a
streamed snapshot is never fuzzy (it is exact without the log), and a restore is atomic and durable
(docs/servers/zookeeper.md).
"""

from collections.abc import Callable
from http import HTTPStatus
from logging import getLogger
from typing import Final

from quorate.common.environment import Timer
from quorate.common.net.http import json_body
from quorate.common.net.http.message import (
    Pending,
    Request,
    Response,
    error_response,
    json_response,
    method_not_allowed,
)
from quorate.common.net.http.server_state import MAX_BODY_BYTES
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.errors import CorruptionError, StorageError
from quorate.servers.consensus.zab.messages import epoch_of
from quorate.servers.consensus.zab.standalone import Standalone
from quorate.servers.zookeeper.admin.commands import PRIVILEGED_METHODS, AdminCommands
from quorate.servers.zookeeper.admin.four_letter_words import NOT_SERVING
from quorate.servers.zookeeper.persistence.snapshot import (
    FUZZY,
    SnapshotParser,
    is_fuzzy,
    load_unnamed_snapshot,
    snapshot_file,
)
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Id
from quorate.servers.zookeeper.protocol.constants import ADMIN, CREATE, DELETE, READ, WRITE
from quorate.servers.zookeeper.server.auth import authenticate, certificate_identities, ip_identity
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.tree.data_tree import epoch_at
from quorate.servers.zookeeper.tree.permissions import permitted

log = getLogger(__name__)

RESTORE_MAX_BYTES: Final = 1 << 30
"""The maximum size of an uploaded snapshot, which is held in memory."""
_DEFAULT_INTERVALS: Final = {"snapshot": 300 * MILLISECOND, "restore": 5 * MINUTE}
"""The default rate limits. Apache documents five minutes for both, but applies a thousandth of that to snapshots."""
_POLL: Final = 10 * MILLISECOND
_LAST_RESTORABLE_ZXID: Final = 1 << 62
"""A restore advances the zxid, which must stay a positive 64-bit number."""


class _CommandError(Exception):
    """A command fails with this HTTP status and message."""

    def __init__(self, status: HTTPStatus, message: str) -> None:
        super().__init__(message)
        self.status = status

    def response(self, command: str) -> Response:
        return json_response({"command": command, "error": str(self)}, self.status.value)


class PrivilegedCommands:
    """The router of the admin port. It runs the privileged commands, and passes all other requests to ``others``."""

    def __init__(self, member: ZooKeeperMember, others: AdminCommands) -> None:
        self._member = member
        self._others = others
        self._allowed_at: dict[str, int] = {}
        """The time from which each rate-limited command may run again."""
        self._timers: dict[Pending, Timer] = {}

    def __call__(self, request: Request) -> Response | Pending:
        name = self._others.command_name(request)
        method = PRIVILEGED_METHODS.get(name)
        if method is None:
            return self._others(request)
        if request.method != method:
            return method_not_allowed(method)
        try:
            self._authorize(request)
            if name == "shed_connections":
                return self._shed(request)
            return self._snapshot(request) if name == "snapshot" else self._restore(request)
        except _CommandError as error:
            log.warning("admin command %s from %s failed: %s", name, request.peer[0], error)
            return error.response(name)

    def check_oversize(self, request: Request, size: int) -> Response | None:
        """Accept a large body only for a restore that can run (``net.http.message.OversizeHandler``)."""
        limit = MAX_BODY_BYTES
        if request.method == "POST" and self._others.command_name(request) == "restore":
            limit = RESTORE_MAX_BYTES
            try:
                self._authorize(request)
                self._restorable_core()
            except _CommandError as error:
                return error.response("restore")
        return error_response(413, f"request body too large: expected at most {limit} bytes") if size > limit else None

    def stop(self) -> None:
        """Stop waiting for the commands in progress."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    # ---- checks

    def _authorize(self, request: Request) -> None:
        server = self._member.server
        if not server.serving:
            # Respond with 503 instead of Apache's 200, so that a backup script does not save the error as its snapshot.
            raise _CommandError(HTTPStatus.SERVICE_UNAVAILABLE, NOT_SERVING)
        if "authorization" not in request.headers:
            raise _CommandError(HTTPStatus.UNAUTHORIZED, "Auth info is missing for the command")
        identities = self._identities(request)
        if not identities:
            raise _CommandError(HTTPStatus.UNAUTHORIZED, "Not authenticated")
        acl = server.tree.nodes["/"].acl
        unchecked = server.settings.skip_acl
        if self._member.config.clients_authenticate:
            # Ignore the ACL's "world" entries. If clients must authenticate, "anyone" means any authenticated client,
            # but this port accepts any password or address.
            acl = tuple([entry._replace(perms=0) if entry.scheme == "world" else entry for entry in acl or OPEN_ACL])
            unchecked = False
        granted = all(permitted(acl, permission, identities) for permission in (READ, WRITE, CREATE, DELETE, ADMIN))
        if not granted and not unchecked:
            raise _CommandError(HTTPStatus.FORBIDDEN, "Not authorized")

    def _identities(self, request: Request) -> tuple[Id, ...]:
        settings = self._member.server.settings
        scheme, *credentials = request.headers["authorization"].split(" ")
        if len(credentials) > 1:
            return ()
        if scheme == "ip":
            return (ip_identity(request.peer[0]),)
        if scheme == "x509" and scheme in settings.logins.schemes and request.certificate:
            try:
                return certificate_identities(request.certificate, settings)
            except ValueError, IndexError:
                return ()
        return authenticate(scheme, credentials[0].encode("latin-1") if credentials else None, settings) or ()

    def _within_rate_limit(self, name: str) -> bool:
        now = self._member.env.now()
        if now < self._allowed_at.get(name, now):
            return False
        interval = self._member.config.admin_rate_limit
        self._allowed_at[name] = now + (_DEFAULT_INTERVALS[name] if interval is None else interval * MILLISECOND)
        return True

    def _rate_limited(self, name: str) -> _CommandError:
        left = (self._allowed_at[name] - self._member.env.now()) // MILLISECOND
        return _CommandError(
            HTTPStatus.TOO_MANY_REQUESTS, f"the next {name} is allowed in {left} ms (admin.rateLimiterIntervalInMS)"
        )

    def _respond_when_done(self, name: str, poll: Callable[[], Response | None]) -> Pending:
        """Call ``poll`` until it returns the response or raises _CommandError."""
        pending = Pending()
        self._poll_later(name, poll, pending)
        return pending

    def _poll_later(self, name: str, poll: Callable[[], Response | None], pending: Pending) -> None:
        def due() -> None:
            del self._timers[pending]
            try:
                response = poll()
            except _CommandError as error:
                response = error.response(name)
            if response is None:
                self._poll_later(name, poll, pending)
            else:
                pending.respond(response)

        env = self._member.env
        self._timers[pending] = env.call_at(env.now() + _POLL, due)

    # ---- snapshot

    def _snapshot(self, request: Request) -> Pending:
        member = self._member
        server, store, stats = member.server, member.store, member.server.stats
        if not member.config.admin_snapshot:
            raise _CommandError(HTTPStatus.SERVICE_UNAVAILABLE, "admin.snapshot.enabled is false")
        if not self._within_rate_limit("snapshot"):
            stats.snapshot_rate_limited_count += 1
            raise self._rate_limited("snapshot")
        streaming = request.argument("streaming")
        zxid, errors = server.tree.last_zxid, stats.snapshot_error_count

        def poll() -> Response | None:
            if not server.serving:
                raise _CommandError(HTTPStatus.SERVICE_UNAVAILABLE, NOT_SERVING)
            if store.snapshot_zxid >= zxid:
                return self._snapshot_response(streaming is None or streaming.lower() == "true")
            if stats.snapshot_error_count > errors:
                raise _CommandError(HTTPStatus.INTERNAL_SERVER_ERROR, "the snapshot failed; the log has the reason")
            if not store.snapshotting:
                store.make_snapshot_due()
                member.schedule()
            return None

        return self._respond_when_done("snapshot", poll)

    def _snapshot_response(self, streaming: bool) -> Response:
        store, tree = self._member.store, self._member.server.tree
        if streaming:
            # Encode the tree again, without a pause in which it could change. The file on disk cannot be used, because
            # it is fuzzy: it is exact only together with the log.
            response = Response(200, b"".join(snapshot_file(tree)), "application/octet-stream")
            zxid, size = tree.last_zxid, len(response.body)
        else:
            response = json_response({"command": "snapshot", "error": None})
            zxid, size = store.snapshot_zxid, store.snapshot_size()
        response.headers = (("last_zxid", f"{zxid:#x}"), ("snapshot_size", str(size)))
        return response

    # ---- restore

    def _restorable_core(self) -> Standalone:
        member = self._member
        if not member.config.admin_restore:
            raise _CommandError(HTTPStatus.SERVICE_UNAVAILABLE, "admin.restore.enabled is false")
        if not isinstance(member.core, Standalone):
            raise _CommandError(
                HTTPStatus.NOT_IMPLEMENTED,
                "a restored member would differ from the rest of its ensemble: stop all members, move their version-2 "
                "folders away, and run `quorate restore zookeeper ZOO.CFG SNAPSHOT --time NUMBER` for each, with one "
                "result of `date +%s` as the number",
            )
        if not member.core.leading:
            raise _CommandError(HTTPStatus.SERVICE_UNAVAILABLE, "another restore is in progress")
        return member.core

    def _restore(self, request: Request) -> Pending:
        member, core = self._member, self._restorable_core()
        server, stats = member.server, member.server.stats
        if not self._within_rate_limit("restore"):
            stats.restore_rate_limited_count += 1
            raise self._rate_limited("restore")
        started_at = member.env.now()
        try:
            tree = load_unnamed_snapshot(request.body, "the request body")
            if tree.last_zxid > _LAST_RESTORABLE_ZXID:
                raise StorageError(f"the snapshot has zxid {tree.last_zxid:#x}, expected at most 2**62")
            member.store.check_room(tree)
        except (CorruptionError, StorageError) as error:
            stats.restore_error_count += 1
            raise _CommandError(HTTPStatus.INTERNAL_SERVER_ERROR, f"nothing was restored: {error}") from None
        fields: dict[str, object] = {"command": "restore", "error": None}
        if is_fuzzy(tree):
            fields["warning"] = FUZZY
            log.warning("%s", FUZZY)
        log.warning(
            "restore from %s: the state as of zxid %#x is replaced with a snapshot as of zxid %#x",
            request.peer[0],
            core.next_zxid - 1,
            tree.last_zxid,
        )
        highest = max(epoch_of(tree.last_zxid), epoch_of(core.next_zxid))
        tree.renew(max(epoch_at(member.env.wall_ms()), highest + 1))
        fields["last_zxid"] = tree.last_zxid
        parsed = SnapshotParser()
        parsed.tree = tree
        core.replace(tree.last_zxid, parsed)
        member.schedule()

        def poll() -> Response | None:
            # A disk error needs no handling here, because it stops the member.
            if not (core.leading and server.serving):
                return None
            stats.restore_time.record(member.env.now() - started_at)
            return json_response(fields)

        return self._respond_when_done("restore", poll)

    # ---- shed_connections

    def _shed(self, request: Request) -> Response:
        """Close each client connection with the given probability. The sessions stay valid."""
        try:
            fields = json_body.loads(request.body or b"{}")
        except (ValueError, RecursionError) as error:
            raise _CommandError(HTTPStatus.BAD_REQUEST, f"Invalid JSON: {error}") from None
        if not isinstance(fields, dict) or "percentage" not in fields:
            raise _CommandError(HTTPStatus.BAD_REQUEST, "Missing required field: percentage")
        try:
            percentage = int(fields["percentage"])
        except ValueError, TypeError, OverflowError:
            percentage = -1
        if not 0 <= percentage <= 100:
            raise _CommandError(HTTPStatus.BAD_REQUEST, "Percentage must be between 0 and 100")
        random = self._member.env.random
        shed = [connection for connection in self._member.server.connections if random.randrange(100) < percentage]
        for connection in shed:
            connection.close()
        log.info("shed %d connections (%d %%), as %s requested", len(shed), percentage, request.peer[0])
        result = {"connections_shed": len(shed), "percentage_requested": percentage}
        return json_response({**result, "command": "shed_connections", "error": None})
