"""The size of the master's replication backlog, from which a stalled replica catches up.

With Redis Sentinel, a stalled replica keeps its link, and the master buffers its stream until ``repl-timeout`` or the
replicas' ``client-output-buffer-limit``. Strict mode must close that link, which discards this buffer and those of the
sockets. So the leader lets the backlog grow within the same two limits. The configured size is kept on the server,
beside the epoch, so that any leader can restore it.

While the backlog is enlarged, the setting with the epoch has the suffix ``.CONFIGURED.ACTUAL``, with both sizes in
bytes. Keeping the link open instead would block a failover for the whole stall.
"""

from collections.abc import Iterable

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.strict.session import Session

REACTION_TIME = 4 * SECOND
"""The backlog always holds the writes of this time, in which the leader notices a stall."""
SHRINK_AFTER = 10 * SECOND
"""The time for which a backlog stays larger than necessary."""
SAMPLE_MIN = 200 * MILLISECOND
"""The shortest interval over which the rate of writes is measured."""


class Backlog:
    """Sizes the backlog of one master during one leader's term."""

    def __init__(self, env: Environment, master: Session, servers: Iterable[Session]) -> None:
        self._env = env
        self.master = master
        self._needed_at = now = env.now()
        self._linked_at = {one: now for one in servers if one is not master and master.backlog_enlarged}
        """The last time at which each replica was linked. An earlier leader may have been waiting for any of them."""
        self._sample = master.info_sent_at, master.info.offset
        self._recent_bytes = 0
        """The bytes that the master writes in ``REACTION_TIME``."""

    def forget(self, replica: Session | None) -> None:
        """Keep nothing for a replica whose process has ended."""
        if replica is not None:
            self._linked_at.pop(replica, None)

    def adjust(self, linked: Iterable[Session], period: int) -> None:
        """Resize the backlog if necessary. The master must be ready.

        Args:
            linked: The replicas of the set that have a link, by their own INFO or the master's.
            period: The time between two INFO requests.
        """
        master, now = self.master, self._env.now()
        info, limits = master.info, master.limits
        sampled_at, offset = self._sample
        if master.info_sent_at - sampled_at >= SAMPLE_MIN:
            self._recent_bytes = (info.offset - offset) * REACTION_TIME // (master.info_sent_at - sampled_at)
            self._sample = master.info_sent_at, info.offset
        self._linked_at.update({one: one.replied_at for one in linked})
        self._linked_at = {one: at for one, at in self._linked_at.items() if now - at < limits.timeout}
        stalled = any(now - at > 2 * period for at in self._linked_at.values())
        largest = limits.buffer_bytes
        if info.free_memory is not None:  # Unlike a replica's buffer, the backlog counts toward maxmemory.
            largest = min(largest, (info.free_memory + info.backlog_bytes) // 2)
        needed = largest if stalled else min(self._recent_bytes, largest)
        size = max(min(2 * needed, largest), master.configured_backlog)
        if 4 * needed > info.backlog_size:
            self._needed_at = now
        grow = needed > info.backlog_size and size > info.backlog_size * 5 // 4
        shrink = now - self._needed_at > SHRINK_AFTER or info.backlog_size > largest * 3 // 2
        if grow or (shrink and size < info.backlog_size):
            self._needed_at = now
            master.resize_backlog(size)
