"""What a consumer group sees of the cluster's topics."""

from collections.abc import Callable, Iterable, Mapping
from functools import cache, lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

from quorate.common.regex import Regex, RegexError, RegexLimitError
from quorate.kafka.coordinator.group.consumer.assignors import PartitionSet
from quorate.kafka.coordinator.group.consumer.members import ConsumerGroupMember
from quorate.kafka.metadata.acls import DESCRIBE, TOPIC
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.protocol import ErrorCode, KafkaError, Message

if TYPE_CHECKING:
    from quorate.kafka.security.authorizer import Authorizer

REGEX_MAX = 1_000
"""Characters."""


class MemberAcls(NamedTuple):
    """Of one client."""

    authorizer: "Authorizer"
    principal: str
    host: str

    def may_describe(self, topic: str) -> bool:
        return self.authorizer.authorize(self.principal, self.host, DESCRIBE, TOPIC, topic)


class TopicResolver:
    def __init__(self, image: MetadataImage) -> None:
        self.version = 0
        """Another one when topics may have come, gone, or got more partitions, or when access lists have changed."""
        self._image = image

    def partitions(self, topic_id: bytes) -> int:
        return len(self._image.topic_ids[topic_id].partitions)

    def subscriptions(
        self, members: Iterable[ConsumerGroupMember], acls: Mapping[str, MemberAcls]
    ) -> dict[str, frozenset[bytes]]:
        """The ids of topics that exist, by member id. Members mostly subscribe alike, so each subscription is resolved once.

        A regular expression matches only topics that the member may describe. ``acls`` are not stored: a new coordinator assumes those of another member until the member's
        first heartbeat, and corrects the assignment before it answers.
        """
        topics = self._image.topics
        assumed = next(iter(acls.values()), None)

        @cache
        def matching(regex: str | None) -> list[str]:
            return list(filter(matcher(regex), topics)) if regex else []

        @cache
        def resolve(named: tuple[str, ...], regex: str | None, own: MemberAcls | None) -> frozenset[bytes]:
            matched = [name for name in matching(regex) if own is None or own.may_describe(name)]
            return frozenset(topics[name].id for name in (*named, *matched) if name in topics)

        return {
            member.id: resolve(
                tuple(member.topics), member.regex, acls.get(member.id, assumed) if member.regex else None
            )
            for member in members
        }

    def resolve_partitions(self, rows: Iterable[Message]) -> PartitionSet:
        """``rows``: partitions by their topics' names. Those that do not exist are left out."""
        topics = self._image.topics
        return frozenset(
            (topics[row["topic"]].id, number) for row in rows if row["topic"] in topics for number in row["partitions"]
        )

    def names(self, partitions: PartitionSet) -> dict[str, list[int]]:
        """Partitions by their topics' names, of topics that still exist."""
        topics = self._image.topic_ids
        found: dict[str, list[int]] = {}
        for topic, number in sorted(partitions):
            if topic in topics:
                found.setdefault(topics[topic].name, []).append(number)
        return found

    def digest(self, members: Mapping[str, ConsumerGroupMember], acls: Mapping[str, MemberAcls]) -> int:
        """Another number when a topic that one of ``members`` subscribes to comes, goes, gets more partitions, or is hidden from a member."""
        subscriptions = self.subscriptions(members.values(), acls)
        found = sorted({topic for each in subscriptions.values() for topic in each})
        parts = [topic + self.partitions(topic).to_bytes(4) for topic in found]
        parts += sorted(
            (members[name].instance_id or name).encode() + b"".join(sorted(each))
            for name, each in subscriptions.items()
            if acls and members[name].regex and len(each) < len(found)
        )
        content = b"".join(parts)
        return int.from_bytes(blake2b(content, digest_size=8).digest(), signed=True)


@lru_cache(256)
def matcher(regex: str) -> Callable[[str], object]:
    """Tells whether a whole name matches. RE2 has the syntax of Kafka's engine, and needs linear time.

    Raises KafkaError: INVALID_REGULAR_EXPRESSION.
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
