"""The addresses and configuration of a simulated ZooKeeper member, and the record of its durability promises."""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from typing import Any

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.configuration import Address, Configuration, PeerType, ServerSpec
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.config.member_config import MemberConfig

CLIENT_PORT = 2181
QUORUM_PORT = 2888
ELECTION_PORT = 3888


def address_of(sid: int) -> str:
    return f"10.0.0.{sid}"


class MemberPromises:
    """The state that a member has reported as durable, across all its incarnations. Recovery must find it."""

    def __init__(self) -> None:
        self.zxid = 0
        """The last acknowledged entry. A truncation or a snapshot installation resets it."""
        self.accepted_epoch = 0
        self.current_epoch = 0
        self.entries: list[int] = []
        """The zxids written since the latest snapshot, synced or not."""
        self.synced = 0
        """The last entry that the member knows to be durable."""
        self.active = 0
        """The version of the active configuration that it knows to be durable."""
        self.configurations: set[int] = set()
        """The versions that have been durable, as active or pending. No fault destroys configuration files."""

    def forget(self) -> None:
        """Drop all promises, because the disk was damaged or wiped through no fault of the member."""
        self.zxid = self.accepted_epoch = self.current_epoch = self.synced = 0
        self.entries.clear()

    def holds(self, zxid: int) -> bool:
        """Return whether the member knows that the entry is durable."""
        entries = self.entries
        index = bisect_right(entries, zxid) - 1
        return self.synced >= zxid and index >= 0 and entries[index] == zxid

    @property
    def written(self) -> int:
        """The last written entry. A leader's own log counts toward a quorum without a message."""
        return self.entries[-1] if self.entries else 0

    def append(self, entries: Sequence[ZabEntry]) -> None:
        self.entries += [entry.zxid for entry in entries]

    def cut(self, zxid: int) -> list[int]:
        """Remove and return the entries after ``zxid``."""
        kept = bisect_right(self.entries, zxid)
        gone = self.entries[kept:]
        del self.entries[kept:]
        self.synced = min(self.synced, zxid)
        return gone


def member_config(options: Mapping[str, Any], sid: int, members: Sequence[int], voters: Sequence[int]) -> MemberConfig:
    """Return the equivalent of zoo.cfg for member ``sid``."""
    tick_ms = options["tick"] // MILLISECOND
    servers = tuple(
        ServerSpec(
            other,
            Address(address_of(other), QUORUM_PORT),
            Address(address_of(other), ELECTION_PORT),
            PeerType.PARTICIPANT if other in voters else PeerType.OBSERVER,
        )
        for other in members
    )
    return MemberConfig(
        "zoo.cfg",
        create_database=options.get("autocreate", True),
        force_sync=options.get("force_sync", True),
        my_id=sid,
        tick_time=tick_ms,
        init_limit_ticks=options["init_limit"],
        sync_limit_ticks=options["sync_limit"],
        ensemble=Configuration(servers if len(servers) > 1 else ()),
        client_address=Address(address_of(sid), CLIENT_PORT),
        min_session_timeout=2 * tick_ms,
        max_session_timeout=40 * tick_ms,
        local_sessions=options.get("local_sessions", False),
        upgrade_local_sessions=options.get("upgrading", False),
        read_only_mode_enabled=options.get("read_only", False),
        snap_count=options["snap_count"],
        preallocate=options["preallocate"],
        commit_log_count=options["commit_log"],
        purge_interval=10 * tick_ms,
    )
