"""The services and checks of an agent's own node.

This state is the source of truth for the node. Anti-entropy (``syncer``) copies it to the catalog.

Registrations from HTTP are kept in the journal; those from configuration files are read again at each start. The keys:

    service/<id>      {"record": the instance without checks, "token"}
    check/<id>        {"record": the check, "service": its service's ID or "", "token"}
    maintenance/<id>  {"reason"}, for a service
    ttl/<id>          {"status", "output", "expires": milliseconds since the Unix epoch}, from the last heartbeat

As in Consul, a restored check is critical until it has run, or keeps its last heartbeat if that has not expired.
"""

import json
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import ConfigError
from quorate.servers.consul.agent.journal import Done, Journal
from quorate.servers.consul.catalog.definitions import check_scripts_allowed
from quorate.servers.consul.config.model import AgentConfig
from quorate.servers.consul.rpc.protocol import for_catalog
from quorate.servers.registry.health.deadlines import Deadlines
from quorate.servers.registry.state.records import (
    CRITICAL,
    OUT_OF_SERVICE,
    RECORD_MAX,
    SCRIPT,
    TTL,
    Check,
    Instance,
    Node,
    check_from_fields,
    pack,
    to_fields,
    unpack_instance,
)

log = logging.getLogger(__name__)

NODE: Final = ""
"""Stands for the node itself among the IDs of services."""
_EXPIRED: Final = "TTL expired"

Record = Instance | Node
RecordListener = Callable[[str, Record | None, Record | None], None]
"""Receives a service's ID or ``NODE``, and the record before and after a change. It must not change the state."""


class CheckLocation(NamedTuple):
    """A check and its service, which is None for a node check."""

    instance: Instance | None
    check: Check


class ServiceDefinition(NamedTuple):
    """A service from a configuration file. ``source`` is its place in the files."""

    instance: Instance
    token: str
    source: str


class CheckDefinition(NamedTuple):
    """A check from a configuration file. ``service`` is an ID or ``NODE``, and ``source`` is its place in the files."""

    check: Check
    service: str
    token: str
    source: str


class _Origin(NamedTuple):
    token: str
    from_file: bool


