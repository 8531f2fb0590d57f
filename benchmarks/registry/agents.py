"""Compare ``quorate consul agent`` with ``consul agent``: memory, registrations, and the detection of dead hosts.

Both get the same flags, configuration and requests.

They have ``raft_multiplier = 1``, and no ACLs or TLS. Each cluster has three servers, and each figure is measured once.

- For the memory, a client agent has ten services with HTTP checks, and gets ten DNS and ten HTTP queries per second.
- The CPU time of a registration is the total of the servers, and includes the client agents if the registration goes
  through them. Each client agent gets its registrations one at a time.
- The time for a dead host runs from killing one of ten client agents until all three servers show its ``serfHealth``
  check as critical.
- Each simulated agent has ten services, and ten of the agents stop without notice. Consul has no equivalent.
"""

import contextlib
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import dns.message
import dns.query
import psutil
from tests.support.consul_agents import CONSUL, QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from benchmarks.comparison import ORIGINAL, Comparison, Figures, Sample
from benchmarks.registry.sections import AGENT_REGISTRATION, CONSUL_API, INSTANCES, SETTLE_SECONDS, calls
from benchmarks.registry.servers import Server
from benchmarks.registry.simulated import SimulatedAgents

SERVICES: Final = 10
"""The number of services on a host, except where registrations are measured."""
QUERIES_PER_SECOND: Final = 10
"""The rate of both the DNS and the HTTP queries to a client."""
HOSTS: Final = 10
REGISTRATIONS_PER_HOST: Final = 100
"""More would favour Quorate, because Consul's agent scans all its services on each registration."""
DEATHS: Final = 10
"""The number of simulated agents that die. The deaths are spread over one heartbeat interval."""
SIMULATED: Final = 200
STEADY_LOADS: Final = 10
"""A load at a low rate takes this many times ``--seconds``. By default, that is one check interval."""
_MIB: Final = 2**20


class AgentsOfKind(Agents):
    """Starts Consul's agents, or those of one build."""

    def __init__(self, folder: Path, comparison: Comparison, kind: str) -> None:
        super().__init__(folder, CONSUL if kind == ORIGINAL else QUORATE)
        self._prefix = comparison.prefix(kind)

    def create(self, name: str, *arguments: str, **options: Any) -> Agent:
        return super().create(name, *arguments, prefix=self._prefix, **options)


def start_servers(agents: Agents, count: int, settings: Mapping[str, object] = {}) -> list[Agent]:
    servers = [agents.create(f"server-{one}", "-server", f"-bootstrap-expect={count}") for one in range(count)]
    for server in servers:
        joins = [other.lan for other in servers if other is not server]
        server.configure("join", {"retry_join": joins, "retry_interval": "1s", **settings})
        server.start()
    return [server.wait_for_catalog() for server in servers]


def combined(targets: Sequence[Agent], counted: Sequence[Agent]) -> Server:
    """Return a registry whose requests go to ``targets``, and whose CPU time is that of ``counted``."""
    return Server(",".join(one.http for one in targets), [one.pid for one in counted])


def cpu_percent(agents: Sequence[Agent], work: Callable[[], None]) -> list[float]:
    """Return each agent's CPU time during ``work``, in percent of one core."""
    meters = [combined([], [agent]) for agent in agents]
    started, before = time.monotonic(), [meter.cpu() for meter in meters]
    work()
    return [100 * (one.cpu() - was) / (time.monotonic() - started) for one, was in zip(meters, before, strict=True)]


def memory(name: str, agent: Agent) -> Figures:
    found = psutil.Process(agent.pid).memory_info()
    return {f"{name}: RSS MiB": found.rss / _MIB, f"{name}: anonymous MiB": (found.rss - found.shared) / _MIB}


def measure_memory(agents: Agents, servers: list[Agent], seconds: float) -> Figures:
    client = agents.client("client", *servers)
    check = {"HTTP": f"http://{servers[0].http}/v1/status/leader", "Interval": "10s", "Status": "passing"}
    for number in range(SERVICES):
        client.put("/v1/agent/service/register", {"Name": f"s{number}", "Port": 80, "Check": check})

    def query() -> None:
        started = time.monotonic()
        for number in range(int(seconds * QUERIES_PER_SECOND)):
            time.sleep(max(started + number / QUERIES_PER_SECOND - time.monotonic(), 0))
            name = f"s{number % SERVICES}"
            question = dns.message.make_query(f"{name}.service.consul", "SRV")
            answer = dns.query.udp(question, client.host, TIMEOUT_S, client.ports["dns"]).answer
            if not answer or not client.get(f"/v1/health/service/{name}?passing"):
                raise RuntimeError(f"{agents.kind}: expected a passing instance of {name}")

    (percent,) = cpu_percent([client], query)
    largest = max(servers, key=lambda server: psutil.Process(server.pid).memory_info().rss)
    return {**memory("client", client), "client: CPU, % of a core": percent, **memory("largest server", largest)}


