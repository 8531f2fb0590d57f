"""The requests of Consul's and Eureka's HTTP APIs, as rules see them."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.consul.errors import HttpError
from quorate.consul.http.go_json import Fields, decode, of_kind
from quorate.net.http.message import Pending, Request, Response, Router, error_response
from quorate.runtime.net.request_rules import RequestRules, confirm, crash_if_due, refund

OPERATIONS: Final = {method: method for method in ("GET", "PUT", "POST", "DELETE")}
ERRORS: Final = ("400", "401", "403", "404", "408", "409", "413", "429", "500", "502", "503", "504")
SELECTORS: Final = ("path", "key")

_KEYS: Final = "/v1/kv/"


def with_faults(rules: RequestRules, router: Router) -> Router:
    """Return a router that applies the rules, and otherwise calls ``router``."""

    def route(request: Request) -> Response | Pending:
        path = request.path
        if not (rules.active and path.startswith(("/v1/", "/eureka/"))):
            return router(request)
        rule = rules.fire("consul", request.method, {"path": [path], "key": _keys(request)})
        if rule is None:
            return router(request)
        pending = Pending()

        def execute(then: Callable[[Response], None]) -> None:
            result = router(request)
            if isinstance(result, Pending):
                pending.cancelled = partial(abandon, result)
                result.attach(then)
            else:
                then(result)

        def abandon(result: Pending) -> None:
            result.cancel()
            if rule.after_commit:
                refund(rule, "the client disconnected first")

        def fail(response: Response | None = None) -> None:
            pending.cancelled = None
            if response is not None and response.status >= 400 and request.method != "GET":
                refund(rule, "the server rejected the request")
                pending.respond(response)
                return
            if response is not None and not confirm(rule):
                pending.respond(response)
                return
            crash_if_due(rule, committed=rule.after_commit)
            if rule.error:
                pending.respond(error_response(int(rule.error)))
            else:
                rules.disconnect(request.peer)

        if rule.action == "delay":
            rules.delay(rule, lambda: execute(pending.respond))
        elif rule.after_commit:
            execute(fail)
        else:
            fail()
        return pending

    return route


def _keys(request: Request) -> list[str]:
    """Return the key in the path, or those of a transaction's operations. A malformed transaction has none."""
    if request.path != "/v1/txn":
        return [request.path.removeprefix(_KEYS)] if request.path.startswith(_KEYS) else []
    try:
        operations = [Fields(of_kind(one, "", dict), "").object("KV") for one in decode(request.body, "", list)]
        return [one.text("Key") for one in operations if one is not None]
    except HttpError:
        return []
