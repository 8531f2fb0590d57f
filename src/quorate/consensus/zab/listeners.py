"""The listening sockets of one kind of port. A reconfig can move them, and a member can have several addresses."""

from collections.abc import Callable, Iterable
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment, Handler, Listener, Timer
from quorate.consensus.zab.configuration import Address
from quorate.errors import UsageError

log = getLogger(__name__)

RETRY = 500 * MILLISECOND
"""The interval at which an unavailable address is tried again."""


class Listeners:
    """Listens on a set of addresses. Accepted connections stay open when the set changes."""

    def __init__(
        self, env: Environment, accept: Callable[[], Handler], backlog: int = 0, members: bool = False
    ) -> None:
        """Create the set, without addresses. The arguments are those of ``Environment.listen``."""
        self._env = env
        self._accept = accept
        self._backlog = backlog
        self._members = members
        self._open: dict[Address, Listener] = {}
        self._missing: dict[Address, UsageError] = {}
        self._timer: Timer | None = None

    @property
    def error(self) -> UsageError | None:
        """The error of the first address, if there are addresses and none is available."""
        return None if self._open else next(iter(self._missing.values()), None)

    def start(self, addresses: Iterable[Address]) -> None:
        """Like ``move``, but raise UsageError if there are addresses and none is available."""
        self._bind(addresses)
        if self.error is not None:
            raise self.error
        self._retry_later(())

    def move(self, addresses: Iterable[Address]) -> None:
        """Listen on exactly these addresses. An unavailable one is logged, and tried until it is free."""
        reported = tuple(self._missing)
        self._bind(addresses)
        self._retry_later(reported)

    def close(self) -> None:
        self._bind(())

    def _bind(self, addresses: Iterable[Address]) -> None:
        distinct_addresses = list(dict.fromkeys(addresses))
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for address in [address for address in self._open if address not in distinct_addresses]:
            self._open.pop(address).close()
        self._missing = {}
        for address in distinct_addresses:
            if address not in self._open:
                try:
                    self._open[address] = self._env.listen(
                        address.host, address.port, self._accept, self._backlog, members=self._members
                    )
                except UsageError as error:
                    self._missing[address] = error

    def _retry_later(self, reported: tuple[Address, ...]) -> None:
        for address, error in self._missing.items():
            if address not in reported:
                log.error("%s; trying again until it is available", error)
        if self._missing:
            self._timer = self._env.call_at(self._env.now() + RETRY, lambda: self.move([*self._open, *self._missing]))
