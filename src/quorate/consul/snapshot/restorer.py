"""Makes a restore survive the member that started it.

A restore changes several shards and the ensemble, so it cannot be one write. The member first copies the file into
records on the ensemble. One write of the record ``RESTORE`` then commits it. Any member discards a restore that was
abandoned before that write, and finishes one that was abandoned after it.
"""

import logging
from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.common.environment import MILLISECOND
from quorate.consul.acl_api.token_store import holds_secrets
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend
from quorate.consul.errors import HttpError
from quorate.consul.kv.backend import KvBackend
from quorate.consul.snapshot import archive
from quorate.consul.snapshot.replacement import Replacement, sync
from quorate.consul.snapshot.steps import Call, Steps, in_batches, run
from quorate.kv.store.backup import SKIPPED
from quorate.registry.catalog.records import Node
from quorate.registry.registry import EditRejectedError

log = logging.getLogger(__name__)

RESTORE: Final = f"{INTERNAL_PREFIX}restore"
STAGING, COMMITTED, ENDED = "staging", "committed", "ended"
IN_PROGRESS: Final = "a restore is in progress, try again when it has finished"
_UNPROTECTED: Final = (
    "nothing was restored: the snapshot has ACL tokens, whose secrets every client of the ensemble could read;"
    " set the registry's credentials"
)
_PART_BYTES: Final = 256 << 10
_PARTS_AT_ONCE: Final = 4
_POLL_INTERVAL: Final = 1_000 * MILLISECOND
_TAKEOVER_DELAY: Final = 120_000 * MILLISECOND
"""After this time in one phase, other members step in although the first one is alive."""


class Progress(NamedTuple):
    """The content of the record ``RESTORE``."""

    id: str
    member: str
    """The member that runs the restore; empty once that member has left it to the others."""
    parts: int
    phase: str = STAGING
    floor: int = 0
    """See ``Replacement``."""

    def part(self, number: int) -> str:
        """Return the name of the record that holds a part of the file."""
        return f"{RESTORE}_{self.id}_{number}"


def _progress_in(record: Node | None) -> Progress | None:
    try:
        return None if record is None else Progress(**record.extra)
    except TypeError:
        return None


