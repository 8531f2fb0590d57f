"""DescribeClientQuotas (versions 0 and 1, KIP-546) and DescribeUserScramCredentials (version 0, KIP-554)."""

from typing import Final

from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

_EXACT, _DEFAULT, _ANY = 0, 1, 2
"""The match types of DescribeClientQuotas."""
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
        message = request.message
        components: dict[str, tuple[int, str | None]] = {}
        try:
            for row in message["components"]:
                type_ = row["entity_type"]
                if type_ not in _TYPES:
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Unsupported entity type {type_}")
                if type_ in components:
                    raise KafkaError(
                        ErrorCode.INVALID_REQUEST, f"Entity type {type_} cannot appear more than once in the filter."
                    )
                if row["match_type"] not in (_EXACT, _DEFAULT, _ANY):
                    raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unexpected match type: {row['match_type']}")
                components[type_] = row["match_type"], row["match"]
            if "ip" in components and len(components) > 1:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST,
                    "Invalid entity filter component combination, IP filter component should not be used with user "
                    "or clientId filter component.",
                )
        except KafkaError as error:
            request.respond({"error_code": error.code, "error_message": error.message, "entries": None})
            return
        entries = []
        for entity, values in self._image.quotas.items():
            names = dict(entity)
            if (not message["strict"] or len(names) == len(components)) and all(
                type_ in names and _matches(names[type_], *kind) for type_, kind in components.items()
            ):
                entries.append(
                    {
                        "entity": [{"entity_type": type_, "entity_name": name} for type_, name in entity],
                        "values": [{"key": key, "value": value} for key, value in values.items()],
                    }
                )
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


def _matches(name: str | None, kind: int, match_name: str | None) -> bool:
    """Return whether an entity name matches a filter. The default entity has the name None."""
    return kind == _ANY or (name is None if kind == _DEFAULT else name == match_name)
