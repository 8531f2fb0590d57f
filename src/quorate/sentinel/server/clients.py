"""All clients of one sentinel, and what their commands work on.

``accept`` is what ``Environment.listen`` gets: it makes the handler of one connection. ``node.sentinel`` derives from ``Process`` what the commands
need of the process around them; as it is here it has nothing, which is enough for a simulation.
"""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.common.internal_errors import Watchdog
from quorate.net.time_slicing import Arrivals
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.monitor import Monitor
from quorate.sentinel.monitor.scripts import Scripts
from quorate.sentinel.server.connection import Client
from quorate.sentinel.server.pubsub import Channels
from quorate.sentinel.server.users import Users

SECOND = 1000 * MILLISECOND


class Process:
    """The process around a sentinel, as far as commands have to do with it."""

    run_id = "0" * 40
    """40 hexadecimal digits, new at each start."""
    pid = 0
    executable = ""
    config_file = ""
    system = ""
    """Operating system and architecture."""
    scripts: Scripts | None = None

    def cpu_seconds(self) -> tuple[float, float, float, float]:
        """Used so far: system and user time of the process, and of its ended children."""
        return 0.0, 0.0, 0.0, 0.0

    def secret(self, size: int) -> bytes:
        """So many bytes that nobody can guess, for ACL GENPASS."""
        return bytes(size)

    def shut_down(self) -> None:
        """SHUTDOWN came."""

    def read_acl_file(self) -> str:
        """Raises OSError."""
        raise OSError("there is no ACL file")

    def write_acl_file(self, text: str, done: Callable[[str], None]) -> None:
        """``done("")`` once it is durable, else ``done(why not)``."""
        done("there is no ACL file")


class Traffic:
    """What INFO counts."""

    __slots__ = (
        "commands",
        "connections",
        "errors",
        "input",
        "output",
        "rates",
        "reads",
        "rejected",
        "since",
        "writes",
    )

    def __init__(self, now: int) -> None:
        self.connections = 0
        self.rejected = 0
        self.commands = 0
        self.errors = 0
        """Error replies."""
        self.reads = 0
        self.writes = 0
        self.input = 0
        self.output = 0
        """Bytes."""
        self.since = now, 0, 0, 0
        """When rates were taken last, and the commands, input and output up to then."""
        self.rates = 0.0, 0.0, 0.0

    def measured(self, now: int) -> tuple[float, float, float]:
        """Commands, and bytes in and out, for each second since this was asked last (a second ago or more)."""
        then, *before = self.since
        if now - then >= SECOND:
            counts = self.commands, self.input, self.output
            seconds = (now - then) / SECOND
            commands, received, sent = ((new - old) / seconds for new, old in zip(counts, before, strict=True))
            self.rates = commands, received, sent
            self.since = now, *counts
        return self.rates


class Clients:
    """The connections, and everything that their commands reach."""

    def __init__(
        self, env: Environment, config: SentinelConfig, monitor: Monitor, channels: Channels, process: Process
    ) -> None:
        """``channels`` is where the monitor's events are published. Raises ConfigError if the rules of a user are wrong."""
        self.env = env
        self.config = config
        self.monitor = monitor
        self.channels = channels
        self.process = process
        self.users = Users(config)
        self.traffic = Traffic(env.now())
        self.arrivals = Arrivals(env)
        self._watchdog = Watchdog(env, lambda: filter(None, [client.failure() for client in self.connected.values()]))
        self.started = env.now()
        self.connected: dict[int, Client] = {}
        """By id, the oldest first."""
        self._last_id = 0
        self._paused_until = 0
        self._pause: Timer | None = None

    def accept(self) -> Client:
        """The handler of a new connection."""
        return Client(self)

    def close(self) -> None:
        """Hang up on everybody."""
        for client in list(self.connected.values()):
            client.close()

    # ---- for connections

    def admit(self, client: Client) -> str:
        """Count a new connection in; the error for the client if it has to go."""
        config = self.config
        self.traffic.connections += 1
        if len(self.connected) >= config.max_clients:
            self.traffic.rejected += 1
            return "ERR max number of clients reached"
        if config.protected_mode and self.users.open and client.address[0] not in ("127.0.0.1", "::1"):
            self.traffic.rejected += 1
            return (
                "DENIED This sentinel runs in protected mode and has no password, so it takes connections from its own machine only. "
                "Set a password (requirepass, or a rule for the user default), or protected-mode no, in its configuration file."
            )
        self._last_id += 1
        client.id = self._last_id
        self.connected[client.id] = client
        return ""

    def left(self, client: Client) -> None:
        self.connected.pop(client.id, None)

    # ---- CLIENT PAUSE

    @property
    def paused(self) -> bool:
        return self._pause is not None

    def pause(self, milliseconds: int) -> None:
        """Run no commands for so long; a pause that ends later stays."""
        until = max(self._paused_until, self.env.now() + milliseconds * MILLISECOND)
        if self._pause is not None:
            self._pause.cancel()
        self._paused_until = until
        self._pause = self.env.call_at(until, self.unpause)

    def unpause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        self._paused_until = 0
        for client in list(self.connected.values()):
            self.env.call_soon(client.go_on)

    # ---- users

    def users_changed(self) -> None:
        """Hang up on clients whose user is gone, or may no longer hear what they subscribed to."""
        for client in list(self.connected.values()):
            user = self.users.by_name.get(client.username)
            if user is None or not user.may_hear(list(client.channels), list(client.patterns)):
                client.kill()
