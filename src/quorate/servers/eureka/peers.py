"""Replicates changes to peer Eureka servers, so that clients can use Eureka or Quorate during a rolling migration.

The member that owns an instance sends the instance's changes, and sends heartbeats while the instance is alive. Changes
from a peer are not sent back. For that purpose, an instance is marked when its client talks to a peer, and the mark is
removed when the client talks to a member.

If a peer is unreachable or a member fails, the missed changes are soon repaired. The response to a heartbeat shows that
the peer's copy is missing or outdated, and a registration follows.
"""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final
from zlib import crc32

from quorate.common.environment import Environment, Timer
from quorate.common.net.http.client import Exchange, ResponseCallback
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.eureka.applications import Applications
from quorate.servers.eureka.instance_info import app_name, dirty_timestamp
from quorate.servers.eureka.leases import CONFLICT, NOT_FOUND, Leases
from quorate.servers.eureka.registrations import InvalidInstanceError, MalformedBodyError
from quorate.servers.eureka.settings import Peer
from quorate.servers.eureka.statuses import PEER, SOURCE
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.records import Instance, Key
from quorate.servers.registry.timings import RENEWAL_INTERVAL

log = logging.getLogger(__name__)

_TICK: Final = 1 * SECOND
_BATCH_DELAY: Final = 50 * MILLISECOND
_RETRY_DELAY: Final = 1 * SECOND
_TIMEOUT: Final = 5 * SECOND
_BATCH_MAX: Final = 250
"""The maximum number of items per request, as in Netflix's server."""
_RESPONSE_MAX: Final = 64 << 20
_JSON: Final = (("Content-Type", "application/json"), ("Accept", "application/json"))

_REGISTER: Final = "Register"
_HEARTBEAT: Final = "Heartbeat"
_CANCEL: Final = "Cancel"
_OVERRIDE: Final = "StatusUpdate"
_DELETE_OVERRIDE: Final = "DeleteStatusOverride"


