"""The random operator's driver for three Kafka brokers, of which only some are controllers too."""

from collections.abc import Collection
from pathlib import Path
from tempfile import mkdtemp

from tests.support.random_operator.kafka import METADATA, Kafka, Quorum
from tests.support.random_operator.system import System
from tests.support.random_operator.volumes import items_in


class KafkaRoles(Kafka):
    """At first, member 1 is the only controller. The operator restores the metadata before it gives up a history."""

    first_port = "client"
    lost_quorum = r"quorate restore kafka-controller|If (the controllers|most voters) [^.]* for good"

    def __init__(self, root: Path, system: System, quorum: Quorum) -> None:
        super().__init__(root, system, quorum)
        # The operator's rules for these steps assume that every member votes.
        self.unsupported |= {"restore", "unmount", "copy", "grow", "shrink", "edit", "readdress"}
        self._listed = {1}
        self._has_demoted = False

    @property
    def controllers(self) -> list[int]:
        return sorted(self._listed)

    def _listens(self, node: int) -> bool:
        """A broker refuses connections until a controller has accepted it, so its log must show that it waits."""
        return super()._listens(node) or "BROKER_REGISTRATION" in self.output(node)

    def may_change_role(self, node: int) -> bool:
        """A dynamic quorum keeps a voter until a command removes it."""
        return node not in self._listed or (len(self._listed) > 1 and self._quorum is not Quorum.DYNAMIC)

    def change_role(self, node: int) -> None:
        self._has_demoted |= node in self._listed
        self._listed ^= {node}

    def may_lack_a_quorum(self, mistaken: Collection[int]) -> bool:
        return self._has_demoted or not self._listed.isdisjoint(mistaken)

    def may_have_a_quorum(self, running: Collection[int]) -> bool:
        return bool(running)

    def write(self, number: int) -> set[str]:
        """Exemption: a topic that only the controller's node knows is lost with its disk."""
        items, topic = super().write(number), f"topic-{number:04}"

        def is_copied() -> bool:
            return all(topic in (self._topics(node) or ()) for node in self.members)

        return items if topic in items and self.wait(is_copied, 1) else items - {topic}

    def messages(self, node: int) -> str:
        return super().messages(node).replace("`quorate rejoin", "")

    def recover(self, survivor: int) -> None:
        folders = [path for node in self.members for path in sorted(self.machine(node).glob(f"*/{METADATA}"))]
        # A wiped member has no metadata, or that of an empty cluster which its image has founded.
        sources = [folder for folder in folders if items_in(folder)]
        target = self.controllers[0]
        self.execute("quorate", "restore", "kafka-controller", self.file(target), "--from", *sources)
        for folder in folders:
            if not folder.is_relative_to(self.machine(target)) and (folder / "quorate").exists():
                (folder / "quorate").rename(mkdtemp(prefix="set-aside-", dir=folder))
        self.restart(target, *(node for node in self.members if node != target))
        self.settle()
        # The lost controller's own broker may have used a change that no other broker had fetched.
        has_conflict = any("the metadata has two histories" in self.output(node) for node in self.members)
        for node in self.members:
            self.stop(node)
        for node in self.members if has_conflict else ():
            self.run(f"quorate rejoin kafka-broker {self.file(node)}")
