"""An agent's own services and checks, on a manual clock and a simulated disk that loses power."""

import json
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from tests.support.clock import Clock

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.disk import Write
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND
from quorate.errors import ConfigError, CorruptionError
from quorate.servers.consul.acl.resolver import AclResolver, Authorizer
from quorate.servers.consul.acl.rules import Rules, parse
from quorate.servers.consul.agent.aliases import AliasChecks
from quorate.servers.consul.agent.definitions import parse_definitions
from quorate.servers.consul.agent.endpoints.routes import agent_endpoints
from quorate.servers.consul.agent.health import LocalHealth
from quorate.servers.consul.agent.journal import FOLDER, PATH, Journal
from quorate.servers.consul.agent.reload import merge_reloaded
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.agent.takeover import read_consul_data
from quorate.servers.consul.agent.tokens import AgentTokens
from quorate.servers.consul.config.model import AclConfig, AgentConfig, Definition, TlsConfig
from quorate.servers.consul.http.router import Router
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import ALIAS, CRITICAL, PASSING, SCRIPT, TCP, TTL, WARNING, Check, Instance

CONFIG = AgentConfig("a", "00000000-0000-0000-0000-00000000000a")
HEARTBEAT = Check("beat", "Beat", kind=TTL, ttl_ms=10_000)
WEB = Instance("web", "web", port=80, checks=(HEARTBEAT,))


