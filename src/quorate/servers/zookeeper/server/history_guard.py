"""Detects members whose logs have diverged, and prevents their histories from being merged.

Zxids alone cannot reveal this, because members that lose their disks can use an epoch again. So a history is a list of
*terms* with random ids. A term is the part of the log that one leader wrote (see ``consensus.terms``). In ZooKeeper,
each epoch is a term, and the log index is the zxid. A term begins right after the last zxid that its leader had
inherited, so it also covers the zxids of older epochs that the leader discarded.

Members send their histories as *trailers*: extra bytes at the end of votes and of LEADERINFO. Apache reads only the
fields before a trailer (FastLeaderElection.WorkerReceiver, Learner.registerWithLeader). If a leader sends no trailer,
its learners forget their terms. Their history is then unknown, and an unknown history conflicts with no other.

A trailer is ``QUORTERM``, the committed zxid, and the terms (``consensus.terms``).

A standalone server's history is a single term without voters, and all of it is committed. Such a server may meet an
ensemble that began without it. Only the operator knows whether the server is being expanded into an ensemble, or the
ensemble has gained a member with old data. So neither side stops: they ignore each other, and report the conflict.

A vote shows only the terms of established epochs, because other terms are not final. If a leader has not established
its epoch, a later leader may still commit the transactions that the first one discarded.
"""

import logging

from quorate.common.disk import Done
from quorate.common.environment import Environment
from quorate.servers.consensus.terms import Term, TermHistory, Terms, appended, term_at, up_to
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.messages import LAST_COUNTER, epoch_of
from quorate.servers.zookeeper.persistence.term_file import MAGIC, TermFile

log = logging.getLogger(__name__)


def fork_of(one: TermHistory, other: TermHistory) -> int:
    """Return the first zxid from which two histories cannot be merged, or 0."""
    # Find the terms whose leader discarded a zxid that the other history has committed. An established term proves such
    # a loss even before the term has a transaction of its own.
    discarded = [
        term.first
        for history, end in ((one, other.end), (other, one.end))
        for term in history.terms
        if term.first <= end and epoch_of(end) < term.epoch
    ]
    return min([zxid for zxid in (one.fork(other), *discarded) if zxid], default=0)


def _is_standalone(history: TermHistory) -> bool:
    """Return whether only a standalone server has written this history."""
    return bool(history.end) and not any(term.voters for term in history.terms)


def _began_without(ensemble: TermHistory, alone: TermHistory, sid: int, fork: int) -> bool:
    """Return whether member ``sid`` brings a standalone server's history to an ensemble that it has never joined."""
    return _is_standalone(alone) and not _is_standalone(ensemble) and not ensemble.has_heard(sid, fork)


def _name(history: TermHistory, fork: int) -> str:
    return f"{term_at(history.terms, fork)} (committed up to {history.end:#x})"


def _decode(trailer: bytes) -> TermHistory | None:
    return TermHistory.unpack(trailer[len(MAGIC) :]) if trailer.startswith(MAGIC) else None


