"""An agent as a process: its ports, its data directory, reloads and signals."""

import logging
import signal
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate import builds
from quorate.cluster.services.consul import STATUS_PATH
from quorate.common import internal_errors
from quorate.common.environment import Handler
from quorate.common.health import Health
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, json_response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.node.consul import keyring, unix_sockets
from quorate.node.consul.data_dir import DataDir
from quorate.node.consul.pid_file import pid_file
from quorate.node.consul.telemetry import Gauge, LogMonitor, Telemetry
from quorate.node.consul.tls import AgentTls
from quorate.node.consul.watch_handlers import WatchHandlers
from quorate.node.ports import open_ports
from quorate.node.ports.dns_listener import DnsListener
from quorate.node.ports.http_server import create_http_server, default_policy_header
from quorate.runtime import loop
from quorate.runtime.net import container
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.scripts import Script
from quorate.servers.consul import config as configuration
from quorate.servers.consul.acl.rights import Right
from quorate.servers.consul.agent.agent import LocalAgent
from quorate.servers.consul.agent.definitions import parse_definitions
from quorate.servers.consul.agent.http_filter import apply_http_config
from quorate.servers.consul.agent.reload import merge_reloaded
from quorate.servers.consul.config.model import AgentConfig
from quorate.servers.consul.dns.frontend import RemoteCatalog
from quorate.servers.consul.http.responses import VERSION
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.rpc.authentication import with_key

if TYPE_CHECKING:
    from quorate.node.consul.server import ServerComponent

log = logging.getLogger(__name__)

_STOP_TIMEOUT: Final = 30 * SECOND
"""The time limit for shutdown. It is longer than an attempt to leave the cluster takes."""
_JOIN_WAIT: Final = 10 * SECOND
"""How long a client agent waits for a server, if the agent comes from a compose file and has ``retry_join``.

After this time, the agent reports its role anyway, which lets the tests start.
"""
_JOIN_POLL: Final = SECOND // 20
_NO_SERVER: Final = "this client agent has no server that accepts it. Check the servers, retry_join and its log"


def run(config: AgentConfig) -> int:
    """Serve until SIGTERM, SIGINT or ``consul leave``, and return the exit status.

    Raises UsageError or StorageError if the agent cannot start.
    """
    return loop.run(lambda env: AgentProcess(env, config).stop, _STOP_TIMEOUT / SECOND)


