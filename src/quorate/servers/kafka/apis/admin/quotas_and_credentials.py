"""DescribeClientQuotas (versions 0 and 1, KIP-546) and DescribeUserScramCredentials (version 0, KIP-554)."""

from typing import Final

from quorate.common.java_hashes import hash_map_order, java_hash
from quorate.servers.kafka.metadata.image import MetadataImage, QuotaEntity
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.java_hashes import entity_hash

_EXACT, _DEFAULT, _ANY = 0, 1, 2
"""The match types of DescribeClientQuotas."""
_MATCH_TYPES: Final = {_EXACT: "EXACT", _DEFAULT: "DEFAULT", _ANY: "SPECIFIED"}
_TYPES: Final = ("user", "client-id", "ip")


class QuotaAndCredentialApis:
    """The handlers that read quotas and SCRAM credentials from the metadata image."""

    def __init__(self, image: MetadataImage) -> None:
        self._image = image

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.DESCRIBE_CLIENT_QUOTAS: self.describe_quotas,
            Api.DESCRIBE_USER_SCRAM_CREDENTIALS: self.describe_scram,
        }

    # ---- quotas

    def describe_quotas(self, request: Request) -> None:
        message, quotas = request.message, self._image.quotas
        try:
            components = _components(message["components"])
        except KafkaError as error:
            request.respond({"error_code": error.code, "error_message": error.message, "entries": None})
            return
        # Filter in two steps, as Kafka does: it copies the entities that match the first component to a hash map, and
        # then removes those that do not match the other components.
        candidates = [entity for entity in quotas if _matches(entity, components[:1])]
        entries = [
            {
                "entity": [{"entity_type": type_, "entity_name": name} for type_, name in entity],
                "values": [
                    {"key": key, "value": quotas[entity][key]}
                    for key in hash_map_order(quotas[entity], java_hash, copied=True)
                ],
            }
            for entity in hash_map_order(candidates, entity_hash, copied=True)
            if _matches(entity, components) and (not message["strict"] or len(entity) == len(components))
        ]
        request.respond({"error_message": "", "entries": entries})

    # ---- SCRAM

    def describe_scram(self, request: Request) -> None:
        by_user: dict[str, list[Message]] = {}
        for (user, mechanism), credential in self._image.scram.items():
            by_user.setdefault(user, []).append({"mechanism": mechanism, "iterations": credential[3]})
        user_names = [row["name"] for row in request.message["users"] or ()]
        results = []
        for user in dict.fromkeys(user_names or by_user):
            code, text = ErrorCode.NONE, ""
            if user_names.count(user) > 1:
                code, text = (
                    ErrorCode.DUPLICATE_RESOURCE,
                    f"Cannot describe SCRAM credentials for the same user twice in a single request: {user}",
                )
            elif user not in by_user:
                code, text = (
                    ErrorCode.RESOURCE_NOT_FOUND,
                    f"Attempt to describe a user credential that does not exist: {user}",
                )
            found = by_user.get(user, []) if code == ErrorCode.NONE else []
            results.append({"user": user, "error_code": code, "error_message": text, "credential_infos": found})
        request.respond({"error_message": "", "results": results})


def _components(rows: list[Message]) -> list[Message]:
    """Validate a filter, and return its components in the order in which Kafka applies them. Raises KafkaError."""
    by_type: dict[str, Message] = {}
    for row in rows:
        type_, kind, reason = row["entity_type"], row["match_type"], None
        if not type_:
            reason = "Invalid empty entity type."
        elif type_ in by_type:
            reason = f"Entity type {type_} cannot appear more than once in the filter."
        elif type_ not in _TYPES:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Unsupported entity type {type_}")
        elif kind not in _MATCH_TYPES:
            reason = f"Unknown match type {kind}"
        elif (kind == _EXACT) == (row["match"] is None):
            mistake = "set match string to null" if kind == _EXACT else "also specified a match string"
            reason = f"Request specified MATCH_TYPE_{_MATCH_TYPES[kind]}, but {mistake}."
        if reason:
            raise KafkaError(ErrorCode.INVALID_REQUEST, reason)
        by_type[type_] = row
    if "ip" in by_type and len(by_type) > 1:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            "Invalid entity filter component combination. IP filter component should not be used with user or "
            "clientId filter component.",
        )
    ordered = [by_type[type_] for type_ in hash_map_order(by_type, java_hash)]
    return sorted(ordered, key=lambda row: row["match_type"] == _ANY)


def _matches(entity: QuotaEntity, components: list[Message]) -> bool:
    """Return whether an entity matches all components. The default entity has the name None."""
    names = dict(entity)
    return all(
        row["entity_type"] in names and (row["match_type"] == _ANY or names[row["entity_type"]] == row["match"])
        for row in components
    )
