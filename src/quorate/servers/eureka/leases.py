"""Eureka's operations on one instance, requested by its client or replicated by a peer."""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.servers.eureka.applications import Applications
from quorate.servers.eureka.edits import (
    delete_status_override,
    heard_from,
    metadata_update,
    registration,
    status_update,
)
from quorate.servers.eureka.instance_info import dirty_timestamp
from quorate.servers.eureka.registrations import parse_instance
from quorate.servers.eureka.statuses import PEER, SOURCE, UNKNOWN, lease_id, status
from quorate.servers.registry.registry import OUTCOME_UNKNOWN, Done, Edit, Registry, Transaction
from quorate.servers.registry.registry import UNAVAILABLE as UNREACHABLE
from quorate.servers.registry.registry import UNKNOWN as ABSENT
from quorate.servers.registry.state.records import Instance, Key

log = logging.getLogger(__name__)

OK: Final = 200
NO_CONTENT: Final = 204
NOT_FOUND: Final = 404
CONFLICT: Final = 409
FAILED: Final = 500
UNAVAILABLE: Final = 503


class LeaseResult(NamedTuple):
    """The result of an operation."""

    status: int
    """The HTTP status."""
    instance: Instance | None = None
    """With CONFLICT, the newer record for the peer."""


LeaseCallback = Callable[[LeaseResult], None]


class Leases:
    """The operations, like Eureka's ``LeaseManager``. Every ``app`` argument is in upper case.

    The caller must have passed the registry's read barrier.
    """

    def __init__(
        self, env: Environment, registry: Registry, applications: Applications, safeguards: bool = True
    ) -> None:
        self._env = env
        self._registry = registry
        self._applications = applications
        self._safeguards = safeguards

    def register(self, app: str, fields: object, replicated: bool, callback: LeaseCallback) -> None:
        """Register an instance. Raises MalformedBodyError or InvalidInstanceError."""
        now = self._env.wall_ms()
        new = parse_instance(fields, app, now, self._safeguards)
        old = self._applications.find(app, new.id)
        if old is not None and old.id != new.id and replicated:
            # Ignore the registration: the peer has sent back its copy of an instance that came from another API.
            callback(LeaseResult(NO_CONTENT))
            return
        if old is not None and old.id == new.id:
            new = new._replace(service=old.service)
        else:
            # Reuse the service's spelling if another API has registered this instance from the same host, under a name
            # that differs in case.
            names = self._applications.services(app)
            known = (name for name in names if self._registry.catalog.instance(new.key._replace(service=name)))
            new = new._replace(service=next(known, new.service))

        def plan(transaction: Transaction) -> None:
            before = transaction.with_id(new.key, SOURCE)
            # An ID identifies one instance, so move the existing record to the new node if the address has changed.
            moved = new if before is None else new._replace(service=before.service)
            edit = registration(moved, self._registry.member, now, replicated)
            if before is None:
                after = self._registry.edit(transaction, new.key, edit)
            elif (after := edit(before)) is not before:
                transaction.set(moved.key, after)
            # A repeated registration renews the lease, even if nothing else is written.
            transaction.renew(after or new, lease_id(new.id))

        self._registry.transact(plan, lambda error: callback(_outcome(error) if error else LeaseResult(NO_CONTENT)))

    def renew(self, app: str, id: str, dirty_ms: int | None, replicated: bool, callback: LeaseCallback) -> None:
        """Renew a lease. ``dirty_ms`` is the caller's dirty timestamp. NOT_FOUND makes the caller register again."""

        def renewed(instance: Instance, error: str | None) -> None:
            if error:
                callback(_outcome(error))
            elif (
                dirty_ms is None
                or dirty_ms == dirty_timestamp(instance)
                or (dirty_ms < dirty_timestamp(instance) and not replicated)
            ):
                callback(LeaseResult(OK))
            elif dirty_ms < dirty_timestamp(instance):
                callback(LeaseResult(CONFLICT, instance))
            else:
                callback(LeaseResult(NOT_FOUND))

        instance = self._applications.find(app, id)
        # An instance from another API has no lease, so its Eureka client must register.
        if instance is None or SOURCE not in instance.extra or status(instance) == UNKNOWN:
            callback(LeaseResult(NOT_FOUND))
        else:
            if bool(instance.extra[SOURCE].get(PEER)) != replicated:
                self._registry.change(instance.key, heard_from(replicated), lambda _: None)
            self._registry.heartbeat(instance.key, lease_id(instance.id), partial(renewed, instance))

    def cancel(self, app: str, id: str, callback: LeaseCallback) -> None:
        """Cancel a lease and remove its instance."""
        self._write(app, id, self._registry.deregister, callback)

    def override(self, app: str, id: str, value: str, dirty_ms: int, callback: LeaseCallback) -> None:
        """Override the status. ``dirty_ms`` is the request's dirty timestamp, or 0."""
        self._edit(app, id, status_update(value, dirty_ms, self._env.wall_ms()), callback)

    def delete_override(self, app: str, id: str, value: str, dirty_ms: int, callback: LeaseCallback) -> None:
        """Remove the override. The status is ``value`` until the instance reports another."""
        self._edit(app, id, delete_status_override(value, dirty_ms), callback)

    def update_metadata(self, app: str, id: str, added: Mapping[str, str], callback: LeaseCallback) -> None:
        """Add or replace metadata entries."""
        self._edit(app, id, metadata_update(added), callback)

    def _edit(self, app: str, id: str, edit: Edit, callback: LeaseCallback) -> None:
        self._write(app, id, lambda key, done: self._registry.change(key, edit, done), callback)

    def _write(self, app: str, id: str, write: Callable[[Key, Done], None], callback: LeaseCallback) -> None:
        def done(error: str | None) -> None:
            if error == ABSENT:
                # The instance may have moved to another node.
                self._write(app, id, write, callback)
            else:
                callback(_outcome(error))

        instance = self._applications.find(app, id)
        if instance is None:
            callback(LeaseResult(NOT_FOUND))
        else:
            write(instance.key, done)


def _outcome(error: str | None) -> LeaseResult:
    if error not in (None, ABSENT, UNREACHABLE):
        log.debug("a Eureka request failed: %s", error)
    return LeaseResult(
        {None: OK, ABSENT: NOT_FOUND, UNREACHABLE: UNAVAILABLE, OUTCOME_UNKNOWN: UNAVAILABLE}.get(error, FAILED)
    )
