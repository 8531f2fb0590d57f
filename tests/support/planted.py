"""A sitecustomize module that plants bugs in the servers of ``quorate up``.

A request that contains "bug" raises an exception. A request that contains "lost" fails in a later loop iteration,
outside the context of the request.
"""

import asyncio
import sys
from collections.abc import Callable
from typing import Any


def _raise() -> None:
    raise RuntimeError("a planted bug")


def planted(real: Callable[..., Any], text: Callable[..., object], lost: Any = None) -> Callable[..., Any]:
    """Wrap ``real``. ``text`` extracts the request text from the arguments; ``lost`` builds a lost request's result."""

    def call(*arguments: Any) -> Any:
        named = repr(text(*arguments))
        if "bug" in named:
            _raise()
        if "lost" in named:
            asyncio.get_running_loop().call_soon(_raise)
            return lost and lost()
        return real(*arguments)

    return call


def plant(command: str) -> None:
    def patch(owner: Any, name: str, text: Callable[..., object], lost: Any = None) -> None:
        setattr(owner, name, planted(getattr(owner, name), text, lost))

    if command == "kafka":
        from quorate.servers.kafka.network.dispatch import Dispatcher

        patch(Dispatcher, "run", lambda _, request: request.frame)
    elif command == "zookeeper":
        from quorate.servers.zookeeper.server.reads import QUICK, READS

        for table in (QUICK, READS):
            table[4] = planted(table[4], lambda _, body, __: body)
    elif command == "sentinel":
        from quorate.servers.sentinel.commands import dispatch
        from quorate.servers.sentinel.server import responses

        patch(dispatch, "run", lambda _, request: request, responses.DeferredReply)
    else:
        from quorate.common.net.http.message import Pending
        from quorate.servers.consul.http.router import Router
        from quorate.servers.kv.server import server

        patch(Router, "__call__", lambda _, request: request.path, Pending)
        for name in ("_get", "_write"):
            patch(server.RequestHandler, name, lambda _, __, body: body)


if __name__ == "sitecustomize":
    from quorate.common import internal_errors

    vars(internal_errors)["GRACE"] //= 10
    servers = {"kafka", "zookeeper", "sentinel", "serve"}
    # The members inherit the bugs if the supervisor forks them.
    subcommand = [word for word in sys.orig_argv if word != "-P"][3:4]
    for served in servers if subcommand == ["up"] else servers & set(subcommand):
        plant(served)
