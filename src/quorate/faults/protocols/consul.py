"""The requests of Consul's and Eureka's HTTP APIs, as rules see them."""

from typing import Final

from quorate.consul.errors import HttpError
from quorate.consul.http.go_json import Fields, decode, of_kind
from quorate.net.http.message import Request

OPERATIONS: Final = {method: method for method in ("GET", "PUT", "POST", "DELETE")}
ERRORS: Final = ("400", "401", "403", "404", "408", "409", "413", "429", "500", "502", "503", "504")
SELECTORS: Final = ("path", "key")

_KEYS: Final = "/v1/kv/"


def _keys(request: Request) -> list[str]:
    """Return the key in the path, or those of a transaction's operations. A malformed transaction has none."""
    if request.path != "/v1/txn":
        return [request.path.removeprefix(_KEYS)] if request.path.startswith(_KEYS) else []
    try:
        operations = [Fields(of_kind(one, "", dict), "").object("KV") for one in decode(request.body, "", list)]
        return [one.text("Key") for one in operations if one is not None]
    except HttpError:
        return []