class Peers:
    """Replicates to all peers, like Eureka's ``PeerEurekaNodes``."""

    def __init__(
        self, env: Environment, registry: Registry, applications: Applications, leases: Leases, peers: Sequence[Peer]
    ) -> None:
        self._env = env
        self._registry = registry
        self._applications = applications
        self._servers = [_PeerNode(env, registry, applications, leases, peer) for peer in peers]
        self._timer: Timer | None = None
        self._ticks = 0
        if peers:
            registry.catalog.listeners.append(self._changed)
            self._heartbeat()

    def stop(self) -> None:
        """Stop replicating."""
        if self._timer is not None:
            self._timer.cancel()
        for server in self._servers:
            server.stop()

    def _is_ours(self, instance: Instance) -> bool:
        return not instance.extra.get(SOURCE, {}).get(PEER) and self._registry.members.mine(instance)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        instance = after or before
        # Send nothing before the first read barrier, because the member is still replaying old changes from its
        # journal.
        if instance is None or not self._registry.barrier.passed or not self._is_ours(instance):
            return
        actions = [_REGISTER]
        if after is None:
            actions = [_CANCEL]
        elif before is not None and before.override != after.override:
            actions = [_OVERRIDE if after.override else _DELETE_OVERRIDE]
        for server in self._servers:
            server.enqueue(instance, actions)

    def _heartbeat(self) -> None:
        """Queue the heartbeats that are due this second, at the renewal interval of each instance's client."""
        self._timer = self._env.call_at(self._env.now() + _TICK, self._heartbeat)
        if not self._registry.loaded:
            return
        self._ticks += 1
        for key, instance in self._registry.catalog.all().items():
            every = instance.extra.get(SOURCE, {}).get("renewalIntervalInSecs", RENEWAL_INTERVAL // SECOND)
            if (self._ticks + crc32(key.id.encode())) % every == 0 and self._is_ours(instance):
                for server in self._servers:
                    server.enqueue(instance, [_HEARTBEAT])


class _PeerNode:
    """The replication queue of one peer. It holds at most one action of each type per instance, in order."""

    def __init__(
        self, env: Environment, registry: Registry, applications: Applications, leases: Leases, peer: Peer
    ) -> None:
        self._env = env
        self._registry = registry
        self._applications = applications
        self._leases = leases
        self._peer = peer
        self._headers = (*_JSON, ("Authorization", peer.authorization)) if peer.authorization else _JSON
        self._waiting: dict[tuple[Key, str], Instance] = {}
        self._timer: Timer | None = None
        self._exchange: Exchange | None = None
        self._healthy = True
        self._fetch()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._exchange is not None:
            self._exchange.cancel()

    def enqueue(self, instance: Instance, actions: list[str]) -> None:
        """Queue actions for an instance. A registration or cancellation replaces its earlier actions."""
        for action in actions:
            if action in (_REGISTER, _CANCEL):
                for other in (_REGISTER, _HEARTBEAT, _CANCEL, _OVERRIDE, _DELETE_OVERRIDE):
                    self._waiting.pop((instance.key, other), None)
            # The latest action goes last.
            self._waiting.pop((instance.key, action), None)
            self._waiting[instance.key, action] = instance
        self._soon(_BATCH_DELAY)

    def _soon(self, pause: int) -> None:
        if self._timer is None and self._exchange is None:
            self._timer = self._env.call_at(self._env.now() + pause, self._send)

    # ---- to the peer

    def _send(self) -> None:
        self._timer = None
        if not self._waiting:
            return
        if not self._registry.loaded:
            # Wait for the catalog to load, because an instance's status depends on its node, which may still be
            # missing.
            self._soon(_BATCH_DELAY)
            return
        sent = dict(list(self._waiting.items())[:_BATCH_MAX])
        for task_key in sent:
            del self._waiting[task_key]
        items = [self._item(instance, action) for (_, action), instance in sent.items()]
        body = json.dumps({"replicationList": items}, separators=(",", ":")).encode()

        def callback(status: int, content: bytes) -> None:
            self._exchange = None
            if status == 200:
                self._log_health(None)
                self._on_batch_response(list(sent.items()), content)
                self._soon(_BATCH_DELAY if self._waiting else _RETRY_DELAY)
            else:
                self._log_health(f"status {status}" if status else content.decode("utf-8", "replace"))
                self._waiting = sent | self._waiting
                self._soon(_RETRY_DELAY)

        self._exchange = self._request("POST", "peerreplication/batch/", body, callback)

    def _request(self, method: str, path: str, body: bytes, callback: ResponseCallback) -> Exchange:
        address = (self._peer.host, self._peer.port)
        path = self._peer.path + path
        return Exchange(self._env, address, method, path, self._headers, body, _TIMEOUT, callback, _RESPONSE_MAX)

    def _log_health(self, error: str | None) -> None:
        """Log when the peer becomes unreachable or reachable."""
        if error and self._healthy:
            log.warning("cannot replicate to Eureka server %s: %s", self._peer, error)
        elif not error and not self._healthy:
            log.info("replication to Eureka server %s has resumed", self._peer)
        self._healthy = not error

    def _item(self, instance: Instance, action: str) -> dict[str, Any]:
        item: dict[str, Any] = {"appName": app_name(instance.service), "id": instance.unique_id, "action": action}
        if action == _CANCEL:
            return item
        fields = self._applications.fields(instance)
        item |= {"lastDirtyTimestamp": dirty_timestamp(instance), "status": fields["status"]}
        if action == _REGISTER:
            item |= {"overriddenStatus": fields["overriddenStatus"], "instanceInfo": fields}
        return item

    def _on_batch_response(self, sent: list[tuple[tuple[Key, str], Instance]], content: bytes) -> None:
        try:
            outcomes = json.loads(content)["responseList"]
            for ((key, action), _), outcome in zip(sent, outcomes, strict=False):
                now = self._registry.catalog.instance(key)
                if action == _CANCEL or now is None:
                    continue
                if outcome["statusCode"] == NOT_FOUND:
                    self.enqueue(now, [_REGISTER])
                elif outcome["statusCode"] == CONFLICT and "responseEntity" in outcome:
                    self._import(app_name(key.service), outcome["responseEntity"])
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            log.warning("Eureka server %s sent an invalid response: %r", self._peer, error)

    # ---- from the peer

    def _fetch(self) -> None:
        """Fetch the peer's registry once. The peer replicates all later changes itself."""

        def callback(status: int, content: bytes) -> None:
            self._exchange = None
            if status != 200:
                self._log_health(f"status {status}" if status else content.decode("utf-8", "replace"))
                self._timer = self._env.call_at(self._env.now() + _RETRY_DELAY, self._fetch)
                return
            self._log_health(None)
            try:
                for app in json.loads(content)["applications"]["application"]:
                    for fields in app["instance"]:
                        if self._applications.find(app["name"], fields.get("instanceId", fields["hostName"])) is None:
                            self._import(app["name"], fields)
            except (ValueError, TypeError, KeyError, RecursionError, AttributeError) as error:
                log.warning("Eureka server %s sent an invalid list of applications: %r", self._peer, error)
            self._soon(_BATCH_DELAY)

        self._timer = None
        if self._registry.loaded:
            self._exchange = self._request("GET", "apps/", b"", callback)
        else:
            self._timer = self._env.call_at(self._env.now() + _RETRY_DELAY, self._fetch)

    def _import(self, app: str, fields: Mapping[str, Any]) -> None:
        try:
            self._leases.register(app, dict(fields), True, lambda _: None)
        except (InvalidInstanceError, MalformedBodyError):
            log.warning("Eureka server %s has an invalid instance of %s", self._peer, app)
