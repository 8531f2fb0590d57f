"""The resolution of a consumer group's subscriptions against the cluster's topics."""

from collections.abc import Callable, Iterable, Mapping
from functools import cache, lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

from quorate.common.regex import Regex, RegexError, RegexLimitError
from quorate.servers.kafka.coordinator.group.consumer.assignors import PartitionSet
from quorate.servers.kafka.coordinator.group.consumer.members import ConsumerGroupMember
from quorate.servers.kafka.metadata.acls import DESCRIBE, TOPIC
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

if TYPE_CHECKING:
    from quorate.servers.kafka.security.authorizer import Authorizer

REGEX_MAX = 1_000
"""The maximum length of a regular expression, in characters."""
_CACHED_REGEXES_MAX = 256


class MemberAcls(NamedTuple):
    """The authorizer, principal and host that decide which topics a member may describe."""

    authorizer: Authorizer
    principal: str
    host: str

    def may_describe(self, topic: str) -> bool:
        return self.authorizer.authorize(self.principal, self.host, DESCRIBE, TOPIC, topic)


class TopicResolver:
    """Resolves topic names, ids and regular expressions with the current metadata image."""

    def __init__(self, image: MetadataImage) -> None:
        self.version = 0
        """Grows when topics have been created, deleted or expanded, and when ACLs have changed."""
        self.image = image
        self._sizes: dict[bytes, int] = {}
        """The number of partitions by topic id, as of ``version``."""
        self._matches: dict[str, tuple[set[str], set[str]]] = {}
        """For each regular expression, the matching topic names, and the names created or deleted since the match."""

    def metadata_changed(self, delta: MetadataDelta) -> None:
        """Advance ``version`` if the change can affect a subscription. A new leader or ISR cannot."""
        topics = self.image.topics
        if delta.is_snapshot:
            self._sizes.clear()
            self._matches.clear()
        for topic_id in delta.deleted:
            self._sizes.pop(topic_id, None)
        changed = {topic.name for topic in delta.deleted.values()}
        for name in topics if delta.is_snapshot else delta.topics:
            topic = topics[name]
            if self._sizes.get(topic.id) != len(topic.partitions):
                self._sizes[topic.id] = len(topic.partitions)
                changed.add(name)
        if changed or delta.is_snapshot or delta.acls:
            self.version += 1
            for regex, (_, unchecked) in [*self._matches.items()]:
                unchecked |= changed
                if len(unchecked) > len(topics):
                    del self._matches[regex]  # This bounds the memory of an unused expression.

    def _matching(self, regex: str) -> set[str]:
        topics = self.image.topics
        if regex not in self._matches:
            if len(self._matches) >= _CACHED_REGEXES_MAX:
                self._matches.clear()
            self._matches[regex] = set(), set(topics)
        found, unchecked = self._matches[regex]
        if unchecked:
            found -= unchecked
            found.update(filter(matcher(regex), [name for name in unchecked if name in topics]))
            self._matches[regex] = found, set()
        return found

    def partitions(self, topic_id: bytes) -> int:
        return len(self.image.topic_ids[topic_id].partitions)

    def subscriptions(
        self, members: Iterable[ConsumerGroupMember], acls: Mapping[str, MemberAcls]
    ) -> dict[str, frozenset[bytes]]:
        """Return the ids of the existing topics that each member subscribes to, by member id.

        Most members have the same subscription, so each distinct one is resolved once.

        A regular expression matches only topics that the member may describe. ``acls`` are not stored in the log, so a
        new coordinator learns a member's ACLs only from its first heartbeat. Until then, the coordinator uses another
        member's ACLs. It corrects the assignment before it responds to that heartbeat.
        """
        topics = self.image.topics
        assumed = next(iter(acls.values()), None)

        @cache
        def resolve(named: tuple[str, ...], regex: str | None, own: MemberAcls | None) -> frozenset[bytes]:
            candidates = self._matching(regex) if regex else ()
            matched = [name for name in candidates if own is None or own.may_describe(name)]
            return frozenset(topics[name].id for name in (*named, *matched) if name in topics)

        return {
            member.id: resolve(
                tuple(member.topics), member.regex, acls.get(member.id, assumed) if member.regex else None
            )
            for member in members
        }

    def subscribed(
        self, partitions: PartitionSet, member: ConsumerGroupMember, acls: MemberAcls | None
    ) -> PartitionSet:
        """Return those of the partitions whose topics exist and are in the member's subscription."""
        named = set(member.topics)
        kept: set[bytes] = set()
        for topic_id in {topic_id for topic_id, _ in partitions}:
            topic = self.image.topic_ids.get(topic_id)
            if topic is not None and (
                topic.name in named
                or (
                    member.regex
                    and matcher(member.regex)(topic.name)
                    and (acls is None or acls.may_describe(topic.name))
                )
            ):
                kept.add(topic_id)
        return frozenset(topic_partition for topic_partition in partitions if topic_partition[0] in kept)

    def resolve_partitions(self, rows: Iterable[Message]) -> PartitionSet:
        """Convert partitions listed by topic name to topic ids, omitting unknown topics."""
        topics = self.image.topics
        return frozenset(
            (topics[row["topic"]].id, number) for row in rows if row["topic"] in topics for number in row["partitions"]
        )

    def names(self, partitions: PartitionSet) -> dict[str, list[int]]:
        """Return the partition indexes by topic name, omitting deleted topics."""
        topics = self.image.topic_ids
        found: dict[str, list[int]] = {}
        for topic, number in sorted(partitions):
            if topic in topics:
                found.setdefault(topics[topic].name, []).append(number)
        return found

    def digest(self, members: Mapping[str, ConsumerGroupMember], acls: Mapping[str, MemberAcls]) -> int:
        """Return a hash that changes when a subscribed topic is created, deleted, expanded or hidden from a member."""
        subscriptions = self.subscriptions(members.values(), acls)
        found = sorted({topic for each in set(subscriptions.values()) for topic in each})
        parts = [topic + self.partitions(topic).to_bytes(4) for topic in found]
        parts += sorted(
            (members[name].instance_id or name).encode() + b"".join(sorted(each))
            for name, each in subscriptions.items()
            if acls and members[name].regex and len(each) < len(found)
        )
        content = b"".join(parts)
        return int.from_bytes(blake2b(content, digest_size=8).digest(), signed=True)


@lru_cache(_CACHED_REGEXES_MAX)
def matcher(regex: str) -> Callable[[str], object]:
    """Return a function that matches a whole name. RE2 has the syntax of Kafka's engine, and runs in linear time.

    Raises:
        KafkaError: INVALID_REGULAR_EXPRESSION.
    """
    try:
        return Regex(regex, max_length=REGEX_MAX).fullmatch
    except RegexLimitError as error:
        reason = f"it {error}"
    except RegexError as error:
        reason = str(error)
    raise KafkaError(
        ErrorCode.INVALID_REGULAR_EXPRESSION,
        f"SubscribedTopicRegex `{regex[:REGEX_MAX]}` is not a valid regular expression: {reason}.",
    )
