"""The simulated processes: production sentinels with their state on a virtual disk, Redis servers and writers."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.volumes import Volumes
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.sentinel import byzantine, redis
from lab.simulation.sentinel.client import RedisCall, Writer
from lab.simulation.sentinel.dns import Dns
from lab.simulation.sentinel.invariants import SentinelInvariants
from lab.simulation.sentinel.persistence import OPEN_USERS, SENTINEL_PASSWORD, STRICT_USERS, RedisDisk
from lab.simulation.sentinel.state_disk import StateDisk
from lab.simulation.sentinel.strict_invariants import StrictInvariants
from lab.simulation.sentinel.trace_format import resp_formatters
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError
from quorate.node.sentinel.state_file import StateFile
from quorate.servers.sentinel.commands import dispatch
from quorate.servers.sentinel.config.file import ConfigFile
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.monitor.services import ProcessCallbacks
from quorate.servers.sentinel.protocol.resp import command
from quorate.servers.sentinel.server.connection import Client, SentinelServer
from quorate.servers.sentinel.server.process import ServerProcess
from quorate.servers.sentinel.server.pubsub import Channels
from quorate.servers.sentinel.server.responses import CommandResult

PORT: Final = 26379
FIRST_SERVER: Final = 11
MASTER: Final = "mymaster"
_FILE: Final = "sentinel.conf"


class _File(ConfigFile):
    """A sentinel.conf on a virtual disk."""

    def __init__(self, text: str) -> None:
        self._initial_text = text
        super().__init__(_FILE)
        self.path = _FILE  # The paths of a virtual disk are relative.

    def _text(self, path: str) -> str:
        return self._initial_text


class _CheckedMonitor(Monitor):
    """A monitor whose votes pass through ``on_vote``, which returns the leader and the epoch to report."""

    on_vote: Callable[[str, int], tuple[str, int]]

    def is_master_down(
        self, ip: str, port: int, epoch: int, runid: str, reply: Callable[[int, str, int], None]
    ) -> None:
        def on_reply(down: int, leader: str, leader_epoch: int) -> None:
            leader, leader_epoch = self.on_vote(leader, leader_epoch)
            reply(down, leader, leader_epoch)

        super().is_master_down(ip, port, epoch, runid, on_reply)


class SentinelIncarnation:
    """One run of a sentinel process. ``monitor`` is None until ``begin``."""

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        self.world = world
        self.sid = sid
        self.env = env
        self.monitor: Monitor | None = None
        self._channels = Channels()
        disk = world.disks[sid].disks[0]
        self._file = _File(disk.read(_FILE).decode() if disk.exists(_FILE) else world.initial_config(sid))
        state_disk = StateDisk(disk)
        self._state = StateFile(state_disk, self._file, state_disk)

    def begin(self) -> None:
        world, config = self.world, self._file.config
        world.invariants.started(self.sid, config)
        callbacks = ProcessCallbacks(
            self._save,
            lambda host, done: world.dns.resolve(self.env, host, done),
            self._published,
            lambda path, words: None,
            self._crash,
        )
        self.monitor = monitor = _CheckedMonitor(self.env, config, callbacks)
        monitor.on_vote = self._voted
        clients = SentinelServer(self.env, config, monitor, self._channels, ServerProcess(), self._run)
        self.env.listen(address_of(self.sid), PORT, clients.accept)
        monitor.start()

    def _voted(self, leader: str, epoch: int) -> tuple[str, int]:
        self.world.invariants.voted(self.sid, leader, epoch)
        stream = self.world.byzantine_stream(self.sid)
        return byzantine.corrupt_vote(stream, self._file.config.my_id, leader, epoch) if stream else (leader, epoch)

    def _run(self, client: Client, request: list[bytes]) -> CommandResult:
        if len(request) > 3 and request[1].upper() == b"RECOVER":
            self.world.strict.allow_recovery(request[3].decode())
        return dispatch.run(client, request)

    def _save(self, done: SaveCallback) -> None:
        invariants = self.world.invariants
        replicas = set(invariants.discovered[self.sid])

        def saved(error: StorageError | None) -> None:
            if error is None:
                invariants.saved_replicas[self.sid] = replicas
            else:
                invariants.announced[self.sid].unsaved = True
                self.world.stopped(self, str(error))
            done(error)

        self._state.save(saved)

    def _crash(self) -> None:
        self.world.report_violation(f"sentinel {self.sid} requested a simulated crash")

    def _published(self, event: str, text: str, level: int) -> None:
        world = self.world
        self._channels.publish(event, text)
        world.probe(event)
        world.note(kinds.ROLE, self.sid, f"{event} {text}")
        if trigger := world.event_triggers.pop(event, None):
            trigger(self.sid)
        world.forced |= event == "+failover-forced"
        if event == "+elected-leader":
            assert self.monitor is not None
            master = self.monitor.masters[MASTER]
            world.invariants.elected(self.sid, master.failover_epoch)


class ServerIncarnation:
    """One process of a simulated Redis server, from its start to its crash."""

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        self.sid = sid
        self.env = env
        options = world.options
        priority = (100, 10, 50, 100)[(sid + world.seed) % 4] if options["priorities"] else 100
        self.server = redis.RedisServer(env, world.redis_disks[sid], options, priority, world.invariants.hello)
        self.server.on_transaction = world.strict.transaction
        self.begin = self.server.begin


class World(Cluster[SentinelIncarnation | ServerIncarnation, Volumes]):
    """All processes of a run. Sentinels are numbered from 1, and servers from ``FIRST_SERVER``, the first master."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, options["down_after"])
        self.network.formatters = {PORT: resp_formatters, redis.PORT: resp_formatters}
        self.sentinels = tuple(range(1, options["sentinels"] + 1))
        self.servers = tuple(range(FIRST_SERVER, FIRST_SERVER + options["replicas"] + 1))
        random = Random(f"{seed}/ids")
        self.ids = {f"{random.getrandbits(160):040x}": sid for sid in self.sentinels}
        self.invariants: SentinelInvariants = SentinelInvariants(self)
        self.strict: StrictInvariants = StrictInvariants(self)
        self.addresses_by_name = {name_of(sid): address_of(sid) for sid in self.servers}
        """The real address of each host name."""
        self.dns = Dns({name: [address] for name, address in self.addresses_by_name.items()}, options["delay"])
        first = (address_of(FIRST_SERVER), redis.PORT)
        users = STRICT_USERS if options["strict"] else OPEN_USERS
        self.redis_disks: dict[int, RedisDisk] = {
            sid: RedisDisk(None if sid == FIRST_SERVER else first, users) for sid in self.servers
        }
        self.writers: list[Writer] = []
        self.master_name = MASTER
        self.event_triggers: dict[str, Callable[[int], None]] = {}
        """The callback to run for the next sentinel that emits each event."""
        self.forced = False
        """True if a sentinel has announced that it forces a failover, which may lose writes."""
        for sid in self.member_ids:
            machine = self.machine(f"{'s' if sid in self.sentinels else 'r'}{sid}", address_of(sid), f"machine {sid}")
            files = VirtualFiles(RandomStream(seed, f"files {sid}"))
            disk = VirtualDisk(self.scheduler, RandomStream(seed, f"disk {sid}"), files, options["disk_latency"])
            self.register_member(sid, machine, Volumes(machine, [files], [disk]))
        self.operator = self.client_machine(99).start(Random(f"{seed}/operator"))

    @property
    def member_ids(self) -> Sequence[int]:
        return (*self.sentinels, *self.servers)

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> SentinelIncarnation | ServerIncarnation:
        return SentinelIncarnation(self, sid, env) if sid in self.sentinels else ServerIncarnation(self, sid, env)

    def initial_config(self, sid: int) -> str:
        options = self.options
        my_id = next(id_ for id_, of in self.ids.items() if of == sid)
        master = name_of(FIRST_SERVER) if options["hostnames"] else address_of(FIRST_SERVER)
        lines = [
            f"port {PORT}",
            f"sentinel myid {my_id}",
            f"sentinel monitor {MASTER} {master} {redis.PORT} {options['quorum']}",
            f"sentinel down-after-milliseconds {MASTER} {options['down_after'] // MILLISECOND}",
            f"sentinel failover-timeout {MASTER} {options['failover_timeout'] // MILLISECOND}",
            f"sentinel parallel-syncs {MASTER} {options['parallel_syncs']}",
        ]
        if options["hostnames"]:
            lines.append("sentinel resolve-hostnames yes")
        if options["strict"]:
            lines += [
                f"sentinel consistency strict {MASTER}",
                f"sentinel auth-user {MASTER} quorate-sentinel",
                f"sentinel auth-pass {MASTER} {SENTINEL_PASSWORD}",
                *[f"sentinel known-replica {MASTER} {address_of(of)} {redis.PORT}" for of in self.servers[1:]],
            ]
        if options["quorum"] <= len(self.sentinels) // 2:
            # As docs/servers/sentinel.md recommends. A sentinel that knows no other sentinel is a majority by itself.
            others = [(id_, of) for id_, of in self.ids.items() if of != sid]
            lines += [f"sentinel known-sentinel {MASTER} {address_of(of)} {PORT} {id_}" for id_, of in others]
        return "\n".join(lines) + "\n"

    def start_writers(self) -> None:
        pinned_servers = [0] * self.options["writers"] + (list(self.servers) if self.options["residents"] else [])
        for number, pinned_server in enumerate(pinned_servers, 1):
            machine = self.client_machine(number)
            writer = Writer(self, machine.start(Random(f"{self.seed}/writer {number}")), number, pinned_server)
            self.writers.append(writer)
            writer.start()

    def shut_down(self, sid: int) -> None:
        """Stop a server with SHUTDOWN SAVE. Its next start loads that snapshot."""
        server = self.server(sid)
        if server is not None:
            self.kill(sid, powered=True)
            server.save_snapshot()

    def address(self, sid: int) -> tuple[str, int]:
        return address_of(sid), PORT if sid in self.sentinels else redis.PORT

    def send(self, sid: int, *words: str | int) -> None:
        """Send a command as an operator, and ignore the reply."""
        call = RedisCall(self.operator, self.address(sid), SECOND)
        call.request([command(*words)], lambda replies: call.close())

    # ---- Checks

    def stepped(self, machine: Machine) -> None:
        incarnation = self.incarnations.get(self._names.get(machine, 0))
        if isinstance(incarnation, SentinelIncarnation) and incarnation.monitor is not None:
            self.invariants.stepped(incarnation.sid, incarnation.monitor)
            if self.options["strict"]:
                for agreement in incarnation.monitor.agreements.by_master.values():
                    self.strict.stepped(incarnation.sid, agreement)
        elif isinstance(incarnation, ServerIncarnation):
            self.strict.server_stepped(incarnation.server)

    def running_servers(self) -> dict[str, redis.RedisServer]:
        """Return the running servers by IP address."""
        return {address_of(sid): server for sid in self.servers if (server := self.server(sid))}

    def agreements(self) -> dict[int, Agreement]:
        """Return the agreement of each running strict sentinel."""
        monitors = {sid: monitor for sid in self.sentinels if (monitor := self.monitor(sid))}
        return {sid: one for sid, monitor in monitors.items() for one in monitor.agreements.by_master.values()}

    def server(self, sid: int) -> redis.RedisServer | None:
        incarnation = self.incarnations.get(sid)
        return incarnation.server if isinstance(incarnation, ServerIncarnation) else None

    def monitor(self, sid: int) -> Monitor | None:
        incarnation = self.incarnations.get(sid)
        return incarnation.monitor if isinstance(incarnation, SentinelIncarnation) else None

    def replicas_of(self, master: Master) -> set[str]:
        """Return ``ip:port`` of each replica that a sentinel knows, even if it only knows the host name."""
        if not self.options["hostnames"]:
            return set(master.replicas)  # This is the same, but faster. It runs after every event.
        addresses = [replica.address for replica in master.replicas.values()]
        return {f"{self.addresses_by_name.get(address.ip, address.ip)}:{address.port}" for address in addresses}

    def leader(self) -> int:
        """Return the master of the newest configuration."""
        addresses = self.invariants.addresses
        return int(addresses[max(addresses)][0].rpartition(".")[2]) if addresses else FIRST_SERVER

    def disagreement(self, *dead: int) -> str | None:
        """Describe how the sentinels and servers disagree, ignoring the servers ``dead``. Return None if they agree."""
        leader = self.leader()
        # Without a failover, the master eventually reports all its replicas.
        known = (
            self.invariants.known_replicas()
            if len(self.invariants.addresses) > 1
            else {f"{address_of(sid)}:{redis.PORT}" for sid in self.servers}
        )
        known_replicas = known - {f"{address_of(leader)}:{redis.PORT}"}
        for sid in self.sentinels:
            monitor = self.monitor(sid)
            if monitor is None:
                return f"sentinel {sid} is down"
            master = monitor.masters[MASTER]
            if master.failover_state or master.current.ip != address_of(leader) or master.flags:
                return f"sentinel {sid} has {master.current}, {master.flag_names()} {master.failover_state}"
            if known_replicas - self.replicas_of(master):
                return f"sentinel {sid} knows the replicas {', '.join(master.replicas)}"
        for sid in self.servers:
            server = self.server(sid)
            if sid in dead:
                continue
            if server is None:
                return f"server {sid} is down"
            if sid != leader and f"{address_of(sid)}:{redis.PORT}" not in known_replicas:
                continue
            if server.master != (None if sid == leader else (address_of(leader), redis.PORT)):
                return f"server {sid} follows {server.master}, and not {leader}"
            if sid != leader and (server.link is None or not server.link.up):
                return f"server {sid} has no link to {leader}"
        return None

    def data_mismatch(self) -> str | None:
        data = self.redis_disks[self.leader()].data
        return next(
            (f"server {sid} has other data" for sid in self.servers if self.redis_disks[sid].data != data), None
        )

    def recovery_timeout(self) -> int:
        """Return the time allowed for recovery.

        It covers TILT, slow detection of dead links and a delayed failover.
        """
        options = self.options
        return int(60 * SECOND + 3 * options["failover_timeout"] + 2 * options["link_timeout"])


def address_of(sid: int) -> str:
    return f"10.0.0.{sid}"


def name_of(sid: int) -> str:
    return f"redis-{sid}.test"
