"""The name service that simulated sentinels use."""

from collections.abc import Callable

from quorate.common.environment import Environment


class Dns:
    """``records``: IP addresses by host name. ``delay``: nanoseconds that a look-up takes."""

    def __init__(self, records: dict[str, list[str]], delay: int) -> None:
        self.records = records
        self.behave(delay, False)

    def behave(self, delay: int, failing: bool) -> None:
        """Look-ups from now on take ``delay``. If ``failing``, they end without an answer, as after a timeout."""
        self._delay = delay
        self._failing = failing

    def resolve(self, env: Environment, host: str, done: Callable[[list[str] | None], None]) -> None:
        """A ``sentinel.monitor.monitor.Resolver`` for the process of ``env``."""
        found = None if self._failing else list(self.records.get(host, ()))
        env.call_at(env.now() + self._delay, lambda: done(found))
