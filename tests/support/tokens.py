"""ACL tokens with readable secrets, which the HTTP API does not accept."""

from quorate.servers.consul.acl.resolver import ZERO_TIME, Authorizer
from quorate.servers.consul.endpoints.acl.token_store import POLICIES, TOKENS
from quorate.servers.registry.registry import Transaction


def put_tokens(rules: dict[str, str], transaction: Transaction) -> None:
    """Add a token for each secret in ``rules``. Its policy has the same ID, and the secret as its name."""
    for secret, text in rules.items():
        id_ = Authorizer(secret).id
        policy = {"ID": id_, "Name": secret, "Description": "", "Rules": text, "Datacenters": None}
        token = {"AccessorID": id_, "SecretID": secret, "Description": "", "Local": False, "CreateTime": ZERO_TIME}
        transaction.put(POLICIES, id_, policy)
        transaction.put(TOKENS, id_, {**token, "Policies": [id_]})
