"""Other Eureka servers, which still run Netflix's code, are told what happens here: so clients may ask either, while servers are replaced one by one.

The member that looks after an instance sends its changes, and heartbeats for as long as it lives. What a server told us is not sent back: an instance whose
client speaks to one of those is marked, until its client speaks to a member.

Nothing is lost for long if a server cannot be reached, or if a member dies: the answer to a heartbeat says that the server does not know the instance as
it is, and a registration follows.
"""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final
from zlib import crc32

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.eureka.applications import Applications
from quorate.eureka.instance_info import RENEWAL_S, app_name, dirty, eureka_id
from quorate.eureka.leases import CONFLICT, NOT_FOUND, Leases
from quorate.eureka.registrations import Incomplete, Unreadable
from quorate.eureka.settings import Peer
from quorate.eureka.statuses import FACE, PEER
from quorate.net.http.client import Exchange, ResponseCallback
from quorate.registry.catalog.records import Instance, Key
from quorate.registry.registry import Registry

log = logging.getLogger(__name__)

_TICK: Final = 1000 * MILLISECOND
_COLLECTED: Final = 50 * MILLISECOND
_AGAIN: Final = 1000 * MILLISECOND
_TIMEOUT_MS: Final = 5000
_MOST: Final = 250
"""In one request, as Netflix's servers do."""
_ANSWER_MAX: Final = 64 << 20
_JSON: Final = (("Content-Type", "application/json"), ("Accept", "application/json"))

_REGISTER: Final = "Register"
_BEAT: Final = "Heartbeat"
_CANCEL: Final = "Cancel"
_OVERRIDE: Final = "StatusUpdate"
_DECIDE_AGAIN: Final = "DeleteStatusOverride"


class Peers:
    def __init__(
        self, env: Environment, registry: Registry, applications: Applications, leases: Leases, peers: Sequence[Peer]
    ) -> None:
        self._env = env
        self._registry = registry
        self._servers = [_Server(env, registry, applications, leases, peer) for peer in peers]
        self._timer: Timer | None = None
        self._ticks = 0
        if peers:
            registry.catalogue.listeners.append(self._changed)
            self._beat()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for server in self._servers:
            server.stop()

    def _ours(self, instance: Instance) -> bool:
        return not instance.extra.get(FACE, {}).get(PEER) and self._registry.members.mine(instance)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        instance = after or before
        if instance is None or not self._ours(instance):
            return
        actions = [_REGISTER]
        if after is None:
            actions = [_CANCEL]
        elif before is not None and before.override != after.override:
            actions = [_OVERRIDE if after.override else _DECIDE_AGAIN]
        for server in self._servers:
            server.tell(instance, actions)

    def _beat(self) -> None:
        """Each second for those whose turn it is: as often as their clients say that they send one."""
        self._timer = self._env.call_at(self._env.now() + _TICK, self._beat)
        if not self._registry.loaded:
            return
        self._ticks += 1
        for key, instance in self._registry.catalogue.all().items():
            every = instance.extra.get(FACE, {}).get("renewalIntervalInSecs", RENEWAL_S)
            if (self._ticks + crc32(key.id.encode())) % every == 0 and self._ours(instance):
                for server in self._servers:
                    server.tell(instance, [_BEAT])


