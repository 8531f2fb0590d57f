"""The table of handlers, and ApiVersions, which tells clients of it.

What has a handler is advertised, and nothing else. A request that is not advertised ends its connection without an answer, as Kafka's broker does it.
"""

import re
from collections.abc import Callable, Hashable
from typing import Any, Final

from quorate.common import internal_errors
from quorate.errors import RemoteProtocolError
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, Message, decode_request
from quorate.kafka.protocol.apis import VERSIONS

_NEWEST: Final = {Api.FETCH: 17}
"""Versions beyond it promise tiered storage."""
_ADVERTISED_FROM: Final = {Api.PRODUCE: 0}
"""Produce 0 to 2 are advertised and refused, like Kafka 4 does it: older librdkafka takes the lack of them for a broker without compression (KAFKA-18659)."""
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_SELF_DECODING: Final = frozenset((Api.PRODUCE, Api.FETCH))
"""Their handlers decode the request themselves."""

_DEDUPLICATED: Final[dict[Api, tuple[str, Callable[[Any], Hashable]]]] = {
    Api.METADATA: ("topics", lambda row: row["name"] or row["topic_id"]),
    Api.DESCRIBE_GROUPS: ("groups", str),
    Api.CONSUMER_GROUP_DESCRIBE: ("group_ids", str),
    Api.DESCRIBE_TRANSACTIONS: ("transactional_ids", str),
    Api.DESCRIBE_CONFIGS: ("resources", repr),
    Api.OFFSET_FETCH: ("groups", lambda row: (row["group_id"], repr(row["topics"]))),
}
"""Lists in which a short item has a long answer, and what makes two items equal. Repetitions are dropped, or a small request could fill the memory."""

Features = dict[str, tuple[int, int]]


def _drop_repeated_partitions(message: Message) -> None:
    """Four bytes ask for all producers of a partition, or for the metadata of a group's offset."""
    seen: dict[Hashable, set[int]] = {}
    for group in message.get("groups") or [message]:
        for topic in group["topics"] or ():
            requested = seen.setdefault((group.get("group_id"), topic.get("name"), topic.get("topic_id")), set())
            topic["partition_indexes"] = [
                each for each in dict.fromkeys(topic["partition_indexes"]) if each not in requested
            ]
            requested.update(topic["partition_indexes"])


def _health(request: Request) -> list[Message]:
    """The protocol has no field for a broker's health, so ``quorate status``, and no other client, gets a feature."""
    errors = internal_errors.repeated() if request.connection.client_software[0] == "quorate-status" else 0
    return [{"name": internal_errors.METRIC, "min_version": 0, "max_version": errors}] if errors else []


class Dispatcher:
    """``node`` and ``image`` are compared with what clients of ApiVersions 5 think they are connected to. ``features``: the levels that this broker supports."""

    def __init__(self, node: int, image: MetadataImage, features: Features) -> None:
        self._node = node
        self._image = image
        self._features = features
        self.check: Handler = lambda request: None
        """Raises RemoteProtocolError for a request that this client may not send yet."""
        self.guard: Callable[[Request, Handler], None] | None = None
        """Runs a handler if the client may have it run."""
        self._handlers: dict[Api, Handler] = {}
        self._versions: dict[Api, tuple[int, int]] = {}
        """Of each API, those that are served."""
        self.add({Api.API_VERSIONS: self._api_versions})

    def add(self, handlers: dict[Api, Handler]) -> None:
        for api, handler in handlers.items():
            assert api not in self._handlers, f"{api.name} has two handlers"
            oldest, newest, _ = VERSIONS[api]
            self._handlers[api] = handler
            self._versions[api] = (oldest, min(newest, _NEWEST.get(api, newest)))

    def run(self, request: Request) -> None:
        """Raises RemoteProtocolError for a request that ends the connection."""
        self.check(request)
        header = request.header
        api = header.api
        handler = self._handlers.get(api)
        oldest, newest = self._versions.get(api, (0, -1))
        if handler is None or not oldest <= header.version <= newest:
            if api != Api.API_VERSIONS:
                raise RemoteProtocolError(f"{api.name} version {header.version} is not served")
            handler = self._unsupported
        elif api not in _SELF_DECODING:
            request.message = decode_request(header, request.frame, request.body_offset)
            if api in _DEDUPLICATED:
                field, key = _DEDUPLICATED[api]
                if items := request.message[field]:
                    request.message[field] = list({key(item): item for item in items}.values())
            if api in (Api.DESCRIBE_PRODUCERS, Api.OFFSET_FETCH):
                _drop_repeated_partitions(request.message)
        if self.guard is None:
            handler(request)
        else:
            self.guard(request, handler)

    # ---- ApiVersions

    def _unsupported(self, request: Request) -> None:
        """A newer ApiVersions than we know: the answer is of version 0, and says what we know (KIP-511)."""
        request.header.version = 0
        row = self._version_range(Api.API_VERSIONS)
        request.respond({"error_code": ErrorCode.UNSUPPORTED_VERSION, "api_keys": [row]})

    def _version_range(self, api: Api) -> Message:
        oldest, newest = self._versions[api]
        return {"api_key": int(api), "min_version": _ADVERTISED_FROM.get(api, oldest), "max_version": newest}

    def _api_versions(self, request: Request) -> None:
        message, version = request.message, request.header.version
        if version >= 3:
            name, software_version = message["client_software_name"], message["client_software_version"]
            if not (_SOFTWARE.fullmatch(name) and _SOFTWARE.fullmatch(software_version)):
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
                "api_keys": [self._version_range(api) for api in sorted(self._versions)],
                "supported_features": [
                    {"name": name, "min_version": oldest, "max_version": newest}
                    for name, (oldest, newest) in self._features.items()
                    # a min_version of 0 breaks clients that know version 3 only
                    if oldest > 0 or version >= 4
                ]
                + _health(request),
                "finalized_features_epoch": image.features_epoch,
                "finalized_features": [
                    {"name": name, "min_version_level": level, "max_version_level": level}
                    for name, level in image.features.items()
                ],
            }
        )

    def _check_identity(self, cluster_id: str | None, node_id: int) -> ErrorCode:
        """Whether the client is where it thinks it is."""
        if (cluster_id is None) != (node_id == -1):
            return ErrorCode.INVALID_REQUEST
        if cluster_id is None or (cluster_id == self._image.cluster_id and node_id == self._node):
            return ErrorCode.NONE
        return ErrorCode.REBOOTSTRAP_REQUIRED
