"""The interface from commands to the surrounding process, and the counters for INFO."""

from quorate.common.time_units import SECOND
from quorate.errors import StorageError
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.server.scripts import ScriptQueue


class ServerProcess:
    """The process services that commands need.

    ``node.sentinel`` subclasses it. The defaults do nothing, which is enough for the simulation.
    """

    run_id = "0" * 40
    """The run id (40 hex digits), which is new at each start."""
    pid = 0
    executable = ""
    config_file = ""
    system = ""
    """The operating system and architecture."""
    scripts: ScriptQueue | None = None

    def cpu_seconds(self) -> tuple[float, float, float, float]:
        """Return the system and user time of the process, and then those of its terminated children."""
        return 0.0, 0.0, 0.0, 0.0

    def secret(self, size: int) -> bytes:
        """Return ``size`` cryptographically random bytes, for ACL GENPASS."""
        return bytes(size)

    def shut_down(self) -> None:
        """Stop the process, for SHUTDOWN."""

    def read_acl_file(self) -> str:
        """Return the text of the ACL file. Raise OSError if it cannot be read."""
        raise OSError("there is no ACL file")

    def write_acl_file(self, text: str, done: SaveCallback) -> None:
        """Write the ACL file. Call ``done`` once it is durable or the write has failed."""
        done(StorageError("there is no ACL file"))


class ServerStats:
    """The counters of INFO's Stats section."""

    def __init__(self, now: int) -> None:
        self.connections = 0
        self.rejected = 0
        self.commands = 0
        self.errors = 0
        """The number of error replies."""
        self.reads = 0
        self.writes = 0
        self.input = 0
        self.output = 0
        """The number of bytes sent. ``input`` is the number of bytes received."""
        self.since = now, 0, 0, 0
        """The time of the last rate sample, and the values of ``commands``, ``input`` and ``output`` at that time."""
        self.rates = 0.0, 0.0, 0.0

    def current_rates(self, now: int) -> tuple[float, float, float]:
        """Return the commands, input bytes and output bytes per second. The rates change at most once a second."""
        then, *before = self.since
        if now - then >= SECOND:
            counts = self.commands, self.input, self.output
            seconds = (now - then) / SECOND
            commands, received, sent = ((new - old) / seconds for new, old in zip(counts, before, strict=True))
            self.rates = commands, received, sent
            self.since = now, *counts
        return self.rates