class _Server:
    """What one of them has to be told: at most one change of each kind for an instance, in their order."""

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
        self._well = True
        self._fetch()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._exchange is not None:
            self._exchange.cancel()

    def tell(self, instance: Instance, actions: list[str]) -> None:
        for action in actions:
            if action in (_REGISTER, _CANCEL):
                for other in (_REGISTER, _BEAT, _CANCEL, _OVERRIDE, _DECIDE_AGAIN):
                    self._waiting.pop((instance.key, other), None)
            # the latest one comes last
            self._waiting.pop((instance.key, action), None)
            self._waiting[instance.key, action] = instance
        self._soon(_COLLECTED)

    def _soon(self, pause: int) -> None:
        if self._timer is None and self._exchange is None:
            self._timer = self._env.call_at(self._env.now() + pause, self._send)

    # ---- to the server

    def _send(self) -> None:
        self._timer = None
        if not self._waiting:
            return
        sent = dict(list(self._waiting.items())[:_MOST])
        for place in sent:
            del self._waiting[place]
        items = [self._item(instance, action) for (_, action), instance in sent.items()]
        body = json.dumps({"replicationList": items}, separators=(",", ":")).encode()

        def told(status: int, answer: bytes) -> None:
            self._exchange = None
            if status == 200:
                self._tell_health("")
                self._answered(list(sent.items()), answer)
                self._soon(_COLLECTED if self._waiting else _AGAIN)
            else:
                self._tell_health(f"status {status}" if status else answer.decode("utf-8", "replace"))
                self._waiting = sent | self._waiting
                self._soon(_AGAIN)

        self._exchange = self._ask("POST", "peerreplication/batch/", body, told)

    def _ask(self, method: str, path: str, body: bytes, told: ResponseCallback) -> Exchange:
        address = (self._peer.host, self._peer.port)
        path = self._peer.path + path
        return Exchange(self._env, address, method, path, self._headers, body, _TIMEOUT_MS, told, _ANSWER_MAX)

    def _tell_health(self, problem: str) -> None:
        """Once for each change of it."""
        if problem and self._well:
            log.warning("Eureka server %s cannot be told of changes: %s", self._peer, problem)
        elif not problem and not self._well:
            log.info("Eureka server %s is told of changes again", self._peer)
        self._well = not problem

    def _item(self, instance: Instance, action: str) -> dict[str, Any]:
        item: dict[str, Any] = {"appName": app_name(instance.service), "id": eureka_id(instance), "action": action}
        if action == _CANCEL:
            return item
        fields = self._applications.fields(instance)
        item |= {"lastDirtyTimestamp": dirty(instance), "status": fields["status"]}
        if action == _REGISTER:
            item |= {"overriddenStatus": fields["overriddenStatus"], "instanceInfo": fields}
        return item

    def _answered(self, sent: list[tuple[tuple[Key, str], Instance]], answer: bytes) -> None:
        try:
            outcomes = json.loads(answer)["responseList"]
            for ((key, action), _), outcome in zip(sent, outcomes, strict=False):
                now = self._registry.catalogue.instance(key)
                if action == _CANCEL or now is None:
                    continue
                if outcome["statusCode"] == NOT_FOUND:
                    self.tell(now, [_REGISTER])
                elif outcome["statusCode"] == CONFLICT and "responseEntity" in outcome:
                    self._take(app_name(key.service), outcome["responseEntity"])
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            log.warning("Eureka server %s gave an answer that is none: %r", self._peer, error)

    # ---- from the server

    def _fetch(self) -> None:
        """What it knows already. All later news it sends by itself."""

        def told(status: int, answer: bytes) -> None:
            self._exchange = None
            if status != 200:
                self._tell_health(f"status {status}" if status else answer.decode("utf-8", "replace"))
                self._timer = self._env.call_at(self._env.now() + _AGAIN, self._fetch)
                return
            self._tell_health("")
            try:
                for app in json.loads(answer)["applications"]["application"]:
                    for fields in app["instance"]:
                        if self._applications.find(app["name"], fields.get("instanceId", fields["hostName"])) is None:
                            self._take(app["name"], fields)
            except (ValueError, TypeError, KeyError, RecursionError, AttributeError) as error:
                log.warning("Eureka server %s gave applications that are none: %r", self._peer, error)
            self._soon(_COLLECTED)

        self._timer = None
        if self._registry.loaded:
            self._exchange = self._ask("GET", "apps/", b"", told)
        else:
            self._timer = self._env.call_at(self._env.now() + _AGAIN, self._fetch)

    def _take(self, app: str, fields: Mapping[str, Any]) -> None:
        try:
            self._leases.register(app, dict(fields), True, lambda _: None)
        except (Incomplete, Unreadable):
            log.warning("Eureka server %s has an instance of %s that is none", self._peer, app)
