"""What a cluster must serve without an operator, although some of its members are down or have the wrong volumes.

1. Once a majority runs with intact disks, it serves all data that those disks provably hold.
2. A majority that serves goes on serving when another member starts, whatever that member's disks hold.

Every majority overlaps the one that acknowledged a write, which is the proof for a replicated log. Kafka acknowledges
records on its in-sync replicas, which can be fewer. So its proof needs a replica that cannot have fallen out of sync.
Kafka does not flush records either. So a replica that has crashed counts only once no absent one can have more.

The first rule has one exemption. A restored member and one that is behind can form a quorum before an intact member
returns. If that late member has committed entries that they lack, it stops, and only the others must serve. It must not
stop a majority that serves, and could join only by discarding entries that may be acknowledged writes.
"""

from collections.abc import Collection

from tests.support.random_operator.driver import Driver
from tests.support.random_operator.volumes import Volumes


class Liveness:
    """The evidence that the members' disks have. It follows from the operator's steps, not from what servers say."""

    def __init__(self, driver: Driver, volumes: Volumes) -> None:
        self._driver, self._volumes = driver, volumes
        self.in_sync: set[int] = set()
        """The members that have run whenever a write could be acknowledged, since the status was last green."""
        self.moved: set[int] = set()
        """The members whose new disks have their complete partitions, and nothing else."""
        self.unclean: set[int] = set()
        """The members that have lacked the mark of a clean shutdown since the status was last green."""
        self.restored: set[int] = set()
        """The members whose disks were replaced with an old copy since the status was last green."""
        self.late: set[int] = set()
        """The members that have stopped under the exemption since the status was last green."""
        self._ran_without: set[tuple[int, int]] = set()
        """The pairs of members of which the first may have committed an entry while the second was down."""

    def reset(self) -> None:
        """Note that the status is green."""
        self.in_sync, self.moved, self.unclean = set(self._driver.members), set(), set()
        self.restored, self.late, self._ran_without = set(), set(), set()

    def note_quorum(self, started: set[int]) -> None:
        """Note that these members may commit entries without the others."""
        self.in_sync &= started
        self._ran_without |= {(node, down) for node in started for down in self._driver.members if down not in started}

    def _has_returned(self, node: int) -> bool:
        return self._driver.running(node) or self._has_refused(node)

    def _proves_records(self, holders: set[int], started: set[int]) -> bool:
        members = set(self._driver.members)
        all_have_returned = started == members and all(map(self._has_returned, members))
        witnesses = holders if all_have_returned else holders - self.unclean
        return bool(witnesses & self.in_sync) or len(members - witnesses) < self._driver.fewest_copies()

    def _is_majority(self, nodes: Collection[int]) -> bool:
        return not self._driver.may_lack_a_quorum(set(self._driver.members) - set(nodes))

    def check_intact(self, started: set[int], damaged: set[int], acknowledged: set[str]) -> None:
        """Check the first rule."""
        damaged = damaged | self.late
        if not self._is_majority(started - damaged):
            return
        holders = started - (damaged - self.moved)
        held = self._provable(holders, started, acknowledged)
        if ahead := {node for node in started - damaged if self._may_be_ahead(node, started - {node})}:
            # A broker may respond before it notices the conflict, so one poll must cover all members.
            in_time = self._driver.wait(lambda: self._has_exited(holders) or self._all_serve(holders, held))
            if in_time and not self._has_exited(holders):
                return
            # Exemption: a late member refuses to join a quorum that lacks its committed entries.
            if late := set(filter(self._has_refused, ahead)):
                self.late |= late
                held = self._provable(holders - late, started, acknowledged)
                self.require(dict.fromkeys(started - late, held), "only the late member may stop")
                return
        self.require(dict.fromkeys(holders, held), "a majority runs with intact disks")

    def _may_be_ahead(self, node: int, others: set[int]) -> bool:
        """Return whether the others are a quorum in which each member was restored or was down while this one ran."""
        behind = {other for other in others if (node, other) in self._ran_without}
        return self._is_majority(others) and bool(others & self.restored) and others <= self.restored | behind

    def _has_refused(self, node: int) -> bool:
        return not self._driver.running(node) and "two histories" in self._driver.messages(node)

    def _has_exited(self, nodes: set[int]) -> bool:
        return not all(map(self._driver.running, nodes))

    def _all_serve(self, nodes: set[int], items: set[str]) -> bool:
        return all(self._served(node, items) == items for node in sorted(nodes))

    def _provable(self, holders: set[int], started: set[int], acknowledged: set[str]) -> set[str]:
        """Return the acknowledged items that the disks of ``holders`` provably hold."""
        held = acknowledged & set().union(*map(self._volumes.mounted_items, holders))
        if self._driver.has_partitions and not self._proves_records(holders, started):
            held = {item for item in held if not item.startswith("item")}
        return held

    def serving_majority(self, items: set[str]) -> dict[int, set[str]]:
        """Return the items that each member serves, for the second rule. It is empty unless a majority serves."""
        served = {node: self._served(node, items) for node in self._driver.members}
        # A broker lists its topics even without a quorum.
        serving = {node: found for node, found in served.items() if any(item.startswith("item") for item in found)}
        return serving if self._is_majority(serving) else {}

    def _served(self, node: int, items: set[str]) -> set[str]:
        return set(filter(self._driver.read(node, items).get, items)) if self._driver.running(node) else set()

    def require(self, expected: dict[int, set[str]], reason: str) -> None:
        """Wait until each of these members serves its items. Raises AssertionError after the driver's timeout."""
        for node, items in sorted(expected.items()):
            self._require(node, items, reason)

    def _require(self, node: int, items: set[str], reason: str) -> None:
        driver = self._driver
        in_time = driver.wait(lambda: not driver.running(node) or self._served(node, items) == items)
        assert driver.running(node), f"{reason}, but member {node} has exited"
        assert in_time, f"{reason}, but member {node} does not serve {sorted(items - self._served(node, items))}"
