"""The monitor: the entry point for commands, the process and the simulation.

It creates the shared services and one ``MasterStateMachine`` per master, and routes link events to them. It reads and
updates a ``SentinelConfig``, which holds the settings and the saved state (epochs, known replicas and sentinels).

A method that rejects a command at once raises ``CommandError``. A method that may have to wait, for example for a save,
calls its ``reply`` callback once, possibly before it returns.
"""

from collections.abc import Callable, Sequence

from quorate.common.environment import Environment
from quorate.common.net.time_slicing import in_steps
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import STRICT_USER, MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.agreement.transport import Agreements
from quorate.servers.sentinel.monitor.events import WARNING, master_of
from quorate.servers.sentinel.monitor.eviction import Eviction
from quorate.servers.sentinel.monitor.health import assess
from quorate.servers.sentinel.monitor.heartbeat import OPENS_PER_TURN, Heartbeat
from quorate.servers.sentinel.monitor.hello_handler import HelloHandler
from quorate.servers.sentinel.monitor.info_handler import InfoHandler
from quorate.servers.sentinel.monitor.instances import (
    NO_FAILOVER,
    Instance,
    InstanceLink,
    Master,
)
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import ProcessCallbacks, Services
from quorate.servers.sentinel.monitor.state_machine import MasterStateMachine
from quorate.servers.sentinel.monitor.strict.mode import StrictMode
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.glob import GlobPattern
from quorate.servers.sentinel.protocol.master_health import MasterHealth
from quorate.servers.sentinel.protocol.resp import CommandError, Completion, ReplyError

NOT_SAVED = ReplyError("ERR Failed to save config file. Check server logs.")
NOT_STRICT = ReplyError("ERR The master is not in strict mode")
STAGGER = MILLISECOND // 4
"""The delay between the first connections to consecutive masters at startup."""


