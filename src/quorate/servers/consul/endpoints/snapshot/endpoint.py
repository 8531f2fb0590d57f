"""The handler of ``/v1/snapshot``.

A restore sends the file through the log in pieces, while the cluster serves its old state. One last entry then replaces
that state (``kv.store.staging``). If the member fails before that entry, the pieces expire together with the member's
session.
"""

import json
import logging
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import chain, count
from typing import Final, TypeVar

from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.consul.acl.rights import ACL_WRITE
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.endpoints.event import EVENTS
from quorate.servers.consul.endpoints.snapshot import archive
from quorate.servers.consul.http.limits import SNAPSHOT_MAX, SNAPSHOT_PATH
from quorate.servers.consul.http.responses import headers, respond_later
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.kv.backend import Callback, KvBackend, result_of
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.rpc.agent_membership import CLUSTER, LEFT_AGENTS, is_alive, member_of
from quorate.servers.consul.rpc.protocol import AGENT
from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.commands import STAGED_ITEM, STAGED_LEASE, STAGED_ROW
from quorate.servers.kv.protocol.items import pack_item, unpack_item
from quorate.servers.kv.protocol.results import Result
from quorate.servers.kv.protocol.rows import pack_row, unpack_row
from quorate.servers.kv.store.backup import restored_revision
from quorate.servers.kv.store.tables import table_of
from quorate.servers.registry.state.records import CRITICAL, Node, compact_json, find_check
from quorate.servers.registry.state.replica import decode_check, decode_record
from quorate.servers.registry.state.rows import (
    CHECKS,
    MEMBERS,
    NODE_IDS,
    NODES,
    SERVICES,
    record_row,
    split_row,
    while_healthy,
)

log = logging.getLogger(__name__)

_NOT_SAVED: Final = frozenset(table.name.encode() for table in (MEMBERS, EVENTS, CLUSTER, LEFT_AGENTS))
"""The tables that describe the running cluster. A restore keeps them."""
_STAGE_BYTES: Final = 256 << 10
_SESSION_TTL: Final = 1 * MINUTE
_ATTEMPTS_MAX: Final = 5
_REVISIONS_MEANWHILE: Final = 1 << 20
"""The revisions that a cluster may issue during a restore, if this server's clock is behind its revision."""

Value = TypeVar("Value")
_Steps = Generator[bytes | None, Result | HttpError | None, Value]
"""Yields a command, and receives its result; or yields None to let other work run."""


