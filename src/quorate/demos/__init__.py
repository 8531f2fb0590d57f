"""The demos of ``quorate demo``: one module for each consistency mechanism.

A demo shows what goes wrong without the mechanism, the mechanism at work, and a fault. It starts real processes with
``quorate.testing``, uses ordinary clients, and checks every claim that it prints.

Each module has a function ``run(demo)``. The module ``narration`` reports a demo's progress as ``events``. The modules
``terminal`` and ``page`` display those events. ``zh.toml`` has the Chinese texts, also those of the
``playground``.
"""

from typing import Final, NamedTuple

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.

TABLE_MARKER: Final = "postgres"
"""A file in the run's temporary directory. If it exists, the run may have created tables in the user's database."""


class Mechanism(NamedTuple):
    """A mechanism's name, the problem that it solves, the module of its demo, and the module that implements it."""

    title: str
    problem: str
    demo: str
    source: str
    client: str = ""
    """The client library that the demo imports, if any."""


MECHANISMS: Final = {
    "2pc": Mechanism(
        "Two-phase commit", "One change spans several systems", "two_phase_commit", "transactions.protocol.commit"
    ),
    "optimistic": Mechanism(
        "Optimistic locking", "Several clients change the same value", "optimistic_locking", "optimistic.core"
    ),
    "paxos": Mechanism("Multi-Paxos", "Replicas must agree on each write", "paxos", "servers.consensus.paxos.peer"),
    "zab": Mechanism("Zab", "Replicas must apply writes in one order", "zab", "servers.consensus.zab.leader", "kazoo"),
    "kafka": Mechanism(
        "Kafka's replication",
        "A log must outlive its server",
        "kafka_replication",
        "servers.kafka.replication.isr",
        "kafka",
    ),
    "sentinel": Mechanism(
        "Redis Sentinel",
        "A failed Redis master must be replaced",
        "redis_sentinel",
        "servers.sentinel.monitor.state_machine",
        "redis",
    ),
    "registry": Mechanism(
        "Service registry",
        "Callers must know which instances are alive",
        "service_registry",
        "servers.registry.curator.bridge",
        "kazoo",
    ),
    "outbox": Mechanism(
        "Outbox and inbox", "A change and its event must both take effect, once", "outbox", "outbox.relay"
    ),
}
"""The mechanisms by the name that ``quorate demo`` takes."""
