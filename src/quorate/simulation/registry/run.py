"""One run of the registry: instances send heartbeats, register and deregister under faults; then all nodes must agree.

The invariants are:

- An instance whose heartbeats are acknowledged never expires.
- A consistent read shows everything that was acknowledged before it began.
- A blocking reader eventually sees the final state.
- A dead instance is critical everywhere one second after its TTL, also during faults (see ``ttl_workload``).
- At the end all nodes have the same catalog, and Curator's clients see its healthy instances.
"""

import json
from typing import Any, Final

from quorate.registry.catalog.hosts import node_name
from quorate.registry.catalog.records import CRITICAL, PASSING, TTL, Check, Instance, Key
from quorate.registry.registry import UNKNOWN, Registry
from quorate.simulation.engine import run
from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.result import Result
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.engine.trace_format import http_formatters
from quorate.simulation.registry import options as swarm
from quorate.simulation.registry.faults import Nemesis
from quorate.simulation.registry.nodes import PORT, RegistryNode
from quorate.simulation.registry.ttl_workload import POLL_INTERVAL, ExpiringInstance
from quorate.simulation.zookeeper.run import recovery_timeout
from quorate.simulation.zookeeper.world import World

EVENTS_MAX: Final = 400_000
_HEARTBEATS_PER_TTL: Final = 6
_RETRY_INTERVAL: Final = 20 * SECOND
"""A change has succeeded or failed after this time."""
_CHECK: Final = "c"


