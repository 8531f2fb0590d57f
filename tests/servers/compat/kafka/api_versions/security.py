"""Cases for SASL, ACLs, quotas and SCRAM credentials."""

import math
from itertools import combinations

from tests.servers.compat.kafka.api_versions.session import BOTH, Session, case

from quorate.servers.kafka.protocol import Api, Message

ACL_APIS = (Api.CREATE_ACLS, Api.DESCRIBE_ACLS, Api.DELETE_ACLS)
ANY, TOPIC, PREFIXED, READ, ALLOW = 1, 2, 4, 3, 3
SCRAM_SHA_256, SCRAM_SHA_512 = 1, 2
LOGIN = b"\0alice\0secret"


@case(Api.SASL_HANDSHAKE, 0, 1)
def sasl_handshake(session: Session) -> None:
    port = session.ports.sasl
    session.failure(port, mechanism="UNHEARD")
    session.closed(port)
    session.success(port, mechanism="PLAIN")
    if session.version == 0:
        session.wire(port).send_frame(LOGIN)
        session.record(session.wire(port).frame())
    else:
        session.call(Api.SASL_AUTHENTICATE, 1, port, auth_bytes=LOGIN)
    session.call(Api.DESCRIBE_CONFIGS, 4, port)
    session.failure(mechanism="PLAIN")


@case(Api.SASL_AUTHENTICATE, 0, 2)
def sasl_authenticate(session: Session) -> None:
    port = session.ports.sasl
    session.call(Api.SASL_HANDSHAKE, 1, port, mechanism="PLAIN")
    session.failure(port, auth_bytes=b"\0alice\0wrong")
    session.closed(port)
    session.call(Api.SASL_HANDSHAKE, 1, port, mechanism="PLAIN")
    session.success(port, auth_bytes=LOGIN)
    session.call(Api.DESCRIBE_CONFIGS, 4, port)
    session.failure(auth_bytes=LOGIN)


def _acl(session: Session, **changes: object) -> Message:
    resource = {"resource_type": TOPIC, "resource_name": session.name, "resource_pattern_type": PREFIXED}
    return {**resource, "principal": "User:bob", "host": "*", "operation": READ, "permission_type": ALLOW, **changes}


def _filter(session: Session, **changes: object) -> Message:
    anything = dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY)
    return {**anything, "resource_name_filter": session.name, "principal_filter": None, "host_filter": None, **changes}


def _wait_for_acls(session: Session, count: int) -> None:
    def applied(response: Message) -> bool:
        return sum(len(row["acls"]) for row in response["resources"]) == count

    session.record(session.poll(Api.DESCRIBE_ACLS, 3, applied, session.port, **_filter(session)))


@case(Api.CREATE_ACLS, 1, 3, BOTH)
def create_acls(session: Session) -> None:
    session.success(creations=[_acl(session)])
    _wait_for_acls(session, 1)
    session.success(creations=[_acl(session)])
    session.failure(creations=[_acl(session, resource_name="")])
    session.failure(creations=[_acl(session, principal="bob")])


@case(Api.DESCRIBE_ACLS, 1, 3, BOTH)
def describe_acls(session: Session) -> None:
    session.call(Api.CREATE_ACLS, 3, creations=[_acl(session), _acl(session, principal="User:eve")])
    _wait_for_acls(session, 2)
    session.success(**_filter(session, principal_filter="User:bob"))
    session.success(**_filter(session, resource_name_filter=f"{session.name}-more", pattern_type_filter=2))
    session.success(**_filter(session, principal_filter="User:unknown"))


@case(Api.DELETE_ACLS, 1, 3, BOTH)
def delete_acls(session: Session) -> None:
    session.call(Api.CREATE_ACLS, 3, creations=[_acl(session)])
    _wait_for_acls(session, 1)
    session.success(filters=[_filter(session)])
    _wait_for_acls(session, 0)
    session.success(filters=[_filter(session)])


def _quota(name: str, key: str = "producer_byte_rate", value: float = 1e6, kind: str = "user") -> Message:
    entity = [{"entity_type": kind, "entity_name": name}]
    return {"entries": [{"entity": entity, "ops": [{"key": key, "value": value}]}]}


def _wait_for_quota(session: Session) -> Message:
    request = {"components": [{"entity_type": "user", "match_type": 0, "match": session.name}]}
    session.record(session.poll(Api.DESCRIBE_CLIENT_QUOTAS, 1, lambda response: response["entries"], **request))
    return request


