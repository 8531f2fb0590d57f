"""``/v1/session``: the sessions that hold locks. A session is a lease with the same number in every shard.

As in Consul, a session expires two TTLs after its creation or last renewal. Clients renew at least once per TTL, and
abandon their locks after one or two TTLs without a response. A client has therefore abandoned its locks before its
session expires.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from quorate.common.go_duration import format_duration, parse_duration
from quorate.consul.acl.resolver import Authorizer, denied
from quorate.consul.errors import DECODE_FAILED, HttpError
from quorate.consul.http.blocking_query import ComparingQuery, QueryResult
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.responses import json_response, respond_later
from quorate.consul.http.unsupported import check_scope_fields
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.json import (
    BEHAVIORS,
    known_lease_of,
    new_session_id,
    session_json,
    session_meta,
    sessions_of,
)
from quorate.consul.kv.settings import TTL_MAX, ConsulSettings
from quorate.kv.protocol import commands
from quorate.kv.server.service import KvService
from quorate.kv.store.state_machine import StoredLease
from quorate.net.http.message import Pending, Request, Response

TTL_MULTIPLIER = 2
"""A session expires after this many TTLs without a renewal."""
_DELAY_DEFAULT, _DELAY_MAX = 15 * 10**9, 60 * 10**9
CRITICAL = "critical"
NODE_CHECK = "serfHealth"
"""The only check that every node has. It passes while the node is reachable."""


class SessionEndpoints:
    """The session endpoints. Each may raise HttpError."""

    def __init__(self, backend: KvBackend, settings: ConsulSettings) -> None:
        self._backend = backend
        self._settings = settings

    # ---- writes

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/create``."""
        wanted = Fields(decode(request.body, DECODE_FAILED, dict) if request.body else {}, DECODE_FAILED)
        check_scope_fields(wanted)
        id_, lease = new_session_id(self._backend.env.random)
        behavior = wanted.text("Behavior") or "release"
        lock_delay = _lock_delay(wanted)
        meta = {
            "ID": id_,
            "Name": wanted.text("Name"),
            "Node": wanted.text("Node", self._backend.agent),
            "LockDelay": lock_delay,
            "Behavior": behavior,
            "TTL": wanted.text("TTL"),
            **_checks(wanted, self._backend.check_status),
        }
        if not meta["Node"]:
            raise HttpError(500, "Must provide Node")
        request.authorizer.require("session", meta["Node"], write=True)
        if behavior not in BEHAVIORS:
            raise HttpError(500, f"Invalid Behavior setting '{behavior}'")
        ttl = self._ttl(wanted.text("TTL"))
        if meta["Node"] != self._backend.agent and meta["Node"] not in self._backend.members():
            raise HttpError(500, "Missing node registration")
        body = commands.grant_lease_body(
            lease,
            TTL_MULTIPLIER * ttl // 1_000_000,
            BEHAVIORS[behavior],
            min(lock_delay, _DELAY_MAX) // 1_000_000,
            json.dumps(meta, separators=(",", ":")).encode(),
        )
        if len(body) > commands.GRANT.size + commands.META_MAX:
            size = len(body) - commands.GRANT.size
            raise HttpError(
                400, f"{DECODE_FAILED}: session too large: {size} bytes, expected at most {commands.META_MAX}"
            )
        return respond_later(
            partial(self._backend.command_all_shards, commands.GRANT_LEASE, body),
            lambda results: json_response({"ID": id_}),
        )

    def _ttl(self, text: str) -> int:
        if not text:
            return 0
        try:
            ttl = parse_duration(text)
        except ValueError as error:
            raise HttpError(500, f"Session TTL '{text}' invalid: {error}") from None
        least = self._settings.session_ttl_min
        if ttl and not least <= ttl <= TTL_MAX:
            raise HttpError(
                500,
                f"Invalid Session TTL '{ttl}', must be between [{format_duration(least)}={format_duration(TTL_MAX)}]",
            )
        return ttl

    def destroy(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/destroy/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)
        body = commands.numbers_body([lease])
        return respond_later(
            partial(self._backend.command_all_shards, commands.REVOKE_LEASES, body), lambda results: json_response(True)
        )

    def renew(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/renew/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)

        def respond(exists: bool) -> Response:
            found = self._backend.front.shards.services[0].machine.leases.get(lease)
            if not exists or found is None or session_meta(found) is None:
                raise HttpError(404, f"Session id '{rest}' not found")
            return json_response([session_json(found)])

        return respond_later(partial(self._backend.keep_alive, lease), respond)

    def _require_write(self, authorizer: Authorizer, number: int) -> None:
        """Raise HttpError unless the client may write the session.

        A session that this member does not know has no node for a rule to match, so it requires access to all sessions.
        """
        if authorizer.allows_prefix("session", write=True):
            return
        lease = self._backend.front.shards.services[0].machine.leases.get(number)
        meta = None if lease is None else session_meta(lease)
        if meta is None or not authorizer.allows("session", str(meta.get("Node")), write=True):
            raise denied()

    # ---- reads

    def info(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/info/<id>``."""
        wanted = known_lease_of(_require_id(rest))
        return self._show(request, lambda lease: lease.id == wanted)

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/node/<name>``."""
        if not rest:
            raise HttpError(400, "Missing node name")
        return self._show(request, lambda lease: (session_meta(lease) or {}).get("Node") == rest)

    def list(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/list``."""
        return self._show(request, lambda lease: True)

    def _show(self, request: Request, wanted: Callable[[StoredLease], bool]) -> Pending:
        service = self._backend.front.shards.services[0]
        authorizer = request.authorizer

        def shown(lease: StoredLease) -> bool:
            return wanted(lease) and (
                not authorizer.restricted or authorizer.allows("session", str((session_meta(lease) or {}).get("Node")))
            )

        def reader() -> QueryResult:
            machine = service.machine
            found = sessions_of(lease for lease in machine.leases.values() if shown(lease))
            index = max(machine.lease_revision, 1)
            return index, lambda: json_response([session_json(lease) for lease in found], index, service.leaderless_ms)

        return _SessionQuery(self._backend, request, service, reader).start()


class _SessionQuery(ComparingQuery):
    def __init__(
        self, backend: KvBackend, request: Request, service: KvService, reader: Callable[[], QueryResult]
    ) -> None:
        super().__init__(backend.env, request, reader)
        self._backend = backend
        self._service = service

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        self._backend.sync_read(self._service, callback, staleness)

    def has_data(self) -> bool:
        return self._service.machine.store.revision > 0

    def watch(self) -> None:
        self._service.lease_waiters[self] = self.changed

    def unwatch(self) -> None:
        self._service.lease_waiters.pop(self, None)


def _require_id(session: str) -> str:
    if not session:
        raise HttpError(400, "Missing session")
    return session


def _checks(wanted: Fields, status_of: Callable[[str], str]) -> dict[str, object]:
    """Return the session's check fields. Raises HttpError if a check is missing or critical."""
    node = list(dict.fromkeys([*wanted.texts("Checks"), *wanted.texts("NodeChecks")]))
    if not wanted.has("Checks") and not wanted.has("NodeChecks"):
        node = [NODE_CHECK]
    service = wanted.value("ServiceChecks")
    if service is not None and not (isinstance(service, list) and all(isinstance(item, dict) for item in service)):
        raise wanted.type_error("ServiceChecks", "[]structs.ServiceCheck")
    found: dict[str, object] = {"NodeChecks": node, "ServiceChecks": service}
    for check in checks_of(found):
        status = status_of(check)
        if not status:
            raise HttpError(500, f"Missing check '{check}' registration")
        if status == CRITICAL:
            raise HttpError(500, f"Check '{check}' is in critical state")
    return found


def checks_of(session: Mapping[str, Any]) -> list[str]:
    """Return the IDs of the checks whose failure invalidates the session, except ``NODE_CHECK``."""
    service = [Fields(item, DECODE_FAILED).text("ID") for item in session.get("ServiceChecks") or []]
    return [check for check in [*(session.get("NodeChecks") or []), *service] if check != NODE_CHECK]


def _lock_delay(wanted: Fields) -> int:
    """Return the lock delay in nanoseconds. As in Consul, a value below 1000 means seconds."""
    given = wanted.value("LockDelay")
    if given is None:
        return _DELAY_DEFAULT
    if isinstance(given, str):
        try:
            delay = parse_duration(given)
        except ValueError as error:
            raise HttpError(400, f"{DECODE_FAILED}: {error}") from None
    elif type(given) in (int, float) and abs(given) < 1 << 63:
        delay = int(given)
    else:
        raise wanted.type_error("LockDelay", "time.Duration")
    return max(delay * 10**9 if delay < 1000 else delay, 0)