class LocalState:
    """One node's services and checks. The cost of a change does not depend on the number of services.

    Service IDs are unique on the node, and so are check IDs. Records are replaced, never modified.

    In the writes over HTTP, an ``instance`` of None stands for the node. ``token`` is the request's ACL token, or
    empty, with which the agent writes the record to the catalog. ``done`` receives None once the write is
    durable, or else the text of a 500 response. Removals are idempotent.

    Attributes:
        listeners: They receive the service's ID, or ``NODE``, after each change, including a check's status or output.
        record_listeners: The same, with the records.
        sync: A write calls it with a callback. It must try to bring the catalog up to date, and call back whether or
            not that succeeded. The agent sets it to its link's ``flush``.
        file_token: The default token for the definitions in configuration files.
    """

    def __init__(self, env: Environment, config: AgentConfig, journal: Journal) -> None:
        """Create an empty state. ``config.node_id`` must be resolved. ``restore`` loads the registrations."""
        self.listeners: list[Callable[[str], None]] = []
        self.record_listeners: list[RecordListener] = []
        self.sync: Callable[[Callable[[], None]], None] = lambda synced: synced()
        self.file_token = config.acl.config_file_service_registration_token
        self._env = env
        self._config = config
        self._journal = journal
        self._node = _configured(Node(config.node_name, config.node_id), config)
        self._services: dict[str, Instance] = {}
        self._holders: dict[str, str] = {}
        """The ID of each check's service, or ``NODE``."""
        self._service_origins: dict[str, _Origin] = {}
        self._check_origins: dict[str, _Origin] = {}
        self._ttls: Deadlines[str] = Deadlines(env, self._expire)
        self._watches: dict[Callable[[], None], None] = {}

    # ---- reads

    def node(self) -> Node:
        """Return the node with its own checks, without ``serfHealth``."""
        return self._node

    def services(self) -> Iterable[Instance]:
        """Return the services."""
        return self._services.values()

    def service(self, id_: str) -> Instance | None:
        """Return the service with this ID, or None."""
        return self._services.get(id_)

    def record(self, id_: str) -> Record | None:
        """Return the service with this ID or None, or the node for ``NODE``."""
        return self._services.get(id_) if id_ else self._node

    def locate_check(self, id_: str) -> CheckLocation | None:
        """Return the check with this ID, or None."""
        holder = self._holders.get(id_)
        record = None if holder is None else self.record(holder)
        check = None if record is None else record.check(id_)
        return None if check is None else CheckLocation(record if isinstance(record, Instance) else None, check)

    def service_token(self, id_: str) -> str:
        """Return the token that registered a service. It is empty if there was none, or if the service is gone."""
        return self._token(self._service_origins.get(id_))

    def check_token(self, id_: str) -> str:
        """Return the token that registered a check. It is empty if there was none, or if the check is gone."""
        return self._token(self._check_origins.get(id_))

    def _token(self, origin: _Origin | None) -> str:
        return "" if origin is None else origin.token or (self.file_token if origin.from_file else "")

    def counts(self) -> tuple[int, int]:
        """Return the numbers of services and of checks."""
        return len(self._services), len(self._holders)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call ``changed`` once, after the next change of a service. Return a function that cancels the watch."""
        self._watches[changed] = None
        return lambda: self._watches.pop(changed, None)

    # ---- writes over HTTP

    def validate_checks(self, checks: Sequence[Check]) -> None:
        """Raise HttpError for a script check, unless ``enable_script_checks`` is set."""
        check_scripts_allowed(checks, self._config.enable_script_checks)

    def add_service(self, instance: Instance, keep_checks: bool, token: str, done: Done) -> None:
        """Add or replace a service, unless it is too large for the catalog. Its maintenance mode is kept.

        A check with an empty status keeps its status and output, and is critical if it is new. A node check with the
        ID of one of the checks is removed. With ``keep_checks``, existing checks that ``instance`` lacks are kept.
        """
        before = self._services.get(instance.id) if keep_checks else None
        if error := _size_error(instance, before.checks if before else ()):
            done(error)
            return
        self._add_service(instance, keep_checks, _Origin(token, from_file=False))
        log.debug("registered service %r", instance.id)
        self._acknowledge(done)

    def remove_service(self, instance: Instance, done: Done) -> None:
        """Remove a service and its checks."""
        self._remove_service(instance.id)
        log.debug("deregistered service %r", instance.id)
        self._acknowledge(done)

    def set_maintenance(self, instance: Instance, enable: bool, reason: str, done: Done) -> None:
        """Set or clear a service's maintenance mode."""
        self._set_maintenance(instance.id, reason if enable else None)
        log.info("service %r %s maintenance mode", instance.id, "entered" if enable else "left")
        self._acknowledge(done)

    def add_check(self, instance: Instance | None, check: Check, token: str, done: Done) -> None:
        """Add or replace a check, unless that makes it or its service too large for the catalog.

        A replaced check keeps its status and output. The node's maintenance mode is a check without a kind.
        """
        if error := _size_error((instance or Node("")).with_check(check), ()):
            done(error)
            return
        self._add_check(NODE if instance is None else instance.id, check, _Origin(token, from_file=False))
        self._acknowledge(done)

    def remove_check(self, id_: str, done: Done) -> None:
        """Remove a check."""
        self._remove_check(id_)
        self._acknowledge(done)

    def heartbeat(self, id_: str, status: str, output: str, done: Done) -> None:
        """Set a TTL check's status and output, and restart its TTL.

        If neither value changes, ``done`` is called at once, except that the check's first heartbeat waits for the
        disk.
        """
        found = self.locate_check(id_)
        if found is None:
            done(f'CheckID "{id_}" does not have associated TTL')
            return
        key, ttl_ms = f"ttl/{id_}", found.check.ttl_ms
        is_first = key not in self._journal
        self._ttls.set(id_, self._env.now() + ttl_ms * MILLISECOND)
        self._journal.put(key, {"status": status, "output": output, "expires": self._env.wall_ms() + ttl_ms})
        if self.report(id_, status, output):
            self._acknowledge(done)
        elif is_first:
            self._journal.commit(done)
        else:
            done(None)

    def commit(self, done: Done) -> None:
        """Call ``done`` once all earlier changes are durable.

        A deregistration that finds nothing needs this, because the earlier removal may not be on disk yet.
        """
        self._journal.commit(done)

    def _acknowledge(self, done: Done) -> None:
        """Call ``done`` once the change is durable and the syncer has tried to send it. The two run concurrently."""
        results: list[str | None] = []

        def finished(error: str | None = None) -> None:
            results.append(error)
            if len(results) == 2:
                done(results[0] or results[1])

        self._journal.commit(finished)
        self.sync(finished)

    # ---- writes by the agent itself

    def report(self, id_: str, status: str, output: str) -> bool:
        """Set a check's status and output, and return whether that changed anything."""
        found = self.locate_check(id_)
        output = "" if self._config.discard_check_output else output
        if found is None or (found.check.status, found.check.output) == (status, output):
            return False
        if status != found.check.status:
            log.log(logging.WARNING if status == CRITICAL else logging.INFO, "check %r is now %s", id_, status)
        record = found.instance or self._node
        self._store(self._holders[id_], record.with_check(found.check._replace(status=status, output=output)))
        return True

    def adopt_tags(self, id_: str, tags: tuple[str, ...]) -> None:
        """Take over the catalog's tags for a service with ``EnableTagOverride``. They are not stored on disk."""
        if id_ in self._services:
            self._store(id_, self._services[id_]._replace(tags=tags))

    def _expire(self, id_: str) -> None:
        found = self.locate_check(id_)
        if found is not None and not found.check.output.startswith(_EXPIRED):
            last = found.check.output
            self.report(id_, CRITICAL, f"{_EXPIRED} (last output before timeout follows): {last}" if last else _EXPIRED)

    def age(self, duration: int) -> None:
        """Move the ends of the TTLs ``duration`` nanoseconds earlier."""
        self._ttls.age(duration)

    def stop(self) -> None:
        """Stop the TTL timers."""
        self._ttls.clear()

    # ---- start-up and reload

    def restore(self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]) -> None:
        """Load the journal and the configuration files' definitions, which replace stored ones with the same ID.

        Raises:
            ConfigError: See ``reload``.
            InvalidRecordError: The journal has a record that this version cannot read.
        """
        journal = self._journal
        stored = [
            (unpack_instance(json.dumps(one["record"]).encode()), one) for one in journal.take("service/").values()
        ]
        for instance, entry in stored:
            self._add_service(instance, False, _Origin(entry["token"], from_file=False))
        self.reload(self._config, services, checks)
        for id_, entry in journal.take("check/").items():
            if id_ not in self._holders:
                self._restore_check(check_from_fields(entry["record"]), entry)
        # Check the sizes again, because ``reload`` did not see the checks from the journal.
        self._check_sizes(services, checks)
        for id_, entry in journal.take("maintenance/").items():
            self._set_maintenance(id_, entry["reason"] if id_ in self._services else None)
        for id_, entry in journal.take("ttl/").items():
            if id_ in self._ttls and self._env.wall_ms() < entry["expires"]:
                self.report(id_, entry["status"], entry["output"])
            else:
                journal.put(f"ttl/{id_}", None)

    def _restore_check(self, check: Check, entry: dict[str, Any]) -> None:
        if self.record(entry["service"]) is None:
            log.warning("check %r is dropped: its service %r is no longer defined", check.id, entry["service"])
        elif check.kind == SCRIPT and not self._config.enable_script_checks:
            log.warning("check %r is dropped: it runs a program, expected enable_script_checks", check.id)
        else:
            self._add_check(entry["service"], check, _Origin(entry["token"], from_file=False))
            return
        self._journal.put(f"check/{check.id}", None)

    def reload(
        self, config: AgentConfig, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        """Replace the node's metadata and all definitions from files. Checks that remain keep their status.

        Raises:
            ConfigError: A check names a service that does not exist, or a definition is too large for the catalog.
                Nothing has changed.
        """
        defined = {one.instance.id for one in services}
        obsolete = [id_ for id_, origin in self._service_origins.items() if origin.from_file and id_ not in defined]
        known = (self._services.keys() - obsolete) | defined | {NODE}
        for one in checks:
            if one.service not in known:
                raise ConfigError(f'check "{one.check.id}": ServiceID "{one.service}" does not exist', one.source)
        self._check_sizes(services, checks)
        self._config = config
        self._store(NODE, _configured(self._node, config))
        kept = {one.check.id for one in checks} | {check.id for one in services for check in one.instance.checks}
        for id_ in [id_ for id_, origin in self._check_origins.items() if origin.from_file and id_ not in kept]:
            self._remove_check(id_)
        for instance, token, _ in services:
            again = tuple(
                check._replace(status="") if check.id in self._holders else check for check in instance.checks
            )
            self._add_service(instance._replace(checks=again), True, _Origin(token, from_file=True))
        for one in checks:
            self._add_check(one.service, one.check, _Origin(one.token, from_file=True))
        for id_ in obsolete:
            self._remove_service(id_)

    def _check_sizes(self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]) -> None:
        """Raise ConfigError unless each record fits into the catalog with these definitions and the API's checks."""
        planned = {one.instance.id: (one.instance, one.source) for one in services}
        for one in checks:
            if one.service != NODE:
                if one.service not in planned:
                    planned[one.service] = self._services[one.service]._replace(checks=()), one.source
                instance, source = planned[one.service]
                planned[one.service] = instance.with_check(one.check), source
            elif error := _size_error(Node("").with_check(one.check), ()):
                raise ConfigError(f'check "{one.check.id}": {error}', one.source)
        for id_, (instance, source) in planned.items():
            present = self._services[id_].checks if id_ in self._services else ()
            if error := _size_error(instance, [one for one in present if not self._check_origins[one.id].from_file]):
                raise ConfigError(f'service "{id_}" with its checks: {error}', source)

    # ---- changes of memory and journal

    def _add_service(self, instance: Instance, keep_checks: bool, origin: _Origin) -> None:
        id_, before = instance.id, self._services.get(instance.id)
        checks = {check.id: self._claim(id_, check, origin) for check in instance.checks}
        instance = instance._replace(node=self._node.name)
        self._service_origins[id_] = origin
        entry = None if origin.from_file else {"record": to_fields(instance), "token": origin.token}
        self._journal.put(f"service/{id_}", entry)
        if before is not None:
            instance = instance._replace(override=before.override, reason=before.reason)
            for check in before.checks:
                if keep_checks:
                    checks.setdefault(check.id, check)
                elif check.id not in checks:
                    self._forget_check(check.id)
        self._store(id_, instance._replace(checks=tuple(checks.values())))

    def _remove_service(self, id_: str) -> None:
        instance = self._services.get(id_)
        if instance is not None:
            for check in instance.checks:
                self._forget_check(check.id)
            self._journal.put(f"service/{id_}", None)
            self._journal.put(f"maintenance/{id_}", None)
            # Notify the listeners before forgetting the token, which they need to remove the service from the catalog.
            self._store(id_, None)
            del self._service_origins[id_]

    def _set_maintenance(self, id_: str, reason: str | None) -> None:
        self._journal.put(f"maintenance/{id_}", None if reason is None else {"reason": reason})
        if id_ in self._services:
            override = "" if reason is None else OUT_OF_SERVICE
            self._store(id_, self._services[id_]._replace(override=override, reason=reason or ""))

    def _add_check(self, holder: str, check: Check, origin: _Origin) -> None:
        check = self._claim(holder, check._replace(status="") if check.id in self._holders else check, origin)
        record = self.record(holder)
        assert record is not None, "a check was added to an unknown service"
        self._store(holder, record.with_check(check))

    def _claim(self, holder: str, check: Check, origin: _Origin) -> Check:
        """Store a check, start its TTL, and return it with a status.

        If the ID belongs to a check of another holder (a service or the node), that check is removed.
        """
        before = self.locate_check(check.id)
        if not check.status:
            was = check._replace(status=CRITICAL) if before is None else before.check
            check = check._replace(status=was.status, output=was.output)
        if self._holders.get(check.id, holder) != holder:
            self._remove_check(check.id)
        self._holders[check.id] = holder
        self._check_origins[check.id] = origin
        entry = {"record": to_fields(check._replace(status="", output="")), "service": holder, "token": origin.token}
        self._journal.put(f"check/{check.id}", None if origin.from_file else entry)
        if check.kind == TTL:
            self._ttls.set(check.id, self._env.now() + check.ttl_ms * MILLISECOND)
        else:
            self._ttls.drop(check.id)
        return check

    def _remove_check(self, id_: str) -> None:
        found = self.locate_check(id_)
        if found is not None:
            record = found.instance or self._node
            self._store(
                self._holders[id_], record._replace(checks=tuple(one for one in record.checks if one.id != id_))
            )
            self._forget_check(id_)

    def _forget_check(self, id_: str) -> None:
        del self._holders[id_], self._check_origins[id_]
        self._ttls.drop(id_)
        self._journal.put(f"check/{id_}", None)
        self._journal.put(f"ttl/{id_}", None)

    def _store(self, id_: str, after: Record | None) -> None:
        before = self.record(id_)
        if after == before:
            return
        if isinstance(after, Node):
            self._node = after
        elif after is None:
            del self._services[id_]
        else:
            self._services[id_] = after
        for record_listener in self.record_listeners:
            record_listener(id_, before, after)
        for listener in self.listeners:
            listener(id_)
        if id_ and self._watches:
            self._env.call_soon(self._fire_watches)

    def _fire_watches(self) -> None:
        watches, self._watches = self._watches, {}
        for changed in watches:
            changed()


def _size_error(record: Record, kept: Sequence[Check]) -> str | None:
    """Return an error text if the record may be too large for the servers.

    The servers would then also refuse every later status of its checks. The size includes the ``kept`` checks, except
    for those that the record replaces (by ID).
    """
    checks = {check.id: check._replace(output="") for check in (*kept, *record.checks)}
    size = len(pack(for_catalog(record._replace(checks=tuple(checks.values())), "")))
    return f"the definition is too large: {size} bytes, expected at most {RECORD_MAX}" if size > RECORD_MAX else None


def _configured(node: Node, config: AgentConfig) -> Node:
    meta = {"consul-network-segment": "", **config.node_meta}
    return node._replace(address=config.advertise_addr, tagged_addresses=dict(config.tagged_addresses), meta=meta)
