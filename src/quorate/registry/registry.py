"""The registry's interface for the Consul and Eureka APIs: read from ``catalog``, and write through the methods.

Every change is a compare-and-set on the record's znode, retried with the newer record after a conflict. ``done`` is
called once. It receives an empty string when the change is committed and visible in this member's catalog, and
otherwise ``UNKNOWN``, ``UNAVAILABLE`` or another error text.

The znodes are::

    /quorate/registry/services/<service>/<id>@<node>   an instance
                     /nodes/<name>                     a node
                     /members/<name>                   a live member (ephemeral)
                     /guards/<number>                  its version counts removals of records
                     /offset                           added to zxids after the ensemble was restored or emptied
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from quorate.common.callbacks import recursive
from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.catalog_updater import CatalogUpdater
from quorate.registry.catalog.ensemble import SYNC_AGE_MAX, Ensemble
from quorate.registry.catalog.guards import Guards
from quorate.registry.catalog.hosts import host_of_node
from quorate.registry.catalog.index_offset import IndexOffset
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import (
    CRITICAL,
    OUT_OF_SERVICE,
    Check,
    Instance,
    Key,
    Node,
    decode_name,
    encode_name,
    instance_name,
    pack,
)
from quorate.registry.catalog.transaction import Step, Transaction
from quorate.registry.catalog.tree_cache import ChildData
from quorate.registry.catalog.writer import UNAVAILABLE, UNKNOWN, Done, EditRejectedError, Writer
from quorate.registry.curator import CuratorBridge, is_imported
from quorate.registry.health.checks import CheckRunner, RunScript, Secured
from quorate.registry.health.deadlines import Deadlines
from quorate.registry.health.links import CheckMessage
from quorate.registry.health.monitor import HealthMonitor, Record, expires, node_key, renews, stamped

__all__ = ["ROOT", "UNAVAILABLE", "UNKNOWN", "Changes", "Done", "Edit", "EditNode", "EditRejectedError", "Registry"]

ROOT: Final = "/quorate/registry"
_NODES: Final = f"{ROOT}/nodes"
OUTPUT_EVERY: Final = 300_000 * MILLISECOND

Edit = Callable[[Instance | None], Instance | None]
"""Maps the current record to the one to write: the same object for no change, or None to remove it.

It may be called more than once, and may raise EditRejectedError.
"""
EditNode = Callable[[Node | None], Node | None]
_Record = TypeVar("_Record", Instance, Node)


class Changes(NamedTuple):
    """The records of a transaction: the catalog's own object for one that it only reads, and None to remove one."""

    nodes: Mapping[str, Node | None]
    instances: Mapping[Key, Instance | None]


def _service_path(name: str) -> str:
    return f"{ROOT}/services/{encode_name(name)}"


def _instance_path(key: Key) -> str:
    return f"{_service_path(key.service)}/{instance_name(key.id, key.node)}"


def _node_path(name: str) -> str:
    return f"{_NODES}/{encode_name(name)}"


def _step(before: _Record | None, after: _Record | None) -> tuple[_Record | None, _Record | None]:
    """Return one step of a transaction. A record without a znode counts as absent."""
    stored = before if before is not None and before.version >= 0 else None
    if after is before or (before is not None and after is not None and pack(after) == pack(before)):
        return stored, stored
    return stored, stamped(lambda _: after)(stored)


def _ignore(_: str) -> None:
    """Ignore a failed write. The next heartbeat tries again."""


