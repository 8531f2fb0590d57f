"""Prepares what the applications of one search share: the isolation, the build and the clock library."""

import asyncio
import logging
import pickle
import tempfile
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

from quorate.cluster.data_dir import avoid_ports, reserved_ports, unavailable_reason
from quorate.cluster.description import ClusterDescription
from quorate.explore.application.apps import ApplicationError, with_output
from quorate.explore.application.idle import LONG_TICK
from quorate.explore.application.jvm import UnpackedJar
from quorate.explore.application.live_clock import ClockLibrary, LocalClocks
from quorate.explore.application.local import LocalApplication
from quorate.explore.application.reaped_process import ReapedProcess
from quorate.explore.application.servers import LocalServers
from quorate.explore.application.sqlite_files import ADVICE, SqliteFiles, project_files, project_root
from quorate.explore.application.wiring import SharedResources, inherited_variables
from quorate.explore.network.isolation import Protection, build_network, isolate
from quorate.explore.network.networks import HOST, Network
from quorate.explore.network.unix_sockets import is_socket
from quorate.explore.scenario import Scenario
from quorate.explore.services import SERVICES
from quorate.explore.services.schema_cache import SchemaCache
from quorate.explore.services.schema_inputs import input_files, paths_in
from quorate.explore.stacks.project import SourceFiles
from quorate.runtime.process import faketime, syscalls

log = logging.getLogger(__name__)


class Launcher:
    """Opens the applications of one search. Use it in a ``with`` block, which holds the files that they share."""

    def __init__(
        self, *, real_restarts: bool, host_network: bool, rebuilds_schema: bool = False, reports: Collection[str] = ()
    ) -> None:
        """``reports`` are the files that the search itself writes."""
        self._rebuilds_schema, self._reports = rebuilds_schema, reports
        self._real_restarts = real_restarts
        self.host_network = host_network
        self._ports = (port for port in reserved_ports() if not unavailable_reason(port, HOST))
        self._library: ClockLibrary | None = None

    def __enter__(self) -> Launcher:
        self._cleanup = ExitStack()
        folder = tempfile.TemporaryDirectory(prefix="quorate-explore-", dir=syscalls.socket_folder_parent())
        self._folder = Path(self._cleanup.enter_context(folder))
        try:
            self._library = None if self._real_restarts else ClockLibrary(self._folder)
        except OSError as error:
            log.warning("quorate: the search will be slower, because it cannot move running clocks: %s", error)
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    async def build(self, scenario: Scenario, cluster: ClusterDescription) -> None:
        """Run the scenario's ``build``, and prepare what its applications share.

        Raises:
            IsolationError: No command has run, because it could have reached the user's own servers.
            ApplicationError: ``build`` has failed.
        """
        # A server also has its real port in each private network, so that port must not be one that the scenario names.
        fixed_ports = {*(app.port for app in scenario.apps), *(port for _, port in scenario.outside)}
        avoid_ports(fixed_ports | _server_ports(scenario, cluster))
        folder, root = self._folder / "build", project_root(scenario.folder)
        folder.mkdir(exist_ok=True)
        if scenario.build:
            await self._run_build(scenario, cluster, folder)
        sqlite = SqliteFiles(root, scenario.ignore)
        isolation = None if self.host_network else isolate(_protection(scenario, sqlite), self._folder, self._cleanup)
        for path in sqlite.paths:
            state = "is read-only" if isolation else "may be changed by the apps"
            log.warning("quorate: the SQLite file %s %s. %s", path, state, ADVICE)
        library = faketime.find_library() if scenario.later and not self._library else None
        jars = {}
        for app in () if self._real_restarts else scenario.apps:
            if jar := UnpackedJar.of(app.command, scenario.folder, self._folder):
                jars[app.name] = jar
        clock = faketime.FakeClock(library, self._folder) if library else None
        sockets, sources = self._folder / "stacks", SourceFiles(root)
        sockets.mkdir(mode=0o700, exist_ok=True)
        # Only in a private network is it known which servers the command has changed.
        has_cache = scenario.schema and isolation and not scenario.fake
        schemas = self._schema_cache(scenario, cluster, folder) if has_cache else None
        self._shared = SharedResources(isolation, self._ports, jars, clock, folder, sqlite, sockets, sources, schemas)

    def _schema_cache(self, scenario: Scenario, cluster: ClusterDescription, build_folder: Path) -> SchemaCache:
        servers = pickle.dumps(cluster.producers), scenario.outside, scenario.outside_sockets
        roots = [project_root(scenario.folder), build_folder, *paths_in(scenario.schema, scenario.folder)]
        files = partial(input_files, roots, [scenario.path, *map(Path, self._reports)])
        settings = scenario.folder, scenario.schema, scenario.env, servers
        return self._cleanup.enter_context(closing(SchemaCache(settings, files, rebuilds=self._rebuilds_schema)))

    async def _run_build(self, scenario: Scenario, cluster: ClusterDescription, folder: Path) -> None:
        network = Network()
        if not self.host_network:
            sqlite = SqliteFiles(project_root(scenario.folder), scenario.ignore)
            network = build_network(_protection(scenario, sqlite), _server_ports(scenario, cluster))
        argv, environment = ["/bin/sh", "-c", scenario.build], inherited_variables() | {"BUILD": str(folder)}
        # The reaper ends the daemons that a build leaves behind, whose system calls would fail without the search.
        with closing(network), closing(ReapedProcess(argv, environment, str(scenario.folder), network.enter)) as build:
            while (status := build.poll()) is None:  # noqa: ASYNC110
                await asyncio.sleep(LONG_TICK)
            if status:
                raise ApplicationError(with_output(f"build exited with status {status}", build.output()))

    @asynccontextmanager
    async def open(self, scenario: Scenario, cluster: ClusterDescription) -> AsyncIterator[LocalApplication]:
        """Start a cluster and the proxies, and end all processes after the block. Call ``build`` first."""
        shared = self._shared
        async with AsyncExitStack() as cleanup:
            clocks = LocalClocks(self._library, [app.name for app in scenario.apps]) if self._library else None
            fake_port = next(self._ports) if scenario.fake else 0
            kept = shared.schemas.result if shared.schemas else None
            cluster = cluster._replace(initial_data=shared.schemas.initial_data) if shared.schemas else cluster
            names = shared.isolation.names if shared.isolation else None
            servers = LocalServers(cluster, fake_port, clocks, names, self._ports)
            cleanup.push_async_callback(servers.close)
            await servers.connect(scenario)
            application = LocalApplication(scenario, servers, clocks, shared, cleanup)
            if kept:
                await servers.adopt_schema_result(kept)
                application.schema_made_at = kept.made_at
            await application.wiring.connect()
            yield application


def _server_ports(scenario: Scenario, cluster: ClusterDescription) -> set[int]:
    """Return the ports at which the project's settings may name the user's own servers."""
    ports = {*(traits.usual_port for traits in SERVICES.values()), *scenario.service_ports}
    return ports.union(*(producer.original_ports for producer in cluster.producers))


def _protection(scenario: Scenario, sqlite: SqliteFiles) -> Protection:
    root = sqlite.root
    sockets = (root / path for path in project_files(root, (), is_socket))
    # Generated requests also reach the routes that rewrite settings or generate code.
    return Protection(scenario.outside_sockets, sqlite.with_logs, sockets, root if scenario.openapi else None)