class Monitor:
    """Monitors masters and fails them over."""

    def __init__(self, env: Environment, config: SentinelConfig, callbacks: ProcessCallbacks) -> None:
        """Create a monitor. It does nothing until ``start``.

        Args:
            env: The source of time, timers, random numbers and connections.
            config: The settings and the saved state. The monitor updates it.
            callbacks: The operations that need I/O, other than connections.
        """
        self.env = env
        self.config = config
        self.executable = callbacks.executable
        self._services = services = Services(env, config, callbacks)
        self.parameters = services.parameters
        self.simulated_failure = services.simulated_failure
        self.events = services.events
        self.persistence = services.persistence
        self.epochs = services.epochs
        self.tilt = services.tilt
        self._resolver = services.resolver
        self.topology = topology = Topology(services, Heartbeat(services, self))
        self.masters = topology.masters
        """The monitored masters by name, in the order in which they were added."""
        self.agreements = Agreements(services, topology)
        self._machines: dict[Master, MasterStateMachine] = {}
        self._hello_handler = HelloHandler(services, topology, self._machines)
        self._info_handler = InfoHandler(services, topology, self._machines)
        self._eviction = Eviction(env, services.tilt, topology)

    # ---- Lifecycle

    def start(self) -> None:
        """Connect to all instances in the configuration."""
        # This only warns: the clock may be wrong, and lowering the epoch could lead to a second vote.
        self.epochs.check(self.config.current_epoch, "saved state", self.config.my_id)
        self.tilt.start()
        self._eviction.start()
        delay = 0
        for config in self.config.masters.values():
            address = self._resolver.known(config.host, config.port)
            self._add_master(config, address, delay)
            delay += STAGGER

    def stop(self) -> None:
        """Close all links and cancel all timers."""
        self.agreements.stop()
        self.tilt.stop()
        self._eviction.stop()
        self.persistence.stop()
        for master in list(self.masters.values()):
            self._remove_master(master)

    def _add_master(self, config: MasterConfig, address: Endpoint, delay: int = 0) -> None:
        master = self.topology.add_master(config, address, delay)
        if not config.strict:
            # The operator may have turned strict mode off in the file. A voter must not return with outdated promises.
            self.agreements.leave(master)
        self._machines[master] = MasterStateMachine(master, self._services, self.topology, self.agreements)
        self.events.emit_for(WARNING, "+monitor", master, f" quorum {config.quorum}")

    def _remove_master(self, master: Master) -> None:
        self._machines.pop(master).stop()
        self.topology.remove_master(master)

    # ---- SENTINEL MONITOR, REMOVE, RESET and FLUSHCONFIG

    def monitor(self, name: str, host: str, port: int, quorum: int, reply: Completion) -> None:
        """Start monitoring a master. ``quorum`` must be at least 1."""

        def found(address: Endpoint | None) -> None:
            if address is None:
                reply(ReplyError("ERR Invalid IP address or hostname specified"))
            elif not 0 <= port <= 65535:
                reply(ReplyError("ERR Invalid port number."))
            elif name in self.masters:
                reply(ReplyError("ERR Duplicate master name."))
            else:
                parameters = self.parameters
                config = MasterConfig(name, host, port, quorum)
                config.down_after_ms = parameters.default_down_after
                config.failover_timeout_ms = parameters.default_failover_timeout
                self.config.masters[name] = config
                self._add_master(config, address)
                self.flush_config(reply)

        self._resolver.find(host, port, found)

    def remove(self, name: str, reply: Completion) -> None:
        """Stop monitoring a master. ``name`` must be known."""
        master = self.masters[name]
        self.events.emit_for(WARNING, "-monitor", master)
        self._remove_master(master)
        self.config.masters.pop(name, None)
        self.flush_config(reply)

    def reset(self, pattern: str, reply: Callable[[int], None]) -> None:
        """Forget the replicas, sentinels and failover of each master that matches the glob.

        Many masters are reset over several event loop iterations. ``reply`` receives their number after the last one.
        """
        glob = GlobPattern(pattern.encode("utf-8", "surrogateescape"))
        found = [
            master for name, master in self.masters.items() if glob.matches(name.encode("utf-8", "surrogateescape"))
        ]

        def reset_one(master: Master) -> None:
            if master in self._machines:  # Another client may have removed it meanwhile.
                self._machines[master].reset()
                self.topology.reset(master)
            if strict := self.strict(master):
                strict.monitor_members()
            if master is found[-1]:
                reply(len(found))

        if found:
            in_steps(self.env, found, reset_one, OPENS_PER_TURN)
        else:
            reply(0)

    def flush_config(self, reply: Completion) -> None:
        """Write the configuration file, even if nothing has changed."""
        self.persistence.save(lambda error: reply(None if error is None else NOT_SAVED))

    # ---- Queries

    def master_address(self, name: str) -> Endpoint | None:
        """Return the address for SENTINEL GET-MASTER-ADDR-BY-NAME, or None if the name is unknown."""
        master = self.masters.get(name)
        return None if master is None else master.current

    def health(self, master: Master) -> MasterHealth:
        """Return whether a failover is possible now, and the state of the servers."""
        return assess(master, self._services, self.strict(master))

    # ---- Actions

    def set_debug_parameters(self, arguments: Sequence[str]) -> None:
        """Apply the ``name value …`` arguments of SENTINEL DEBUG. Raises CommandError."""
        try:
            self.parameters.change(arguments)
        finally:  # The values before an invalid one are in effect.
            for master in self.masters.values():
                for instance in (master, *master.replicas.values(), *master.sentinels.values()):
                    self.topology.heartbeat.reschedule(instance.link)

    def failover(self, master: Master, coordinated: bool = False) -> None:
        """Start the failover for SENTINEL FAILOVER [COORDINATED]. Raises CommandError."""
        self._machines[master].force_failover(coordinated)

    def is_master_down(
        self, ip: str, port: int, epoch: int, runid: str, reply: Callable[[int, str, int], None]
    ) -> None:
        """Handle SENTINEL IS-MASTER-DOWN-BY-ADDR.

        ``reply`` receives the down state, the leader (or ``*``) and the leader's epoch, after any vote is durable.
        """
        master = self.topology.master_at(ip, port)
        if master is None:
            reply(0, "*", 0)
        else:
            self._machines[master].is_master_down(epoch, runid, reply)

    def strict(self, master: Master) -> StrictMode | None:
        """Return the master's strict mode, or None in the default mode."""
        machine = self._machines.get(master)
        return None if machine is None else machine.strict

    def set_consistency(self, master: Master, strict: bool) -> None:
        """Apply SENTINEL SET consistency. Raises CommandError."""
        if strict and not master.config.strict:
            if master.failover_state != NO_FAILOVER:
                raise CommandError("INPROG Failover already in progress")
            try:
                master.config.check_strict()
            except ValueError as error:
                raise CommandError(f"ERR {error}") from None
        master.config.strict = strict
        self._machines[master].apply_consistency()

    def add_replica(self, master: Master, host: str, port: int, reply: Completion) -> None:
        """Handle SENTINEL ADD-REPLICA. A strict master does not list a replica that the sentinels have not attached."""

        def found(address: Endpoint | None) -> None:
            strict = self.strict(master)
            if address is None:
                reply(ReplyError("ERR Invalid IP address or hostname specified"))
            elif strict is None:
                reply(NOT_STRICT)
            else:
                strict.add_replica(address)
                self.flush_config(reply)

        self._resolver.find(host, port, found)

    def down_after_changed(self, master: Master) -> None:
        """Apply a new down-after-milliseconds to the master, its replicas and its sentinels."""
        for instance in (master, *master.replicas.values(), *master.sentinels.values()):
            instance.down_after_ms = master.config.down_after_ms
            self.topology.heartbeat.reschedule(instance.link)

    # ---- Input from links (HeartbeatListener)

    def hello(self, payload: bytes) -> None:
        """Process a hello from a subscription or from PUBLISH. Other payloads are ignored."""
        self._hello_handler.process(payload)

    def info(self, instance: Instance, data: bytes, info_sent_at: int) -> None:
        self._info_handler.received(instance, data, info_sent_at)
        if strict := self.strict(master_of(instance)):
            strict.wake()

    def login_failed(self, instance: Instance) -> None:
        if strict := self.strict(master_of(instance)):
            strict.report(f"{instance.address} cannot be used: the user {STRICT_USER} cannot log in with auth-pass")

    def link_changed(self, link: InstanceLink) -> None:
        self.agreements.link_changed(link)

    def remove_if_duplicate(self, instance: Instance) -> bool:
        return self.topology.remove_if_duplicate(instance)

    def master_sdown(self, master: Master) -> None:
        self._machines[master].subjectively_down()

    def master_checked(self, master: Master) -> None:
        self._machines[master].check_odown()
