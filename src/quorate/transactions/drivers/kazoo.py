"""A connection to an ensemble through a KazooClient, which the application creates, starts and stops.

kazoo retries only through ``client.retry``, which is not used here. A write whose response was lost may still be
applied later, because kazoo sends its queued requests, in order, when it reconnects.
"""

import threading
import time
from collections.abc import Sequence
from typing import Any

from quorate.clients.zookeeper import Reply, Stat
from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.transactions.drivers.ensemble import EnsembleError, Operation, Request


class KazooConnection:
    """Adapts a KazooClient that has the default handler. Its ``default_acl`` applies to znodes without an ACL."""

    def __init__(self, client: Any) -> None:
        self.name = ",".join(f"{host}:{port}" for host, port in client.hosts)
        self.chroot: str = client.chroot
        self._client = client
        self._inherited = False
        """True in a forked child, where the parent's client is unusable because its threads are gone."""
        self._connected = threading.Event()
        client.add_listener(self._state_changed)
        if client.connected:
            self._connected.set()
        fork.register(self)

    def forked(self) -> None:
        self._inherited = True

    def _state_changed(self, state: Any) -> None:
        """Track the connection state. It is called on kazoo's thread."""
        if state == "CONNECTED":
            self._connected.set()
        else:
            self._connected.clear()

    def close(self) -> None:
        if not self._inherited:
            self._client.remove_listener(self._state_changed)

    def request(self, requests: Sequence[Request], seconds: float) -> Sequence[Reply]:
        if self._inherited:
            raise UsageError(
                f"the KazooClient of {self.name} was created before this process was forked, and its connection is "
                "the other process's; "
                "make one in each process, or give the ensemble's address"
            )
        until = time.monotonic() + seconds
        client = self._client
        if not self._connected.wait(seconds):
            raise EnsembleError(
                f"no connection to ZooKeeper at {self.name} in {seconds:g} s; the KazooClient is "
                f"{client.client_state}; your program has to start it"
            )
        session = client.client_id
        waiting = [self._send(request) for request in requests]
        replies: list[Reply] = []
        for one in waiting:
            try:
                replies.append(_reply(one.get(timeout=max(0.0, until - time.monotonic()))))
            except client.handler.timeout_exception as error:
                raise EnsembleError(f"ZooKeeper at {self.name} did not respond in {seconds:g} s") from error
            except Exception as error:
                code = getattr(error, "code", None)
                if code is None:
                    raise EnsembleError(f"ZooKeeper at {self.name}: {error!r}") from error
                replies.append(Reply(code))
        if len(waiting) > 1 and (session is None or client.client_id != session):
            raise EnsembleError(f"ZooKeeper at {self.name}: the session changed during the request")
        return replies

    def _send(self, request: Request) -> Any:
        client = self._client
        if not isinstance(request, Operation):
            multi = client.transaction()
            for operation in request:
                _add(multi, operation)
            return multi.commit_async()
        if request.kind == "get":
            return client.get_async(request.path)
        if request.kind == "exists":
            return client.exists_async(request.path)
        if request.kind == "children":
            return client.get_children_async(request.path, include_data=True)
        return client.sync_async(request.path)


def _add(multi: Any, operation: Operation) -> None:
    if operation.kind == "create":
        multi.create(operation.path, operation.value, acl=operation.acl or None)
    elif operation.kind == "set":
        multi.set_data(operation.path, operation.value, operation.version)
    elif operation.kind == "delete":
        multi.delete(operation.path, operation.version)
    else:
        multi.check(operation.path, operation.version)


def _reply(result: Any) -> Reply:
    if isinstance(result, list) and any(isinstance(item, Exception) for item in result):
        # Report the first error code. In a failed multi, the operations before the failed one have no code, and those
        # after it have a different code.
        codes = [getattr(item, "code", 0) or 0 for item in result]
        return Reply(next(filter(None, codes), Code.RUNTIME_INCONSISTENCY), value=codes)
    if isinstance(result, tuple) and hasattr(result, "czxid"):
        return Reply(0, value=Stat(*result))
    if isinstance(result, tuple):
        found, stat = result
        return Reply(0, value=(found, Stat(*stat)))
    return Reply(0, value=result)
