"""The sentinel itself: all masters, and every question and order about them that commands, process and simulation have.

Errors go back as text that starts with its code (``ERR …``): the commands layer sends it as the reply; an empty text is success. Where state has to reach the disk
first the answer comes through a callable, once, possibly before the method returns.

It reads and writes a ``sentinel.config.model.SentinelConfig``: settings, and the state that the file keeps (epochs, known replicas and sentinels).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.commands.sentinel_set import NOT_SAVED, SettingCommands
from quorate.sentinel.config.debug_parameters import Parameters
from quorate.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.sentinel.monitor.election import Elections
from quorate.sentinel.monitor.epochs import Epochs
from quorate.sentinel.monitor.events import WARNING, Events
from quorate.sentinel.monitor.eviction import Ageing
from quorate.sentinel.monitor.failover import Failovers
from quorate.sentinel.monitor.failure_detector import Detection
from quorate.sentinel.monitor.heartbeat import Heartbeat
from quorate.sentinel.monitor.hello import Hellos
from quorate.sentinel.monitor.info_handler import Reports
from quorate.sentinel.monitor.instances import (
    FAILOVER_IN_PROGRESS,
    NO_FAILOVER,
    O_DOWN,
    S_DOWN,
    SENTINEL,
    Endpoint,
    Instance,
    Master,
    RedisReplica,
    master_config,
)
from quorate.sentinel.monitor.objective_down import Agreement
from quorate.sentinel.monitor.persistence import State
from quorate.sentinel.monitor.replica_selection import candidates
from quorate.sentinel.monitor.resolver import Names
from quorate.sentinel.monitor.strict import Strict
from quorate.sentinel.monitor.switchover import Switchover
from quorate.sentinel.monitor.tilt import Tilt
from quorate.sentinel.monitor.topology import Topology
from quorate.sentinel.protocol.glob import Pattern

STAGGER = MILLISECOND // 4
"""Between the first connections to one master and the next when a sentinel starts."""


class Saving(Protocol):
    """Writes the configuration with its state to disk."""

    def __call__(self, done: Callable[[str], None]) -> None:
        """``done("")`` once it is durable, else ``done(why not)``. What is changed after the call need not be in it."""


class Resolver(Protocol):
    """Finds the IP addresses of a host name."""

    def __call__(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Never blocks. Called only for names, never for addresses.

        ``done`` gets the addresses, an empty list if the name does not exist, or None if the look-up failed.
        """


class Publish(Protocol):
    """Takes every event."""

    def __call__(self, event: str, text: str, level: int) -> None:
        """``event`` is the channel (``+sdown``), ``text`` the payload, ``level`` one of ``events`` (as in ``logging``). Subscribers get all above DEBUG."""


class RunScript(Protocol):
    """Queues a notification or reconfiguration script."""

    def __call__(self, path: str, arguments: Sequence[str]) -> None: ...


