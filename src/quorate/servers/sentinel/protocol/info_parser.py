"""The parser for the INFO fields that a sentinel needs from a Redis or Valkey server."""

ROLES = {"master": "master", "slave": "slave", "replica": "slave"}
NO_OFFSET = 1
"""The offset that a replica reports if it has no position in any replication stream."""


class ParsedInfo:
    """The fields of one INFO reply. A missing field has the value that Redis Sentinel assumes."""

    def __init__(self, text: str) -> None:
        fields: dict[str, str] = {}
        self.replicas: list[tuple[str, int]] = []
        """The host and port of each replica that is connected to a master."""
        self.synced: list[tuple[str, int]] = []
        """Those of ``replicas`` that have finished their sync and acknowledged an offset."""
        for line in text.split("\r\n"):
            name, colon, value = line.partition(":")
            if not colon:
                continue
            if name.startswith("slave") and name[5:].isdigit():
                replica = _replica(value)
                if replica is not None:
                    self.replicas.append(replica)
                    if ",state=online," in value and ",offset=0," not in value:
                        self.synced.append(replica)
            else:
                fields[name] = value
        get = fields.get
        self.runid = get("run_id", "")[:40]
        self.role = ROLES.get(get("role", ""), "")
        """The role: ``master``, ``slave``, or empty if it is missing."""
        self.link_down_ms = max(parse_number(get("master_link_down_since_seconds", "0")), 0) * 1000
        self.master_host = get("master_host", "")
        self.master_port = parse_number(get("master_port", "0"))
        self.link_up = get("master_link_status", "") == "up"
        self.link_down = self.role == "slave" and not self.link_up
        self.link_was_up = self.link_down and get("master_link_down_since_seconds") != "-1"
        """True if the server is a replica that has lost a working link."""
        self.priority = parse_number(get("slave_priority", "100"))
        """A replica with priority 0 is never promoted."""
        self.offset = parse_number(get("slave_repl_offset" if self.role == "slave" else "master_repl_offset", "0"))
        """The replication offset."""
        self.history_offset = parse_number(get("master_repl_offset", "0"))
        """The highest offset that the server has had under its replication id."""
        self.intact = self.offset == self.history_offset
        """False for a replica that has no data for its replication id, as after a full resync that failed."""
        self.replid = get("master_replid", "")
        """The replication id of the history that the offset refers to."""
        self.replid2 = get("master_replid2", "")
        self.branched_at = parse_number(get("second_repl_offset", "-1"))
        """The first offset after this history branched from ``replid2``."""
        self.histories = tuple([replid for replid in (self.replid, self.replid2) if replid.strip("0")])
        """The replication ids that the server has."""
        self.config_file = get("config_file", "")
        self.uptime_s = parse_number(get("uptime_in_seconds", "0"))
        self.has_keys = "# Keyspace" not in text or "\ndb" in text.rpartition("# Keyspace")[2]
        """False only if the server reports that all its databases are empty."""
        # The count of loaded keys exists since Redis 7.0. Ignore it if there is an append-only file, which can hold
        # keys that the count does not include.
        loaded = get("rdb_last_load_keys_loaded") if get("aof_enabled") == "0" else None
        self.from_snapshot = loaded not in (None, "0")
        """True if the server is known to have loaded its keys from an RDB file."""
        self.started_empty = loaded == "0" or not self.has_keys
        """True if the server has no keys, or is known to have loaded none when it last started or did a full sync."""
        self.never_replicated = len(self.histories) == 1 and get("total_net_repl_input_bytes", "0") == "0"
        """True if nothing shows that this process has been a replica."""
        self.has_input = get("total_net_repl_input_bytes") != "0"
        """False only if the server reports that this process has received no replication data."""
        self.announced = get("replica_announced", "1") != "0"
        """True if the sentinel may list this replica to clients (Redis's setting ``replica-announced``)."""
        self.loading = get("loading", "0") != "0"
        self.async_loading = get("async_loading", "0") != "0"
        """True if a replica loads a snapshot while it serves its old data. It then rejects SLAVEOF too."""
        self.syncing = get("master_sync_in_progress", "0") != "0"
        self.backlog_size = parse_number(get("repl_backlog_size", "0"))
        self.backlog_bytes = parse_number(get("repl_backlog_histlen", "0"))
        maxmemory = parse_number(get("maxmemory", "0"))
        self.free_memory = maxmemory - parse_number(get("used_memory", "0")) if maxmemory else None
        """The bytes that are left below maxmemory, or None if there is no limit."""
        self.failing_over = get("master_failover_state", "no-failover") != "no-failover"
        """True if the server's own FAILOVER command is unfinished. The server then rejects SLAVEOF."""
        name = "valkey" if "valkey_version" in fields else "redis"
        self.version = f"{name} {get(f'{name}_version', '')}".strip()
        """The server's name and version, such as ``redis 7.0.15``."""


def parse_number(text: str) -> int:
    """Parse a decimal number. Return 0 if it is invalid."""
    digits = text[1:] if text[:1] == "-" else text
    return int(text) if digits.isascii() and digits.isdigit() and len(digits) < 20 else 0


def _replica(value: str) -> tuple[str, int] | None:
    """Parse ``ip=10.0.0.2,port=6379,state=online…``, or the ``10.0.0.2,6379,online`` of very old servers."""
    parts = value.split(",")
    named = dict([part.partition("=")[::2] for part in parts])
    host, port = named.get("ip", ""), named.get("port", "")
    if not host and len(parts) >= 2 and "=" not in value:
        host, port = parts[0], parts[1]
    return (host, parse_number(port)) if host and 0 < parse_number(port) <= 65535 else None
