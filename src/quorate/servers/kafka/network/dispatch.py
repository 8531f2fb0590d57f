"""Request dispatch by API key, and the handler of ApiVersions (versions 0 to 5, KIP-511).

Exactly the APIs that have a handler are advertised. As in Kafka, any other request closes its connection without a
response.
"""

import re
from collections.abc import Callable, Hashable
from typing import Any, Final

from quorate import builds
from quorate.common.health import KAFKA_REQUEST, Health
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.network.unsupported import version_error
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_request
from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.messages import check_items

ITEMS_WITHOUT_RIGHTS: Final = 5000
"""The maximum number of items in a request from a client without any permission. Even a denied item costs work."""
_VERSION_CAPS: Final = {Api.FETCH: 17}
"""Caps on the advertised versions. Later versions imply support for tiered storage."""
_ADVERTISED_FROM: Final = {Api.PRODUCE: 0}
"""Produce versions 0 to 2 are advertised but rejected, as in Kafka 4.

Without them, older versions of librdkafka assume that the broker does not support compression (KAFKA-18659).
"""
_SOFTWARE_PATTERN: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_SELF_DECODING: Final = frozenset((Api.PRODUCE, Api.FETCH))
"""The APIs whose handlers decode the request themselves."""

_DEDUPLICATED: Final[dict[Api, tuple[str, Callable[[Any], Hashable]]]] = {
    Api.METADATA: ("topics", lambda row: row["name"] or row["topic_id"]),
    Api.DESCRIBE_GROUPS: ("groups", str),
    Api.CONSUMER_GROUP_DESCRIBE: ("group_ids", str),
    Api.DESCRIBE_TRANSACTIONS: ("transactional_ids", str),
    Api.DESCRIBE_CONFIGS: ("resources", repr),
    Api.OFFSET_FETCH: ("groups", lambda row: (row["group_id"], repr(row["topics"]))),
}
"""Request lists in which a short item causes a long response, each with the key that identifies an item.

Duplicates are dropped, because otherwise a small request could exhaust the memory.
"""

Features = dict[str, tuple[int, int]]


def _drop_repeated_partitions(message: Message) -> None:
    """Drop duplicate partitions from a request.

    A partition takes only four bytes in the request, but its response entry can be large. The entry lists all of the
    partition's producers, or the metadata of its committed offset.
    """
    seen: dict[Hashable, set[int]] = {}
    for group in message.get("groups") or [message]:
        for topic in group["topics"] or ():
            seen_partitions = seen.setdefault((group.get("group_id"), topic.get("name"), topic.get("topic_id")), set())
            topic["partition_indexes"] = [
                each for each in dict.fromkeys(topic["partition_indexes"]) if each not in seen_partitions
            ]
            seen_partitions.update(topic["partition_indexes"])


def _decode(request: Request) -> None:
    """Set ``request.message``, unless the handler decodes the request. Raises RemoteProtocolError."""
    header, api = request.header, request.header.api
    # An item has at least one byte, so a shorter frame cannot exceed the limit.
    if len(request.frame) > ITEMS_WITHOUT_RIGHTS and not request.has_rights:
        try:
            check_items(header, request.frame, request.body_offset, ITEMS_WITHOUT_RIGHTS)
        except RemoteProtocolError as error:
            raise RemoteProtocolError(f"no ACL allows {request.principal} anything, and {error}") from error
    if api in _SELF_DECODING:
        return
    request.message = decode_request(header, request.frame, request.body_offset)
    if api in _DEDUPLICATED:
        field, key = _DEDUPLICATED[api]
        if items := request.message[field]:
            request.message[field] = list({key(item): item for item in items}.values())
    if api in (Api.DESCRIBE_PRODUCERS, Api.OFFSET_FETCH):
        _drop_repeated_partitions(request.message)


