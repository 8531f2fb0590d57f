"""The safety invariants of Sentinel, checked as events happen.

Each epoch has at most one leader, one master address and one vote per sentinel. A sentinel never forgets an epoch that
it has announced, even after a crash.

These rules are stricter than the default mode in one case. Like Redis Sentinel, a sentinel still votes if it cannot
save the vote. A run that fails just that save and then restarts the sentinel is reported as a violation.
"""

from typing import Protocol

from lab.simulation.engine.byzantine import ABSURD_64
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.monitor import Monitor


class AnnouncedEpochs:
    """The highest epochs that one sentinel has announced."""

    def __init__(self) -> None:
        self.current = self.config = self.vote = 0
        self.unsaved = False
        """True if its disk has failed or hung. It keeps announcing the master, and may forget what it announced."""
        self.wiped = False
        """True if it has lost its file. Hellos from before that can still arrive."""


class CheckedSentinels(Protocol):
    """The parts of ``world.World`` that the checker uses."""

    sentinels: tuple[int, ...]
    master_name: str
    ids: dict[str, int]
    addresses_by_name: dict[str, str]

    def address(self, sid: int) -> tuple[str, int]: ...

    def replicas_of(self, master: Master) -> set[str]: ...

    def report_violation(self, text: str, /) -> None: ...


class SentinelInvariants:
    """The invariants of the sentinels, which are checked during a run."""

    def __init__(self, world: CheckedSentinels) -> None:
        self.announced: dict[int, AnnouncedEpochs] = {sid: AnnouncedEpochs() for sid in world.sentinels}
        self.addresses: dict[int, tuple[str, int]] = {}
        """The master's address by config epoch."""
        self.discovered: dict[int, set[str]] = {sid: set() for sid in world.sentinels}
        """The replicas that each sentinel has known, except those that it lost in a crash before its next save.

        A replica that connects after the master's last INFO stays unknown if the master dies. It then keeps following
        the old master, as with Redis Sentinel.
        """
        self.saved_replicas: dict[int, set[str]] = {sid: set() for sid in world.sentinels}
        """The value of ``discovered`` at the start of each sentinel's last successful save."""
        self._epochs: dict[Monitor, tuple[int, int]] = {}
        self._checked: dict[Monitor, tuple[object, ...]] = {}
        self._held: dict[int, int] = {}
        """The config epoch of each sentinel."""
        self._leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, int], str] = {}
        self._world = world

    def known_replicas(self) -> set[str]:
        """Return ``ip:port`` of the replicas that any sentinel has discovered."""
        return {replica for replicas in self.discovered.values() for replica in replicas}

    def started(self, sid: int, config: SentinelConfig) -> None:
        announced, master = self.announced[sid], config.masters[self._world.master_name]
        for what, promised, kept in (
            ("epoch", announced.current, config.current_epoch),
            ("configuration", announced.config, master.config_epoch),
            ("vote", announced.vote, master.leader_epoch),
        ):
            if promised > kept:
                self._world.report_violation(
                    f"durability: sentinel {sid} announced {what} {promised}, but restarts with {kept}"
                )
        announced.unsaved = False
        self.discovered[sid] = set(self.saved_replicas[sid])
        self._checked.clear()
        # A configuration is lost if its leader died before it saved or announced the failover.
        self._held[sid] = master.config_epoch
        newest = max(self._held.values())
        self.addresses = {epoch: address for epoch, address in self.addresses.items() if epoch <= newest}

    def wiped(self, sid: int) -> None:
        """Forget the promises of a sentinel that has lost its file."""
        self.announced[sid] = AnnouncedEpochs()
        self.announced[sid].wiped = True
        self._votes = {key: vote for key, vote in self._votes.items() if key[0] != sid}

    def stepped(self, sid: int, monitor: Monitor) -> None:
        """Check the configuration that the sentinel would report to a client. This runs after each event."""
        self.announced[sid].unsaved |= monitor.persistence.failed
        master = monitor.masters.get(self._world.master_name)
        if master is None:
            return
        config, current = monitor.config, master.current
        state = (
            config.current_epoch,
            master.config_epoch,
            master.leader_epoch,
            current.ip,
            current.port,
            *master.replicas,
        )
        # Few events change any of this.
        if state != self._checked.get(monitor):
            self._checked[monitor] = state
            epochs, before = (monitor.config.current_epoch, master.config_epoch), self._epochs.get(monitor, (0, 0))
            if epochs[0] < before[0] or epochs[1] < before[1]:
                self._world.report_violation(f"epochs: sentinel {sid} goes back from {before} to {epochs}")
            highest = max(*epochs, master.leader_epoch)
            if highest >= ABSURD_64[0]:
                self._world.report_violation(f"lies: sentinel {sid} accepted the invalid epoch {highest}")
            self._epochs[monitor] = epochs
            self._held[sid] = master.config_epoch
            self.discovered[sid].update(self._world.replicas_of(master))
            self._configured(sid, master.config_epoch, (master.current.ip, master.current.port))

    def _configured(self, sid: int, epoch: int, address: tuple[str, int]) -> None:
        address = self._world.addresses_by_name.get(address[0], address[0]), address[1]
        before = self.addresses.setdefault(epoch, address)
        if before != address:
            self._world.report_violation(
                f"configuration: epoch {epoch} has master {before[0]}, and {address[0]} at sentinel {sid}"
            )

    def elected(self, sid: int, epoch: int) -> None:
        before = self._leaders.setdefault(epoch, sid)
        if before != sid:
            self._world.report_violation(f"election: epoch {epoch} has two leaders, sentinels {before} and {sid}")

    def voted(self, sid: int, vote: str, epoch: int) -> None:
        """Check a vote that the sentinel reports to another."""
        if vote not in ("", "*", "?"):
            before = self._votes.setdefault((sid, epoch), vote)
            if before != vote:
                self._world.report_violation(
                    f"vote: sentinel {sid} votes twice in epoch {epoch}, for {before[:8]} and {vote[:8]}"
                )
            self.announced[sid].vote = max(self.announced[sid].vote, epoch)

    def hello(self, payload: bytes, source: str) -> None:
        """Check a hello that was published on a server. Hellos from other machines than the sentinel's are ignored."""
        words = payload.decode().split(",")
        sid = self._world.ids.get(words[2]) if len(words) == 8 else None
        if sid is not None and source == self._world.address(sid)[0]:
            announced = self.announced[sid]
            config = int(words[7])
            if not announced.unsaved and not announced.wiped:
                # Hellos can arrive out of order.
                announced.current, announced.config = (
                    max(announced.current, int(words[3])),
                    max(announced.config, config),
                )
            self._configured(sid, config, (words[5], int(words[6])))
