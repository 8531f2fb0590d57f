"""Quorate's key-value store as a participant.

A prepared branch is an *intent* in the store: a set of writes that is stored and locked, but not applied yet.

The store is given to the coordinator as ``Kv("inventory", "host:port")``. A client that writes a key of an intent waits
for the coordinator or for recovery. The keys of ``tx.kv`` need no participant, because they commit with the decision.

The read set is part of the branch: it is locked at prepare time like the write set, and a branch that only reads is
still prepared. Such a branch must not vote READ_ONLY and release its keys, because its reads must stay valid until the
last other branch is prepared. This makes transactions strictly serializable.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from quorate.clients.awaiting import Calls, must_await
from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.coordinator import AsyncCoordinatorClient
from quorate.clients.kv.errors import ConflictError, LockedError, RequestRejectedError
from quorate.clients.kv.records import Item, PreparedIntent, delete, key_bytes, modified_at, put, version_is
from quorate.clients.kv.sync import Client
from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.transactions.errors import ConnectionBrokenError, UnknownBranchError, VotedNoError
from quorate.transactions.gtid import check_name, parse
from quorate.transactions.kv_log import Arguments, KvWrites
from quorate.transactions.protocol.flow import Flow, call, now
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote
from quorate.transactions.protocol.timings import QUERY_TIMEOUT, STORE_TIMEOUT_MIN
from quorate.transactions.writers import running

_TIDY_INTERVAL = 1 * MINUTE
"""The minimum interval between two cleanups. The store deletes outcomes in steps of one minute."""
_OUTCOMES = {
    commands.UNDECIDED: Outcome.UNKNOWN,
    commands.COMMITTED: Outcome.COMMITTED,
    commands.ABORTED: Outcome.ABORTED,
    commands.PREPARED: Outcome.PREPARED,
}


class WriteSet:
    """The key reads and writes that commit with a transaction, in a branch or with the decision."""

    def __init__(self) -> None:
        self._conditions: dict[tuple[str, bytes], Condition] = {}
        self._writes: dict[bytes, Write] = {}
        self.writers: list[object] = []

    def saw(self, key: str | bytes, item: Item | None) -> None:
        """Record a read. Only the first read of a key is validated."""
        self._conditions.setdefault(("read", key_bytes(key)), modified_at(key, 0 if item is None else item.modified))

    def put(self, key: str | bytes, value: bytes, version: int | None) -> None:
        self._expect(key, version)
        self._writes[key_bytes(key)] = put(key, value)

    def delete(self, key: str | bytes, version: int | None) -> None:
        self._expect(key, version)
        self._writes[key_bytes(key)] = delete(key)

    def _expect(self, key: str | bytes, version: int | None) -> None:
        self.writers.append(running())
        if version is not None:
            self._conditions["write", key_bytes(key)] = version_is(key, version)

    def mark(self) -> Callable[[], None]:
        """Return a function that discards the writes after this call. What was read is still validated."""
        writes, conditions = dict(self._writes), dict(self._conditions)

        def undo() -> None:
            self._writes = dict(writes)
            self._conditions = {key: each for key, each in self._conditions.items() if key[0] == "read"} | conditions

        return undo

    def clear(self) -> None:
        """Discard all writes."""
        self._writes = {}
        self._conditions = {key: each for key, each in self._conditions.items() if key[0] == "read"}

    def conditions(self) -> Sequence[Condition]:
        return list(self._conditions.values())

    def writes(self) -> Sequence[Write]:
        return list(self._writes.values())

    @property
    def is_empty(self) -> bool:
        return not self._conditions and not self._writes

    def attached_writes(self) -> KvWrites | None:
        """Return the conditions and writes to attach to the decision, or None if nothing was read or written."""
        return None if self.is_empty else KvWrites(self.conditions(), self.writes())


class AsyncKv:
    """The keys of an asyncio transaction (``tx.kv``).

    Reads are linearizable, and validated at the commit: the transaction aborts if a key that it read has changed.
    Writes are applied at the commit, and the transaction's own reads do not see them.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._calls = Calls()
        """The calls that must be awaited. A transaction replaces this with its own ``Calls`` object."""
        self.write_set = WriteSet()
        self._client = client

    @must_await("kv")
    async def get(self, key: str | bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist.

        Raises:
            quorate.clients.kv.KvError: The read failed.
            UsageError: The key is empty or too long.
        """
        item = await self._client.get(key)
        self.write_set.saw(key, item)
        return None if item is None else item.value

    def put(self, key: str | bytes, value: bytes, *, version: int | None = None) -> None:
        """Set a key at the commit.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            value: The value, at most 1 MiB.
            version: If given, the transaction aborts unless the key has this version. 0 means that it must not exist.
                Versions start again after a deletion. To detect a change since a read, read the key with ``get``.

        Raises:
            UsageError: The key or the value has an invalid size.
        """
        self.write_set.put(key, value, version)

    def delete(self, key: str | bytes, *, version: int | None = None) -> None:
        """Delete a key at the commit. ``version`` and the errors are those of ``put``."""
        self.write_set.delete(key, version)


class SyncKv:
    """The keys of a blocking transaction (``tx.kv``). See ``AsyncKv``."""

    def __init__(self, client: Client) -> None:
        self.write_set = WriteSet()
        self._client = client

    def get(self, key: str | bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist. See ``AsyncKv.get``."""
        item = self._client.get(key)
        self.write_set.saw(key, item)
        return None if item is None else item.value

    def put(self, key: str | bytes, value: bytes, *, version: int | None = None) -> None:
        """Set a key at the commit. See ``AsyncKv.put``."""
        self.write_set.put(key, value, version)

    def delete(self, key: str | bytes, *, version: int | None = None) -> None:
        """Delete a key at the commit. See ``AsyncKv.delete``."""
        self.write_set.delete(key, version)


class _BranchState:
    """The state of one branch in this process.

    Attributes:
        prepare_sent: True if something may be prepared or committed.
        at_once: True if the branch was committed in one phase, or that was attempted.
    """

    def __init__(self, write_set: WriteSet) -> None:
        self.write_set = write_set
        self.prepare_sent = False
        self.at_once = False


class Kv(Participant):
    """A key-value store as a participant. ``enlist`` returns an ``AsyncKv`` or a ``SyncKv`` for it.

    A transaction can get, put and delete single keys. It cannot use ranges, or keys with a lease. While a branch is
    prepared, other clients read the old values of its keys, and their writes wait or raise ``LockedError``. A store can
    hold at most 10,000 prepared transactions.

    Args:
        name: The participant's name.
        store: The "host:port" of the store's members, or a client of the same kind (asyncio or blocking) as the
            coordinator.
        key: The path of the secret key with which a coordinator authenticates to the store. It is used if ``store`` has
            addresses.

    Raises:
        UsageError: The name is invalid.

    Examples:
        >>> from quorate.transactions import Kv, Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> stock = Postgres("stock", postgres_url)
        >>> cache = Kv("cache", cluster.kv.hosts)
        >>> with Coordinator(stock, [cache], space="cache") as coordinator, coordinator.transaction() as tx:
        ...     cursor = tx.enlist(stock).execute("update stock set units = 9 where item = 'apples'")
        ...     tx.enlist(cache).put("stock/apples", b"9")
        >>> store.get("stock/apples").value
        b'9'
    """

    def __init__(
        self,
        name: str,
        store: str | Sequence[str] | Client | AsyncClient,
        *,
        key: str | Path = "",
    ) -> None:
        self.name = check_name(name)
        self._key = key
        self._addresses = store if isinstance(store, str | list | tuple) else None
        self._opened: Any = None if self._addresses is not None else store
        self._branches: dict[str, _BranchState] = {}
        self._tidied = 0.0

    # ---- For the coordinator

    def open(self, asynchronous: bool) -> None:
        """Open a client, unless one was given. Raises UsageError."""
        if self._addresses is not None and self._opened is None:
            opens = AsyncClient if asynchronous else Client
            self._opened = opens(self._addresses, key=self._key)
        if isinstance(self._opened, Client if asynchronous else AsyncClient):
            raise UsageError(f"{self.name}: its client and the coordinator must both be asyncio or both be blocking")

    def close(self) -> Any:
        """Close the client, if ``open`` created it."""
        opened = self._opened
        if self._addresses is None or opened is None:
            return None
        self._opened = None
        return opened.close()

    @property
    def client(self) -> Any:
        """The store's client, blocking or asyncio.

        Raises:
            UsageError: The participant was given addresses, and no open coordinator uses it.
        """
        if self._opened is None:
            raise UsageError(f"{self.name} is not registered with a coordinator, or its coordinator is closed")
        return self._opened

    @property
    def _store(self) -> AsyncCoordinatorClient:
        """The client's methods for coordinators. A blocking client's methods take the same arguments."""
        requests: AsyncCoordinatorClient = self.client.coordinator
        return requests

    def _call(
        self, point: str, method: Callable[Arguments, Any], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Flow[Any]:
        """Call a method of the client, by default with a timeout of ``QUERY_TIMEOUT``."""
        named.setdefault("timeout", QUERY_TIMEOUT / SECOND)
        function = partial(method, *arguments, **named)
        return call(f"{self.name}: {point}", function, blocks=isinstance(self.client, Client))

    # ---- The work of a transaction

    def begin(self, branch: Branch) -> AsyncKv | SyncKv:
        """Return the object through which the application reads and writes."""
        keys = SyncKv(self.client) if isinstance(self.client, Client) else AsyncKv(self.client)
        self._branches[branch.gtid.text] = _BranchState(keys.write_set)
        return keys

    def _of(self, branch: Branch) -> _BranchState:
        state = self._branches.get(branch.gtid.text)
        if state is None:
            raise UnknownBranchError("the branch is unknown in this process")
        return state

    def holds(self, branch: Branch) -> bool:
        return branch.gtid.text in self._branches

    def let_go(self, branch: Branch) -> None:
        """Discard this process's state of the branch. A prepared branch stays prepared in the store."""
        self._branches.pop(branch.gtid.text, None)

    # ---- Commit and rollback

    def can_decide(self, branch: Branch) -> Flow[bool]:
        """Return True if the branch has read or written a key."""
        yield from ()
        return not self._of(branch).write_set.is_empty

    def commit_one_phase(self, branch: Branch) -> Flow[None]:
        """Commit a branch without preparing it.

        Raises:
            VotedNoError: The store rejected the commit, for example because of a conflict or a lock.
            ConnectionBrokenError: The result is unknown, and ``outcome`` shows it.
            UnknownBranchError: The branch was not started in this process.
        """
        state = self._of(branch)
        state.at_once = True
        try:
            yield from self._prepare(branch, state)
        except VotedNoError:
            raise
        except QuorateError as error:
            raise ConnectionBrokenError(str(error)) from error

    def prepare(self, branch: Branch) -> Flow[Vote]:
        """Prepare the branch.

        Returns:
            ``Vote.YES``, or ``Vote.READ_ONLY`` if the branch has neither conditions nor writes.

        Raises:
            VotedNoError: The store rejected the branch, for example because of a conflict or a lock.
            UnknownBranchError: The branch was not started in this process.
        """
        state = self._of(branch)
        if state.write_set.is_empty:
            return Vote.READ_ONLY
        yield from self._prepare(branch, state)
        return Vote.YES

    def _prepare(self, branch: Branch, state: _BranchState) -> Flow[None]:
        state.prepare_sent = True
        deadline = branch.gtid.deadline
        left = max(deadline - now(), STORE_TIMEOUT_MIN / SECOND)
        arguments = (self._id(branch), deadline, state.write_set.conditions(), state.write_set.writes())
        try:
            yield from self._call("prepare", self._store.prepare, *arguments, at_once=state.at_once, timeout=left)
        except (ConflictError, LockedError, RequestRejectedError) as error:
            raise VotedNoError(str(error)) from error

    def commit(self, branch: Branch) -> Flow[None]:
        """Commit the prepared branch.

        Raises:
            UnknownBranchError: The store has neither prepared nor committed the branch.
        """
        if (yield from self._finish(branch, True)) != commands.COMMITTED:
            raise UnknownBranchError(f"{self._id(branch)} is not prepared")

    def rollback(self, branch: Branch) -> Flow[None]:
        """Abort the branch, even if it is not prepared yet, so that a late prepare is rejected."""
        state = self._branches.get(branch.gtid.text)
        if state is not None and not state.prepare_sent:
            return
        if (yield from self._finish(branch, False)) != commands.ABORTED:
            raise UnknownBranchError(f"{self._id(branch)} is not prepared")

    def _finish(self, branch: Branch, committing: bool) -> Flow[int]:
        """Finish the branch, and return the resulting state."""
        arguments = (self._id(branch), committing, branch.gtid.deadline)
        kind, _ = yield from self._call("commit" if committing else "rollback", self._store.finish, *arguments)
        return int(kind)

    # ---- Recovery

    def recover(self) -> Flow[Sequence[Prepared]]:
        """Return the prepared branches."""
        intents: Sequence[PreparedIntent] = yield from self._call("recover", self._store.held)
        found = []
        for intent in intents:
            text, _, participant = intent.id.rpartition("/")
            gtid = parse(text)
            branch = None if gtid is None or participant != self.name else Branch(gtid, self.name)
            found.append(Prepared(intent.id, branch))
        return found

    def fence(self, branch: Branch) -> Flow[None]:
        """Do nothing: the store records the outcome of a finished branch, which prevents a later prepare."""
        yield from ()

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        """Return the branch's outcome.

        If this process sent a one-phase commit, this method first tries to abort the branch, so that the outcome is
        final. The abort has no effect if the branch has already committed.
        """
        state = self._branches.get(branch.gtid.text)
        if state is not None and state.at_once:
            # Abort first, so that a commit that is still in flight is rejected and the outcome is final.
            return _OUTCOMES[(yield from self._finish(branch, False))]
        kind, _ = yield from self._call("outcome", self._store.outcome, self._id(branch))
        return _OUTCOMES[kind]

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete old outcomes, if ``before`` has advanced by at least ``_TIDY_INTERVAL`` since the last cleanup.

        Args:
            before: Outcomes of transactions with an earlier deadline are deleted. In seconds since the Unix epoch.
            space: Only transactions of this space are affected.
        """
        if before < self._tidied + _TIDY_INTERVAL / SECOND:
            return
        yield from self._call("tidy", self._store.tidy, f"q.{space}.", before)
        self._tidied = before

    # Helpers

    def _id(self, branch: Branch) -> str:
        return f"{branch.gtid.text}/{self.name}"
