"""AlterConfigs (versions 0 to 2) and IncrementalAlterConfigs (0 and 1, KIP-339). Mirrors ``ConfigAdminManager``.

The broker validates broker configs and changes its own loggers. The controller validates and stores the rest.
"""

import re
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from quorate.servers.kafka.apis.admin import loggers
from quorate.servers.kafka.apis.admin.describe_configs import check_node
from quorate.servers.kafka.config import constraints, definitions
from quorate.servers.kafka.config.dynamic import needs_restart
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, MetadataImage
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.error_response import controller_error_response
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT

_STORE_LOCATION = re.compile(r"listener\.name\.([^.]+)\.(ssl\.(?:key|trust)store\.location)")
_SET, _DELETE, _APPEND, _SUBTRACT = range(4)

Key = tuple[int, str]
"""A resource's type and name."""


class AlterConfigsApis:
    """The handlers that validate config changes and forward them to the controller."""

    def __init__(self, config: ServerConfig, image: MetadataImage, controllers: ControllerClient) -> None:
        self._config = config
        self._node = config.node_id
        self._image = image
        self._controllers = controllers

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.ALTER_CONFIGS: lambda request: self._alter(request, self._check_all),
            Api.INCREMENTAL_ALTER_CONFIGS: lambda request: self._alter(request, self._check_changes),
        }

    def _alter(self, request: Request, check: Callable[[Message, bool], bool]) -> None:
        """Handle either request. ``check`` raises KafkaError, or returns whether it has fully handled a resource."""
        message, api = request.message, request.header.api
        outcomes: dict[Key, KafkaError | None] = {}
        forwarded: list[Message] = []
        keys = [(row["resource_type"], row["resource_name"]) for row in message["resources"]]
        count = Counter(keys)
        for key, row in zip(keys, message["resources"], strict=True):
            try:
                if count[key] > 1:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, "Each resource must appear at most once.")
                if check(row, message["validate_only"]):
                    outcomes[key] = None
                else:
                    forwarded.append(row)
            except KafkaError as error:
                outcomes[key] = error

        def respond(stored: Message) -> None:
            rows = {(row["resource_type"], row["resource_name"]): row for row in stored["responses"]}
            for key, error in outcomes.items():
                rows[key] = {
                    "error_code": ErrorCode.NONE if error is None else error.code,
                    "error_message": None if error is None else error.message,
                    "resource_type": key[0],
                    "resource_name": key[1],
                }
            request.respond({"responses": [rows[key] for key in keys if key in rows]})

        if not forwarded:
            respond({"responses": []})
            return
        rest = {"resources": forwarded, "validate_only": message["validate_only"]}

        def stored(response: Message | KafkaError) -> None:
            respond(controller_error_response(api, rest, response) if isinstance(response, KafkaError) else response)

        self._controllers.request(api, rest, stored, CONTROLLER_TIMEOUT, request.identity)

    # ---- checks

    def _check_all(self, row: Message, validate_only: bool) -> bool:
        """Validate a resource of AlterConfigs, which lists all configs that the resource should have."""
        _check_names(row["configs"], lambda change: True)
        if row["resource_type"] not in (TOPIC, BROKER, CLIENT_METRICS, GROUP):
            raise _unknown_type(row)
        if row["resource_type"] == BROKER:
            self._check_broker(row["resource_name"], {change["name"]: change["value"] for change in row["configs"]})
        return False

    def _check_changes(self, row: Message, validate_only: bool) -> bool:
        """Validate a resource of IncrementalAlterConfigs, which lists changes. Loggers are changed here."""
        type_, name = row["resource_type"], row["resource_name"]
        _check_names(row["configs"], lambda change: bool(change["config_operation"] != _DELETE))
        if type_ == BROKER_LOGGER:
            check_node(self._node, name, ",", "Node")
            loggers.alter(row["configs"], validate_only)
            return True
        if type_ not in (TOPIC, BROKER, CLIENT_METRICS, GROUP):
            raise _unknown_type(row)
        if type_ == BROKER:
            self._check_broker(name, _changed(self._image.config(BROKER, name), row["configs"]))
        return False

    def _check_broker(self, name: str, settings: Mapping[str, str]) -> None:
        """Raise KafkaError unless these are valid dynamic configs for one broker, or for all if ``name`` is empty."""
        if name:
            check_node(self._node, name, ",", "Node")
        known = definitions.broker()
        fixed = [key for key in settings if key in known and not known[key].update]
        if fixed:
            raise _invalid_configs("Cannot update these configs dynamically", fixed)
        for key, value in settings.items():
            if definitions.broker_key(key) is not None:
                try:
                    definitions.parse_broker(key, value)
                except KafkaError as error:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, error.message) from None
        own = [key for key in settings if key in known and known[key].update == "each"]
        if own and not name:
            raise _invalid_configs(
                "Cannot update these configs at default cluster level, broker id must be specified", own
            )
        for _, message in constraints.violations(partial(self._value_after, name, settings)):
            raise KafkaError(ErrorCode.INVALID_REQUEST, message)
        before = self._image.config(BROKER, name)
        unapplied = [
            key
            for key, value in settings.items()
            if needs_restart(key) and value != before.get(key) and not self._names_current_store(key, value)
        ]
        if unapplied:
            raise _invalid_configs(
                "Quorate reads these configs only from the configuration file, at startup", unapplied
            )

    def _value_after(self, name: str, settings: Mapping[str, str], key: str) -> Any:
        """Return this broker's value of ``key`` once the resource ``name`` has the configs ``settings``."""
        for resource in (str(self._node), ""):
            texts = settings if resource == name else self._image.config(BROKER, resource)
            if key in texts:
                return definitions.broker()[key].parse(texts[key])
        return self._config.get(key)

    def _names_current_store(self, key: str, value: str) -> bool:
        """Return whether this sets a listener's key store or trust store to the file that it already uses.

        Operators make such a change to force Kafka to reload the file. Quorate reloads the file whenever it changes.
        """
        match = _STORE_LOCATION.fullmatch(key)
        return match is not None and self._config.security.get(match[1], match[2]) == value