class Monitor:
    """Watches masters and fails them over."""

    def __init__(
        self,
        env: Environment,
        config: SentinelConfig,
        save: Saving,
        resolve: Resolver,
        publish: Publish,
        run_script: RunScript,
        crash: Callable[[], None],
        executable: Callable[[str], bool] = lambda _path: True,
    ) -> None:
        """``run_script`` is called for notification scripts (event, text) and reconfiguration scripts alike. ``crash`` ends the process at once with status 99
        (SENTINEL SIMULATE-FAILURE). ``executable`` tells whether a script given to SENTINEL SET can be run."""
        self.env = env
        self.config = config
        self.save = save
        self.resolve = resolve
        self.publish = publish
        self.run_script = run_script
        self.crash = crash
        self.executable = executable
        self.masters: dict[str, Master] = {}
        """By name, in the order they were added."""
        self.simulate_failure_flags = 0
        """1 crash after election, 2 crash after promotion (INFO sentinel shows the sum)."""
        self.parameters = Parameters()
        self.epochs = Epochs(env)
        self.events = Events(self)
        self.state = State(self)
        self.names = Names(self)
        self.tilt = Tilt(self)
        """``tilt.active``, ``tilt.at`` (instant) and ``tilt.total`` are for INFO."""
        self.heartbeat = Heartbeat(self)
        self.hellos = Hellos(self)
        self.reports = Reports(self)
        self.detection = Detection(self)
        self.agreement = Agreement(self)
        self.elections = Elections(self)
        self.failovers = Failovers(self)
        self.strict = Strict(self)
        self.switchover = Switchover(self)
        self.topology = Topology(self)
        self.ageing = Ageing(self)
        self._settings = SettingCommands(self)

    # ---- life

    def start(self) -> None:
        """Connect to everything that the configuration knows."""
        # only a warning: the clock may be wrong, and a lower epoch could lead to a second vote
        self.epochs.check(self.config.current_epoch, "saved state", self.config.my_id)
        self.tilt.start()
        self.ageing.start()
        delay = 0
        for config in self.config.masters.values():
            address = self.names.known(config.host, config.port)
            master = self.topology.add_master(config, address, delay)
            self.events.about(WARNING, "+monitor", master, f" quorum {config.quorum}")
            delay += STAGGER

    def stop(self) -> None:
        """Close all links and timers."""
        self.tilt.stop()
        self.ageing.stop()
        self.state.stop()
        for master in list(self.masters.values()):
            self.topology.remove_master(master)

    # ---- SENTINEL MONITOR, REMOVE, RESET, SET, CONFIG

    def monitor(self, name: str, host: str, port: int, quorum: int, answer: Callable[[str], None]) -> None:
        """Watch one more master."""
        if quorum < 1:
            answer("ERR Quorum must be 1 or greater.")
            return

        def found(address: Endpoint | None) -> None:
            if address is None:
                answer("ERR Invalid IP address or hostname specified")
            elif not 0 <= port <= 65535:
                answer("ERR Invalid port number.")
            elif name in self.masters:
                answer("ERR Duplicate master name.")
            else:
                parameters = self.parameters
                config = MasterConfig(name, host, port, quorum)
                config.down_after_ms = parameters.default_down_after
                config.failover_timeout_ms = parameters.default_failover_timeout
                self.config.masters[name] = config
                master = self.topology.add_master(config, address)
                self.events.about(WARNING, "+monitor", master, f" quorum {quorum}")
                self.flush_config(answer)

        self.names.find(host, port, found)

    def remove(self, name: str, answer: Callable[[str], None]) -> None:
        """Forget a master that is known."""
        master = self.masters[name]
        self.events.about(WARNING, "-monitor", master)
        self.topology.remove_master(master)
        self.config.masters.pop(name, None)
        self.flush_config(answer)

    def reset(self, pattern: str) -> int:
        """Forget replicas, sentinels and failover of all masters whose name matches the glob; how many did."""
        glob = Pattern(pattern.encode("utf-8", "surrogateescape"))
        found = [
            master for name, master in self.masters.items() if glob.matches(name.encode("utf-8", "surrogateescape"))
        ]
        for master in found:
            self.topology.reset(master)
        return len(found)

    def set_options(self, name: str, arguments: Sequence[str], answer: Callable[[str], None]) -> None:
        """SENTINEL SET: ``option value …`` pairs (``rename-command`` has two values), left to right until one is wrong."""
        self._settings.change(self.masters[name], arguments, answer)

    def config_get(self, patterns: Iterable[str]) -> dict[str, str]:
        """SENTINEL CONFIG GET."""
        return self._settings.get(patterns)

    def config_set(self, pairs: Sequence[tuple[str, str]], answer: Callable[[str], None]) -> None:
        """SENTINEL CONFIG SET."""
        self._settings.set(pairs, answer)

    def flush_config(self, answer: Callable[[str], None]) -> None:
        self.state.save(lambda problem: answer(NOT_SAVED if problem else ""))

    # ---- questions

    def master_address(self, name: str) -> Endpoint | None:
        """SENTINEL GET-MASTER-ADDR-BY-NAME."""
        master = self.masters.get(name)
        return None if master is None else master.current

    def check_quorum(self, master: Master) -> tuple[int, bool, bool]:
        """SENTINEL CKQUORUM: usable sentinels with us, whether they reach the quorum, whether they are a majority."""
        usable = 1 + sum([1 for sentinel in master.sentinels.values() if not sentinel.flags & (S_DOWN | O_DOWN)])
        return usable, usable >= master.config.quorum, usable > (len(master.sentinels) + 1) // 2

    def debug_parameters(self) -> dict[str, int]:
        """SENTINEL DEBUG: the timers by their names in upper case, in the original's order."""
        return self.parameters.shown()

    def shown(self, address: Endpoint) -> str:
        """The host of ``address`` as events, replies and orders have it."""
        return address.shown(self.config.announce_hostnames)

    def follows(self, replica: RedisReplica, master: Endpoint) -> bool:
        """Whether ``replica`` reports to be a replica of ``master``."""
        return self.names.same(master, replica.master_host, replica.master_port)

    def login(self, instance: Instance) -> tuple[str | int, ...]:
        """The AUTH command for a new connection; empty if there is no password."""
        if instance.kind == SENTINEL:
            # without one of its own, a sentinel shows the password that it asks of others
            password = self.config.sentinel_pass or self.config.requirepass
            user = self.config.sentinel_user if self.config.sentinel_pass else ""
        else:
            config = master_config(instance)
            user, password = config.auth_user or "", config.auth_pass or ""
        if not password:
            return ()
        return ("AUTH", user, password) if user else ("AUTH", password)

    # ---- orders

    def set_debug_parameters(self, arguments: Sequence[str]) -> str:
        """SENTINEL DEBUG with ``name value …``."""
        problem = self.parameters.change(arguments)
        for master in self.masters.values():
            for instance in (master, *master.replicas.values(), *master.sentinels.values()):
                self.heartbeat.sooner(instance.link)
        return problem

    def failover(self, master: Master, coordinated: bool = False) -> str:
        """SENTINEL FAILOVER. ``coordinated`` makes no difference: the old master always hands over in an orderly way if it can."""
        if master.failover_state != NO_FAILOVER or master.flags & FAILOVER_IN_PROGRESS:
            return "INPROG Failover already in progress"
        if not candidates(self, master):
            return "NOGOODSLAVE No suitable replica to promote"
        self.elections.start(master, forced=True)
        return ""

    def is_master_down(
        self, ip: str, port: int, epoch: int, runid: str, answer: Callable[[int, str, int], None]
    ) -> None:
        """SENTINEL IS-MASTER-DOWN-BY-ADDR: ``answer(down, leader or "*", leader epoch)``, after a vote is durable."""
        master = self.topology.master_at(ip, port)
        if master is None:
            answer(0, "*", 0)
            return
        down = int(bool(master.flags & S_DOWN) and not self.tilt.active)
        if runid != "*":
            self.elections.request(master, epoch, runid, lambda leader, voted: answer(down, leader, voted))
        elif master.failover_state != NO_FAILOVER and master.asking_votes:
            answer(down, self.config.my_id, master.failover_epoch)
        else:
            answer(down, "*", 0)

    def hello(self, payload: bytes) -> None:
        """A hello came by PUBLISH; what is not a hello is ignored."""
        self.hellos.heard(payload)

    # ---- for the parts

    def adopt_epoch(self, epoch: int, master: Master) -> None:
        """Another sentinel knows a newer epoch, which has passed ``epochs.check``."""
        self.config.current_epoch = epoch
        self.state.changed()
        self.events.plain(WARNING, "+new-epoch", str(epoch), master)

    def down_after_changed(self, master: Master) -> None:
        """It holds for the master's replicas and sentinels as well."""
        for instance in (master, *master.replicas.values(), *master.sentinels.values()):
            instance.down_after_ms = master.config.down_after_ms
            self.heartbeat.sooner(instance.link)
