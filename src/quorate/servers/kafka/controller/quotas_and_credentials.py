"""Client quotas and SCRAM credentials. Mirrors Kafka's ``ClientQuotaControlManager`` and ``ScramControlManager``."""

import hashlib
import hmac
import math
from logging import getLogger

from quorate.common.java_hashes import hash_map_order
from quorate.servers.kafka.config.server import ScramUser
from quorate.servers.kafka.controller.result_builder import ResultBuilder, duplicates, result
from quorate.servers.kafka.metadata.image import QuotaEntity
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.java_hashes import entity_hash

log = getLogger(__name__)

USER, CLIENT, IP = "user", "client-id", "ip"
_ENFORCED_QUOTAS = {"producer_byte_rate", "consumer_byte_rate"}
_QUOTAS = {*_ENFORCED_QUOTAS, "request_percentage", "controller_mutation_rate"}
_IP_QUOTAS = {"connection_creation_rate"}
_FRACTIONAL_QUOTAS = {"request_percentage", "controller_mutation_rate"}

MECHANISMS = {1: ("SCRAM-SHA-256", "sha256"), 2: ("SCRAM-SHA-512", "sha512")}
"""The name and the hash function of each SCRAM mechanism, by its number."""
ITERATIONS_MIN, ITERATIONS_MAX = 4096, 16384


def alter_quotas(builder: ResultBuilder, request: Message) -> Message:
    """Handle AlterClientQuotas (KIP-546). The response has one entry per entity, in the order of Kafka's hash map."""
    results: dict[QuotaEntity, Message] = {}
    for entry in request["entries"]:
        entity = tuple(sorted({part["entity_type"]: part["entity_name"] for part in entry["entity"]}.items()))
        parts = [{"entity_type": type_, "entity_name": name} for type_, name in entity]
        error = None
        try:
            if entity in results or duplicates([row["key"] for row in entry["ops"]]):
                shown = ", ".join(f"{type_}={'null' if name is None else name}" for type_, name in entity)
                raise _invalid(f"Ignoring duplicate entity ClientQuotaEntity(entries={{{shown}}})")
            _check_quotas(dict(entity), entry["ops"])
        except KafkaError as raised:
            error = raised
        else:
            current = builder.image.quotas.get(entity, {})
            for row in entry["ops"]:
                key, value, remove = row["key"], row["value"], row["remove"]
                if key in current if remove else current.get(key) != value:
                    builder.add("ClientQuotaRecord", {"entity": parts, "key": key, "value": value, "remove": remove})
                    if not remove and key not in _ENFORCED_QUOTAS:
                        log.warning("the quota %s is stored, but has no effect here", key)
        results[entity] = {**result(error), "entity": parts}
    return {"entries": [results[entity] for entity in hash_map_order(results, entity_hash)]}


def _check_quotas(names: dict[str, str | None], operations: list[Message]) -> None:
    """Raise KafkaError unless the entity with these names by type, and all its new quotas, are valid."""
    if not names:
        raise _invalid("Invalid empty client quota entity")
    for type_, name in names.items():
        if type_ not in (USER, CLIENT, IP):
            raise _invalid(f"Unhandled client quota entity type: {type_}")
        if name == "":
            raise _invalid(f"Empty {type_} not supported")
    if IP in names and len(names) > 1:
        raise _invalid("Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId")
    allowed, limit, type_name = (_IP_QUOTAS, 2**31 - 1, "an INT") if IP in names else (_QUOTAS, 2**63, "a LONG")
    for key, value in ((row["key"], row["value"]) for row in operations if not row["remove"]):
        if key not in allowed:
            raise _invalid(f"Invalid configuration key {key}")
        if not math.isfinite(value):
            raise _invalid(f"Quota {key} must be a finite number")
        if value <= 0:
            raise _invalid(f"Quota {key} must be greater than 0")
        if key not in _FRACTIONAL_QUOTAS and value > limit:
            raise _invalid(f"Proposed value for {key} is too large for {type_name}.")
        if key not in _FRACTIONAL_QUOTAS and (value < 1 or value % 1 > 1e-6):
            raise _invalid(f"{key} cannot be a fractional value.")


def _invalid(reason: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, reason)


def scram_record(
    user: ScramUser, salt: bytes, iterations: int = ITERATIONS_MIN, salted: bytes | None = None
) -> Message:
    """Return a user's ``UserScramCredentialRecord``. The ``salted`` password, if given, replaces the plain one."""
    number, hash_name = next((key, hashed) for key, (name, hashed) in MECHANISMS.items() if name == user.mechanism)
    if salted is None:
        salted = hashlib.pbkdf2_hmac(hash_name, user.password.encode(), salt, iterations)
    client_key = hmac.digest(salted, b"Client Key", hash_name)
    return {
        "name": user.name,
        "mechanism": number,
        "salt": salt,
        "stored_key": hashlib.new(hash_name, client_key).digest(),
        "server_key": hmac.digest(salted, b"Server Key", hash_name),
        "iterations": iterations,
    }


def alter_scram(builder: ResultBuilder, request: Message) -> Message:
    """Handle AlterUserScramCredentials (KIP-554).

    The client sends the salted password. The keys that are stored are not sufficient to log in (RFC 5802).
    """
    rows = [*request["deletions"], *request["upsertions"]]
    repeated = duplicates([row["name"] for row in rows])
    responses = []
    for row in rows:
        if row["name"] in repeated:
            continue
        error = None
        try:
            _alter_credential(builder, row)
        except KafkaError as raised:
            error = raised
        responses.append({"user": row["name"], **result(error)})
    error = KafkaError(ErrorCode.DUPLICATE_RESOURCE, "A user credential cannot be altered twice in the same request")
    responses += [{"user": name, **result(error)} for name in sorted(repeated)]
    return {"results": responses}


def _alter_credential(builder: ResultBuilder, row: Message) -> None:
    name, mechanism = row["name"], row["mechanism"]
    if not name:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if mechanism not in MECHANISMS:
        raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    if "salt" not in row:
        if (name, mechanism) not in builder.image.scram:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist")
        builder.add("RemoveUserScramCredentialRecord", {"name": name, "mechanism": mechanism})
        return
    if not ITERATIONS_MIN <= row["iterations"] <= ITERATIONS_MAX:
        many = "few" if row["iterations"] < ITERATIONS_MIN else "many"
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"Too {many} iterations")
    user = ScramUser(MECHANISMS[mechanism][0], name, "")
    builder.add("UserScramCredentialRecord", scram_record(user, row["salt"], row["iterations"], row["salted_password"]))
