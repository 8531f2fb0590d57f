"""The epoch and lag of members. Each service defines them differently (see ``Service.measure``)."""

from collections.abc import Sequence
from typing import Final

from quorate.cluster.services.table import Address, Progress, Service
from quorate.console.language import _
from quorate.errors import RemoteProtocolError

UNKNOWN: Final = "-"


def progress_of(service: Service, address: Address, responses: Sequence[bytes]) -> Progress:
    """Parse a member's progress, or return an empty one if the responses do not contain it."""
    try:
        return service.measure.read(address, responses)
    except ValueError, LookupError, TypeError, OverflowError, RemoteProtocolError:
        return Progress()


def epoch(own: Progress, everyone: Sequence[Progress]) -> str:
    """Format the member's epoch, or a range if it has several.

    A Redis server is shown with the epoch that the sentinels report for its master.
    """
    config_epochs = [other.masters[own.master] for other in everyone if own.master in other.masters]
    epochs = [max(config_epochs)] if config_epochs else own.epochs
    if not epochs:
        return UNKNOWN
    return str(epochs[0]) if min(epochs) == max(epochs) else _("{low} to {high}", low=min(epochs), high=max(epochs))


def lag(own: Progress, peers: Sequence[Progress]) -> str:
    """Format the distance to the most advanced of ``peers``, summed over all logs. ``peers`` includes the member."""
    if not own.positions or any(peer.era > own.era for peer in peers):
        return UNKNOWN
    known = [own.ends, *(peer.positions for peer in peers if peer.era == own.era)]
    return str(sum(max(one.get(log, at) for one in known) - at for log, at in own.positions.items()))
