"""The timers of SENTINEL DEBUG in milliseconds, with Redis Sentinel's names, order and defaults."""

from collections.abc import Sequence
from itertools import zip_longest

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.protocol.resp import CommandError
from quorate.servers.sentinel.timings import DOWN_AFTER, FAILOVER_TIMEOUT


class DebugParameters:
    """The current timer values. They last for the lifetime of the process, and are never saved."""

    def __init__(self) -> None:
        self.info_period = 10_000
        """The INFO period of masters and healthy replicas. It is one second during a failure or failover."""
        self.ping_period = 1000
        """The PING period. Instances with a short down-after-milliseconds are pinged more often."""
        self.ask_period = 1000
        """The period of ODOWN queries about a master that stays down."""
        self.publish_period = 2000
        """The period of hellos."""
        self.default_down_after = DOWN_AFTER // MILLISECOND
        self.default_failover_timeout = FAILOVER_TIMEOUT // MILLISECOND
        """This and ``default_down_after`` apply to masters that are added later."""
        self.tilt_trigger = 2000
        self.tilt_period = 30_000
        self.slave_reconf_timeout = 10_000
        """The longest wait for a replica to apply REPLICAOF before the next replica is reconfigured."""
        self.min_link_reconnect_period = 15_000
        """The minimum age at which a silent connection is replaced."""
        self.election_timeout = 10_000
        self.script_max_runtime = 60_000
        self.script_retry_delay = 30_000

    def as_dict(self) -> dict[str, int]:
        return {name.upper(): getattr(self, _attribute(name)) for name in NAMES}

    def change(self, arguments: Sequence[str]) -> None:
        """Apply ``name value …`` from left to right. Raise CommandError at the first invalid pair."""
        for name, text in zip_longest(arguments[::2], arguments[1::2]):
            if name.lower() not in NAMES or text is None:
                raise CommandError(f"ERR Unknown option or number of arguments for SENTINEL DEBUG '{name}'")
            value = parse_positive(text)
            if value is None:
                raise CommandError(f"ERR Invalid argument '{text}' for SENTINEL DEBUG '{name}'")
            setattr(self, _attribute(name), value)


NAMES = (
    "info-period",
    "ping-period",
    "ask-period",
    "publish-period",
    "default-down-after",
    "default-failover-timeout",
    "tilt-trigger",
    "tilt-period",
    "slave-reconf-timeout",
    "min-link-reconnect-period",
    "election-timeout",
    "script-max-runtime",
    "script-retry-delay",
)


def _attribute(name: str) -> str:
    return name.lower().replace("-", "_")


def parse_positive(text: str, minimum: int = 1) -> int | None:
    """Parse a number as SENTINEL SET does. Return None if it is below ``minimum`` or has more than 18 digits."""
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        return None
    number = int(text)
    return number if number >= minimum else None
