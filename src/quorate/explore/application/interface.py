"""The interface between the search and an application with its servers.

``local`` implements it with real processes. The search's tests also implement it as a simulation on a virtual clock, so
code outside this package must take the time from the event loop.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.traffic import Tap, Traffic
from quorate.explore.application.web_client import WebRequest
from quorate.explore.data import DataEntry
from quorate.explore.footprints import Catalog
from quorate.explore.scenario import App
from quorate.explore.stores.store import Contents
from quorate.explore.stores.store_set import PlacedStore


class Snapshot(NamedTuple):
    """The data of all stores at one moment. Any runner can restore it."""

    stores: Mapping[str, Contents]
    ports: Mapping[str, int]
    """The ports of ``$WEB`` and similar variables in the runner that took the snapshot. They may occur in the data."""


class Process(Protocol):
    """One copy of an app, with its descendants. The same object is used across restarts."""

    app: App

    @property
    def is_started(self) -> bool:
        """Whether ``start`` was called, and ``stop`` has not been called since."""

    async def start(self, variables: Mapping[str, str]) -> None:
        """Start the app with some extra environment variables, without waiting until it is ready."""

    def exit_status(self) -> int | None:
        """Return the status if the app has exited. It can be read only once."""

    def is_listening(self) -> bool: ...
    def output(self) -> str: ...
    def handles_sigterm(self) -> bool: ...
    def terminate(self) -> None: ...
    def freeze(self) -> None: ...
    def thaw(self) -> None: ...
    def kill(self) -> None: ...

    async def stop(self) -> None:
        """Kill the app, and wait until it has ended."""

    def allows_fast_clock(self) -> bool:
        """Return whether the running app would still work with a clock that runs faster."""

    def clock_variables(self, seconds: int, speed: int) -> Mapping[str, str]:
        """Return the variables that give the running app a later or a faster clock at its next start."""


class Client(Protocol):
    """A running action or command."""

    @property
    def status(self) -> int | None:
        """None while it runs, and then 0 for success."""

    @property
    def output(self) -> str:
        """The last part of its output. It is empty until the client is closed."""

    @property
    def exchanges(self) -> list[WebExchange]:
        """Its HTTP requests to the web apps, with their responses."""

    def close(self) -> None: ...


class Servers(Protocol):
    """The data and the clocks of the application's servers. ``servers.LocalServers`` describes each method."""

    clock_shift: int

    @property
    def upstream_databases(self) -> Sequence[PlacedStore]: ...

    async def catalog(self) -> Catalog: ...
    async def read(self) -> list[DataEntry]: ...
    async def save(self) -> Snapshot: ...
    def relocated(self, snapshot: Snapshot) -> Snapshot: ...
    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None: ...
    async def mark(self) -> None: ...
    async def forget_messages(self) -> None: ...
    async def pass_time(self, seconds: int) -> None: ...
    async def expire(self, sessions: ClientSessions) -> None: ...
    async def skip_earlier_runs(self, sessions: ClientSessions) -> None: ...


@dataclass(eq=False)
class Copy:
    """One instance of an app, together with the tap that watches its requests."""

    process: Process
    tap: Tap
    is_starting: bool = False
    is_terminating: bool = False
    is_frozen: bool = False
    """Whether the process is suspended until a later run needs it. It then does not count as running."""
    clock_variables: Mapping[str, str] = field(default_factory=dict)
    last_exit: str = ""
    """A description of the last time that the process exited by itself, with its status and output."""

    @property
    def is_running(self) -> bool:
        return self.process.is_started and not self.is_frozen


class Application(Protocol):
    """The copies of a scenario's apps, which are not started yet, and the servers that they use.

    Each request from a copy to a server must pass through the copy's tap.
    """

    traffic: Traffic
    first_copies: dict[str, Copy]
    second_copies: dict[str, Copy]

    @property
    def servers(self) -> Servers: ...

    @property
    def can_move_clocks(self) -> bool: ...

    @property
    def signals_response(self) -> bool:
        """Whether a request is open whose response will set ``Traffic.changed``."""

    async def start_helpers(self) -> None:
        """Start the scenario's own HTTP service, if it has one."""

    def are_helpers_ready(self) -> bool: ...

    def act(self, action: str | WebRequest, entrance: int, ports: Mapping[str, int]) -> Client:
        """Start a command or a recorded request. ``ports`` are the ``Snapshot.ports`` that the request contains."""

    def execute(self, command: str) -> Client:
        """Start a command that uses the servers directly, so that its requests are not part of any run."""

    def sample(self, interval: float, *, checks_bypasses: bool) -> None:
        """Advance the idle clock. Raises QuorateError if the application is in a state that cannot be searched."""