class Dispatcher:
    """The table of API handlers.

    Args:
        node: This broker's id, which ApiVersions 5 compares with the id that the client expects. It is None on a
            controller listener, where Kafka checks neither this id nor the cluster's.
        image: The metadata, for the cluster id and the finalized features.
        features: The range of levels that this node supports for each feature.
    """

    def __init__(self, node: int | None, image: MetadataImage, features: Features) -> None:
        self._node = node
        self._image = image
        self._features = features
        self.check: Handler | None = None
        """A hook that raises RemoteProtocolError for a request that the client may not send yet."""
        self.guard: Callable[[Request, Handler], None] | None = None
        """A hook that runs the handler if the client is authorized."""
        self.health: Callable[[Request], Health | None] = lambda request: None
        """Returns the health report for ``quorate status``, or None if the client may not see it."""
        self._handlers: dict[Api, tuple[Handler, int, int]] = {}
        """The handler of each API, with its oldest and newest supported version."""
        self.add({Api.API_VERSIONS: self._api_versions})

    def add(self, handlers: dict[Api, Handler]) -> None:
        for api, handler in handlers.items():
            assert api not in self._handlers, f"{api.name} has two handlers"
            oldest, newest, _ = VERSIONS[api]
            self._handlers[api] = (handler, oldest, min(newest, _VERSION_CAPS.get(api, newest)))

    def run(self, request: Request) -> None:
        """Decode the request and call its handler. Raises RemoteProtocolError if the connection must be closed."""
        if self.check is not None:
            self.check(request)
        header = request.header
        api = header.api
        handler, oldest, newest = self._handlers.get(api, (None, 0, -1))
        if handler is None or not oldest <= header.version <= newest:
            if api != Api.API_VERSIONS:
                raise RemoteProtocolError(version_error(request, oldest, newest))
            handler = self._unsupported
        else:
            _decode(request)
        if self.guard is None:
            handler(request)
        else:
            self.guard(request, handler)

    # ---- ApiVersions

    def _unsupported(self, request: Request) -> None:
        """Respond to an unknown version of ApiVersions in version 0, with the supported range (KIP-511)."""
        request.header.version = 0
        row = self._version_range(Api.API_VERSIONS)
        request.respond({"error_code": ErrorCode.UNSUPPORTED_VERSION, "api_keys": [row]})

    def _version_range(self, api: Api) -> Message:
        _, oldest, newest = self._handlers[api]
        return {"api_key": int(api), "min_version": _ADVERTISED_FROM.get(api, oldest), "max_version": newest}

    def _api_versions(self, request: Request) -> None:
        message, version = request.message, request.header.version
        if version >= 3:
            name, software_version = message["client_software_name"], message["client_software_version"]
            if not (_SOFTWARE_PATTERN.fullmatch(name) and _SOFTWARE_PATTERN.fullmatch(software_version)):
                request.respond({"error_code": ErrorCode.INVALID_REQUEST})
                return
            request.connection.client_software = (name, software_version)
        if version >= 5:
            code = self._check_identity(message["cluster_id"], message["node_id"])
            if code:
                request.respond({"error_code": code})
                return
        image = self._image
        request.respond(
            {
                "api_keys": [self._version_range(api) for api in sorted(self._handlers)],
                "supported_features": [
                    {"name": name, "min_version": oldest, "max_version": newest}
                    for name, (oldest, newest) in self._features.items()
                    # A min_version of 0 breaks clients that only know version 3.
                    if oldest > 0 or version >= 4
                ]
                + self._health_features(request),
                "finalized_features_epoch": image.features_epoch,
                "finalized_features": [
                    {"name": name, "min_version_level": level, "max_version_level": level}
                    for name, level in image.features.items()
                ],
            }
        )
        if self._node is None and request.frame == KAFKA_REQUEST:
            # The remaining requests of the ``quorate status`` probe are for brokers, and would cause a warning on a
            # controller listener.
            request.connection.close()

    def _health_features(self, request: Request) -> list[Message]:
        """Report the build and the health to ``quorate status`` only.

        They are encoded as feature names, because the protocol has no field for them.
        """
        health = self.health(request) if request.frame == KAFKA_REQUEST else None
        names = () if health is None else (f"quorate_build_{builds.running()}", health.marked())
        return [{"name": name, "min_version": 0, "max_version": 1} for name in names]

    def _check_identity(self, cluster_id: str | None, node_id: int) -> ErrorCode:
        """Check that the client is connected to the cluster and node that it expects."""
        if (cluster_id is None) != (node_id == -1):
            return ErrorCode.INVALID_REQUEST
        if cluster_id is None or self._node is None or (cluster_id == self._image.cluster_id and node_id == self._node):
            return ErrorCode.NONE
        return ErrorCode.REBOOTSTRAP_REQUIRED