class Host:
    """A machine with one disk, on which an agent's state is started again and again."""

    def __init__(self, config: AgentConfig = CONFIG, seed: int = 1) -> None:
        self.scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(seed, "files"))
        self.disk = VirtualDisk(self.scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.disk.make_folder(FOLDER)
        self.clock = Clock()
        self.forwarded: list[tuple[Request, Pending]] = []
        self.start(config)

    def start(self, config: AgentConfig = CONFIG, down_ms: int = 0) -> None:
        elapsed_ms = (self.clock.now() - Clock().now()) // MILLISECOND
        self.clock = clock = Clock()
        clock.spend(elapsed_ms + down_ms)
        self.disk.open(lambda call: call())
        self.journal = Journal(clock, self.disk, reopen=self._reopen)
        self.state = LocalState(clock, config, self.journal)
        LocalHealth(clock, self.state, lambda definition, alpn: clock, None, config.check_output_max_size)
        AliasChecks(clock, self.state, self._forward)
        self.state.restore(*parse_definitions(config))

    def _reopen(self) -> VirtualDisk:
        self.disk.crash(power_lost=False)
        self.disk.open(lambda call: call())
        return self.disk

    def _forward(self, request: Request) -> Pending:
        self.forwarded.append((request, Pending()))
        return self.forwarded[-1][1]

    def restart(self, config: AgentConfig = CONFIG, down_ms: int = 0) -> None:
        self.disk.crash(power_lost=True)
        self.start(config, down_ms)

    def step(self) -> bool:
        self.clock.go()
        return self.scheduler.step()

    def write(self, method: Callable[..., None], *arguments: object) -> str | None:
        """Run a write exactly until it is acknowledged, and return its error."""
        results: list[str | None] = []
        method(*arguments, results.append)
        while not results:
            assert self.step() or results
        return results[0]

    def add(self, instance: Instance, token: str = "") -> Instance:
        assert not self.write(self.state.add_service, instance, True, token)
        return instance

    def beat(self, status: str, output: str = "") -> None:
        assert not self.write(self.state.heartbeat, "beat", status, output)

    def result(self, id_: str) -> tuple[str, str] | None:
        self.clock.go()
        found = self.state.locate_check(id_)
        return None if found is None else (found.check.status, found.check.output)

    def ids(self) -> list[str]:
        return sorted(one.id for one in self.state.services())


def files(*services: dict[str, Any], checks: tuple[dict[str, Any], ...] = (), **settings: Any) -> AgentConfig:
    return CONFIG._replace(
        services=tuple(Definition(body, "file-token", "web.hcl:1") for body in services),
        checks=tuple(Definition(body, "", "checks.hcl:7") for body in checks),
        **settings,
    )


# ---- durability


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_acknowledged_changes_survive_power_losses(seed: int) -> None:
    host, random = Host(seed=seed), Random(seed)
    # Each service's possible ports after a crash: the last acknowledged one and all later ones. 0 means absent.
    possible = {f"s{number}": [0] for number in range(4)}

    def acknowledged(ports: list[int], port: int) -> Callable[[str | None], None]:
        def done(error: str | None) -> None:
            assert not error
            del ports[: ports.index(port)]

        return done

    for port in range(1, 150):
        id_ = random.choice(list(possible))
        if random.random() < 0.2 and (known := host.state.service(id_)):
            possible[id_].append(-port)
            host.state.remove_service(known, acknowledged(possible[id_], -port))
        else:
            possible[id_].append(port)
            # Long lines span sectors, and make the journal rewrite itself.
            instance = Instance("web", id_, port=port, tags=("x" * random.choice((1, 30_000)),))
            host.state.add_service(instance, True, "", acknowledged(possible[id_], port))
        for _ in range(random.randrange(5)):
            host.step()
        if random.random() < 0.1:
            host.disk.crash(power_lost=random.random() < 0.7)
            host.start()
            for id_, ports in possible.items():
                found = host.state.service(id_)
                assert (0 if found is None else found.port) in [max(one, 0) for one in ports]


def test_concurrent_registrations_share_a_commit_and_the_file_stays_small() -> None:
    host, done = Host(), list[str | None]()
    host.add(WEB)
    for number in range(300):
        host.state.add_service(Instance("web", f"web-{number}"), True, "", done.append)
    assert not done
    host.write(host.journal.commit)
    assert (done, host.disk.read(PATH).count(b"\n")) == ([None] * 300, 2)
    for port in range(100):
        host.add(WEB._replace(port=port, tags=("x" * 20_000,)))
    assert host.disk.size(PATH) < 500_000


def test_a_restart_restores_checks_tokens_and_maintenance() -> None:
    host = Host()
    host.add(WEB, "web-token")
    host.write(host.state.add_check, None, Check("ssh", status=PASSING, kind=TCP, target="h:22", interval_ms=1000), "t")
    host.write(host.state.set_maintenance, WEB, True, "upgrade")
    host.beat(WARNING, "slow")
    before = host.state.service("web")
    host.restart(down_ms=9000)
    assert host.state.service("web") == before
    assert (host.state.service_token("web"), host.state.check_token("ssh")) == ("web-token", "t")
    assert host.result("ssh") == (CRITICAL, "")
    host.restart(down_ms=1001)
    assert host.result("beat") == (CRITICAL, "")


def test_an_unchanged_heartbeat_is_written_later_and_extends_the_stored_ttl() -> None:
    host = Host()
    host.add(WEB)
    host.beat(PASSING)
    host.clock.go(8000)
    size = host.disk.size(PATH)
    host.beat(PASSING)
    assert host.disk.size(PATH) == size
    host.clock.go(1000)
    while host.step():
        pass
    host.restart(down_ms=8000)
    assert host.result("beat") == (PASSING, "")


@pytest.mark.parametrize("line", [0, 1, 2])
def test_a_damaged_line_is_an_error_with_its_offset(line: int) -> None:
    host = Host()
    for number in range(3):
        host.add(Instance("web", f"web-{number}"))
    offset = sum(map(len, host.disk.read(PATH).splitlines(keepends=True)[:line]))
    host.files.execute(Write(PATH, offset + 20, [b"?"]))
    with pytest.raises(CorruptionError, match=f"agent/journal: offset {offset}: the line does not match its checksum"):
        host.start()


def test_nothing_is_acknowledged_after_a_failed_sync_until_the_file_is_replaced() -> None:
    host = Host()
    host.files.syncs_to_fail = 1
    for _ in range(2):
        assert "cannot be saved" in str(host.write(host.state.add_service, WEB, True, ""))
    host.clock.go(2000)
    while host.step():
        pass
    host.add(Instance("db", "db"))
    host.restart()
    assert host.ids() == ["db", "web"]


def test_a_write_waits_for_the_attempt_to_sync() -> None:
    host, done, attempts = Host(), list[str | None](), list[Callable[[], None]]()
    host.state.sync = attempts.append
    host.state.add_service(WEB, True, "", done.append)
    host.write(host.journal.commit)
    assert not done
    attempts.pop()()
    assert done == [None]


# ---- checks


def test_a_ttl_expires_and_a_service_that_stays_critical_is_deregistered() -> None:
    host = Host()
    host.add(WEB._replace(checks=(HEARTBEAT._replace(remove_after_ms=60_000),)))
    host.clock.go(59_000)
    host.beat(PASSING, "fine")
    host.clock.go(9999)
    assert host.result("beat") == (PASSING, "fine")
    host.clock.go(1)
    assert host.result("beat") == (CRITICAL, "TTL expired (last output before timeout follows): fine")
    host.clock.go(59_999)
    assert host.ids() == ["web"]
    host.clock.go(1)
    assert host.ids() == []
    host.write(host.journal.commit)
    host.restart()
    assert host.state.counts() == (0, 0)


def test_a_check_id_belongs_to_one_service() -> None:
    host = Host()
    host.add(WEB)
    host.add(Instance("db", "db", checks=(HEARTBEAT,)))
    host.write(host.state.remove_service, WEB)
    host.restart()
    assert [(one.id, len(one.checks)) for one in host.state.services()] == [("db", 1)]


def test_a_nodes_check_needs_permission_to_replace_a_services_check() -> None:
    host = Host()
    host.add(WEB)
    node_only = Authorizer(rules=Rules(parse('node "a" { policy = "write" }'), False))
    access = AclResolver(True)
    access.anonymous.replace_rules(node_only)
    router = Router(agent_endpoints(host.clock, host.state, 4096), access)
    response = router(Request("PUT", "/v1/agent/check/register", [], {}, b'{"Name": "beat", "TTL": "1s"}', ("", 0)))
    assert isinstance(response, Response)
    assert response.body == b"Permission denied: Missing service:write on web"


def test_an_unsupported_check_in_consuls_files_stays_critical() -> None:
    host = Host()
    shown = {"CheckID": "c", "Name": "c", "Notes": "", "ServiceID": ""}
    stored = {
        "Check": shown,
        "ChkType": {"DockerContainerID": "1", "ScriptArgs": ["true"], "Interval": 10**9},
        "Token": "",
    }
    host.disk.make_folder("checks")
    for name, content in (("docker", json.dumps(stored)), ("damaged", "{")):
        host.files.execute(Write(f"checks/{name}", 0, [content.encode()]))
    host.journal.seed(read_consul_data(host.disk))
    host.state.restore([], [])
    assert (host.state.counts(), host.result("c")) == ((0, 1), (CRITICAL, ""))


def test_scripts_need_their_setting() -> None:
    script, body = Check("s", kind=SCRIPT, interval_ms=1000), {"Name": "s", "Args": ["true"], "Interval": "1s"}
    with pytest.raises(ConfigError, match=r"checks\.hcl:7: .*expected enable_local_script_checks"):
        Host(files(checks=(body,)))
    host = Host(files(checks=(body,), enable_local_script_checks=True))
    with pytest.raises(HttpError, match="Scripts are disabled"):
        host.state.validate_checks([script])
    host.restart(CONFIG._replace(enable_script_checks=True))
    host.write(host.state.add_check, None, script, "")
    host.restart(CONFIG._replace(enable_local_script_checks=True))
    assert host.result("s") is None


def test_a_local_alias_follows_its_service_and_the_node() -> None:
    host = Host()
    host.write(host.state.add_check, None, Check("alias", kind=ALIAS, definition={"alias_service": "web"}), "")
    assert host.result("alias") == (CRITICAL, "Service web could not be found on node ")
    host.add(WEB)
    host.beat(WARNING, "slow")
    assert host.result("alias") == (WARNING, 'Aliased check "Beat" failing: slow')
    host.beat(PASSING)
    assert host.result("alias") == (PASSING, "All checks passing.")
    host.write(host.state.add_check, None, Check("disk", "Disk", CRITICAL, "full"), "")
    assert host.result("alias") == (CRITICAL, 'Aliased check "Disk" failing: full')


def test_a_remote_alias_follows_the_catalog_with_its_token() -> None:
    host, target = Host(), {"alias_node": "b", "alias_service": "db"}
    host.write(host.state.add_check, None, Check("alias", kind=ALIAS, definition=target), "secret")

    def respond(path: str, response: Response) -> Request:
        host.clock.go(2000)
        request, pending = host.forwarded.pop()
        assert (request.path, request.headers) == (path, {"x-consul-token": "secret"})
        pending.respond(response)
        return request

    entry = {"CheckID": "c", "Name": "C", "Status": PASSING, "Output": "", "ServiceID": "db"}
    respond("/v1/health/node/b", Response(200, json.dumps([entry]).encode(), headers=(("X-Consul-Index", "7"),)))
    assert host.result("alias") == (PASSING, "All checks passing.")
    assert respond("/v1/health/node/b", Response(200, b"[]")).argument("index") == "7"
    respond("/v1/catalog/node/b", Response(200, b"null"))
    assert host.result("alias") == (CRITICAL, "Service db could not be found on node b")
    for _ in range(2):
        respond("/v1/health/node/b", Response(500, b"No known Consul servers"))
    assert host.result("alias") == (CRITICAL, "Failure checking aliased node or service: No known Consul servers")


# ---- definitions in files


def test_a_reload_replaces_only_the_definitions_from_files() -> None:
    web = {"Name": "web", "Check": {"CheckID": "beat", "TTL": "10s"}}
    host = Host(files(web, {"Name": "old"}, checks=({"Name": "gone", "TTL": "1s"},)))
    host.add(Instance("api", "api"))
    host.beat(PASSING)
    config = files(web | {"Port": 81}, {"Name": "new"}, node_meta={"rack": "2"})
    host.state.reload(config, *parse_definitions(config))
    assert (host.ids(), host.state.node().meta["rack"]) == (["api", "new", "web"], "2")
    assert (host.result("beat"), host.result("gone")) == ((PASSING, ""), None)
    assert host.state.service_token("web") == "file-token"

    bad = files(checks=({"Name": "c", "TTL": "1s", "ServiceID": "web"},))
    with pytest.raises(ConfigError, match=r'checks\.hcl:7: check "c": ServiceID "web" does not exist'):
        host.state.reload(bad, *parse_definitions(bad))
    assert host.ids() == ["api", "new", "web"]


@pytest.mark.parametrize("at_start", [False, True])
@pytest.mark.parametrize("large", ["service", "node check", "service with check", "service with check from the API"])
def test_files_cannot_define_what_would_keep_a_failure_from_the_catalog(large: str, at_start: bool) -> None:
    half = "x" * 300_000
    web, check = {"Name": "web", "Tags": [half]}, {"Name": "c", "TTL": "1h", "Notes": half, "ServiceID": "web"}
    host = Host(files({"Name": "web"}))
    if large.endswith("API"):
        host.write(host.state.add_check, WEB, HEARTBEAT._replace(notes=half), "")
    config = {
        "service": files(web | {"Tags": [half * 2]}),
        "node check": files(checks=(check | {"Notes": half * 2, "ServiceID": ""},)),
        "service with check": files(web, checks=(check,)),
        "service with check from the API": files(web),
    }[large]
    before = list(host.state.services())
    apply = host.restart if at_start else lambda config: host.state.reload(config, *parse_definitions(config))
    with pytest.raises(ConfigError, match=r"\.hcl:\d+: .* is too large"):
        apply(config)
    assert at_start or list(host.state.services()) == before


def test_a_reload_may_replace_one_large_check_with_another() -> None:
    check = {"TTL": "1h", "Notes": "x" * 300_000, "ServiceID": "web"}
    old, new = (files({"Name": "web"}, checks=(check | {"Name": name},)) for name in ("old", "new"))
    host = Host(old)
    host.state.reload(new, *parse_definitions(new))
    assert (host.result("old"), host.result("new")) == (None, (CRITICAL, ""))


def test_additions_to_a_service_from_a_file_last_as_long_as_its_definition() -> None:
    config = files({"Name": "web"})
    host = Host(config)
    host.write(host.state.add_check, WEB, HEARTBEAT, "")
    host.write(host.state.set_maintenance, WEB, True, "upgrade")
    host.restart(config)
    assert [(one.reason, len(one.checks)) for one in host.state.services()] == [("upgrade", 1)]
    host.restart()
    assert host.state.counts() == (0, 0)


def test_a_reload_names_the_settings_that_need_a_restart() -> None:
    loaded = CONFIG._replace(datacenter="dc2", log_level="debug", acl=AclConfig(enabled=True, agent_token="t"))
    merged, fixed = merge_reloaded(CONFIG, loaded)
    assert merged == CONFIG._replace(log_level="debug", acl=AclConfig(agent_token="t"))
    assert fixed == ["datacenter", "acl.enabled"]


def test_a_server_needs_a_restart_for_its_first_certificate() -> None:
    server = CONFIG._replace(server=True)
    first, second = (server._replace(internal_tls=TlsConfig(cert_file=name, key_file=name)) for name in "ab")
    assert merge_reloaded(server, first) == (server, ["internal_tls.cert_file", "internal_tls.key_file"])
    assert merge_reloaded(first, second) == (second, [])


@pytest.mark.parametrize("server", [False, True])
def test_tls_that_stays_on_until_a_restart_keeps_its_files(server: bool) -> None:
    """Without its CA, the agent would trust the system's, and lose its servers with the next connection."""
    files = TlsConfig(ca_file="ca", cert_file="cert", key_file="key")
    plain = CONFIG._replace(server=server)
    secured = plain._replace(internal_tls=files._replace(verify_outgoing=True, verify_server_hostname=True))
    merged, fixed = merge_reloaded(secured, plain)
    assert merged == secured
    assert "internal_tls.ca_file" in fixed
    moved = secured._replace(internal_tls=secured.internal_tls._replace(ca_file="", ca_path="cas"))
    assert merge_reloaded(secured, moved) == (moved, [])


def test_an_https_port_that_stays_open_until_a_restart_keeps_its_settings() -> None:
    files = TlsConfig(ca_file="ca", cert_file="cert", key_file="key")
    running = CONFIG._replace(https_addresses=(("127.0.0.1", 8501),), https_tls=files._replace(verify_incoming=True))
    for remaining in (files, TlsConfig()):
        merged, fixed = merge_reloaded(running, CONFIG._replace(https_tls=remaining))
        assert merged == running
        assert "https_tls.verify_incoming" in fixed
    relaxed = running._replace(https_tls=files)
    assert merge_reloaded(running, relaxed) == (relaxed, [])


def test_a_reload_applies_the_files_token_unless_another_persists(caplog: pytest.LogCaptureFixture) -> None:
    config = CONFIG._replace(acl=AclConfig(enabled=True, enable_token_persistence=True, default_token="file"))
    tokens = AgentTokens(config, Host().journal, lambda: None)
    for given, expected in (("", "file"), ("api", "api")):
        request = Request("PUT", "", [], {}, json.dumps({"Token": given}).encode(), ("", 0))
        request.authorizer = Authorizer()
        tokens.update(request, "default")
        tokens.reload(config)
        assert (tokens.config.acl.default_token, "is ignored" in caplog.text) == (expected, bool(given))
