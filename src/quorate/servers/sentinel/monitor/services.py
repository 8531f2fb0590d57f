"""The objects that all parts of the monitor share. None of them opens a connection or knows the set of masters."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from quorate.common.environment import Environment
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.epochs import Epochs
from quorate.servers.sentinel.monitor.events import Events, Publish, RunScript
from quorate.servers.sentinel.monitor.hello import HelloPublisher
from quorate.servers.sentinel.monitor.persistence import Persistence, WriteConfig
from quorate.servers.sentinel.monitor.resolver import HostResolver, Lookup
from quorate.servers.sentinel.monitor.tilt import Tilt

CRASH_AFTER_ELECTION, CRASH_AFTER_PROMOTION = 1, 2


class ProcessCallbacks(NamedTuple):
    """The operations that the process, or the simulation, performs for the monitor."""

    save: WriteConfig
    resolve: Lookup
    publish: Publish
    run_script: RunScript
    crash: Callable[[], None]
    """Ends the process at once with status 99, for SENTINEL SIMULATE-FAILURE."""
    executable: Callable[[str], bool] = lambda _path: True
    """Checks whether a script given to SENTINEL SET can be run."""


@dataclass(slots=True)
class SimulatedFailure:
    """The state of SENTINEL SIMULATE-FAILURE."""

    crash: Callable[[], None]
    """Ends the process at once."""
    flags: int = 0
    """A combination of ``CRASH_AFTER_ELECTION`` and ``CRASH_AFTER_PROMOTION``, as INFO shows it."""


class Services:
    """Creates and holds the shared objects. They last as long as the monitor."""

    def __init__(self, env: Environment, config: SentinelConfig, callbacks: ProcessCallbacks) -> None:
        self.env = env
        self.config = config
        self.parameters = DebugParameters()
        self.simulated_failure = SimulatedFailure(callbacks.crash)
        self.events = Events(config, callbacks.publish, callbacks.run_script)
        self.persistence = Persistence(env, callbacks.save)
        self.resolver = HostResolver(config, callbacks.resolve)
        self.epochs = Epochs(env, config, self.persistence, self.events)
        self.tilt = Tilt(env, self.parameters, self.events)
        self.hellos = HelloPublisher(env, config, self.persistence)
