"""The ``[kv.consul]`` table of node.toml: the server settings that clients notice, with Consul's names.

::

    session_ttl_min = "10s"       # the shortest TTL that a session may have
    kv_max_value_size = 524288    # the size limit of a value, in bytes
    txn_max_req_len = 524288      # the size limit of a transaction's body; at least kv_max_value_size
    http_max_conns_per_client = 0 # the HTTP connections of one address; 0 is no limit, whereas Consul's default is 200
"""

from quorate.common.go_duration import parse_duration
from quorate.common.time_units import DAY, SECOND
from quorate.common.toml import Table
from quorate.errors import ConfigError
from quorate.kv.protocol import commands

TTL_MIN_DEFAULT = 10 * SECOND
TTL_MAX = 1 * DAY
SIZE_DEFAULT = 512 << 10


class ConsulSettings:
    """The parsed table. ``session_ttl_min`` is in nanoseconds, and 0 selects the default."""

    def __init__(
        self,
        session_ttl_min: int = 0,
        kv_max_value_size: int = SIZE_DEFAULT,
        txn_max_req_len: int = SIZE_DEFAULT,
        http_max_conns_per_client: int = 0,
    ) -> None:
        self.session_ttl_min = session_ttl_min or TTL_MIN_DEFAULT
        self.kv_max_value_size = kv_max_value_size
        self.txn_max_req_len = max(txn_max_req_len, kv_max_value_size)
        self.http_max_conns_per_client = http_max_conns_per_client


def load(table: Table) -> ConsulSettings:
    """Parse the table. Raises ConfigError, which names the file and the key."""
    text = table.text("session_ttl_min", "10s")
    try:
        ttl_min = parse_duration(text)
    except ValueError:
        ttl_min = -1
    if not 0 <= ttl_min <= TTL_MAX:
        raise ConfigError(
            f'{table.key("session_ttl_min")}: expected a duration up to 24 hours, for example "10s", found {text!r}',
            table.file,
        )
    settings = ConsulSettings(
        ttl_min,
        table.number("kv_max_value_size", 1, commands.VALUE_MAX, SIZE_DEFAULT),
        table.number("txn_max_req_len", 1, commands.COMMAND_MAX, SIZE_DEFAULT),
        table.number("http_max_conns_per_client", 0, (1 << 31) - 1, 0),
    )
    table.reject_unknown_keys()
    return settings
