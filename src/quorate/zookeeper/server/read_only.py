"""Read-only mode: a member without a quorum serves reads (readonlymode.enabled; ReadOnlyZooKeeperServer.java).

The member serves only transactions that are known to be committed, so no client sees a write that a later leader
discards, and the uncommitted tail can still be truncated. After a restart, the tree holds only the snapshot. The
watermark then tells how much of the log was committed.
"""

from logging import getLogger
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.consensus.contract import NEVER
from quorate.consensus.zab.messages import State
from quorate.consensus.zab.peer import Peer
from quorate.zookeeper.server.server import Server

log = getLogger(__name__)

_GRACE_MIN_MS: Final = 2000


class ReadOnlyMode:
    """Starts and ends read-only mode. As in Apache, it starts when an election has lasted a tick, or at least 2 s."""

    def __init__(self, tick_ms: int, committed: int) -> None:
        """Create the mode. ``committed`` is the last zxid of the recovered log that is known to be committed, or 0."""
        self.deadline = NEVER
        """The time at which ``tick`` must be called, or NEVER."""
        self._grace = max(tick_ms, _GRACE_MIN_MS) * MILLISECOND
        self._committed = committed

    def role_changed(self, server: Server, state: int, now: int) -> None:
        """End the mode before a leader can change the tree, and start the grace period if an election begins."""
        if server.read_only:
            log.info("read-only mode ends")
            server.stop_serving()
        self.deadline = now + self._grace if state == State.LOOKING else NEVER

    def tick(self, server: Server, peer: Peer, now: int) -> None:
        if self.deadline == NEVER or now < self.deadline:
            return
        self.deadline = NEVER
        replica = peer.replica
        if replica.events:
            return  # the election has just ended, and the next drain reports the new role
        if replica.incomplete:
            log.warning("there is no quorum, but this member's history is incomplete, so it serves no reads")
            return
        history = replica.history
        if self._committed in history:
            for entry in history.commit(self._committed):
                server.apply(entry)
        log.warning(
            "there is no quorum; serving read-only clients as of zxid %#x, without %d logged transactions that are not "
            "known to be committed",
            server.tree.last_zxid,
            len(history.tail()),
        )
        server.serve_read_only()