class Run(run.Run[World]):
    """One run of the registry simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.world.network.formatters[PORT] = http_formatters
        self.logged = self.world.logged
        self.nodes: list[RegistryNode] = [
            RegistryNode(self.world, number, self) for number in range(1, options["nodes"] + 1)
        ]
        self.nemesis = Nemesis(self.world, self.nodes)
        self._stream = RandomStream(seed, "users")
        self.busy = True
        self._ttl: int = options["ttl"]
        self._gap = self._ttl
        """An instance without an acknowledged heartbeat for this long may be unhealthy."""
        self._at: dict[Key, int] = {}
        """The node that each sticky client uses (option ``loyal``). It moves on after an unacknowledged heartbeat."""
        self._since: dict[Key, int] = {}
        """For each instance, the start of its unbroken series of acknowledged heartbeats."""
        self._last_acknowledged: dict[Key, int] = {}
        """For each instance, the time of its latest acknowledged heartbeat."""
        self._present: dict[Key, int] = {}
        """For each changing instance, the time since which it is certainly registered; negated if it is certainly
        not.
        """
        self._open: dict[Key, int] = {}
        """The instances with an outstanding change, and its start time."""
        self._operations = 0
        checks = {"ttl": self._ttl_check(), "lease": self._ttl_check()._replace(remove_after_ms=0)}
        expiring = [_instance("job", id, "10.1.0.4", checks=(check,)) for id, check in checks.items()]
        self.expiring = {instance.key: ExpiringInstance(self.world, self.nodes, instance) for instance in expiring}
        self.network_at_fault = 0
        """The last time that the network was slow or lost packets."""

    def execute(self) -> Result:
        world, scheduler = self.world, self.world.scheduler
        for sid in world.members:
            world.start(sid)
        for node in self.nodes:
            node.start()
        for number in range(self.options["instances"]):
            self._register(_instance("web", f"w{number}", "10.1.0.1", checks=(self._ttl_check(),)))
        scheduler.after(self.options["duration"] // self.options["changes"], self._change)
        for expiring_instance in self.expiring.values():
            expiring_instance.live()
        self._poll()
        self.nemesis.start()
        self.run_until(self.options["duration"], EVENTS_MAX)
        if not world.failure:
            world.trace.note(scheduler.now, kinds.PHASE, "", text="faults end, all are up")
            self.nemesis.stop(world.members)
            for node in self.nodes:
                node.start()
            self._recover()
        machines = [*world.machines.values(), *world.client_machines]
        return self.result(self.nemesis.schedule, self._operations, [machine.name for machine in machines])

    # ---- healthy instances

    def _register(self, instance: Instance) -> None:
        """Register the instance, and retry until that succeeds."""
        key = instance.key

        def done(problem: str) -> None:
            if not problem and key not in self._since:
                self._since[key] = self._last_acknowledged[key] = self.world.scheduler.now
                self._heartbeat(key)

        if key not in self._since:
            self._on_random_node(lambda registry: registry.register(instance, done))
            self.world.scheduler.after(SECOND, self._register, instance)

    def _heartbeat(self, key: Key) -> None:
        now = self.world.scheduler.now
        pause = self._ttl // _HEARTBEATS_PER_TTL

        def done(problem: str) -> None:
            # A client waits for a response only until its next heartbeat.
            if not problem and self.world.scheduler.now - now < pause:
                if now - self._last_acknowledged[key] > self._gap:
                    self._since[key] = now
                self._last_acknowledged[key] = max(self._last_acknowledged[key], now)

        def call(registry: Registry) -> None:
            registry.heartbeat(key, _CHECK, PASSING, "", done)

        if self.options["loyal"]:
            turn = self._at.setdefault(key, 0) + (now - self._last_acknowledged[key] > pause * 3 // 2)
            self._at[key] = turn
            self.nodes[turn % len(self.nodes)].run_in_process(call)
        else:
            self._on_random_node(call)
        self.world.scheduler.after(pause, self._heartbeat, key)

    def heartbeat_forwarded(self, node: int, key: Key) -> None:
        if key in self.expiring:
            self.expiring[key].heartbeat_forwarded(node)

    def instance_changed(self, node: int, key: Key, before: Instance | None, after: Instance | None) -> None:
        if key in self.expiring:
            self.expiring[key].changed(node, before, after)
        elif after is None or after.health == CRITICAL:
            self._expired(node, key)

    def _expired(self, node: int, key: Key) -> None:
        """Check an instance that a node sees as critical or removed."""
        now, since = self.world.scheduler.now, self._since.get(key)
        self.world.probe("expired")
        if since is not None and now - self._last_acknowledged[key] <= self._gap and now - since > self._ttl:
            seconds = (now - since) / SECOND
            self.world.report_violation(
                f"health: node {node} sees {key.id} expire, although its heartbeats were acknowledged for "
                f"{seconds:.1f} s"
            )

    # ---- instances that expire

    def _poll(self) -> None:
        if not self.busy:
            return
        conditions = self.world.network.conditions
        if conditions.loss or conditions.slowdown > 1:
            self.network_at_fault = self.world.scheduler.now
        for node in self.nodes:
            node.poll()
        for expiring_instance in self.expiring.values():
            expiring_instance.poll(self.network_at_fault)
        self.world.scheduler.after(POLL_INTERVAL, self._poll)

    # ---- instances that register and deregister

    def _change(self) -> None:
        if not self.busy:
            return
        stream, scheduler = self._stream, self.world.scheduler
        key = Key("db", f"d{stream.between(0, 5)}", node_name("10.1.0.2"))
        if key not in self._open:
            self._open[key] = scheduler.now
            self._operations += 1
            there = self._present.pop(key, 0) > 0
            self._set_registered(key, not there)
        self._on_random_node(self._read)
        scheduler.after(stream.around(self.options["duration"] // self.options["changes"]), self._change)

    def _set_registered(self, key: Key, registered: bool) -> None:
        """Register or deregister the instance, and retry while the outcome is unknown."""
        scheduler = self.world.scheduler
        again = scheduler.now + _RETRY_INTERVAL
        began = self._open[key] = scheduler.now

        def done(problem: str) -> None:
            if self._open.get(key) == began and problem in ("", UNKNOWN):
                del self._open[key]
                self._present[key] = scheduler.now if registered else -scheduler.now

        def late() -> None:
            if self._open.get(key) == began:
                self._set_registered(key, registered)

        if registered:
            instance = Instance(*key, address="10.1.0.2", port=scheduler.now // SECOND + 1)
            self._on_random_node(lambda registry: registry.register(instance, done))
        else:
            self._on_random_node(lambda registry: registry.deregister(key, done))
        scheduler.at(again, late)

    def _read(self, registry: Registry) -> None:
        """Check that a consistent read shows every acknowledged change."""
        before = dict(self._present)

        def fresh(seen: bool) -> None:
            if not seen:
                return
            self.world.probe("consistent read")
            for key, since in before.items():
                if self._present.get(key) == since and (registry.catalog.instance(key) is not None) != (since > 0):
                    state = "misses" if since > 0 else "still shows"
                    self.world.report_violation(f"consistency: {registry.member} {state} {key.id}")

        registry.sync_read(fresh, quorum=True)

    def _on_random_node(self, call: Any) -> None:
        self._stream.choice(self.nodes).run_in_process(call)

    # ---- recovery

    def _recover(self) -> None:
        world = self.world
        self.busy = False
        for expiring_instance in self.expiring.values():
            expiring_instance.active = False
        healed = world.scheduler.now
        # The sessions of dead nodes must expire, and the checks that they ran start again.
        timeout = recovery_timeout(self.options, False) + 4 * self._ttl
        self.wait_until(lambda: not self._convergence_problem(), timeout, 100 * MILLISECOND, self._convergence_problem)
        self.recovery = world.scheduler.now - healed
        if not world.failure:
            self._reconnect(timeout)
        if not world.failure:
            self._check_final_expiry()

    def _reconnect(self, timeout: int) -> None:
        """Wait until each node reaches the ensemble. A node with a correct catalog may still be disconnected."""
        reached: dict[str, bool] = {}

        def read(registry: Registry) -> None:
            registry.sync_read(lambda seen: reached.update({registry.member: seen}), quorum=True)

        def all_reached() -> bool:
            if sum(reached.values()) == len(self.nodes):
                return True
            for node in self.nodes:
                node.run_in_process(read)
            return False

        self.wait_until(all_reached, timeout, 100 * MILLISECOND, lambda: "some node does not reach the ensemble")

    def _check_final_expiry(self) -> None:
        """Check that an instance without heartbeats is critical everywhere one second after its TTL."""
        scheduler = self.world.scheduler
        key, began = Key("web", "dead", node_name("10.1.0.3")), [0]
        instance = Instance(*key, address="10.1.0.3", port=80, checks=(self._ttl_check(),))

        def registered(problem: str) -> None:
            began[0] = scheduler.now

        def known(health: str) -> bool:
            seen = [node.registry.catalog.instance(key) if node.registry is not None else None for node in self.nodes]
            return all(one is not None and one.health == health for one in seen)

        self.nodes[0].run_in_process(lambda registry: registry.register(instance, registered))
        self.wait_until(lambda: began[0] > 0, _RETRY_INTERVAL, MILLISECOND, lambda: "no instance can be registered")
        timeout = began[0] + self._ttl + SECOND - scheduler.now
        self.wait_until(
            lambda: known(CRITICAL), timeout, 10 * MILLISECOND, lambda: "a dead instance is not critical in time"
        )

    def _convergence_problem(self) -> str:
        """Describe the first difference from the expected final state, or return "" if there is none."""
        leader = self.world.member(self.world.leader())
        if leader is None:
            return "the ensemble has no leader"
        tree = leader.server.tree.nodes
        stored = {path for path in tree if path.startswith("/quorate/registry/services/") and path.count("/") == 5}
        states = []
        for node in self.nodes:
            registry = node.registry
            if registry is None or not registry.loaded:
                return f"node {node.number} has not loaded the catalog"
            if len(registry.catalog) != len(stored):
                return f"node {node.number} has {len(registry.catalog)} instances, the ensemble {len(stored)}"
            late = [number for number, reader in enumerate(node.readers) if reader.seen != reader.state()]
            if late:
                return f"reader {late[0]} at node {node.number} has not seen the last change"
            states.append(dict(registry.catalog.all()))
        if any(state != states[0] for state in states):
            return "the nodes have different catalogs"
        healthy = {key: instance for key, instance in states[0].items() if instance.health != CRITICAL}
        critical = [key for key in states[0] if key not in healthy and key not in self.expiring]
        if critical:
            return f"{critical[0].id} is critical"
        if len(self._since) != self.options["instances"]:
            return "some instance is not registered"
        if self.options["curator"]:
            shown = {
                path: json.loads(node.data or b"{}")
                for path, node in tree.items()
                if path.startswith("/services/") and path.count("/") == 3
            }
            expected = {f"/services/{one.service}/{one.unique_id}": one.port for one in healthy.values()}
            if {path: fields["port"] for path, fields in shown.items()} != expected:
                return f"Curator's clients see {sorted(shown)}, expected {sorted(expected)}"
        return ""

    def _ttl_check(self) -> Check:
        return Check(_CHECK, status=PASSING, kind=TTL, ttl_ms=self._ttl // MILLISECOND)


SIMULATION = run.ProtocolSimulation(Run, swarm)


def _instance(service: str, id: str, address: str, checks: tuple[Check, ...]) -> Instance:
    """Return an instance on the node of its address."""
    return Instance(service, id, node_name(address), address, 80, checks=checks)
