"""The table of simulated protocols, by their names on the command line."""

from difflib import get_close_matches
from typing import Final

from lab.simulation.engine.loader import import_simulation
from lab.simulation.engine.result import Simulation
from quorate.errors import UsageError

PROTOCOLS: Final[dict[str, str]] = {
    "zab": "lab.simulation.zookeeper.run:SIMULATION",
    "paxos": "lab.simulation.paxos.run:SIMULATION",
    "intents": "lab.simulation.intents.run:SIMULATION",
    "txn": "lab.simulation.transactions.run:SIMULATION",
    "sentinel": "lab.simulation.sentinel.run:SIMULATION",
    "registry": "lab.simulation.registry.run:SIMULATION",
    "agents": "lab.simulation.agents.run:SIMULATION",
    "kafka": "lab.simulation.kafka.run:SIMULATION",
    "outbox": "lab.simulation.outbox.run:SIMULATION",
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