class AgentProcess:
    """The resources of an agent. The constructor starts it."""

    def __init__(self, env: AsyncioEnvironment, config: AgentConfig) -> None:
        self._env = env
        self._loaded = config
        """The settings as they are in the files, without the generated node ID."""
        self._server: ServerComponent | None = None
        self._watches: WatchHandlers | None = None
        self._http: HttpServer
        self._intercept: Callable[[Handler], Handler] = lambda handler: handler
        if env.interception is not None:
            from quorate.faults.injector import Injector
            from quorate.faults.protocols.consul import ConsulAdapter

            injector = Injector(env.interception)
            self._intercept = lambda handler: injector.wrap(ConsulAdapter(), handler)
        env.loop.add_signal_handler(signal.SIGHUP, self._hangup)
        # The steps that can reject the configuration come before any change on disk.
        definitions = parse_definitions(config)
        config = config._replace(encrypt=keyring.load(config))
        self._tls = AgentTls(env, config)
        self._monitor = LogMonitor(env, config.log_level)
        with ExitStack() as resources, ExitStack() as ports:
            # The ports open early, so that clients wait for a slow start and are not refused.
            for secured, addresses in ((env, config.http_addresses), (self._tls.https, config.https_addresses)):
                for address in addresses:
                    ports.callback(secured.listen(*address, self._accept).close)
            if config.eureka.listen:
                ports.callback(self._tls.https.listen(*config.eureka.listen, self._accept).close)
            if config.server:
                from quorate.node.consul import server

                server.check_config(config)
                server.check_formats(env, config)
            elif not (config.internal_tls.verify_outgoing or config.internal_tls.verify_incoming):
                # Open a port that refers joining agents to the servers. This works only without TLS, because with TLS a
                # joining agent expects the certificate of a server.
                referrals = HttpServer(
                    env, lambda request: self.agent.link.refer(request), max_body=4096, max_connections=256
                )
                keyed = with_key(env, config.encrypt)
                ports.callback(keyed.listen(config.bind_addr, config.serf_lan_port, referrals.accept).close)
            self._data = DataDir(env, config)
            resources.callback(self._data.close)
            config = config._replace(node_id=self._data.node_id)
            endpoints = Telemetry(env, config.node_name, config.data_dir, self._monitor, self._gauges).endpoints()
            endpoints["/v1/agent/reload"] = Endpoint("PUT", self._handle_reload, Right("agent", self._loaded.node_name))
            script = partial(Script, env.loop) if config.enable_local_script_checks else None
            self.agent = LocalAgent(
                env.with_ordered_addresses(),
                config,
                definitions,
                self._data.journal,
                self._tls.for_check,
                script,
                endpoints,
                self._tls.internal,
                env.end,
                resolve=env.resolve,
            )
            self._backlog = Backlog(env) if config.server else self.agent.link.pool.backlog
            self._serve_http(config, ports)
            if config.server:
                self._server = server.ServerComponent(env, config, self._tls, self._backlog, self.agent.link.flush)
                self.agent.link.watch_registration(self._server.agent_registered)
                self.agent.link.join_as_server = self._server.join
                self.agent.link.leave_as_server = self._server.leave
                self.agent.server_larger = self._server.larger
                self.agent.server_stats = self._server.stats
            # Write the PID file last, so that a second agent that fails to start leaves the first one's file alone.
            if config.pid_file:
                resources.enter_context(pid_file(config.pid_file))
            self.agent.start(None if self._server is None else self._server.route)
            self._resources, self._ports = resources.pop_all(), ports.pop_all()
        self._configure_watches(config)
        if not config.log.json:
            print(_banner(config), flush=True)  # noqa: T201
        env.advanced.append(self.agent.age)
        env.cache_resets.append(self.agent.cache.clear)
        if not config.server:
            self._report_client(env.now() + (_JOIN_WAIT if container.current() and config.retry_join else 0))
        elif env.manager is not None:
            # Report readiness now, so that a systemd unit does not wait for the other servers. The server reports its
            # role separately.
            env.manager.ready()

    def _report_client(self, deadline: int) -> None:
        if self._env.now() >= deadline or self.agent.link.pool.healthy:
            self._env.report_role("client")
        else:
            self._env.call_at(self._env.now() + _JOIN_POLL, lambda: self._report_client(deadline))

    def _accept(self) -> Handler:
        return self._intercept(self._http.accept())

    def _route(self, request: Request) -> Response | Pending:
        if request.path == STATUS_PATH:
            report = self._client_report() if self._server is None else self._server.report()
            return json_response(report)
        return self.agent.route(request)

    def _client_report(self) -> dict[str, object]:
        problem = "" if self.agent.link.pool.healthy else _NO_SERVER
        health = Health(problem, internal_errors=internal_errors.repeated())
        return {"node": self._loaded.node_name, "role": "client", "health": health._asdict(), "build": builds.running()}

    def _serve_http(self, config: AgentConfig, ports: ExitStack) -> None:
        """Create the HTTP servers and bind the unix sockets.

        Binding replaces the sockets' files, so the data directory must be locked first.
        """
        agent, domain = self.agent, config.dns.domain
        names = [config.node_name, f"*.{domain}"]
        route = apply_http_config(config.http, self._route)
        self._http = create_http_server(self._env, route, agent, names, self._backlog)
        self._http.limiter.limit = config.limits.http_max_conns_per_client
        catalog = RemoteCatalog(self._env, agent.forward_dns)
        for address in config.dns_addresses:
            ports.callback(DnsListener(self._env, lambda: agent.config.dns, catalog, *address).close)
        sockets = config.unix_sockets
        local = create_http_server(self._env, route, agent, None, self._backlog)
        self._http.headers = local.headers = default_policy_header(config.acl.default_policy == "allow")
        for env, paths in ((self._env, sockets.http), (self._tls.https, sockets.https)):
            for path in paths:
                bound = unix_sockets.bind(path, sockets)
                ports.callback(env.listen_on([bound], lambda: self._intercept(local.accept())).close)
        if not config.acl.enabled:
            exposed = config.http_addresses + (() if config.https_tls.verify_incoming else config.https_addresses)
            if config.eureka.listen and not (config.has_https and config.https_tls.verify_incoming):
                exposed += (config.eureka.listen,)
            may = "run programs on this host" if config.enable_script_checks else "use the HTTP API"
            open_ports.warn(open_ports.OpenPort(*address, may, "acl.enabled") for address in exposed)

    def _configure_watches(self, config: AgentConfig) -> None:
        if config.watches and self._watches is None:
            self._watches = WatchHandlers(self._env, self.agent.route)
        if self._watches is not None:
            self._watches.configure(config.watches)

    def _gauges(self) -> list[Gauge]:
        services, checks = self.agent.state.counts()
        return [
            *(self._server.gauges() if self._server else []),
            ("agent.services", "Services that are registered with this agent.", services),
            ("agent.checks", "Checks that are registered with this agent.", checks),
            ("http.connections", "Open connections to the HTTP API.", self._http.connections),
        ]

    # ---- reload

    def reload(self) -> None:
        """Read the configuration files again and apply them. If this raises UsageError, nothing has changed."""
        loaded, fixed = merge_reloaded(self._loaded, configuration.load(self._loaded.argv))
        config = loaded._replace(node_id=self._data.node_id)
        definitions = parse_definitions(config)
        apply_tls = self._tls.prepare_reload(config)
        self.agent.reload(config, definitions)
        apply_tls()
        self._configure_watches(config)
        self._monitor.set_log_level(config.log_level)
        self._http.limiter.limit = config.limits.http_max_conns_per_client
        for warning in loaded.warnings:
            log.warning("%s", warning)
        for name in fixed:
            log.warning("the change of %s takes effect only after a restart", name)
        self._loaded = loaded
        log.info("the configuration was reloaded")

    def _hangup(self) -> None:
        try:
            self.reload()
        except UsageError as error:
            log.error("the configuration was not reloaded: %s", error)

    def _handle_reload(self, request: Request, rest: str) -> Response:
        try:
            self.reload()
        except UsageError as error:
            raise HttpError(500, f"the configuration was not reloaded: {error}") from None
        return Response(200)

    # ---- shutdown

    def stop(self, stopped: Callable[[], None]) -> None:
        """Close the ports, leave the cluster if the signal's setting says so, and call ``stopped``."""
        config = self.agent.config
        leaves = {signal.SIGTERM: config.leave_on_terminate, signal.SIGINT: not config.skip_leave_on_interrupt}
        self._env.loop.add_signal_handler(signal.SIGHUP, lambda: None)
        self._ports.close()
        if self._watches is not None:
            self._watches.stop()

        def saved(error: str | None) -> None:
            self._resources.close()
            if self._server is None:
                stopped()
            else:
                self._server.stop(stopped)

        leave = any(graceful for number, graceful in leaves.items() if number == self._env.stop_signal)
        self.agent.stop(leave, lambda: self._data.journal.commit(saved))


def _banner(config: AgentConfig) -> str:
    listeners = {"HTTP": config.http_addresses, "HTTPS": config.https_addresses, "DNS": config.dns_addresses}
    hosts = dict.fromkeys(host for addresses in listeners.values() for host, _ in addresses)
    ports = ", ".join(f"{name}: {addresses[0][1] if addresses else -1}" for name, addresses in listeners.items())
    facts = {
        "Version": VERSION,
        "Node ID": config.node_id,
        "Node name": config.node_name,
        "Datacenter": config.datacenter,
        "Server": str(config.server).lower(),
        "Client Addr": f"[{' '.join(hosts)}] ({ports})",
        "Cluster Addr": f"{config.advertise_addr} (LAN: {config.serf_lan_port})",
    }
    # Scripts and test harnesses wait for the first line.
    return "\n".join(["==> Consul agent running!", *(f"{name:>18}: {value}" for name, value in facts.items())])