def _invalid_configs(reason: str, names: list[str]) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, f"{reason}: [{', '.join(names)}]")


def _unknown_type(row: Message) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown resource type {row['resource_type']}")


def _check_names(changes: list[Message], needs_value: Callable[[Message], bool]) -> None:
    """Raise KafkaError for a duplicate key or a missing value."""
    names = [change["name"] for change in changes]
    if len(set(names)) < len(names):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Error due to duplicate config keys")
    missing = [change["name"] for change in changes if change["value"] is None and needs_value(change)]
    if missing:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Null value not supported for : {', '.join(missing)}")


def _changed(before: Mapping[str, str], changes: list[Message]) -> dict[str, str]:
    """Return the broker configs after the changes. Raises KafkaError for an invalid operation."""
    after = dict(before)
    known = definitions.broker()
    for change in changes:
        name, operation, value = change["name"], change["config_operation"], change["value"]
        if operation == _SET:
            after[name] = value
        elif operation == _DELETE:
            after.pop(name, None)
        elif operation in (_APPEND, _SUBTRACT):
            definition = known.get(name)
            if definition is None or not definition.list:
                verb = "append" if operation == _APPEND else "subtract"
                raise KafkaError(ErrorCode.INVALID_CONFIG, f"Config value {verb} is not allowed for config key: {name}")
            parts = [part for part in after.get(name, definitions.text(definition.default) or "").split(",") if part]
            operands = value.split(",")
            if operation == _APPEND:
                parts += [part for part in operands if part not in parts]
            else:
                parts = [part for part in parts if part not in operands]
            after[name] = ",".join(parts)
        else:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown operations type {operation}")
    return after
