"""The server settings that affect keys and sessions, with Consul's names."""

from quorate.servers.consul.timings import SESSION_TTL_MIN

SIZE_DEFAULT = 512 << 10


class ConsulSettings:
    """Sizes are in bytes. ``session_ttl_min`` is in nanoseconds, and 0 selects the default."""

    def __init__(
        self,
        session_ttl_min: int = 0,
        kv_max_value_size: int = SIZE_DEFAULT,
        txn_max_req_len: int = SIZE_DEFAULT,
    ) -> None:
        self.session_ttl_min = session_ttl_min or SESSION_TTL_MIN
        self.kv_max_value_size = kv_max_value_size
        self.txn_max_req_len = max(txn_max_req_len, kv_max_value_size)
