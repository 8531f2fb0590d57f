"""The table of simulated protocols, by their names on the command line."""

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
    "agents": "quorate.simulation.agents.run:SIMULATION",
    "kafka": "quorate.simulation.kafka.run:SIMULATION",
}
"""The location of each simulation, as ``module:attribute``. A module is imported only when it is needed."""


def location(name: str) -> str:
    """Return the location of a protocol's simulation.

    Args:
        name: a key of ``PROTOCOLS``, or the ``module:attribute`` of a custom simulation.

    Raises:
        UsageError: the name is unknown.
    """
    if ":" in name:
        return name
    found = PROTOCOLS.get(name)
    if found is None:
        close = get_close_matches(name, PROTOCOLS, 3) or list(PROTOCOLS)
        raise UsageError(f"unknown protocol {name!r}: expected {' or '.join(close)}")
    return found


def load(name: str) -> Simulation:
    """Import and return the simulation of a protocol.

    Args:
        name: as for :func:`location`.

    Raises:
        UsageError: the name is unknown, or there is no simulation at its location.
    """
    return import_simulation(location(name))
