"""Read-only mode: a member without a quorum serves reads (readonlymode.enabled; ReadOnlyZooKeeperServer.java).

The member serves only transactions that are known to be committed, so no client sees a write that a later leader
discards, and the uncommitted tail can still be truncated. After a restart, the tree holds only the snapshot. The
superblock then tells how much of the log was committed. A snapshot is fuzzy, so it is served only together with the
transactions that were applied while it was written.

The zxid in the snapshot's digest identifies the last of those transactions. Without a digest, the member uses the
highest zxid of any znode. It does not enter the mode if its log lacks those transactions, if it knows that it has lost
a part of its history, or if it has adopted a leader's snapshot and has not served clients since.

A restart makes a member forget that it has just adopted a snapshot. That snapshot may include a deletion or an ACL
change that is newer than the highest zxid of any znode. If an Apache server wrote it, it may also include an
uncommitted write.
"""

from logging import getLogger

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.consensus.zab.timings import READ_ONLY_GRACE_MIN
from quorate.servers.zookeeper.persistence.store import Recovered
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE
from quorate.servers.zookeeper.server.server import Server
from quorate.servers.zookeeper.tree.data_tree import DataTree

log = getLogger(__name__)


def _fuzzy_end(tree: DataTree) -> int:
    """Return the last zxid whose changes may be present in a tree that was loaded from a fuzzy snapshot."""
    if tree.snapshot_digest is not None and tree.snapshot_digest[0] > tree.last_zxid:
        return tree.snapshot_digest[0]
    # Scan the nodes, because the file may have no digest, or be a copy of a leader's stream. Skip the config node,
    # whose mzxid is the version of the member list.
    return max(max(node.mzxid, node.pzxid) for path, node in tree.nodes.items() if path != CONFIG_NODE)


class ReadOnlyMode:
    """Starts and ends read-only mode.

    As in Apache, the mode starts when the member has had no quorum for a tick or for 2 s, whichever is longer.

    The end of an election does not end the mode, because the leader may still lack the quorum of a pending reconfig.
    """

    def __init__(self, tick_ms: int, recovered: Recovered) -> None:
        self.deadline = NEVER
        """The time at which ``tick`` must be called, or NEVER."""
        self._grace = max(tick_ms * MILLISECOND, READ_ONLY_GRACE_MIN)
        # A transaction that has left a trace in the snapshot was applied, so it was committed.
        self._exact_from = _fuzzy_end(recovered.tree)
        self._committed = max(recovered.committed, self._exact_from)
        self._synchronizing = False
        self._awaits_quorum = False

    def tree_replaced(self, server: Server) -> None:
        """Suspend the mode until the member serves again, because its tree is replaced by a leader's snapshot.

        Until UPTODATE, that tree may be fuzzy, older than the previous one or, if it came from an Apache leader, not
        committed.
        """
        self.update(server, awaits_quorum=False)
        self._synchronizing = True

    def synchronized(self) -> None:
        """Record that the member serves, so its tree is exact."""
        self._synchronizing, self._exact_from = False, 0

    def update(self, server: Server, awaits_quorum: bool) -> None:
        """Start the grace period, or end the mode. Call it before a leader can change the tree."""
        if awaits_quorum == self._awaits_quorum:
            return
        self._awaits_quorum = awaits_quorum
        self.deadline = server.env.now() + self._grace if awaits_quorum else NEVER
        if server.read_only:
            log.info("read-only mode ends")
            server.stop_serving()

    def tick(self, server: Server, peer: Peer, now: int) -> None:
        self.update(server, peer.awaits_quorum)
        replica = peer.replica
        if self.deadline == NEVER or now < self.deadline or replica.events:
            return  # If the core has pending events, the member must handle them first.
        self.deadline = NEVER
        if replica.incomplete or peer.election.abstains:
            log.warning("there is no quorum, but this member's history is incomplete, so it serves no reads")
            return
        history = replica.history
        if self._committed in history:
            for entry in history.commit(self._committed):
                server.apply(entry)
        if self._synchronizing or server.tree.last_zxid < self._exact_from:
            log.warning("there is no quorum, but this member's snapshot needs a leader's log, so it serves no reads")
            return
        log.warning(
            "there is no quorum; serving read-only clients as of zxid %#x, without %d logged transactions that are not "
            "known to be committed",
            server.tree.last_zxid,
            len(history.tail()),
        )
        server.tree.publish_config(replica.active.text, replica.active.version, server.env.wall_ms())
        server.serve_read_only()
