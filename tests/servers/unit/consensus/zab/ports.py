"""A network for the election port and the quorum port. The test plays the other ends of the connections."""

from collections.abc import Callable
from random import Random

from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.environment import Handler, Listener
from quorate.errors import UsageError
from quorate.servers.consensus.zab.quorum_auth import IncomingLogin, OutgoingLogin, QuorumSasl

LOGIN = ("member", "secret")
REQUIRED = QuorumSasl(dict([LOGIN]), required=True, login=LOGIN)
OPTIONAL = QuorumSasl(dict([LOGIN]), required=False, login=None)


class _Sink:
    """A handler that ignores everything."""

    def connected(self, connection: object) -> None: ...

    def received(self, data: bytes) -> None: ...

    def writing_paused(self) -> None: ...

    def writing_resumed(self) -> None: ...

    def closed(self, reason: str) -> None: ...


class End(FakeConnection):
    """The other end of a connection."""

    def __init__(self, clock: Clock, handler: Handler) -> None:
        super().__init__(clock, handler)
        self.send = handler.received
        self._replies = FakeConnection(clock, _Sink())

    def log_in(self, then: bytes = b"") -> None:
        """Log in as the dialler. ``then`` arrives together with the last message of the login."""
        login = OutgoingLogin(LOGIN, Random(1).randbytes, self._replies)
        self.send(self._replies.take())
        login.feed(self.take(), self._replies)
        self.send(self._replies.take() + then)
        assert login.feed(self.take(), self._replies) is not None

    def accept_login(self, then: bytes = b"") -> None:
        """Accept the login of the dialler. ``then`` arrives together with the last message of the login."""
        login = IncomingLogin(REQUIRED, Random(1).randbytes)
        assert login.feed(self.take(), self._replies) is None
        self.send(self._replies.take())
        assert login.feed(self.take(), self._replies) is not None
        self.send(self._replies.take() + then)


class _Port:
    def __init__(self, network: Ports, address: tuple[str, int]) -> None:
        self.address = address
        self._network = network

    def close(self) -> None:
        del self._network.ports[self.address]


class Ports(Clock):
    """An environment whose dials stay in ``dials`` until the test answers or refuses them."""

    def __init__(self) -> None:
        super().__init__()
        self.ports: dict[tuple[str, int], Callable[[], Handler]] = {}
        self.dials: list[tuple[str, Handler]] = []

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        if (host, port) in self.ports:
            raise UsageError(f"{host}:{port} is in use")
        self.ports[host, port] = accept
        return _Port(self, (host, port))

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.dials.append((host, handler))

    @property
    def dialled(self) -> list[str]:
        return [host for host, _ in self.dials]

    def call(self, data: bytes = b"") -> End:
        """Connect to the only open port, and send ``data``."""
        (accept,) = self.ports.values()
        end = End(self, accept())
        if data:
            end.send(data)
        return end

    def answer(self) -> End:
        """Complete the oldest dial."""
        return End(self, self.dials.pop(0)[1])

    def refuse(self) -> None:
        """Fail the oldest dial."""
        self.dials.pop(0)[1].closed("refused")
