"""The protocols that can be simulated, by the names that the command line knows them by."""

from difflib import get_close_matches
from typing import Final

from quorate.errors import UsageError
from quorate.simulation.engine.loader import import_simulation
from quorate.simulation.engine.result import Simulation

PROTOCOLS: Final[dict[str, str]] = {
    "zab": "quorate.simulation.zookeeper.run:SIMULATION",
    "paxos": "quorate.simulation.paxos.run:SIMULATION",
    "shards": "quorate.simulation.shards.run:SIMULATION",
    "txn": "quorate.simulation.transactions.run:SIMULATION",
    "sentinel": "quorate.simulation.sentinel.run:SIMULATION",
    "registry": "quorate.simulation.registry.run:SIMULATION",
    "kafka": "quorate.simulation.kafka.run:SIMULATION",
}
"""Where each simulation is: ``module:attribute``. Nothing is imported before it is asked for."""


def location(name: str) -> str:
    """Where the simulation of a protocol is; ``module:attribute`` is one of your own. Raises UsageError for a name that there is not."""
    if ":" in name:
        return name
    found = PROTOCOLS.get(name)
    if found is None:
        close = get_close_matches(name, PROTOCOLS, 3) or list(PROTOCOLS)
        raise UsageError(f"unknown protocol {name!r}: expected {' or '.join(close)}")
    return found


def load(name: str) -> Simulation:
    """The simulation of a protocol. Raises UsageError for a name that there is not."""
    return import_simulation(location(name))