@case(Api.ALTER_CLIENT_QUOTAS, 0, 1, BOTH)
def alter_client_quotas(session: Session) -> None:
    session.success(**_quota(session.name, "consumer_byte_rate"), validate_only=True)
    session.success(**_quota(session.name))
    _wait_for_quota(session)
    session.failure(**_quota(session.name, "unheard"))
    session.failure(**_quota(session.name, value=-1))
    session.failure(**_quota(session.name, kind="unheard"))


@case(Api.DESCRIBE_CLIENT_QUOTAS, 0, 1)
def describe_client_quotas(session: Session) -> None:
    session.call(Api.ALTER_CLIENT_QUOTAS, 1, **_quota(session.name))
    request = _wait_for_quota(session)
    session.success(**request, strict=True)
    session.success(components=[{"entity_type": "ip", "match_type": 1, "match": None}])
    session.failure(components=request["components"] * 2)
    session.failure(components=[{"entity_type": "unheard", "match_type": 2, "match": None}])


def _in_order(value: object) -> object:
    """Return a response without its field names, because the comparison sorts lists of dictionaries."""
    if isinstance(value, dict):
        value = list(value.values())
    return list(map(_in_order, value)) if isinstance(value, list) else value


@case(Api.ALTER_CLIENT_QUOTAS, 1, 1)
def order_of_quotas(session: Session) -> None:
    """Tests of clients depend on the order of entries, of an entity's parts, and of values."""
    keys = ("producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate")

    def entry(parts: dict[str, str | None], *keys: str, value: float = 1e6) -> Message:
        entity = [{"entity_type": kind, "entity_name": name} for kind, name in parts.items()]
        return {"entity": entity, "ops": [{"key": key, "value": value} for key in keys]}

    def alter(*entries: Message) -> None:
        session.record(_in_order(session.send(session.api, 1, entries=list(entries))))

    def describe(count: int, *components: tuple[str, int, str | None]) -> None:
        rows = [dict(zip(("entity_type", "match_type", "match"), each, strict=True)) for each in components]
        found = session.poll(Api.DESCRIBE_CLIENT_QUOTAS, 1, lambda r: len(r["entries"] or ()) == count, components=rows)
        session.record(_in_order(found))

    subsets = [subset for size in range(1, 5) for subset in combinations(keys, size)]
    alter(*(entry({"user": "shop", "client-id": f"till-{n}"}, *subset) for n, subset in enumerate(subsets)))
    describe(len(subsets), ("user", 0, "shop"))
    alter(entry({"user": "User1"}, *keys[:3]), entry({"user": "User1", "client-id": "Client1"}, *keys[:3]))
    describe(2, ("user", 0, "User1"))
    alter(*(entry({"user": user, "client-id": "till-0"}, keys[0]) for user in (None, "bär", "office", "store")))
    describe(5, ("user", 2, None), ("client-id", 0, "till-0"))
    twice = {"user": "twice", "client-id": None}
    alter(entry(twice, keys[0]), entry(twice, keys[1]), entry({"user": "twice"}, keys[0], keys[0]))
    describe(1, ("user", 0, "twice"))
    alter(
        entry({"user": ""}, keys[0]),
        entry({"user": "large"}, keys[0], value=1e19),
        entry({"user": "infinite"}, keys[0], value=math.inf),
        entry({"ip": None}, "connection_creation_rate", value=3e9),
    )
    for invalid in (("user", 0, None), ("user", 1, "shop"), ("user", 2, "shop"), ("user", 3, None), ("", 2, None)):
        describe(0, invalid)
    describe(0, ("user", 2, None), ("ip", 2, None))


def _credential(name: str, mechanism: int = SCRAM_SHA_256, iterations: int = 4096) -> Message:
    row = {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": b"salt"}
    return {"upsertions": [{**row, "salted_password": bytes(32)}]}


@case(Api.ALTER_USER_SCRAM_CREDENTIALS, 0, 0, BOTH)
def alter_user_scram_credentials(session: Session) -> None:
    session.success(**_credential(session.name))
    session.failure(**_credential(session.name, iterations=1))
    session.failure(**_credential(session.name, mechanism=0))
    session.failure(deletions=[{"name": session.name, "mechanism": SCRAM_SHA_512}])
    session.success(deletions=[{"name": session.name, "mechanism": SCRAM_SHA_256}])


@case(Api.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, 0)
def describe_user_scram_credentials(session: Session) -> None:
    session.call(Api.ALTER_USER_SCRAM_CREDENTIALS, 0, **_credential(session.name))
    users = [{"name": session.name}]
    session.poll(session.api, 0, lambda response: not response["results"][0]["error_code"], users=users)
    session.success(users=users)
    session.failure(users=[{"name": "unknown"}])
    session.failure(users=users * 2)
