"""A single INFO request to a server that is not monitored."""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor.instances import NO_REPORT, InstanceLink, Master, RedisReplica
from quorate.sentinel.monitor.links import Link
from quorate.sentinel.monitor.resolver import Endpoint
from quorate.sentinel.monitor.services import Services
from quorate.sentinel.protocol.info_parser import ParsedInfo
from quorate.sentinel.protocol.resp import Value

PROBE_TIMEOUT = 2000 * MILLISECOND


class InfoProbe:
    """The ``LinkOwner`` of a link that is opened once. It sends no hellos, and ignores those that it receives."""

    def __init__(
        self, services: Services, master: Master, address: tuple[str, int], done: Callable[[ParsedInfo], None]
    ) -> None:
        """Connect with the credentials of ``master``. ``done`` receives the INFO, or ``NO_REPORT`` if there is none."""
        self._env = env = services.env
        self._done: Callable[[ParsedInfo], None] | None = done
        self._link: InstanceLink = Link(env, services.config, services.parameters, services.resolver, self)
        self._timer = env.call_at(env.now() + PROBE_TIMEOUT, lambda: self._finish(None))
        services.resolver.find(*address, lambda found: self._open(master, found))

    def _open(self, master: Master, found: Endpoint | None) -> None:
        if found is not None and not self._link.ended:
            self._link.users.append(RedisReplica(master, Endpoint(found.ip, found.port), self._link, self._env.now()))
            self._link.open()

    def _finish(self, reply: Value) -> None:
        done, self._done = self._done, None
        if done is not None:
            self._timer.cancel()
            self._link.end()
            done(ParsedInfo(reply.decode("utf-8", "surrogateescape")) if isinstance(reply, bytes) else NO_REPORT)

    # ---- LinkOwner

    def opened(self, link: InstanceLink) -> None:
        link.send(self._finish, "INFO")

    def lost(self, link: InstanceLink, reason: str) -> None:
        pass

    def hello_received(self, link: InstanceLink, payload: bytes) -> None:
        pass

    def watch(self, link: InstanceLink, delay: int = 0) -> None:
        pass

    def arm(self, link: InstanceLink) -> None:
        pass

    def remove_if_duplicate(self, instance: object) -> bool:
        return False
