"""The in-memory log of a Paxos member."""

from collections.abc import Sequence

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import members
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.consensus.paxos.messages import Entries, Kind, PaxosEntry
from quorate.servers.consensus.terms import TermHistory, Terms, appended, term_at, unpack_terms, up_to


class Log:
    """The entries after ``base``, the index up to which a snapshot covers the log.

    ``decided`` is the index up to which this member knows that the log is chosen. ``members`` is the configuration
    after the last entry, whether that is chosen or not. ``terms`` are those of all entries, also before ``base``.
    """

    __slots__ = ("_configurations", "_entries", "base", "decided", "members", "sids", "terms")

    def __init__(
        self,
        entries: Sequence[PaxosEntry] = (),
        decided: int = 0,
        *,
        base: int = 0,
        base_members: Members = (),
        base_terms: Terms = (),
    ) -> None:
        """Create a log. ``base_members`` is the configuration of the snapshot, or the group's initial one."""
        self.terms = base_terms
        self._entries: list[PaxosEntry] = []
        self.base = base
        self.decided = max(decided, base)
        self._configurations: list[tuple[int, Members]] = [(base, base_members)]
        self.members = base_members
        self.sids: tuple[int, ...] = ()
        """The sids of ``members``, in order."""
        self._latest()
        self.append(entries)

    def _latest(self) -> None:
        self.members = self._configurations[-1][1]
        self.sids = tuple([member.sid for member in self.members])

    @property
    def last(self) -> int:
        return self.base + len(self._entries)

    @property
    def members_at(self) -> int:
        """The index of the entry that set ``members``, or ``base`` if that entry was trimmed."""
        return self._configurations[-1][0]

    @property
    def history(self) -> TermHistory:
        return TermHistory(self.terms, self.decided)

    def term_before(self, index: int) -> int:
        """Return the id of the term of the entry before ``index``."""
        return term_at(self.terms, index - 1).id

    def members_of(self, index: int) -> Members:
        """Return the members after the entry at ``index``, which must not be before ``base``."""
        return next(found for at, found in reversed(self._configurations) if at <= index)

    def after(self, index: int) -> Entries:
        """Return the entries after ``index``, which must not be before ``base``."""
        return tuple(self._entries[index - self.base :])

    def between(self, first: int, last: int) -> Entries:
        """Return the entries from ``first`` to ``last`` inclusive. ``first`` must be after ``base``."""
        base = self.base
        return tuple(self._entries[first - base - 1 : last - base])

    def append(self, entries: Sequence[PaxosEntry]) -> None:
        """Append entries. Raises RemoteProtocolError for a malformed member list or term."""
        changed = False
        for index, entry in enumerate(entries, self.last + 1):
            if entry.kind == Kind.COMMAND:
                continue
            if entry.kind == Kind.MEMBERS:
                self._configurations.append((index, members.unpack(entry.payload)))
                changed = True
            elif entry.payload:
                self.terms = appended(self.terms, unpack_terms(entry.payload)[0]._replace(first=index))
        self._entries.extend(entries)
        if changed:
            self._latest()

    def replace(self, first: int, entries: Sequence[PaxosEntry]) -> None:
        """Replace the log from ``first`` on with ``entries``.

        Raises RemoteProtocolError if that would leave a gap or change a chosen entry.
        """
        if first > self.last + 1:
            raise RemoteProtocolError(f"entries from {first} on would leave a gap after {self.last}")
        assert first > self.base
        if self.contradicts(first, entries):
            raise RemoteProtocolError(f"entries from {first} on contradict the chosen entries up to {self.decided}")
        del self._entries[first - self.base - 1 :]
        self.terms = up_to(self.terms, first - 1)
        while self._configurations[-1][0] >= first:
            self._configurations.pop()
        self._latest()
        self.append(entries)

    def contradicts(self, first: int, entries: Sequence[PaxosEntry]) -> bool:
        """Return whether ``entries``, starting at ``first``, differ from the entries known to be chosen."""
        kept = max(self.base + 1, first)  # a snapshot covers the earlier entries
        chosen = self.decided - kept + 1
        return chosen > 0 and tuple(entries[kept - first :][:chosen]) != self.between(kept, self.decided)

    def trim(self, base: int) -> None:
        """Drop the entries up to ``base``, which are chosen and covered by a snapshot."""
        assert base <= self.decided
        if base > self.base:
            self._forget(base, self.members_of(base))

    def install(self, base: int, base_members: Members, base_terms: Terms = ()) -> None:
        """Start the log after another member's snapshot at ``base``. Later entries are kept."""
        assert base > self.decided
        self._forget(base, base_members)
        self.decided = base
        later, self.terms = self.terms[len(up_to(self.terms, base)) :], base_terms
        for term in later:
            self.terms = appended(self.terms, term)

    def _forget(self, base: int, base_members: Members) -> None:
        del self._entries[: base - self.base]
        self.base = base
        later = [(at, found) for at, found in self._configurations if at > base]
        self._configurations = [(base, base_members), *later]
        self._latest()