class HistoryGuard:
    """The history of one member, and those of its peers. Methods that take a trailer raise RemoteProtocolError."""

    def __init__(self, env: Environment, file: TermFile, my_id: int, config_file: str) -> None:
        self._my_id = my_id
        self._env = env
        self._config_file = config_file
        self._file = file
        self._written: Done = lambda error: None
        self._terms: Terms = ()
        self._end = 0
        self._established = False
        """Whether the epoch of the last term is known to be established. All earlier terms are established."""
        self._offered: TermHistory | None = None
        """The history of the prospective leader, which may be this member, until it is adopted."""
        self._peers: dict[int, TermHistory | None] = {}
        """The history in the last vote of each connected member, or None for Apache's servers."""
        self.conflicts: dict[int, int] = {}
        """The zxid of the fork, for each connected member that has another history."""
        self.undecided: dict[int, str] = {}
        """The description of each conflict between a standalone server's history and an ensemble's."""
        self.left_out: dict[int, str] = {}
        """The description of each other member that had another history when it was last connected."""

    def recover(self, snapshot: int, last: int, current_epoch: int, written: Done) -> None:
        """Read the file, given the snapshot's zxid, the last durable zxid, and the current epoch.

        ``written`` gets the result of each write.
        """
        self._written = written
        terms, end = self._file.read()
        alone = bool(terms) and not terms[-1].voters and terms[-1].epoch == epoch_of(last)
        # Only a standalone server writes in epoch 0, and Apache's standalone server records no terms.
        if alone or not epoch_of(last):
            self._end = end = last if last & LAST_COUNTER else 0
        if not terms or (current_epoch > terms[-1].epoch and not alone):
            return  # an Apache server may have used the directory since the file was written
        self._terms = terms
        if epoch_of(snapshot) == terms[-1].epoch and snapshot & LAST_COUNTER:
            # The file is written after a delay, so its ``end`` may lag. The snapshot's zxid is known to be committed.
            end = max(end, snapshot)
        if end <= last or (epoch_of(end) == epoch_of(last) and last & LAST_COUNTER):
            self._end = min(end, last)
        # The last term's epoch is established if ``last`` or ``_end`` belongs to it. Check both, because ``last`` is a
        # lost zxid from a later epoch if ``version-2`` is an old copy.
        self._established = terms[-1].epoch in (epoch_of(last), epoch_of(self._end))

    def stop(self) -> None:
        self._file.flush()

    @property
    def history(self) -> TermHistory:
        """The established terms, and the last zxid that is known to be committed."""
        return TermHistory(self._terms if self._established else self._terms[:-1], self._end)

    @property
    def known(self) -> bool:
        """Whether the history has terms. It has none under an Apache leader."""
        return bool(self._terms)

    # ---- epochs

    def serving_alone(self, last: int) -> None:
        """Give a standalone server's history a new identity, if it came from an ensemble, a backup or Apache."""
        terms = self._terms
        if not terms or terms[-1].voters or terms[-1].epoch != epoch_of(last):
            self._terms = (Term(1, int.from_bytes(self._env.secret(8)), epoch_of(last), self._env.wall_ms(), ()),)
            self._file.store(self._terms, 0, self._written, sync=True)

    def propose(self, epoch: int, last: int, sid: int) -> None:
        """Create the term of this member as the prospective leader of ``epoch``, with a log that ends at ``last``."""
        terms = up_to(tuple([term for term in self._terms if term.epoch <= epoch_of(last)]), last)
        if terms and terms[-1].epoch != epoch_of(last):
            terms = ()  # the stored terms do not describe this log
        term = Term(last + 1, int.from_bytes(self._env.secret(8)), epoch, self._env.wall_ms(), (sid,))
        self._offered = TermHistory(appended(terms, term), self._end)

    def leader_trailer(self, learner: int) -> bytes:
        """Return the trailer of LEADERINFO. Apache's servers get none, because it may exceed their jute.maxbuffer."""
        if learner in self._peers and self._peers[learner] is None:
            return b""
        return MAGIC + (self._offered or TermHistory(self._terms, self._end)).pack()

    def offer(self, trailer: bytes) -> None:
        """Remember the history in a leader's LEADERINFO."""
        self._offered = _decode(trailer) or TermHistory()

    def check_leader(self, sid: int) -> str | None:
        """Return the reason to stop instead of accepting DIFF, TRUNC or SNAP, or None.

        The check waits for these packets because they show that a quorum has accepted the leader. Only from then on is
        the leader required to have every committed transaction.
        """
        theirs = self._offered or TermHistory()
        fork = fork_of(self.history, theirs._replace(end=self._end))
        return self._describe(sid, theirs, fork) if fork else None

    def adopt(self) -> None:
        """Adopt the prospective leader's terms. Call it before its epoch is stored as the current one."""
        offered, self._offered = self._offered, None
        if offered is not None and offered.terms != self._terms:
            self._terms, self._end = offered.terms, self._end if offered.terms else 0
            self._established = bool(self._terms) and epoch_of(self._end) == self._terms[-1].epoch
            self._file.store(self._terms, self._end, self._written)

    def serving(self, epoch: int, zxid: int) -> bool:
        """Record that ``epoch`` is established and ``zxid`` is committed.

        Return True if the epoch was not known to be established before.
        """
        if not self._terms or self._terms[-1].epoch != epoch:
            return False
        before = self._end
        # A zxid with counter 0 comes from an Apache server's snapshot, and names no transaction.
        if zxid > before and zxid & LAST_COUNTER:
            self._end = zxid
            self._file.advance(zxid, self._written)
            if zxid >> 32 != before >> 32:
                self._file.flush()
        established, self._established = self._established, True
        return not established

    # ---- peers

    def vote_trailer(self) -> bytes:
        return MAGIC + self.history.pack()

    def voted(self, sid: int, trailer: bytes) -> None:
        """Remember the history in a member's vote. ``compare`` must follow."""
        self._peers[sid] = _decode(trailer)

    def connected(self, sids: frozenset[int]) -> None:
        """Forget all members except ``sids``, because a member may reconnect with another disk."""
        self._peers = {sid: theirs for sid, theirs in self._peers.items() if sid in sids}
        self.conflicts = {sid: fork for sid, fork in self.conflicts.items() if sid in sids}
        self.undecided = {sid: text for sid, text in self.undecided.items() if sid in sids}

    def compare(self, active: Configuration, serving: bool, only: int = -1) -> str | None:
        """Compare our history with those of all peers, or ``only`` one. Return the reason to stop, or None."""
        ours, reason = self.history, None
        for sid, theirs in self._peers.items():
            if only not in (-1, sid):
                continue
            fork = 0 if theirs is None else fork_of(ours, theirs)
            if theirs is None or not fork:
                self.conflicts.pop(sid, None)
                self.undecided.pop(sid, None)
                self.left_out.pop(sid, None)
                if serving and sid in active.voters:
                    self._record_voter(sid, 0 if theirs is None else theirs.end)
                continue
            known = sid in self.conflicts
            self.conflicts[sid] = fork
            left = [voter for voter in active.voters if voter not in self.conflicts]
            if _began_without(theirs, ours, self._my_id, fork) or _began_without(ours, theirs, sid, fork):
                self.undecided[sid] = self._describe(sid, theirs, fork)
                if not known:
                    log.error("%s", self.undecided[sid])
            elif not active.is_quorum(left) or (_is_standalone(ours) and _is_standalone(theirs)):
                reason = self._describe(sid, theirs, fork)
            elif not known:
                log.warning("ignoring member %d, whose history differs from this member's from zxid %#x", sid, fork)
                self.left_out[sid] = (
                    f"server.{sid} is left out, because the ensemble has two histories. From zxid {fork:#x} on, it has"
                    f" {_name(theirs, fork)}, which the others lack. Its files are intact, and its log has the remedy"
                )
        return reason

    def _record_voter(self, sid: int, end: int) -> None:
        """Add member ``sid`` to the voters of the current term.

        This records that the term includes that member's committed history, which ends at ``end``.
        """
        term = self._terms[-1] if self._terms and self._established else None
        if term is not None and sid not in term.voters and epoch_of(end) <= term.epoch:
            self._terms = (*self._terms[:-1], term._replace(voters=(*term.voters, sid)))
            self._file.store(self._terms, self._end, self._written)

    def _describe(self, sid: int, theirs: TermHistory, fork: int) -> str:
        own, other = _name(self.history, fork), _name(theirs, fork)
        rejoin = f"run `quorate rejoin zookeeper {self._config_file}`"
        advice = f"If a volume is not mounted, mount it. To give up this member's history, {rejoin}"
        if _began_without(theirs, self.history, self._my_id, fork):
            advice = (
                "This member has the data of a standalone server, and the others began without it. To keep it, stop"
                " the others, run quorate rejoin zookeeper on all of them, and only then start them. To give it up,"
                " run that command here instead"
            )
        elif _began_without(self.history, theirs, sid, fork):
            advice = (
                f"Member {sid} has the data of a standalone server. To keep it in place of this ensemble's, stop all"
                f" members but that one, {rejoin} on each, and only then start them. To give it up, run that command"
                f" on member {sid} instead"
            )
        return (
            f"{self._file.folder}: the ensemble has two histories from zxid {fork:#x} on: this member has {own}, but"
            f" member {sid} has {other}; they are never merged, and no transaction was changed. {advice}"
            " (see docs/servers/runbook.md#zookeeper-the-ensemble-has-two-histories)"
        )
