"""Eureka's calls on one instance, whoever makes them: a client, or another server for one."""

import logging
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.eureka.applications import Applications
from quorate.eureka.edits import annotating, deciding_again, heard_from, overriding, registration
from quorate.eureka.instance_info import dirty
from quorate.eureka.registrations import read
from quorate.eureka.statuses import FACE, PEER, UNKNOWN, lease_id, status
from quorate.registry.catalog.records import PASSING, Instance, Key
from quorate.registry.registry import UNAVAILABLE as UNREACHABLE
from quorate.registry.registry import UNKNOWN as ABSENT
from quorate.registry.registry import Edit, Registry

log = logging.getLogger(__name__)

OK: Final = 200
NO_CONTENT: Final = 204
NOT_FOUND: Final = 404
CONFLICT: Final = 409
FAILED: Final = 500
UNAVAILABLE: Final = 503


class LeaseAnswer(NamedTuple):
    status: int
    """Of HTTP."""
    instance: Instance | None = None
    """With CONFLICT: what is known, for a server that knows less."""


Told = Callable[[LeaseAnswer], None]


class Leases:
    def __init__(self, env: Environment, registry: Registry, applications: Applications) -> None:
        self._env = env
        self._registry = registry
        self._applications = applications

    def register(self, app: str, fields: object, replicated: bool, told: Told) -> None:
        """``app``: in upper case, here as below. Raises Unreadable, Incomplete."""
        now = self._env.wall_ms()
        new = read(fields, app, now)
        # perhaps another face knows it, by a name that differs in case
        old = self._applications.find(app, new.id)
        new = new if old is None else new._replace(service=old.service, node=old.node)

        def written(problem: str) -> None:
            if problem:
                told(_outcome(problem))
            else:
                # the same registration again starts a lease again, though there was nothing to write
                self._beat(new.key, lambda problem: told(_outcome(problem) if problem else LeaseAnswer(NO_CONTENT)))

        self._registry.change(new.key, registration(new, self._registry.member, now, replicated), written)

    def renew(self, app: str, id: str, changed: int | None, replicated: bool, told: Told) -> None:
        """``changed``: the dirty timestamp that the caller knows. NOT_FOUND asks for a registration."""

        def renewed(instance: Instance, problem: str) -> None:
            if problem:
                told(_outcome(problem))
            elif changed is None or changed == dirty(instance) or (changed < dirty(instance) and not replicated):
                told(LeaseAnswer(OK))
            elif changed < dirty(instance):
                told(LeaseAnswer(CONFLICT, instance))
            else:
                told(LeaseAnswer(NOT_FOUND))

        def located(instance: Instance | None) -> None:
            # one that another face registered has no lease: its client is to register
            if instance is None or FACE not in instance.extra or status(instance) == UNKNOWN:
                told(LeaseAnswer(NOT_FOUND))
            else:
                if bool(instance.extra[FACE].get(PEER)) != replicated:
                    self._registry.change(instance.key, heard_from(replicated), lambda _: None)
                self._beat(instance.key, lambda problem: renewed(instance, problem))

        self._locate(app, id, located)

    def _beat(self, key: Key, done: Callable[[str], None]) -> None:
        self._registry.heartbeat(key, lease_id(key.id), PASSING, "", done)

    def cancel(self, app: str, id: str, told: Told) -> None:
        def located(instance: Instance | None) -> None:
            if instance is None:
                told(LeaseAnswer(NOT_FOUND))
            else:
                self._registry.deregister(instance.key, lambda problem: told(_outcome(problem)))

        self._locate(app, id, located)

    def override(self, app: str, id: str, value: str, changed: int, told: Told) -> None:
        """``changed``: the dirty timestamp that comes with it, or 0."""
        self._edit(app, id, overriding(value, changed, self._env.wall_ms()), told)

    def decide_again(self, app: str, id: str, value: str, changed: int, told: Told) -> None:
        """End the override. The status is ``value`` until the instance says something."""
        self._edit(app, id, deciding_again(value, changed), told)

    def annotate(self, app: str, id: str, added: Mapping[str, str], told: Told) -> None:
        self._edit(app, id, annotating(added), told)

    def _edit(self, app: str, id: str, edit: Edit, told: Told) -> None:
        def located(instance: Instance | None) -> None:
            if instance is None:
                told(LeaseAnswer(NOT_FOUND))
            else:
                self._registry.change(instance.key, edit, lambda problem: told(_outcome(problem)))

        self._locate(app, id, located)

    def _locate(self, app: str, id: str, located: Callable[[Instance | None], None]) -> None:
        """One that this member does not know yet was perhaps registered with another a moment ago."""
        found = self._applications.find(app, id)
        if found is not None:
            located(found)
        else:
            self._registry.freshen(lambda _: located(self._applications.find(app, id)))


def _outcome(problem: str) -> LeaseAnswer:
    if problem not in ("", ABSENT, UNREACHABLE):
        log.debug("a call of a Eureka client failed: %s", problem)
    return LeaseAnswer({"": OK, ABSENT: NOT_FOUND, UNREACHABLE: UNAVAILABLE}.get(problem, FAILED))