class Registry:
    """One member of the service registry.

    Args:
        env: The clock and the network.
        servers: The addresses of the ZooKeeper ensemble.
        member: This member's name.
        address: The "host:port" at which other members reach this one over HTTP.
        members_env: The environment for connections to other members.
        curator: The base path of Curator's service discovery; empty to disable it.
        secured: Provides the TLS connections of health checks.
        self_preservation: Enables Eureka's self-preservation.
        credentials: The "name:password" that protects the registry's znodes; empty to leave them open.
        spring: Publishes metadata for Spring Cloud's Curator clients.
        token: The ACL token for requests to other members.
        script: Runs script checks; None if they are disabled.
        ensemble_env: The environment for the connection to a private ensemble, which serves no other clients.
    """

    def __init__(
        self,
        env: Environment,
        servers: Sequence[tuple[str, int]],
        member: str,
        address: str = "",
        *,
        members_env: Environment | None = None,
        curator: str = "",
        secured: Secured | None = None,
        self_preservation: bool = False,
        credentials: str = "",
        spring: bool = False,
        token: str = "",
        script: RunScript | None = None,
        ensemble_env: Environment | None = None,
    ) -> None:
        self.env = env
        self.member = member
        self.protected = bool(credentials) or ensemble_env is not None
        """True if other clients of the ensemble can neither read nor write the registry's records."""
        self.catalog = Catalog()
        self.read_listeners: list[Callable[[], None]] = []
        """Called when a connection has loaded the catalog, and when the list of members has changed after that."""
        self._ensemble = Ensemble(ensemble_env or env, servers, self._opened, self._read, ROOT, credentials)
        self._writer = Writer(env, self._ensemble, Guards(self._ensemble, ROOT, self._touched))
        self.members = Members(env, self._ensemble, f"{ROOT}/members", member, address, self._members_changed)
        self._offset = IndexOffset(self._ensemble, self.catalog, ROOT)
        self._updater = CatalogUpdater(self.catalog, self.members, self._offset)
        self._ensemble.follow(ROOT, self._found)
        self.runs_scripts = script is not None
        probes = CheckRunner(env, secured or (lambda definition, alpn: env), self._probed, script)
        self.health = HealthMonitor(
            env,
            self.catalog,
            self.members,
            probes,
            self._ensemble,
            members_env or env,
            token,
            self._change_record,
            self_preservation,
        )
        self._outputs: Deadlines[tuple[Key, str]] = Deadlines(env, self._output_due)
        self._output: dict[tuple[Key, str], str | None] = {}
        """The checks whose output was written recently, each with its newer, deferred output or None."""
        self._curator = (
            CuratorBridge(env, self._ensemble, self.members, self.catalog, curator, spring) if curator else None
        )

    @property
    def loaded(self) -> bool:
        """Whether the whole catalog has been read once. No client is served from it before that."""
        return self._ensemble.loaded

    @property
    def stopped(self) -> bool:
        """Whether ``stop`` was called."""
        return self._ensemble.stopped

    @property
    def silent_ms(self) -> int:
        """The time without a connection to the ensemble, in milliseconds. Stale reads may lack its changes."""
        return self._ensemble.silent_ms

    def start(self) -> None:
        """Connect to the ensemble."""
        self._ensemble.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        """Stop the health checks and close the session, then call ``stopped``."""
        self.health.stop()
        self._outputs.clear()
        self._ensemble.stop(stopped)

    # ---- reads

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0, quorum: bool = False) -> None:
        """Call ``callback`` once the catalog is at most ``staleness`` nanoseconds old, or with False on failure.

        With ``quorum``, the guarantee holds even if the ensemble's leader has been replaced and does not know it yet.
        """
        self._ensemble.sync_read(callback, staleness, quorum)

    def hold(self, work: Callable[[], None]) -> None:
        """Call ``work`` once the next connection to the ensemble has loaded the catalog."""
        self._writer.hold(work)

    def drop(self, work: Callable[[], None]) -> None:
        """Cancel a ``hold``."""
        self._writer.drop(work)

    # ---- writes

    def change(self, key: Key, edit: Edit, done: Done) -> None:
        """Apply ``edit`` to an instance. All other writes of instances use this method."""
        known = self.catalog.instance(key)
        if known is not None and is_imported(known):
            self._change_curators(known, edit, done)
        else:
            self._write(key, edit, done)

    def _write(self, key: Key, edit: Edit, done: Done) -> None:
        def read() -> Instance | None:
            found = self.catalog.instance(key)
            return None if found is None or is_imported(found) else found

        self._writer.change(_instance_path(key), read, stamped(edit), done)

    def _change_curators(self, before: Instance, edit: Edit, done: Done) -> None:
        """Apply ``edit`` to an instance that a Curator client registered.

        It can be removed, or hidden by a registration through another API, but not changed.
        """
        key = before.key
        try:
            after = edit(before)
        except EditRejectedError as error:
            done(str(error))
            return
        if after is not None and after.source != before.source:
            self._write(key, edit, done)
        elif after is not None and after != before:
            done(f"{key.id} was registered by a Curator client, and only that client can change it")
        elif after is not None or self._curator is None:
            done("")
        else:
            self._curator.remove(key, done)

    def change_node(self, name: str, edit: EditNode, done: Done) -> None:
        """Apply ``edit`` to a node."""

        def read() -> Node | None:
            found = self.catalog.nodes().get(name)
            return found if found is not None and found.version >= 0 else None

        self._writer.change(_node_path(name), read, stamped(edit), done)

    def transact(
        self, plan: Callable[[], Changes], committed: Callable[[int], None], done: Done, *, optimistic: bool = False
    ) -> None:
        """Change several records atomically, provided that none of those that ``plan`` read has changed.

        ``plan`` runs after a sync, and again after each conflict. If something is written, ``committed`` receives the
        new ``modified`` index of the records before ``done`` is called. A plan that reads only the records that it
        returns may be ``optimistic``, which usually saves the sync.
        """

        def steps() -> dict[str, Step]:
            changes = plan()
            found: dict[str, Step] = {}
            for name, node in changes.nodes.items():
                found[_node_path(name)] = _step(self.catalog.nodes().get(name), node)
            for key, instance in changes.instances.items():
                before = self.catalog.instance(key)
                if before is not None and is_imported(before) and instance is not before:
                    raise EditRejectedError(f"{key.id} was registered by a Curator client, and only it can change it")
                found[_instance_path(key)] = _step(before, instance)
            return found

        self._writer.start(Transaction(self._writer, steps, committed, done, optimistic, _NODES), done)

    def raise_index(self, index: int, done: Done) -> None:
        """Make the indexes of all members at least ``index``, for clients that come from another cluster."""
        self._offset.raise_index(index, lambda reached: done("" if reached else UNAVAILABLE))

    def register(
        self,
        instance: Instance,
        done: Done,
        *,
        keep_checks: bool = False,
        refuse: Callable[[Instance], str] = lambda before: "",
    ) -> None:
        """Add an instance, or replace its record. An existing override is kept.

        A check without a status keeps its previous status, and is critical if it is new.

        Args:
            instance: The new record.
            done: Receives the result.
            keep_checks: Keeps the existing checks that ``instance`` lacks, as Consul does.
            refuse: Returns an error text if the existing record must not be replaced.
        """
        unchanged: list[Check] = []

        def edit(before: Instance | None) -> Instance:
            if before is not None and (error := refuse(before)):
                raise EditRejectedError(error)
            known = {check.id: check for check in before.checks} if before is not None else {}
            checks = [
                check
                if check.status
                else check._replace(
                    status=known[check.id].status if check.id in known else CRITICAL,
                    output=check.output or (known[check.id].output if check.id in known else ""),
                )
                for check in instance.checks
            ]
            unchanged[:] = [check for check in checks if expires(check) and not renews(before, check)]
            if keep_checks:
                new_ids = {check.id for check in checks}
                checks += [check for check in known.values() if check.id not in new_ids]
            after = instance._replace(checks=tuple(checks), owner=self.member)
            if before is None:
                return after
            return after._replace(owner=before.owner, override=before.override, reason=before.reason)

        @recursive
        def registered(resume: Done, error: str) -> None:
            if error or not unchanged:
                done(error)
            else:
                # A repeated registration counts as a heartbeat.
                check = unchanged.pop()
                self._heartbeat(CheckMessage(instance.key, check.id, check.status), resume, check.output)

        self.change(instance.key, edit, registered)

    def deregister(self, key: Key, done: Done) -> None:
        """Remove an instance. ``done`` receives ``UNKNOWN`` if it does not exist."""

        def edit(before: Instance | None) -> None:
            if before is None:
                raise EditRejectedError(UNKNOWN)

        self.change(key, edit, done)

    def override(self, key: Key, status: str, reason: str, done: Done) -> None:
        """Set a status override, with Eureka's name for it. An empty status removes the override."""

        def edit(before: Instance | None) -> Instance:
            if before is None:
                raise EditRejectedError(UNKNOWN)
            return before._replace(override=status, reason=reason)

        self.change(key, edit, done)

    def maintenance(self, key: Key, enable: bool, reason: str, done: Done) -> None:
        """Enable or disable Consul's maintenance mode for an instance."""
        self.override(key, OUT_OF_SERVICE if enable else "", reason if enable else "", done)

    def heartbeat(self, key: Key, check: str, status: str, output: str, done: Done) -> None:
        """Restart a check's TTL, and write its status and output if they changed.

        Otherwise it normally needs no write.
        """
        heartbeat = CheckMessage(key, check, status)
        found = self._check(heartbeat)
        if found is not None and status == found.status and (output == found.output or self._defer(key, check, output)):
            self._heartbeat(heartbeat, done, output)
            return
        if found is not None and status == found.status:
            self._broadcast(heartbeat)
        # Another member may have written the same values already, so the write alone does not renew the TTL.
        self._report(
            key,
            check,
            status,
            output,
            lambda error: done(error) if error else self._heartbeat(heartbeat, done, output),
        )

    def heartbeat_node(self, node: str, check: str, status: str, output: str, done: Done) -> None:
        """Like ``heartbeat``, for a node check."""
        self.heartbeat(node_key(node), check, status, output, done)

    def _probed(self, key: Key, check: str, status: str, output: str) -> None:
        self.heartbeat(key, check, status, output, _ignore)

    def _report(self, key: Key, check: str, status: str | None, output: str, done: Done) -> None:
        def edit(before: Record | None) -> Record:
            found = before.check(check) if before is not None else None
            if before is None or found is None:
                raise EditRejectedError(UNKNOWN)
            return before.with_check(found._replace(status=status or found.status, output=output))

        self._change_record(key, edit, done)

    def _defer(self, key: Key, check: str, output: str) -> bool:
        """Return whether to defer a change of the output alone. Many checks put the time in their output."""
        late = (key, check) in self._outputs
        self._output[key, check] = output if late else None
        if not late:
            self._outputs.set((key, check), self.env.now() + OUTPUT_EVERY)
        return late

    def _output_due(self, check_key: tuple[Key, str]) -> None:
        output = self._output.pop(check_key, None)
        if output is not None:
            self._outputs.set(check_key, self.env.now() + OUTPUT_EVERY)
            self._output[check_key] = None
            self._report(*check_key, None, output, _ignore)

    def deregister_node(self, name: str, done: Done) -> None:
        """Remove a node and all its instances."""
        left = [instance.key for instance in self.catalog.on_node(name)]

        @recursive
        def removed(resume: Done, error: str = "") -> None:
            if error not in ("", UNKNOWN):
                done(error)
            elif left:
                self.deregister(left.pop(), resume)
            else:
                self.change_node(name, lambda _: None, lambda error: done(error) if error else sweep())

        sweep = partial(self.remove_orphans, [name], done)
        removed()

    def remove_orphans(self, names: Sequence[str], done: Done) -> None:
        """Remove the instances that were written while the records of these nodes were being deleted.

        Both writers call this after their write, so the later one sees both. The registration then counts as having
        come first. Members and client addresses are skipped, because their instances need no node record.
        """

        def plan() -> Changes:
            gone = [
                name
                for name in names
                if ((node := self.catalog.nodes().get(name)) is None or node.version < 0)
                and not (name in self.members.alive or host_of_node(name))
            ]
            keys = [one.key for name in gone for one in self.catalog.on_node(name) if not is_imported(one)]
            return Changes(dict.fromkeys(gone), dict.fromkeys(keys))

        if plan().instances:
            self.transact(plan, lambda zxid: None, done)
        else:
            done("")

    def _touched(self, path: str) -> list[str]:
        """Return the znodes of the services that the removal of a node's record changes. Their instances may stay."""
        parent, _, last = path.rpartition("/")
        node = self.catalog.nodes().get(decode_name(last)) if parent == _NODES else None
        instances = () if node is None else self.catalog.on_node(node.name)
        return [_service_path(one.service) for one in instances if not is_imported(one)]

    def _check(self, heartbeat: CheckMessage) -> Check | None:
        key = heartbeat.key
        record = self.catalog.instance(key) if key.service else self.catalog.nodes().get(key.node)
        return record.check(heartbeat.check) if record is not None else None

    def _change_record(self, key: Key, edit: Callable[[Any], Any], done: Done) -> None:
        if key.service:
            self.change(key, edit, done)
        else:
            self.change_node(key.node, edit, done)

    # ---- the ensemble and the other members

    def _opened(self) -> None:
        self.members.announce()

    def _found(self, found: list[ChildData], whole: bool) -> Iterator[None]:
        yield from self._updater.found(found, whole, hidden=whole and not self.loaded)
        # The guards come last, because a catalog listener may write while other records are still old.
        self._writer.guards.found(found, whole)

    def _read(self) -> None:
        self._offset.settle()
        self.health.members_changed()
        if self._curator is not None:
            self._curator.settle()
        self._writer.resume()
        for listener in self.read_listeners:
            listener()

    def _members_changed(self) -> None:
        if self.loaded:
            self._read()

    def _heartbeat(self, heartbeat: CheckMessage, done: Done, output: str) -> None:
        """Acknowledge a heartbeat once it would outlive this member: another vouches for it, or it is written."""
        received_at = self.env.now()

        def seen(fresh: bool) -> None:
            if fresh and self._ensemble.trusted():
                self._heartbeat(heartbeat, done, output)
            else:
                done(UNAVAILABLE)

        def renew(before: Record | None) -> Record:
            found = before.check(heartbeat.check) if before is not None else None
            if before is None or found is None:
                raise EditRejectedError(UNKNOWN)
            if self.env.now() - received_at > SYNC_AGE_MAX:
                # The write could revive a dead instance, or undo what the client has since reported to another member.
                raise EditRejectedError(UNAVAILABLE)
            return before.with_check(found._replace(status=heartbeat.state, output=output, stamp=found.stamp + 1))

        def witnessed(yes: bool) -> None:
            if yes and self.health.vouch(heartbeat):
                done("")
            else:
                self._change_record(heartbeat.key, renew, done)

        if self._ensemble.trusted():
            self._broadcast(heartbeat, witnessed)
        else:
            # The others may consider this member dead. Even a rejected heartbeat shows that the instance is alive.
            self._broadcast(heartbeat)
            self._ensemble.sync_read(seen)

    def _broadcast(self, heartbeat: CheckMessage, witnessed: Callable[[bool], None] = lambda _: None) -> None:
        check = self._check(heartbeat)
        if check is not None and expires(check):
            self.health.hear(heartbeat)
            self.health.witnesses.broadcast(heartbeat, witnessed)
        else:
            witnessed(True)
