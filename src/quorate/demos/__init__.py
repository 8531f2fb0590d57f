"""The demos of ``quorate demo``: one module for each consistency mechanism.

A demo shows what goes wrong without the mechanism, the mechanism at work, and a fault. It starts real processes with
``quorate.testing``, uses ordinary clients, and checks every claim that it prints.

Each module has a function ``run(demo)``. ``narration`` writes its output, ``pager`` shows that, and ``zh.toml`` has the
Chinese texts.
"""

from typing import Final, NamedTuple

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.

TABLE_MARKER: Final = "postgres"
"""A file in the run's temporary directory. If it exists, the run may have created tables in the user's database."""


class Mechanism(NamedTuple):
    """A mechanism's name, the module of its demo in this package, and the module that implements it."""

    title: str
    demo: str
    source: str
    client: str = ""
    """The client library that the demo imports, if any."""


MECHANISMS: Final = {
    "2pc": Mechanism("Two-phase commit", "two_phase_commit", "transactions.protocol.commit"),
    "optimistic": Mechanism("Optimistic locking", "optimistic_locking", "optimistic.core"),
    "paxos": Mechanism("Multi-Paxos", "paxos", "consensus.paxos.peer"),
    "zab": Mechanism("Zab", "zab", "consensus.zab.leader", "kazoo"),
    "kafka": Mechanism("Kafka's replication", "kafka_replication", "kafka.replication.isr", "kafka"),
    "sentinel": Mechanism("Redis Sentinel", "redis_sentinel", "sentinel.monitor.state_machine", "redis"),
    "registry": Mechanism("Service registry", "service_registry", "registry.curator.bridge", "kazoo"),
    "outbox": Mechanism("Outbox and inbox", "outbox", "outbox.relay"),
}
"""The mechanisms by the name that ``quorate demo`` takes."""