def registrations(server: Server, name: str, request: tuple[str, ...], *options: object) -> Figures:
    time.sleep(SETTLE_SECONDS)
    figures = calls(server, request, *options)
    return {f"{name}: CPU µs": 1e6 / figures["per_cpu"], f"{name}: per second": figures["per_second"]}


def measure_catalog(servers: list[Agent], count: int) -> Figures:
    name = f"register {count:,} in the catalog"
    return registrations(combined(servers, servers), name, CONSUL_API.register, "--count", count)


def measure_clients(agents: Agents, servers: list[Agent], per_host: int) -> Figures:
    clients = [agents.client(f"client-{number}", *servers) for number in range(HOSTS)]
    count = HOSTS * per_host
    before = passing(servers[0])
    name = f"register {count:,} through {HOSTS} clients"
    everything = combined(clients, agents.all)
    figures = registrations(everything, name, AGENT_REGISTRATION, "--count", count, "--clients", HOSTS)
    if (found := passing(servers[0])) != before + count:
        raise RuntimeError(f"{agents.kind}: expected {before + count} passing checks, found {found}")
    with watch_failures(servers) as failures:
        died = {clients[0].name: time.monotonic()}
        clients[0].kill()
        return figures | {f"a dead host among {HOSTS}: s until critical": max(detection_times(failures, died))}


def passing(server: Agent) -> int:
    return len(server.get("/v1/health/state/passing?consistent"))


@contextlib.contextmanager
def watch_failures(servers: Sequence[Agent]) -> Iterator[list[dict[str, float]]]:
    """Yield, for each server, the time at which a blocking query first showed each node as critical."""
    failures: list[dict[str, float]] = [{} for _ in servers]
    stopped = threading.Event()

    def watch(server: Agent, seen: dict[str, float]) -> None:
        index = "0"
        while not stopped.is_set():
            reply = server.request("GET", f"/v1/health/state/critical?index={index}&wait=2s")
            index = reply.headers["X-Consul-Index"]
            for check in reply.json:
                seen.setdefault(check["Node"], time.monotonic())

    threads = [threading.Thread(target=watch, args=pair) for pair in zip(servers, failures, strict=True)]
    for thread in threads:
        thread.start()
    try:
        yield failures
    finally:
        stopped.set()
        for thread in threads:
            thread.join()


def detection_times(failures: list[dict[str, float]], died: dict[str, float]) -> list[float]:
    """Return the seconds from each death until the last server showed it."""
    wait_until(
        lambda: all(name in seen for seen in failures for name in died), TIMEOUT_S, "the dead hosts are critical"
    )
    return [max(seen[name] for seen in failures) - at for name, at in died.items()]


def measure_simulated(servers: list[Agent], count: int, seconds: float) -> Figures:
    addresses = [(server.host, server.ports["serf_lan"]) for server in servers]
    with watch_failures(servers) as failures, SimulatedAgents(count, addresses, SERVICES) as simulated:
        wait_until(lambda: passing(servers[0]) == count * (SERVICES + 1) + len(servers), TIMEOUT_S, "all have joined")
        time.sleep(SETTLE_SECONDS)
        idle = cpu_percent(servers, lambda: time.sleep(seconds))
        died = {}
        for name in simulated.names[:DEATHS]:
            died[name] = time.monotonic()
            simulated.kill(name)
            time.sleep(2 / DEATHS)
        times = detection_times(failures, died)
        wrongly = {name for seen in failures for name, at in dict(seen).items() if at < died.get(name, float("inf"))}
    name = f"{count} simulated agents"
    return {
        f"{name}: s until a dead host is critical, slowest of {DEATHS}": max(times),
        f"{name}: live hosts that turned critical": len(wrongly),
        f"{name}: idle CPU of all 3 servers, % of a core": sum(idle),
    }


def compare(comparison: Comparison) -> Iterator[Sample]:
    """Measure clusters of three servers, once for each kind."""
    seconds = STEADY_LOADS * comparison.seconds

    @contextlib.contextmanager
    def cluster(kind: str) -> Iterator[tuple[Agents, list[Agent]]]:
        with tempfile.TemporaryDirectory() as folder, AgentsOfKind(Path(folder), comparison, kind) as agents:
            yield agents, start_servers(agents, 3)

    for kind in comparison.kinds:
        with cluster(kind) as (agents, servers):
            yield Sample(kind, measure_memory(agents, servers, seconds))
            yield Sample(kind, measure_clients(agents, servers, comparison.size(REGISTRATIONS_PER_HOST)))
        with cluster(kind) as (_, servers):
            yield Sample(kind, measure_catalog(servers, comparison.size(INSTANCES)))
    for kind in comparison.ours:
        with cluster(kind) as (_, servers):
            yield Sample(kind, measure_simulated(servers, comparison.size(SIMULATED), seconds / 2))
