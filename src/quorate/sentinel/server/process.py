"""All clients of one sentinel, and what their commands work on.

``accept`` is what ``Environment.listen`` gets: it makes the handler of one connection. ``node.sentinel`` derives from ``ServerProcess`` what the commands
need of the process around them; as it is here it has nothing, which is enough for a simulation.
"""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND
from quorate.sentinel.server.scripts import ScriptQueue

SECOND = 1000 * MILLISECOND


class ServerProcess:
    """The process around a sentinel, as far as commands have to do with it."""

    run_id = "0" * 40
    """40 hexadecimal digits, new at each start."""
    pid = 0
    executable = ""
    config_file = ""
    system = ""
    """Operating system and architecture."""
    scripts: ScriptQueue | None = None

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


class ServerStats:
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

    def current_rates(self, now: int) -> tuple[float, float, float]:
        """Commands, and bytes in and out, for each second since this was asked last (a second ago or more)."""
        then, *before = self.since
        if now - then >= SECOND:
            counts = self.commands, self.input, self.output
            seconds = (now - then) / SECOND
            commands, received, sent = ((new - old) / seconds for new, old in zip(counts, before, strict=True))
            self.rates = commands, received, sent
            self.since = now, *counts
        return self.rates