class SnapshotEndpoint:
    """Saves and restores snapshots."""

    def __init__(self, store: KvBackend, catalog: CatalogBackend) -> None:
        self._store = store
        self._service = store.service
        self._catalog = catalog
        self._restoring = False
        self.endpoints = {SNAPSHOT_PATH: Endpoint("GET,PUT", self._handle, ACL_WRITE, SNAPSHOT_MAX, barrier=True)}

    def _handle(self, request: Request, rest: str) -> Pending:
        if not self._catalog.registry.loaded:
            raise HttpError(500, NO_LEADER)
        if request.method == "GET":
            return respond_later(partial(self._run, self._save()), lambda response: response)
        if self._restoring:
            raise HttpError(500, "a restore is in progress, try again when it has finished")
        self._restoring = True
        return respond_later(partial(self._run, self._restore(request.body)), lambda _: Response(200))

    def _run(self, steps: _Steps[Value], callback: Callback[Value], result: Result | HttpError | None = None) -> None:
        def advance() -> None:
            try:
                command = steps.send(result)
            except StopIteration as end:
                callback(end.value)
            except HttpError as error:
                callback(error)
            except Exception:
                # A bug fails only this operation.
                log.exception("a snapshot operation failed")
                callback(HttpError(500, "Internal Server Error"))
            else:
                if command is None:
                    self._run(steps, callback)
                else:
                    self._submit(command, partial(self._run, steps, callback), 1)

        self._catalog.backlog.run(advance)

    def _submit(self, command: bytes, callback: Callback[Result], attempt: int, unknown: bool = False) -> None:
        """Submit a command until its outcome is known. The store's session ensures that it is applied at most once."""

        def responded(status: int, body: bytes) -> None:
            if status == wire.UNKNOWN and attempt < _ATTEMPTS_MAX:
                self._submit(command, callback, attempt + 1, True)
            else:
                callback(result_of(wire.UNKNOWN if unknown and status != wire.DONE else status, body))

        self._store.forwarder.submit(command, responded)

    # ---- saving

    def _save(self) -> _Steps[Response]:
        machine = self._service.machine
        revision, items, rows = machine.store.revision, list(machine.store.current.values()), machine.tables.rows.copy()
        sessions = list(machine.leases.values())

        def records() -> Iterator[bytes]:
            for one in sessions:
                yield STAGED_LEASE + commands.grant_lease_body(
                    one.id, one.ttl_ms, one.behaviour, one.lock_delay_ms, one.meta
                )
            yield from (STAGED_ITEM + pack_item(one) for one in items)
            yield from (STAGED_ROW + pack_row(*one) for one in rows.items() if table_of(one[0]) not in _NOT_SAVED)

        file = yield from archive.write(revision, records, self._store.env.wall_ms())
        return Response(200, file, "application/x-gzip", headers(revision, self._service.leaderless_ms))

    # ---- restoring

    def _restore(self, file: bytes) -> _Steps[None]:
        session = commands.SESSION_CHOSEN | int.from_bytes(self._store.env.secret(7))
        numbers = count(1)

        def run(kind: int, body: bytes) -> _Steps[None]:
            number = next(numbers)
            own = (0, 0, 0) if kind == commands.OPEN_SESSION else (session, number, number)
            if len(command := commands.pack_command(kind, body, *own)) > commands.COMMAND_MAX:
                raise HttpError(500, "nothing was restored: too many of the live agents' checks have failed since")
            result = yield command
            assert result is not None
            if isinstance(result, Result) and result.status == commands.OK:
                return
            if isinstance(result, Result) and result.status == commands.FENCED:
                raise HttpError(500, "nothing was restored: the cluster has changed during the restore; try again")
            if isinstance(result, Result):
                result = HttpError(500, commands.MESSAGES[result.status])
            is_open = kind == commands.RESTORE and not str(result).startswith(NO_LEADER)
            outcome = "the snapshot is restored completely or not at all" if is_open else "nothing was restored"
            raise HttpError(500, f"{outcome}: {result}")

        try:
            yield from self._replace(archive.Reader(file), session, run)
        except archive.DAMAGE as error:
            raise HttpError(400, f"the snapshot is damaged, and nothing was restored: {error}") from None
        finally:
            self._restoring = False
            if next(numbers) > 1:
                close = commands.numbers_body([session])
                self._store.command(commands.CLOSE_SESSIONS, close, lambda result: None)

    def _replace(self, reader: archive.Reader, session: int, run: Callable[[int, bytes], _Steps[None]]) -> _Steps[None]:
        # Skip ahead to a revision that neither cluster has used. The cluster that saved the snapshot may have issued
        # many fencing tokens since. A revision ahead of the clock could be repeated by a later restore elsewhere, so no
        # margin is added to it. The store refuses the restore if its own writes reach the revision first.
        revision = restored_revision(reader.revision, self._store.env.wall_ms())
        if revision <= (current := self._service.machine.store.revision):
            revision = current + _REVISIONS_MEANWHILE
        failed_checks: list[bytes] = []
        records = chain(self._adapted(reader.records(), failed_checks), self._kept())
        yield from run(commands.OPEN_SESSION, commands.open_session_body(_SESSION_TTL // MILLISECOND, session))
        stages = 0
        for batch in archive.batches(records, _STAGE_BYTES):
            stages += 1
            yield from run(commands.STAGE, commands.stage_body(session, revision, batch))
        yield from run(commands.RESTORE, commands.restore_body(session, stages, failed_checks))
        log.info("the snapshot of revision %d is restored", reader.revision)

    def _adapted(self, records: Iterable[bytes], failed_checks: list[bytes]) -> Iterator[bytes]:
        """Yield the saved records, adapted to this cluster.

        ``failed_checks`` collects the node checks of live agents that were not critical in the snapshot, but are
        missing or critical in this cluster.
        """
        for record in records:
            if record.startswith(STAGED_ITEM):
                item, _ = unpack_item(record, 1)
                current = self._service.machine.store.current.get(item.key)
                if current is not None and current.lock_index > item.lock_index:
                    item.lock_index = current.lock_index
                    yield STAGED_ITEM + pack_item(item)
                    continue
            elif record.startswith(STAGED_ROW):
                name, row = unpack_row(record[1:])
                table, _ = split_row(name)
                if table in (CHECKS, NODE_IDS):
                    (parent,), check = row.parents, decode_check(row) if table == CHECKS else None
                    if (live := self._live(parent)) is not None:
                        now = None if check is None else find_check(live, check.id)
                        if check is not None and check.status != CRITICAL and (now is None or now.status == CRITICAL):
                            failed_checks.append(while_healthy(live.name, check.id))
                        continue
                elif table not in (SERVICES, NODES):
                    if table_of(name) in _NOT_SAVED or not isinstance(json.loads(row.data), dict):
                        raise ValueError(f"unexpected row in the table {table_of(name)[:100]!r}")
                elif isinstance(saved := decode_record(name, row, {}), Node):
                    yield STAGED_ROW + pack_row(name, row._replace(data=self._restored_node(name, saved, row.data)))
                    continue
            yield record

    def _live(self, row: bytes) -> Node | None:
        """Return the node in this row if its agent is alive."""
        node = self._catalog.catalog.at(row)
        return node if isinstance(node, Node) and is_alive(node) else None

    def _restored_node(self, row: bytes, saved: Node, data: bytes) -> bytes:
        if self._live(row) is not None:
            # Keep the live agent's record. The saved node may be another host with the same name, which would lock the
            # agent out until that node expires.
            return self._service.machine.tables.rows[row].data
        current, member = self._catalog.catalog.nodes().get(saved.name), member_of(saved)
        if member is not None and member.server and member != member_of(current):
            # Restore the server as a client, so that agents do not fail over to the cluster that saved the snapshot.
            extra = {**saved.extra, AGENT: {"member": list(member._replace(server=False))}}
            return compact_json({**json.loads(data), "extra": extra}).encode()
        return data

    def _kept(self) -> Iterator[bytes]:
        """Yield the current rows that stay: those of ``_NOT_SAVED``, and the nodes of live agents with their checks."""
        live = {record_row(node) for node in self._catalog.catalog.nodes().values() if is_alive(node)}
        prefixes = tuple(table + b" " for table in _NOT_SAVED)
        yield from [
            STAGED_ROW + pack_row(name, row)
            for name, row in self._service.machine.tables.rows.items()
            if name in live or name.startswith(prefixes) or not live.isdisjoint(row.parents)
        ]
