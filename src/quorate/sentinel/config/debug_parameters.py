"""The timers that SENTINEL DEBUG shows and sets, in milliseconds, with the original's names, order and defaults."""

from collections.abc import Sequence


class DebugParameters:
    """They live as long as the process; no file keeps them."""

    __slots__ = (
        "ask_period",
        "default_down_after",
        "default_failover_timeout",
        "election_timeout",
        "info_period",
        "min_link_reconnect_period",
        "ping_period",
        "publish_period",
        "script_max_runtime",
        "script_retry_delay",
        "slave_reconf_timeout",
        "tilt_period",
        "tilt_trigger",
    )

    def __init__(self) -> None:
        self.info_period = 10_000
        """INFO of masters and healthy replicas; every second where something is going on."""
        self.ping_period = 1000
        """Instances with a short down-after-milliseconds are pinged more often."""
        self.ask_period = 1000
        """How often the others are asked about a master that stays down."""
        self.publish_period = 2000
        """Hellos."""
        self.default_down_after = 30_000
        self.default_failover_timeout = 180_000
        """Both for masters added from now on."""
        self.tilt_trigger = 2000
        self.tilt_period = 30_000
        self.slave_reconf_timeout = 10_000
        """How long a replica may take to obey REPLICAOF before the next one gets its turn."""
        self.min_link_reconnect_period = 15_000
        """A silent connection is replaced only if it is so old."""
        self.election_timeout = 10_000
        self.script_max_runtime = 60_000
        self.script_retry_delay = 30_000

    def as_dict(self) -> dict[str, int]:
        return {name.upper(): getattr(self, _attribute(name)) for name in NAMES}

    def change(self, arguments: Sequence[str]) -> str:
        """Set ``name value …`` from left to right; the error's text, empty if there is none."""
        at = 0
        while at < len(arguments):
            name = arguments[at]
            if name.lower() not in NAMES or at + 1 == len(arguments):
                return f"ERR Unknown option or number of arguments for SENTINEL DEBUG '{name}'"
            value = parse_positive(arguments[at + 1])
            if value is None:
                return f"ERR Invalid argument '{arguments[at + 1]}' for SENTINEL DEBUG '{name}'"
            setattr(self, _attribute(name), value)
            at += 2
        return ""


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
    """The number in ``text`` if it is one of at least ``minimum`` that fits 63 bits, as SENTINEL SET wants it."""
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        return None
    number = int(text)
    return number if number >= minimum else None
