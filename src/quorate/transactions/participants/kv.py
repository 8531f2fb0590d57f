"""Quorate's key-value store as a participant. A branch is an intent in each shard that the transaction touches.

The store that holds the decision log takes part automatically, for the keys of ``tx.kv`` that are not in the decision's
shard. Its intents name the key of the decision, so the store's readers and writers can finish them
(``kv.protocol.intent_resolver``). Any other store must be given to the coordinator, as
``Kv("inventory", "host:port")``. A client that runs into its intents waits for the coordinator or for recovery.

The read set is part of the branch: it is locked at prepare time like the write set, and a branch that only reads is
still prepared. It must not drop out at its vote, because its reads must stay valid until the last other branch is
prepared. This makes transactions strictly serializable.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.kv.client.aio import Client as AsyncClient
from quorate.kv.client.coordinator import AsyncCoordinatorClient
from quorate.kv.client.errors import ConflictError, LockedError, RequestRejectedError
from quorate.kv.client.records import PreparedIntent
from quorate.kv.client.sync import Client
from quorate.kv.protocol import commands
from quorate.kv.protocol.commands import Condition, Write
from quorate.transactions.errors import ConnectionBrokenError, UnknownBranchError, VotedNoError
from quorate.transactions.gtid import check_name, parse
from quorate.transactions.logs.kv import Arguments, KvLog, KvWrites
from quorate.transactions.protocol.flow import Flow, call, gather_values, now
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote
from quorate.transactions.write_set import AsyncKv, SyncKv, WriteSet

STORE = "quorate-kv"
"""The participant name of the store that holds the decision log."""
REQUEST_TIMEOUT = 5 * SECOND
_TIMEOUT_MIN = 50 * MILLISECOND
_TIDY_INTERVAL = 1 * MINUTE
"""The store deletes outcomes in steps of one minute."""
_OUTCOMES = {
    commands.UNDECIDED: Outcome.UNKNOWN,
    commands.COMMITTED: Outcome.COMMITTED,
    commands.ABORTED: Outcome.ABORTED,
    commands.PREPARED: Outcome.PREPARED,
}


class _BranchState:
    """The state of one branch in this process.

    Attributes:
        shards: The conditions and writes by group, or None until they are computed.
        prepare_sent: True if something may be prepared or committed.
        at_once: True if the branch was committed in one phase, or that was attempted.
    """

    __slots__ = ("at_once", "prepare_sent", "shards", "write_set")

    def __init__(self, write_set: WriteSet) -> None:
        self.write_set = write_set
        self.shards: dict[int, tuple[list[Condition], list[Write]]] | None = None
        self.prepare_sent = False
        self.at_once = False


class Kv(Participant):
    """A key-value store as a participant. ``enlist`` returns an ``AsyncKv`` or a ``SyncKv`` for it.

    Args:
        name: The participant's name.
        store: The "host:port" of the store's members, or a client of the same kind (asyncio or blocking) as the
            coordinator.
        decisions: The decision log, if it is in this store. Only the coordinator itself sets this.
        key: The path of the store's key for coordinators. It is used if ``store`` has addresses.

    Raises:
        UsageError: The name is invalid.
    """

    def __init__(
        self,
        name: str,
        store: str | Sequence[str] | Client | AsyncClient,
        decisions: KvLog | None = None,
        *,
        key: str | Path = "",
    ) -> None:
        self.name = check_name(name)
        self._key = key
        self._addresses = store if isinstance(store, str | list | tuple) else None
        self._opened: Any = None if self._addresses is not None else store
        self._decisions = decisions
        self._branches: dict[str, _BranchState] = {}
        self._tidied = 0.0

    # ---- For the coordinator

    def open(self, asynchronous: bool) -> None:
        """Open a client, unless one was given. Raises UsageError."""
        if self._addresses is not None and self._opened is None:
            opens = AsyncClient if asynchronous else Client
            self._opened = opens(self._addresses, key=self._key)
        if self._decisions is None and isinstance(self._opened, Client if asynchronous else AsyncClient):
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
        """The coordinator's requests. Those of a blocking client take the same arguments."""
        requests: AsyncCoordinatorClient = self.client.coordinator
        return requests

    def _call(
        self, point: str, method: Callable[Arguments, Any], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Flow[Any]:
        """Call a method of the client, by default with a timeout of ``REQUEST_TIMEOUT``."""
        named.setdefault("timeout", REQUEST_TIMEOUT / SECOND)
        function = partial(method, *arguments, **named)
        return call(f"{self.name}: {point}", function, blocks=isinstance(self.client, Client))

    # ---- The work of a transaction

    def begin(self, branch: Branch) -> "AsyncKv | SyncKv":
        """Return the object through which the application reads and writes. Raises UsageError."""
        if self._decisions is not None:
            raise UsageError(f"{self.name} takes part automatically: read and write with the transaction's kv")
        keys = SyncKv(self.client) if isinstance(self.client, Client) else AsyncKv(self.client)
        self._branches[branch.gtid.text] = _BranchState(keys.write_set)
        return keys

    def split_writes(self, branch: Branch, write_set: WriteSet) -> Flow[tuple[KvWrites | None, bool]]:
        """Split a write set by shard.

        Return the part in the decision's shard, which commits with the decision, and True if other shards need a
        branch.
        """
        assert self._decisions is not None
        conditions, writes = write_set.conditions(), write_set.writes()
        if not conditions and not writes:
            return None, False
        shards = yield from self._shards(write_set, self._decisions.key(branch.gtid))
        own = shards.pop(0, None)
        if shards:
            state = self._branches[branch.gtid.text] = _BranchState(write_set)
            state.shards = shards
        return None if own is None else KvWrites(*own), bool(shards)

    def _shards(self, write_set: WriteSet, decision: str = "") -> Flow[dict[int, tuple[list[Condition], list[Write]]]]:
        """Return the conditions and writes by group. Group 0 stands for the shard of the key ``decision``."""
        parts: list[Condition | Write] = [*write_set.conditions(), *write_set.writes()]
        keys = [part.key for part in parts]
        groups: Sequence[int] = yield from self._call(
            "shards", self._store.groups, [*([decision] if decision else []), *keys]
        )
        if decision:
            groups = [0 if group == groups[0] else group for group in groups[1:]]
        found: dict[int, tuple[list[Condition], list[Write]]] = {}
        for group, part in zip(groups, parts, strict=True):
            conditions, writes = found.setdefault(group, ([], []))
            if isinstance(part, Condition):
                conditions.append(part)
            else:
                writes.append(part)
        return found

    def _of(self, branch: Branch) -> Flow[_BranchState]:
        state = self._branches.get(branch.gtid.text)
        if state is None:
            raise UnknownBranchError("the branch is unknown in this process")
        if state.shards is None:
            write_set = state.write_set
            state.shards = (yield from self._shards(write_set)) if write_set.conditions() or write_set.writes() else {}
        return state

    def holds(self, branch: Branch) -> bool:
        return branch.gtid.text in self._branches

    def let_go(self, branch: Branch) -> None:
        """Discard this process's state of the branch. A prepared branch stays prepared in the store."""
        self._branches.pop(branch.gtid.text, None)

    # ---- Commit and rollback

    def can_decide(self, branch: Branch) -> Flow[bool]:
        """Return True if the whole branch is in one shard."""
        state = yield from self._of(branch)
        return state.shards is not None and len(state.shards) == 1

    def commit_one_phase(self, branch: Branch) -> Flow[None]:
        """Commit a branch that is in a single shard, without preparing it.

        Raises:
            VotedNoError: The store rejected the commit, for example because of a conflict or a lock.
            ConnectionBrokenError: The result is unknown, and ``outcome`` shows it.
            UnknownBranchError: The branch was not started in this process.
        """
        state = yield from self._of(branch)
        assert state.shards is not None
        ((group, (conditions, writes)),) = state.shards.items()
        state.prepare_sent = state.at_once = True
        try:
            yield from self._prepare(branch, group, conditions, writes, True)
        except VotedNoError:
            raise
        except QuorateError as error:
            raise ConnectionBrokenError(str(error)) from error

    def prepare(self, branch: Branch) -> Flow[Vote]:
        """Prepare the branch in each of its shards, and record their groups in ``branch.token``.

        Returns:
            ``Vote.YES``, or ``Vote.READ_ONLY`` if the branch has neither conditions nor writes.

        Raises:
            VotedNoError: A shard rejected the branch, for example because of a conflict or a lock.
            UnknownBranchError: The branch was not started in this process.
        """
        state = yield from self._of(branch)
        assert state.shards is not None
        if not state.shards:
            return Vote.READ_ONLY
        state.prepare_sent = True
        yield from gather_values([self._prepare(branch, group, *parts, False) for group, parts in state.shards.items()])
        branch.token = ",".join(str(group) for group in sorted(state.shards))
        return Vote.YES

    def _prepare(
        self, branch: Branch, group: int, conditions: Sequence[Condition], writes: Sequence[Write], at_once: bool
    ) -> Flow[None]:
        gtid = branch.gtid
        decision = "" if self._decisions is None else self._decisions.key(gtid)
        left = max(gtid.deadline - (yield from now()), _TIMEOUT_MIN / SECOND)
        arguments = (group, self._id(branch), decision, gtid.deadline, conditions, writes)
        try:
            yield from self._call("prepare", self._store.prepare, *arguments, at_once=at_once, timeout=left)
        except (ConflictError, LockedError, RequestRejectedError) as error:
            raise VotedNoError(str(error)) from error

    def commit(self, branch: Branch) -> Flow[None]:
        """Commit the prepared branch in each of its shards.

        Raises:
            UnknownBranchError: A shard has neither prepared nor committed the branch.
        """
        kinds = yield from self._finish(branch, True, (yield from self._groups(branch)))
        if any(kind != commands.COMMITTED for kind in kinds):
            raise UnknownBranchError(f"{self._id(branch)} is not prepared in every shard")

    def rollback(self, branch: Branch) -> Flow[None]:
        """Abort the branch, even in shards where it is not prepared yet, so that a late prepare is rejected."""
        state = self._branches.get(branch.gtid.text)
        if state is not None and not state.prepare_sent:
            return
        kinds = yield from self._finish(branch, False, (yield from self._groups(branch)))
        if any(kind != commands.ABORTED for kind in kinds):
            raise UnknownBranchError(f"{self._id(branch)} is not prepared in every shard")

    def _finish(self, branch: Branch, committing: bool, groups: Sequence[int]) -> Flow[list[int]]:
        """Finish the branch in each group, and return the resulting states."""
        arguments = (self._id(branch), committing, branch.gtid.deadline)
        verb = "commit" if committing else "rollback"
        found = yield from gather_values([self._call(verb, self._store.finish, group, *arguments) for group in groups])
        return [kind for kind, _ in found]

    # ---- Recovery

    def recover(self) -> Flow[Sequence[Prepared]]:
        """Return the prepared branches of all shards. A branch that spans several shards is listed once."""
        groups = yield from self._call("shards", self._store.groups)
        found = yield from gather_values([self._call("recover", self._store.held, group) for group in groups])
        listed: dict[str, Prepared] = {}
        for intents in found:
            for intent in intents:
                self._list(intent, listed)
        return list(listed.values())

    def _list(self, intent: PreparedIntent, listed: dict[str, Prepared]) -> None:
        text, _, participant = intent.id.rpartition("/")
        gtid = parse(text)
        branch = None if gtid is None or participant != self.name else Branch(gtid, self.name)
        if gtid is not None and self._decisions is not None and self._decisions.key(gtid) != intent.decision:
            # It belongs to another space, which has its own recovery.
            return
        listed.setdefault(intent.id, Prepared(intent.id, branch))

    def fence(self, branch: Branch) -> Flow[None]:
        """Do nothing: the store records the outcome of a finished branch, which prevents a later prepare."""
        yield from ()

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        """Return the branch's outcome, which is COMMITTED only if all of its shards have committed.

        If this process sent a one-phase commit, the branch is aborted first unless it has committed, so the outcome is
        final.
        """
        state = self._branches.get(branch.gtid.text)
        groups = yield from self._groups(branch)
        if state is not None and state.at_once:
            # Abort first, so that a commit that is still in flight is rejected and the outcome is final.
            kinds = yield from self._finish(branch, False, groups)
        else:
            found = yield from gather_values(
                [self._call("outcome", self._store.outcome, group, self._id(branch)) for group in groups]
            )
            kinds = [kind for kind, _ in found]
        if not branch.token and state is None:
            # The branch's shards are unknown. A shard that does not know the branch has no part of it.
            kinds = [kind for kind in kinds if kind != commands.UNDECIDED]
        # Any state other than committed takes precedence, because the branch is then not complete everywhere.
        for kind in (commands.PREPARED, commands.ABORTED, commands.UNDECIDED):
            if kind in kinds:
                return _OUTCOMES[kind]
        return Outcome.COMMITTED if kinds else Outcome.UNKNOWN

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete old outcomes in all shards. The call does nothing if ``before`` is close to that of the last cleanup.

        Args:
            before: Outcomes of transactions with an earlier deadline are deleted. In seconds since the Unix epoch.
            space: Only transactions of this space are affected.
        """
        if before < self._tidied + _TIDY_INTERVAL / SECOND:
            return
        groups = yield from self._call("shards", self._store.groups)
        prefix = f"q.{space}."
        yield from gather_values([self._call("tidy", self._store.tidy, group, prefix, before) for group in groups])
        self._tidied = before

    # Helpers

    def _id(self, branch: Branch) -> str:
        return f"{branch.gtid.text}/{self.name}"

    def _groups(self, branch: Branch) -> Flow[Sequence[int]]:
        """Return the groups that have a part of the branch, or all groups if that is unknown."""
        if branch.token:
            return [int(group) for group in branch.token.split(",")]
        state = self._branches.get(branch.gtid.text)
        if state is not None and state.shards is not None:
            return list(state.shards)
        groups: Sequence[int] = yield from self._call("shards", self._store.groups)
        return groups
