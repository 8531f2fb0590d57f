"""Reports the partitions whose leadership a broker takes over, for the timeline of the console's Faults view."""

from collections.abc import Callable
from typing import Final

from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage

_NAMED_MAX: Final = 3


class LeaderReporter:
    """A metadata listener. It reports once for each batch, and not for the first leader of a new partition."""

    def __init__(self, broker: int, report: Callable[[str], None]) -> None:
        self._broker = broker
        self._report = report
        self._leaders: dict[bytes, list[int]] = {}
        """The leader of each partition, by topic id."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        for id in self._leaders.keys() - image.topic_ids.keys() if delta.is_snapshot else delta.deleted:
            self._leaders.pop(id, None)
        taken = []
        for name in (image.topics if delta.is_snapshot else delta.topics).keys() & image.topics.keys():
            topic = image.topics[name]
            before = self._leaders.get(topic.id, [])
            after = self._leaders[topic.id] = [state.leader for state in topic.partitions]
            pairs = enumerate(zip(before, after, strict=False))
            taken += [(name.startswith("__"), name, id) for id, (old, new) in pairs if old != new == self._broker]
        if taken:
            named = ", ".join(f"{name}-{id}" for _, name, id in sorted(taken)[:_NAMED_MAX])
            more = len(taken) - _NAMED_MAX
            self._report(f"leader of {named}" + f" and {more} more" * (more > 0))
