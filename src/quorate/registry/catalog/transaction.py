"""Changes several records atomically, with one multi that also verifies the records that were only read."""

from collections.abc import Callable
from typing import Final

from quorate.registry.catalog.records import Instance, Node, pack, with_recoveries
from quorate.registry.catalog.writer import RECORD_MAX, Done, EditRejectedError, Operation, Writer
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.protocol.constants import Code

OUTCOME_UNKNOWN: Final = "the connection to the ensemble was lost: the transaction may or may not have been applied"
_OVERHEAD: Final = 128
"""An upper bound of the bytes that a record's guard and ACL add to a multi."""

Step = tuple[Instance | None, Instance | None] | tuple[Node | None, Node | None]
"""A record of the catalog and the record to write: the same object if it was only read. None is no record."""


class Transaction(Operation):
    """One transaction.

    Args:
        writer: Runs it.
        plan: Returns the steps by path, from the current catalog. It runs again after a conflict, and may raise
            EditRejectedError.
        committed: Receives the zxid of the multi, before ``done``. It is not called if nothing had to be written.
        done: Receives an error text or an empty string.
        optimistic: True if ``plan`` reads only the records of its steps. It then needs no sync before its first run.
        nodes: The parent of the nodes' znodes. The multi verifies that a node is absent; for an instance, a sync does.
    """

    def __init__(
        self,
        writer: Writer,
        plan: Callable[[], dict[str, Step]],
        committed: Callable[[int], None],
        done: Done,
        optimistic: bool,
        nodes: str,
    ) -> None:
        super().__init__(writer, done)
        self._plan = plan
        self._committed = committed
        self._optimistic = optimistic
        self._nodes = f"{nodes}/"
        self._needs_parents = False

    def _run(self) -> None:
        ensemble = self._writer.ensemble
        if not self._fresh and not self._optimistic:
            ensemble.sync_read(self._on_sync, quorum=True)
            return
        try:
            steps = self._plan()
        except EditRejectedError as error:
            self._end_if_synced(str(error))
            return
        parts = [part for path, step in steps.items() for part in self._requests(path, step)]
        size = sum(len(part.body) + _OVERHEAD for part in parts)
        existing = {path: after is None for path, (before, after) in steps.items() if before is not None}
        if any(map(ensemble.behind, steps)):
            # The catalog may show only part of another multi, or a guard without the removal that changed it.
            ensemble.after(lambda _: self.attempt())
        elif all(after is before for before, after in steps.values()):
            self._end_if_synced("")
        elif not self._fresh and (None, None) in steps.values():
            ensemble.sync_read(self._on_sync, quorum=True)
        elif size > RECORD_MAX:
            self._end(f"the transaction is too large: {size} bytes, expected at most {RECORD_MAX}")
        elif self._needs_parents:
            self._needs_parents = False
            self._create([parent for part in parts if part.path not in existing for parent in _parents(part.path)])
        else:
            self._send(requests.multi([*self._writer.guards.protect(existing), *parts]), self._on_reply)

    def _requests(self, path: str, step: Step) -> list[Request]:
        before, after = step
        create = self._writer.ensemble.create
        if before is None:
            if after is not None:
                return [create(path, pack(with_recoveries(None, after)))]
            # Only a creation fails if a znode exists.
            return [create(path), requests.delete(path)] if path.startswith(self._nodes) else []
        if after is None:
            return [requests.delete(path, before.version)]
        if after is before:
            return [requests.check(path, before.version)]
        return [requests.set_data(path, pack(with_recoveries(before, after)), before.version)]

    def _create(self, parents: list[str]) -> None:
        """Create these container znodes in order, and try again. Some of them exist already."""
        try:
            for path in dict.fromkeys(parents):
                self._writer.ensemble.submit(self._writer.ensemble.create(path, container=True), lambda reply: None)
        except UnsentError:
            self._hold()
        else:
            self.attempt()

    def _on_reply(self, reply: Reply) -> None:
        if reply.code == 0:
            self._committed(reply.zxid)
            self._writer.ensemble.after(lambda _: self._end(""))
        elif reply.unknown:
            # A second attempt would see the first one's writes, and could report a conflict.
            self._end(OUTCOME_UNKNOWN)
        elif reply.code in (Code.BAD_VERSION, Code.NO_NODE, Code.NODE_EXISTS):
            self._needs_parents = reply.code == Code.NO_NODE
            self._writer.ensemble.after(lambda _: self.attempt())
        else:
            self._end(f"the ensemble refused the transaction: error {reply.code}")


def _parents(path: str) -> list[str]:
    """Return the two znodes above a record, from the top."""
    parent = path.rpartition("/")[0]
    return [parent.rpartition("/")[0], parent]
