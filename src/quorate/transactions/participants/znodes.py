"""Znodes in a transaction, on the ensemble (Apache's or Quorate's) that holds the decision log.

ZooKeeper has no prepare phase. So its operations are attached to the decision: one multi validates the reads, applies
the writes and records the decision. Decision 12 in docs/internals/decisions describes this design. It also explains why
a transaction cannot list children, or create sequential or ephemeral znodes.
"""

from collections.abc import Sequence
from typing import Any

from quorate.common.awaiting import Calls, must_await
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.transactions.drivers.ensemble import (
    Ensemble,
    EnsembleError,
    Rejection,
    check,
    check_path,
    describe_rejection,
    exists,
    get,
)
from quorate.transactions.executors import aio, blocking
from quorate.transactions.protocol.flow import Flow, call
from quorate.transactions.write_set import ZnodeWriteSet


def _get(ensemble: Ensemble, write_set: ZnodeWriteSet, path: str) -> Flow[Any]:
    """Return the znode's value and stat. If it does not exist, add its absence to the read set and return None."""
    check_path(path)
    names = path.split("/")
    above = ["/".join(names[:end]) or "/" for end in range(1, len(names))]
    while True:
        (found,) = yield from call("znodes: get", lambda: ensemble.request(get(path), synced=True), blocks=True)
        if not isinstance(found, Rejection):
            return found
        if found.code != Code.NO_NODE:
            raise EnsembleError(describe_rejection(check(path), found))
        stats = yield from call(
            "znodes: exists",
            lambda: ensemble.request(*[exists(one) for one in [*above, path]], synced=True),
            blocks=True,
        )
        missing = next((index for index, stat in enumerate(stats) if stat is None), None)
        if missing is None:
            # The znode has been created in the meantime.
            continue
        parent = stats[missing - 1] if missing else None
        if parent is not None and parent.ephemeral_owner:
            # Validate the parent instead, because an ephemeral znode has no children for as long as it exists.
            write_set.saw(above[missing - 1], parent.version)
        else:
            write_set.saw_none([*above, path][missing])
        return None


def read(ensemble: Ensemble, write_set: ZnodeWriteSet, path: str) -> Flow[bytes | None]:
    """Return the znode's value or None, and add the read to the read set."""
    found = yield from _get(ensemble, write_set, path)
    if found is None:
        return None
    value, stat = found
    write_set.saw(path, stat.version)
    return bytes(value)


def _exists(ensemble: Ensemble, write_set: ZnodeWriteSet, path: str) -> Flow[bool]:
    check_path(path)
    (stat,) = yield from call("znodes: exists", lambda: ensemble.request(exists(path), synced=True), blocks=True)
    if isinstance(stat, Rejection):
        raise EnsembleError(describe_rejection(check(path), stat))
    if stat is None and (yield from _get(ensemble, write_set, path)) is None:
        return False
    write_set.saw(path, -1)
    return True


class _Writes:
    """The write methods of ``Znodes`` and ``AsyncZnodes``. Writes are buffered, and applied in order at the commit."""

    def __init__(self, ensemble: Ensemble) -> None:
        self.write_set = ZnodeWriteSet()
        self._ensemble = ensemble

    def create(self, path: str, value: bytes = b"", *, acl: Sequence[Any] | None = None) -> None:
        """Create a znode at the commit. The transaction aborts if the znode then exists, or its parent does not.

        Args:
            path: The absolute path.
            value: The znode's data.
            acl: A list of kazoo ACLs. The default is the client's ``default_acl``, or open to all.

        Raises:
            UsageError: The path is invalid, or the value is not bytes.
        """
        self.write_set.create(path, value, acl)

    def set(self, path: str, value: bytes, *, version: int | None = None) -> None:
        """Set a znode's data at the commit.

        Args:
            path: The absolute path.
            value: The znode's new data.
            version: If given, the transaction aborts unless the znode has this version.

        Raises:
            UsageError: An argument is invalid, or ``version`` is given for a znode that this transaction has written.
        """
        self.write_set.set(path, value, version)

    def delete(self, path: str, *, version: int | None = None) -> None:
        """Delete a znode at the commit. ``version`` and the errors are those of ``set``."""
        self.write_set.delete(path, version)

    def check(self, path: str, version: int) -> None:
        """Abort the transaction unless the znode has this version at the commit. With -1, it only has to exist."""
        self.write_set.check(path, version)


class Znodes(_Writes):
    """The znodes of a blocking transaction (``tx.znodes``).

    Reads are synced, and validated at the commit: the transaction aborts if a znode that it read has been set, deleted
    or created since. Writes are applied at the commit, and the transaction's own reads do not see them.
    """

    def __init__(self, ensemble: Ensemble, executor: blocking.BlockingExecutor) -> None:
        super().__init__(ensemble)
        self._executor = executor

    def get(self, path: str) -> bytes | None:
        """Return a znode's data, or None if it does not exist.

        Raises:
            UsageError: The path is invalid.
            EnsembleError: The ensemble did not respond, or denied the read.
        """
        return self._executor.run(read(self._ensemble, self.write_set, path))

    def exists(self, path: str) -> bool:
        """Return True if the znode exists. Only its existence is validated at the commit, not its data."""
        return self._executor.run(_exists(self._ensemble, self.write_set, path))


class AsyncZnodes(_Writes):
    """The znodes of an asyncio transaction (``tx.znodes``). See ``Znodes``.

    Args:
        ensemble: The ensemble that holds the decision log.
        executor: The coordinator's executor.
        calls: The transaction's calls that must be awaited.
    """

    def __init__(self, ensemble: Ensemble, executor: aio.AsyncExecutor, calls: Calls) -> None:
        super().__init__(ensemble)
        self._calls = calls
        self._executor = executor

    @must_await("tx.znodes")
    async def get(self, path: str) -> bytes | None:
        """Return a znode's data, or None if it does not exist. See ``Znodes.get``."""
        return await self._executor.run(read(self._ensemble, self.write_set, path))

    @must_await("tx.znodes")
    async def exists(self, path: str) -> bool:
        """Return True if the znode exists. See ``Znodes.exists``."""
        return await self._executor.run(_exists(self._ensemble, self.write_set, path))
