"""The configurations of a simulated ensemble, and their invariants.

- One version has one text, and a member stores only configurations that a leader has proposed.
- A configuration becomes active only when a quorum of it, and of the one before it, has it on disk.
- An entry is committed only when a quorum of each configuration that it needs has it on disk.
- A member accepts no epoch from a leader whose active configuration is older than its own.

The quorum rule is written again here, so that a bug in the production rule cannot hide itself.
"""

from collections.abc import Collection, Mapping

from lab.simulation.engine.result import InvariantError
from lab.simulation.zookeeper.member import MemberPromises
from quorate.servers.consensus.zab.configuration import Configuration, PeerType


def is_quorum(configuration: Configuration, sids: Collection[int]) -> bool:
    participants = [server.id for server in configuration.servers if server.peer_type is PeerType.PARTICIPANT]
    weights = dict(configuration.weights)
    groups = [members for _, members in configuration.groups] or [tuple(participants)]
    totals = [sum([weights.get(sid, 1) for sid in members]) for members in groups]
    present = [sum([weights.get(sid, 1) for sid in members if sid in sids]) for members in groups]
    won = sum([2 * part > total for part, total in zip(present, totals, strict=True)])
    return 2 * won > len(totals) - totals.count(0)


class Configurations:
    """The checker of the module's invariants. Its methods raise InvariantError.

    Args:
        initial: The member list with which the ensemble starts.
        promises: The durable state of each member, by sid.
        damaged: The members that lost data through an injected fault. They count as holders of everything.
    """

    def __init__(self, initial: Configuration, promises: Mapping[int, MemberPromises], damaged: set[int]) -> None:
        self.committed = [initial]
        """Every configuration that any member has activated, in order."""
        self._promises = promises
        self._damaged = damaged
        self._proposed: dict[int, Configuration] = {}
        self._activated: dict[int, int] = {}
        """The newest version that each member has activated, durably or not."""
        self._needed: dict[int, tuple[Configuration, ...]] = {}
        """The configurations whose quorums each uncommitted entry needs, the active one first."""

    @property
    def current(self) -> Configuration:
        return self.committed[-1]

    @property
    def reconfigs(self) -> int:
        """The number of reconfig transactions that leaders have proposed."""
        return sum([configuration.reconfigured for configuration in self._proposed.values()])

    def since(self, version: int) -> list[Configuration]:
        """Return the committed configurations from ``version`` on, and those that may still be committed."""
        uncommitted = [other for other in self._proposed.values() if other.version > self.current.version]
        return [*[other for other in self.committed if other.version >= version], *uncommitted]

    def proposed(self, sid: int, configuration: Configuration) -> None:
        known = self._proposed.setdefault(configuration.version, configuration)
        if known.text != configuration.text:
            raise InvariantError(f"configuration: member {sid} proposes {configuration}, but that version has {known}")

    def stored(self, sid: int, active: Configuration, pending: Configuration | None) -> None:
        """Check the configurations that a member writes or recovers."""
        for configuration in (active, pending):
            if configuration is None or not configuration.version:
                continue
            if not configuration.reconfigured:  # a leader gives the initial list its first version
                self.proposed(sid, self.committed[0].with_version(configuration.version))
            known = self._proposed.get(configuration.version)
            if known is None or known.text != configuration.text:
                raise InvariantError(f"configuration: member {sid} has {configuration}, but the proposal is {known}")
        if active.version and active not in self.committed:
            self._commit(sid, active)
        self._activated[sid] = max(self._activated.get(sid, 0), active.version)

    def epoch_accepted(self, sid: int, active: Configuration, leader: int) -> None:
        if active.version > self._activated.get(leader, 0):
            raise InvariantError(f"configuration: member {sid} with {active} joins leader {leader}, which lacks it")

    def _commit(self, sid: int, new: Configuration) -> None:
        old = self.current
        if new.version < old.version:
            raise InvariantError(f"configuration: member {sid} activates {new}, but {old} was committed without it")
        holders = {other for other, promises in self._promises.items() if new.version in promises.configurations}
        for needed in (old, new):
            if not is_quorum(needed, holders | self._damaged):
                raise InvariantError(
                    f"configuration: member {sid} activates {new}, which only {sorted(holders)} have on disk;"
                    f" expected a quorum of {needed}"
                )
        self.committed.append(new)

    def entry_proposed(self, zxid: int, active: Configuration, pending: Configuration | None) -> None:
        self._needed[zxid] = (active,) if pending is None else (active, pending)

    def entry_committed(self, sid: int, zxid: int, inherited_by: Configuration | None) -> None:
        """Check an entry when it is first applied.

        Args:
            sid: The leader that applies it.
            zxid: The entry's zxid.
            inherited_by: The leader's active configuration if the entry is of an older epoch, else None.
        """
        needed = self._needed.pop(zxid, None)
        if needed is None:
            return  # the log's checker reports an entry that was never proposed
        # A holder that has not activated the configuration could take the entry to a leader of an older one.
        version = needed[0].version if inherited_by is None else 0
        holders = self._damaged | {
            other for other, promises in self._promises.items() if promises.holds(zxid) and promises.active >= version
        }
        for configuration in needed if inherited_by is None else (inherited_by,):
            if not is_quorum(configuration, holders):
                active = f" with version={version:x} active" if version else ""
                raise InvariantError(
                    f"durability: member {sid} applies {zxid:#x}, which only {sorted(holders)} have on disk{active};"
                    f" expected a quorum of {configuration}"
                )