class Restorer:
    """Runs the restores that this member receives, and those that other members have abandoned."""

    def __init__(self, store: KvBackend, catalog: CatalogBackend) -> None:
        self._store = store
        self._catalog = catalog
        self._registry = catalog.registry
        self._env = catalog.env
        self._busy = False
        self._seen: tuple[Progress | None, int] = None, 0
        """The last progress that a poll saw, and since when."""
        self._timer = self._env.call_at(self._env.now() + _POLL_INTERVAL, self._poll)

    @property
    def progress(self) -> Progress | None:
        """The unfinished restore, as far as this member knows."""
        return _progress_in(self._catalog.catalog.nodes().get(RESTORE))

    @property
    def replacing(self) -> bool:
        """Whether a restore is committed but not finished, as far as this member knows."""
        progress = self.progress
        return progress is not None and progress.phase == COMMITTED

    def restore(self, file: bytes, callback: Callable[[HttpError | None], None]) -> None:
        """Validate the file and replace the state. ``callback`` receives None once everything is replaced."""
        if self._busy:
            callback(HttpError(500, IN_PROGRESS))
        else:
            self._run(self._restore(file), callback)

    def close(self) -> None:
        """Stop looking for abandoned restores."""
        self._timer.cancel()

    def _run(self, steps: Steps[None], callback: Callable[[HttpError | None], None]) -> None:
        def ended(error: HttpError | None) -> None:
            self._busy = False
            progress = self.progress
            if error is not None and progress is not None and progress.member == self._registry.member:
                # This member may be cut off from the store, and writes wait for the restore.
                self._advance(progress, progress._replace(member=""))(lambda error: None)
            callback(error)

        self._busy = True
        run(self._catalog.backlog, steps, ended)

    def _restore(self, file: bytes) -> Steps[None]:
        snapshot = yield from archive.read(file)
        if not self._registry.protected and any(map(holds_secrets, snapshot.nodes)):
            raise HttpError(400, _UNPROTECTED)
        staging = Progress(self._env.secret(8).hex(), self._registry.member, -(-len(file) // _PART_BYTES))
        try:
            yield [self._advance(None, staging)]
            parts = (self._write_part(staging, number, file) for number in range(staging.parts))
            yield from in_batches(parts, _PARTS_AT_ONCE)
            yield sync(self._store, self._catalog)
        except HttpError as error:
            raise HttpError(500, f"nothing was restored: {error}") from None
        # The cluster that saved the snapshot may have issued many fencing tokens since.
        revisions = [service.machine.store.revision for service in self._store.server.shards.services]
        committed = staging._replace(phase=COMMITTED, floor=max(snapshot.revision + SKIPPED, *revisions))
        try:
            yield [self._advance(staging, committed)]
        except HttpError as error:
            raise HttpError(500, f"the snapshot will be restored completely or not at all: {error}") from None
        try:
            yield from self._finish(committed, snapshot)
        except HttpError as error:
            if self.progress == committed:
                raise HttpError(500, f"the restore was interrupted, and the servers will finish it: {error}") from None

    def _finish(self, committed: Progress, snapshot: archive.Snapshot) -> Steps[None]:
        log.info("restoring the snapshot of revision %d", snapshot.revision)
        replacement = Replacement(self._store, self._catalog, committed.floor, lambda: self.progress == committed)
        yield from replacement.apply(snapshot)
        log.info("the snapshot of revision %d is restored", snapshot.revision)
        yield from self._remove(committed)

    def _remove(self, progress: Progress) -> Steps[None]:
        ended = progress._replace(phase=ENDED)
        yield [self._advance(progress, ended)]
        parts = map(ended.part, range(ended.parts))
        yield from in_batches(partial(self._registry.change_node, name, lambda before: None) for name in parts)
        yield [self._advance(ended, None)]

    def _advance(self, expected: Progress | None, progress: Progress | None) -> Call:
        """Return the call that changes the record ``RESTORE`` from ``expected`` to ``progress``."""

        def edit(before: Node | None) -> Node | None:
            if _progress_in(before) not in (expected, progress):
                raise EditRejectedError(IN_PROGRESS if expected is None else "another member has ended the restore")
            return None if progress is None else Node(RESTORE, extra=progress._asdict())

        return partial(self._registry.change_node, RESTORE, edit)

    def _write_part(self, staging: Progress, number: int, file: bytes) -> Call:
        def edit(before: Node | None) -> Node:
            if self.progress != staging:
                raise EditRejectedError("another member has ended the restore")
            data = file[number * _PART_BYTES : (number + 1) * _PART_BYTES]
            return Node(staging.part(number), extra={"data": b64encode(data).decode()})

        return partial(self._registry.change_node, staging.part(number), edit)

    # ---- abandoned restores

    def _poll(self) -> None:
        now, progress = self._env.now(), self.progress
        self._timer = self._env.call_at(now + _POLL_INTERVAL, self._poll)
        if progress != self._seen[0]:
            self._seen = progress, now
        if progress is None or self._busy:
            return
        elsewhere = progress.member != self._registry.member and progress.member in self._registry.members.alive
        if not elsewhere or now - self._seen[1] > _TAKEOVER_DELAY:
            self._run(self._resume(progress), self._resumed)

    def _resume(self, progress: Progress) -> Steps[None]:
        yield sync(self._store, self._catalog)
        if progress != self.progress:
            return
        if progress.phase != COMMITTED:
            yield from self._remove(progress)
            return
        parts = []
        for number in range(progress.parts):
            record = self._catalog.catalog.nodes().get(progress.part(number))
            parts.append(b"" if record is None else b64decode(record.extra["data"]))
            yield None
        yield from self._finish(progress, (yield from archive.read(b"".join(parts))))

    def _resumed(self, error: HttpError | None) -> None:
        if error is not None and self.progress is not None:
            log.warning("an interrupted restore is not finished yet: %s", error)
