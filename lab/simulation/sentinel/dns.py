"""The name service that simulated sentinels use."""

from collections.abc import Callable

from quorate.common.environment import Environment


class Dns:
    """A DNS server with ``records`` (IP addresses by host name) and a ``delay`` per lookup in nanoseconds."""

    def __init__(self, records: dict[str, list[str]], delay: int) -> None:
        self.records = records
        self.behave(delay, False)

    def behave(self, delay: int, failing: bool) -> None:
        """Set the delay of later lookups. If ``failing`` is set, they end without a result, as after a timeout."""
        self._delay = delay
        self._failing = failing

    def resolve(self, env: Environment, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Implement ``sentinel.monitor.resolver.Lookup`` for the process of ``env``."""
        found = None if self._failing else list(self.records.get(host, ()))
        env.call_at(env.now() + self._delay, lambda: done(found))
