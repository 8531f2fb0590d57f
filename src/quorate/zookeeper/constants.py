"""The documented import path of the constants that users of the client need."""

from quorate.zookeeper.protocol.constants import Code, Event, KeeperState

__all__ = ["Code", "Event", "KeeperState"]
