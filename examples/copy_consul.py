"""Copies what `consul kv export` leaves out: ACL policies, roles and tokens, prepared queries, and external nodes.

    python copy_consul.py export > cluster.json
    python copy_consul.py import < cluster.json

It works in both directions between Consul and Quorate, and reads CONSUL_HTTP_ADDR and CONSUL_HTTP_TOKEN, which must be
a management token. For HTTPS, it reads CONSUL_HTTP_SSL, CONSUL_HTTP_SSL_VERIFY, CONSUL_CACERT, CONSUL_CLIENT_CERT and
CONSUL_CLIENT_KEY. The file contains the tokens' secrets. An import skips what already exists, so you can repeat it.
"""

import json
import os
import ssl
import sys
import time
from functools import cache
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

ADDRESS = os.environ.get("CONSUL_HTTP_ADDR", "127.0.0.1:8500")
SCHEME = "https" if os.environ.get("CONSUL_HTTP_SSL", "").lower() in ("1", "t", "true") else "http"
TOKEN = os.environ.get("CONSUL_HTTP_TOKEN", "")
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
HIDDEN = "<hidden>"
GENERATED = ("CreateIndex", "ModifyIndex", "CreateTime", "Hash")
Entry = dict[str, Any]


@cache
def tls() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=os.environ.get("CONSUL_CACERT") or None)
    # The strict checks of Python 3.13 reject certificates that Consul accepts.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if os.environ.get("CONSUL_HTTP_SSL_VERIFY", "").lower() in ("0", "f", "false"):
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate := os.environ.get("CONSUL_CLIENT_CERT"):
        context.load_cert_chain(certificate, os.environ.get("CONSUL_CLIENT_KEY") or None)
    return context


def call(path: str, body: Entry | None = None, method: str = "PUT") -> Any:
    """Return the JSON of a response. Without a body, the request is a GET. Exit if it fails."""
    url = f"{ADDRESS if '://' in ADDRESS else SCHEME + '://' + ADDRESS}/v1/{quote(path)}"
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, {"X-Consul-Token": TOKEN}, method="GET" if body is None else method)
    try:
        with urlopen(request, timeout=60, context=tls()) as response:
            return json.load(response)
    except HTTPError as error:
        if error.code == 401 and body is None and path.startswith("acl/"):
            return []  # ACLs are disabled.
        sys.exit(f"{path}: {error.code} {error.read().decode()}")
    except OSError as error:
        sys.exit(f"{ADDRESS}: {error}")


def portable(entry: Entry, *without: str) -> Entry:
    """Return an entry without the fields that a cluster generates. Policies and roles are then known by name."""
    links = {name: [{"Name": link["Name"]} for link in entry.get(name) or ()] for name in ("Policies", "Roles")}
    return {name: value for name, value in (entry | links).items() if value and name not in GENERATED + without}


def read_tokens() -> list[Entry]:
    """Return the tokens with their secrets. Consul assigns a legacy token's accessor ID in the background."""
    for _ in range(120):
        accessors = [token.get("AccessorID") for token in call("acl/tokens")]
        if all(accessors):
            return [call(f"acl/token/{accessor}") for accessor in accessors]
        time.sleep(0.5)
    sys.exit("acl/tokens: a legacy token still has no accessor ID after a minute")


def export() -> Entry:
    nodes = []
    for node in call("catalog/nodes"):
        checks = call(f"health/node/{node['Node']}")
        # Agents register their own nodes, and so do Quorate's clients without an agent.
        if not node["Node"].startswith("addr-") and all(check["CheckID"] != "serfHealth" for check in checks):
            services = call(f"catalog/node/{node['Node']}")["Services"].values()
            nodes.append({"node": node, "services": list(services), "checks": checks})
    return {
        "policies": [call(f"acl/policy/{policy['ID']}") for policy in call("acl/policies")],
        "roles": call("acl/roles"),
        "tokens": read_tokens(),
        "queries": call("query"),
        "nodes": nodes,
    }


def import_acls(saved: Entry) -> None:
    for kind, plural in (("policy", "policies"), ("role", "roles")):
        existing = {entry["Name"] for entry in call(f"acl/{plural}")}
        for entry in saved[plural]:
            if entry["Name"] not in existing and not entry["Name"].startswith("builtin/"):
                call(f"acl/{kind}", portable(entry, "ID"))
    secrets = {TOKEN, *(token["SecretID"] for token in read_tokens())}
    for token in saved["tokens"]:
        if token["AccessorID"] == ANONYMOUS:
            call(f"acl/token/{ANONYMOUS}", portable(token))
        elif token.get("ExpirationTime") or token.get("AuthMethod"):
            print(f"skipped the token {token['AccessorID']}: it expires, or belongs to a login", file=sys.stderr)
        elif token["SecretID"] == HIDDEN:
            print(f"skipped the token {token['AccessorID']}: only a configuration file has its secret", file=sys.stderr)
        elif token["SecretID"] in secrets:
            continue
        elif token.get("Rules"):
            call("acl/create", {"ID": token["SecretID"], "Name": token.get("Description", ""), "Rules": token["Rules"]})
        else:
            call("acl/token", portable(token))


def import_catalog(saved: Entry) -> None:
    existing = {query["Name"] for query in call("query")}
    for query in saved["queries"]:
        if query["Session"] or not (query["Name"] or query["Template"]["Type"]):
            print(f"skipped the query {query['ID']}: it has a session, or no name", file=sys.stderr)
        elif query["Name"] not in existing:
            call("query", portable(query, "ID"), "POST")
    for entry in saved["nodes"]:
        node = portable(entry["node"], "Meta") | {"NodeMeta": entry["node"]["Meta"]}
        for service in entry["services"]:
            call("catalog/register", node | {"Service": portable(service, "Proxy", "Connect")})
        call("catalog/register", node | {"Checks": [portable(check) for check in entry["checks"]]})


if __name__ == "__main__":
    if sys.argv[1:] == ["export"]:
        json.dump(export(), sys.stdout, indent=1)
    elif sys.argv[1:] == ["import"]:
        cluster = json.load(sys.stdin)
        import_acls(cluster)
        import_catalog(cluster)
    else:
        sys.exit(__doc__)
