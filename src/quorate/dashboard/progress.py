"""The epoch and the lag of members. Each service has its own meaning of both: see "The page" in docs/registry.md."""

from collections.abc import Sequence
from typing import Final

from quorate.cluster.services.table import Address, Progress, Service
from quorate.errors import RemoteProtocolError

UNKNOWN: Final = "-"


def progress_of(service: Service, address: Address, responses: Sequence[bytes]) -> Progress:
    """An empty one if the answers do not tell it."""
    try:
        return service.measure.read(address, responses)
    except (ValueError, LookupError, TypeError, OverflowError, RemoteProtocolError):
        return Progress()


def epoch(own: Progress, everyone: Sequence[Progress]) -> str:
    """A range if the member has several. Redis has no epochs itself: the sentinels give one to each master."""
    given = [other.masters[own.master] for other in everyone if own.master in other.masters]
    epochs = [max(given)] if given else own.epochs
    if not epochs:
        return UNKNOWN
    return str(epochs[0]) if min(epochs) == max(epochs) else f"{min(epochs)} to {max(epochs)}"


def lag(own: Progress, peers: Sequence[Progress]) -> str:
    """The distance to the most advanced of ``peers``, summed over the member's logs. The member is one of ``peers``."""
    if not own.positions or any(peer.era > own.era for peer in peers):
        return UNKNOWN
    known = [own.ends, *(peer.positions for peer in peers if peer.era == own.era)]
    return str(sum(max(one.get(log, at) for one in known) - at for log, at in own.positions.items()))
