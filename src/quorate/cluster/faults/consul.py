"""The requests of Consul's and Eureka's HTTP APIs, as rules see them."""

from collections.abc import Callable
from typing import Final

from quorate.net.http.message import Pending, Request, Response, Router, error_response
from quorate.runtime.net.request_rules import RequestRules, crash_if_due, refund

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
        keys = [path.removeprefix(_KEYS)] if path.startswith(_KEYS) else []
        rule = rules.fire("consul", request.method, {"path": [path], "key": keys})
        if rule is None:
            return router(request)
        pending = Pending()

        def execute(then: Callable[[Response], None]) -> None:
            result = router(request)
            if isinstance(result, Pending):
                pending.cancelled = result.cancel
                result.attach(then)
            else:
                then(result)

        def fail(response: Response | None = None) -> None:
            if response is not None and response.status >= 400 and request.method != "GET":
                refund(rule)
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
