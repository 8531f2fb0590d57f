"""The listening sockets of one kind of port. A reconfig can move them, and a member can have several addresses."""

from collections.abc import Callable, Iterable
from functools import partial
from logging import getLogger

from quorate.common.environment import Environment, Handler, Listener, Timer
from quorate.common.names import Resolve, no_dns
from quorate.errors import UnavailableError, UsageError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.names import Resolved, resolve_all
from quorate.servers.consensus.zab.timings import BIND_RETRY_INTERVAL

log = getLogger(__name__)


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
        self._resolve: Resolve = no_dns
        self._addresses: list[Address] = []
        self._open: dict[Address, Listener] = {}
        self._missing: dict[Address, UsageError] = {}
        self._timer: Timer | None = None
        self._attempts = 0
        """The number of attempts so far, which identifies the result of an obsolete lookup."""
        self._retries = 0
        self._give_up: Callable[[UsageError], None] | None = None

    @property
    def listening(self) -> bool:
        """Whether one of the current addresses is open."""
        return any(address in self._open for address in self._addresses)

    def start(self, addresses: Iterable[Address]) -> None:
        """Listen at once, or raise UsageError. It waits for the lookup of a name, so use it only before serving."""
        self._addresses = list(dict.fromkeys(addresses))
        for address in self._addresses:
            self._listen(address)

    def limit_retries(self, retries: int, give_up: Callable[[UsageError], None]) -> None:
        """Call ``give_up`` if no address has ever been available after this many retries."""
        self._retries, self._give_up = retries, give_up

    def move(self, addresses: Iterable[Address], resolve: Resolve = no_dns) -> None:
        """Listen on exactly these addresses. An unavailable one is logged, and tried again until it is available.

        The former addresses stay open until the new names have been looked up.
        """
        distinct = list(dict.fromkeys(addresses))
        if distinct != self._addresses:
            self._addresses, self._resolve = distinct, resolve
            self._attempt()

    def close(self) -> None:
        self.move(())

    def _attempt(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._attempts += 1
        absent = [address for address in self._addresses if address not in self._open]
        resolve_all(self._resolve, absent, partial(self._bind, self._attempts))

    def _bind(self, attempt: int, found: Resolved) -> None:
        if attempt != self._attempts:
            return
        for address in [address for address in self._open if address not in self._addresses]:
            self._open.pop(address).close()
        reported, self._missing = self._missing, {}
        for address in [address for address in self._addresses if address not in self._open]:
            try:
                if not found[address.host]:
                    raise UnavailableError(f"cannot listen on {address}: the name does not resolve")
                self._listen(address)
            except UsageError as error:
                self._missing[address] = error.with_traceback(None)
                if address not in reported:
                    log.error("%s; trying again every second", error)
            else:
                if address in reported:
                    log.info("listening on %s", address)
        if self._missing:
            self._retry_later()

    def _listen(self, address: Address) -> None:
        host, port = address
        self._open[address] = self._env.listen(host, port, self._accept, self._backlog, members=self._members)
        self._give_up = None

    def _retry_later(self) -> None:
        if self._give_up is not None and not self._retries:
            self._give_up(next(iter(self._missing.values())))
        else:
            self._retries -= 1
            self._timer = self._env.call_at(self._env.now() + BIND_RETRY_INTERVAL, self._attempt)
