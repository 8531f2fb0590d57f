"""The interface between the search and an application with its servers.

``local`` implements it with real processes. The search's tests also implement it as a simulation on a virtual clock, so
code outside this package must take the time from the event loop.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from quorate.cluster.inspection.kafka import Record
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.traffic import Locate, Tap, Traffic
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Catalog
from quorate.explore.scenario import App
from quorate.explore.services.store import Contents
from quorate.explore.services.store_set import PlacedStore


class Snapshot(NamedTuple):
    """The data of all stores at one moment. Any runner can restore it."""

    stores: Mapping[str, Contents]
    ports: Mapping[str, int]
    """The ports of ``$WEB`` and similar variables in the runner that took the snapshot. They may occur in the data."""
    unix_time: float = 0.0
    """The time on that runner's clock, or 0 if it is the real time. No app may see an earlier time with this data."""


class Process(Protocol):
    """One copy of an app, with its descendants. The same object is used across restarts."""

    app: App
    writes_archive: bool
    """Whether the running process can save something at its exit that makes later starts faster."""

    @property
    def is_started(self) -> bool:
        """Whether ``start`` was called, and ``stop`` has not been called since."""

    async def start(self, variables: Mapping[str, str]) -> None:
        """Start the app with some extra environment variables, without waiting until it is ready."""

    async def write_archive(self) -> None:
        """If ``writes_archive`` is set, end the process gracefully. Call ``stop`` afterwards."""

    def exit_status(self) -> int | None:
        """Return the status if the app has exited. It can be read only once."""

    def listening_ports(self) -> Collection[int]: ...
    def is_listening(self) -> bool: ...
    def output(self) -> str: ...
    def handles_sigterm(self) -> bool: ...
    def terminate(self) -> None: ...
    def freeze(self) -> None: ...
    def thaw(self) -> None: ...
    def kill(self) -> None: ...

    async def stop(self) -> None:
        """Kill the app, and wait until it has ended."""

    def follows_clock(self) -> bool:
        """Return whether ``clock_variables`` can change the running app's clock. For a Go program, they cannot."""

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

    def disconnect(self) -> None:
        """Close its connections as a crash of the web app would, but let the app finish the open requests."""

    def close(self) -> None: ...


class Clocks(Protocol):
    """The clocks of the running apps, commands and servers."""

    @property
    def has_hidden_timer(self) -> bool:
        """Whether a process has ever set a timer that moving its clock does not fire."""

    def unix_time(self) -> float:
        """Return the time of the servers, which the shifted apps share."""

    def skip(self, limit: float, *, fires_servers_timers: bool = False) -> float:
        """Advance all clocks for good, to the next timer of any app or by ``limit`` seconds. Return the seconds.

        With ``fires_servers_timers``, the servers also end the long polls and the sessions that are then due.
        """

    def shift(self, apps: Collection[str], seconds: float, *, fires_timers: bool = False) -> None:
        """Advance the wall clocks of some apps and of the servers, until ``Servers.restore`` sets them back.

        With ``fires_timers``, the monotonic clocks of these apps advance too. They never go back.
        """


class Servers(Protocol):
    """The data and the clocks of the application's servers. ``servers.LocalServers`` describes each method."""

    clock_shift: int

    @property
    def upstream_databases(self) -> Sequence[PlacedStore]: ...

    @property
    def can_rewind(self) -> bool: ...

    @property
    def gaps(self) -> Iterable[str]: ...

    @property
    def has_failed_over(self) -> bool: ...

    async def catalog(self) -> Catalog: ...
    async def read(self) -> Sequence[DataEntry]: ...
    def compare_repetitions(self, seed: Sequence[DataEntry], *runs: Sequence[DataEntry], is_unstable: bool) -> None: ...
    async def keep_schemas(self) -> None: ...
    async def save(self) -> Snapshot: ...
    async def copy(self) -> Snapshot: ...
    async def put_back(self, snapshot: Snapshot) -> None: ...
    async def records(self) -> Sequence[Record]: ...
    def relocated(self, snapshot: Snapshot) -> Snapshot: ...
    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None: ...
    def rewinding(self, spared_tables: Collection[str]) -> AbstractAsyncContextManager[None]: ...
    async def clear_decision_logs(self) -> None: ...
    async def mark(self) -> None: ...
    async def forget_messages(self) -> None: ...
    async def pass_time(self, seconds: int) -> None: ...
    def is_unknown_to(self, copies: Collection[str], now: float) -> bool: ...
    async def stall_redis_replicas(self) -> bool: ...
    async def fail_over_redis(self) -> None: ...
    async def add_kafka_follower(self, topics: Collection[str]) -> bool: ...
    async def fail_over_kafka(self, produce: Callable[[], Awaitable[None]]) -> None: ...
    async def fail_back(self) -> None: ...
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
    has_private_networks: bool
    schema_made_at: float | None
    """If the servers have started with a kept result of ``schema``, the Unix time of that result."""

    @property
    def servers(self) -> Servers: ...

    @property
    def clocks(self) -> Clocks | None:
        """None if the clock of a process can be set only at its start."""

    @property
    def can_move_clocks(self) -> bool:
        """Whether the apps can get a later clock, while they run or at their start."""

    @property
    def is_self_contained(self) -> bool:
        """Whether every server that the apps use is one that the search has started."""

    @property
    def waits_for_outsider(self) -> bool:
        """Whether a command or a user is busy with something other than waiting for a web app's response."""

    @property
    def relays_login(self) -> bool:
        """Whether a client waits for a login. It and its server may both be asleep while the search does its part."""

    @property
    def signals_response(self) -> bool:
        """Whether a request is open whose response will set ``Traffic.changed``."""

    async def start_helpers(self) -> None:
        """Start the scenario's own HTTP service, if it has one."""

    def are_helpers_ready(self) -> bool: ...

    def act(self, action: str | WebRequest, entrance: int, ports: Mapping[str, int]) -> Client:
        """Start a command or a recorded request. ``ports`` are the ``Snapshot.ports`` that the request contains."""

    def execute(self, command: str, *, on_machine: bool = False) -> Client:
        """Start a command that uses the servers directly, so that its requests are not part of any run.

        With ``on_machine``, it gets no private network, and can reach the user's own servers.
        """

    def keeping_schema(self) -> AbstractAsyncContextManager[None]:
        """Keep the result of the block, which runs ``schema``, if it is slow and a copy would be complete."""

    @property
    def has_newer_schema(self) -> bool:
        """Whether an application that is opened now would start with a result of ``schema``, unlike this one."""

    def save_scratch(self) -> None:
        """Save the files in the apps' ``$SCRATCH``, where a scheduler may keep the time of its latest run."""

    @property
    def has_scratch_changed(self) -> bool: ...

    def restore_scratch(self) -> None: ...

    def real_time(self) -> float:
        """Return the Unix time of a process whose clock cannot be moved."""

    def has_live_clock(self, copy: Copy) -> bool:
        """Return whether ``clocks`` reach all processes of a running copy."""

    def locators(self) -> Mapping[Tap, Locate]:
        """Return for each copy a function that finds the origin of a statement on its arrival, for one run."""

    def sample(self, interval: float, *, checks_bypasses: bool) -> None:
        """Advance the idle clock. Raises QuorateError if the application is in a state that cannot be searched."""
