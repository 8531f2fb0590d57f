"""Anti-entropy: makes the catalog's view of a node equal to the agent's local state.

Changes are pushed at once. One batch is in flight at a time, and the changes that arrive meanwhile form the next. A
full sync compares digests of all *items*: each service with its checks, each node check, and the node's metadata. It
runs at the start, after any failure, about once a minute, and when the servers' fingerprint of the node shows a change
that the agent has not made, such as a restored snapshot.

Source: Consul's documentation ("Anti-Entropy") and the behavior of Consul 1.8.7.
"""

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.net.http.message import Response
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.agent.failover import NO_SERVERS, Failover
from quorate.servers.consul.agent.journal import Done
from quorate.servers.consul.agent.server_pool import ServerPool
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.rpc import protocol
from quorate.servers.consul.rpc.protocol import NODE_ITEM, Item, Record, digest, for_catalog, node_items, overrides_tags
from quorate.servers.consul.timings import FULL_SYNC_INTERVAL, HEARTBEAT_INTERVAL, SYNC_RETRY_INTERVAL
from quorate.servers.registry.state.records import Instance, pack

log = logging.getLogger(__name__)

_BATCH_ITEMS: Final = 128
_BATCH_BYTES: Final = 128 << 10
_IMMEDIATE_ATTEMPTS: Final = 2
"""After this many failures in a row, a sync is tried only once per heartbeat."""


class _Entry(NamedTuple):
    record: Record | None
    """The local record that was last copied to the catalog, or None if the catalog's copy is unknown or differs."""
    token: str


_Group = dict[Item, _Entry]
"""The items of one service ID, or those of the node. The node's group has the empty string as its key."""
_UNKNOWN: Final = _Entry(None, "")


class Syncer:
    """Copies ``state`` to the catalog through ``failover``. ``config`` may be replaced, for new tokens."""

    def __init__(
        self,
        env: Environment,
        config: AgentConfig,
        state: LocalState,
        pool: ServerPool,
        failover: Failover,
        secret: str,
    ) -> None:
        self.config = config
        self._secret = secret
        self._env = env
        self._state = state
        self._pool = pool
        self._failover = failover
        self._synced: dict[str, _Group] = {}
        self._dirty: dict[str, None] = {}
        self._deferred: dict[str, int] = {}
        """The groups in which only check output has changed, each with the time at which it must be sent."""
        self._refused: dict[Item, _Entry | None] = {}
        """The writes and removals that the servers have refused. They wait for ``_retry_at``, unless they change."""
        self._retry_at = 0
        self._epoch = ""
        """The agent's epoch (see ``rpc.protocol``). It is empty if the next full sync must choose a new one."""
        self._full_sync_at = 0
        self._fingerprint = 0
        self._busy = False
        self._scheduled = False
        self._idle_since = 0
        self._failures = 0
        self._waiting: list[Callable[[], None]] = []
        self._left: Done | None = None
        self._process = ""
        self._stopped = False
        state.listeners.append(self._changed)
        pool.accepted = self._heartbeat_accepted

    @property
    def agent_token(self) -> str:
        """The token for the node itself."""
        return self.config.acl.agent_token or self.config.acl.default_token

    def flush(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once the changes so far are in the catalog, or at once if no server can take them."""
        if self._stopped or not self.usable or not (self._dirty or self._busy or self._scheduled):
            callback()
        else:
            self._waiting.append(callback)
            self._schedule()

    def sync_fully(self) -> None:
        """Start a full sync, which also retries the items that the servers have refused."""
        self._full_sync_at = 0
        self._schedule()

    def leave(self, process: str, done: Done) -> None:
        """Remove the node and stop. The servers then refuse heartbeats of ``process``. ``done`` gets any error."""
        self._process, self._left, self._failures = process, done, 0
        self._schedule()

    def stop(self) -> None:
        """Send nothing more."""
        self._stopped = True
        self._release()

    @property
    def usable(self) -> bool:
        """Whether a server accepts changes. If this is True when ``flush`` calls back, the flush has succeeded."""
        return self._pool.healthy and self._failures < _IMMEDIATE_ATTEMPTS

    def _changed(self, key: str) -> None:
        self._dirty[key] = None
        self._schedule()

    def _heartbeat_accepted(self, response: Mapping[str, Any], sent_at: int) -> None:
        now = self._env.now()
        self._failures = min(self._failures, _IMMEDIATE_ATTEMPTS - 1)
        if not self._busy and sent_at > self._idle_since and response["fingerprint"] != self._fingerprint:
            self._full_sync_at = 0
        self._dirty |= {key: None for key, due in self._deferred.items() if due <= now}
        if now >= self._retry_at:
            self._dirty |= dict.fromkeys(map(_group_of, self._refused))
            self._refused.clear()
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled and not self._busy:
            self._scheduled = True
            self._env.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False
        if self._busy or self._stopped:
            return
        if not self.usable:
            self._release()
            self._finish_leaving(NO_SERVERS)
        elif not self._epoch or (self._left is None and self._env.now() >= self._full_sync_at):
            self._epoch = self._epoch or self._env.secret(12).hex()
            self._send(protocol.INVENTORY, {"secret": self._secret}, self._compare)
        elif self._left is not None:
            self._send(protocol.LEAVE, {"process": self._process}, lambda _: self._finish_leaving(None))
        else:
            self._push()

    def _send(self, path: str, body: dict[str, Any], then: Callable[[Any], None]) -> None:
        self._busy = True
        body |= {"node": self.config.node_name, "epoch": self._epoch}
        request = protocol.request(path, body, self.agent_token)
        self._failover.call(request, partial(self._responded, then), repeatable=False)

    def _responded(self, then: Callable[[Any], None], response: Response) -> None:
        self._busy, self._idle_since = False, self._env.now()
        if self._stopped:
            return
        self._schedule()
        if response.status == 200:
            then(json.loads(response.body))
        else:
            log.warning("anti-entropy failed and will be retried: %s", response.body[:500].decode(errors="replace"))
            self._epoch = ""
            self._failures += 1

    def _release(self, count: int | None = None) -> None:
        waiting = self._waiting[:count]
        del self._waiting[:count]
        for callback in waiting:
            callback()

    def _finish_leaving(self, error: str | None) -> None:
        if self._left is not None:
            self.stop()
            self._left(error)

    def _local(self, key: str) -> _Group:
        state = self._state
        if key:
            found = state.service(key)
            return {} if found is None else {(found.service, key): _Entry(found, state.service_token(key))}
        return {
            item: _Entry(record, self.agent_token if item == NODE_ITEM else state.check_token(item[1]))
            for item, record in node_items(state.node())
        }

    # ---- full syncs

    def _compare(self, inventory: Mapping[str, Any]) -> None:
        """Learn what the catalog has, and mark everything that differs."""
        self._fingerprint = inventory["fingerprint"]
        self._refused.clear()
        self._full_sync_at = self._env.now() + FULL_SYNC_INTERVAL + self._env.random.randrange(FULL_SYNC_INTERVAL)
        digests: dict[Item, str] = {}
        for name, id_, hashed, tags in inventory["items"]:
            digests[name, id_] = hashed
            self._synced.setdefault(_group_of((name, id_)), {}).setdefault((name, id_), _UNKNOWN)
            if tags is not None:
                self._adopt_tags((name, id_), tuple(tags))
        # An item that is not listed may just be hidden by ACLs, so it stays known until its removal is confirmed.
        for key in dict.fromkeys(("", *self._synced, *[instance.id for instance in self._state.services()])):
            local, synced = self._local(key), self._synced.setdefault(key, {})
            for item in {**synced, **local}:
                now, was = local.get(item, _UNKNOWN), synced.get(item, _UNKNOWN)
                equal = (one for one in (now, was) if item in digests and self._digest(one) == digests[item])
                synced[item] = next(equal, _Entry(None, was.token))
            if synced != local:
                self._dirty[key] = None

    def _digest(self, entry: _Entry) -> str:
        return "" if entry.record is None else digest(for_catalog(entry.record, self.config.node_name))

    def _adopt_tags(self, item: Item, tags: tuple[str, ...]) -> None:
        """Take the catalog's tags for a service with ``EnableTagOverride``, unless new local tags wait to be sent."""
        found, was = self._state.service(item[1]), self._synced[item[1]][item].record
        if found is None or found.service != item[0] or not overrides_tags(found) or found.tags == tags:
            return
        if not isinstance(was, Instance) or was.tags == found.tags:
            self._state.adopt_tags(found.id, tags)

    # ---- batches

    def _push(self) -> None:
        batch: list[list[Any]] = []
        taken: dict[Item, _Entry | None] = {}
        size, full = 0, False
        while self._dirty and not full:
            key = next(iter(self._dirty))
            local = self._local(key)
            for change in self._changes(key, local):
                name, id_, text, _, _ = change
                if (name, id_) in self._refused and self._refused[name, id_] == local.get((name, id_)):
                    continue
                size += len(text or "") + 4 * len(name + id_)
                # A large item is sent alone, so that the servers' size limit affects no other item.
                if full := bool(batch) and (size > _BATCH_BYTES or len(batch) == _BATCH_ITEMS):
                    break
                batch.append(change)
                taken[name, id_] = local.get((name, id_))
            else:
                del self._dirty[key]
        if not batch:
            self._failures = 0
            self._release()
            return
        for item, entry in taken.items():
            if _group_of(item) not in self._dirty:
                self._deferred.pop(_group_of(item), None)
            if entry is not None:
                # Remember the item and its token now, so that it can be removed later even if the outcome of this write
                # stays unknown.
                self._synced.setdefault(_group_of(item), {}).setdefault(item, _Entry(None, entry.token))
        pushed = partial(self._pushed, taken, 0 if self._dirty else len(self._waiting))
        self._send(protocol.SYNC, {"fingerprint": self._fingerprint, "items": batch}, pushed)

    def _changes(self, key: str, local: _Group) -> list[list[Any]]:
        """Return a group's writes, as [name, ID, record or None, token, whether the catalog's tags are kept]."""
        synced, default = self._synced.get(key, {}), self.config.acl.default_token
        changes: list[list[Any]] = [
            [*item, None, entry.token or default, False] for item, entry in synced.items() if item not in local
        ]
        urgent = bool(changes)
        for item, (record, token) in local.items():
            was = synced.get(item, _UNKNOWN).record
            if record is None or record == was:
                continue
            urgent = urgent or was is None or _without_output(was) != _without_output(record)
            same_tags = isinstance(was, Instance) and isinstance(record, Instance) and was.tags == record.tags
            text = pack(for_catalog(record, self.config.node_name)).decode()
            changes.append([*item, text, token or default, same_tags and overrides_tags(record)])
        if not changes:
            self._deferred.pop(key, None)
        return changes if not changes or urgent or self._output_due(key) else []

    def _output_due(self, key: str) -> bool:
        """Return whether changed check output must be sent now.

        Output is sent with a delay, because many checks include the time and so change their output on every run.
        """
        interval, now = int(self.config.check_update_interval * 1000) * MILLISECOND, self._env.now()
        if interval > 0 and key not in self._deferred:
            self._deferred[key] = now + interval // 2 + self._env.random.randrange(interval)
        return self._deferred.get(key, now) <= now

    def _pushed(self, taken: dict[Item, _Entry | None], waiting: int, result: Mapping[str, Any]) -> None:
        self._fingerprint, self._failures = result["fingerprint"], 0
        if result["drift"]:
            self._full_sync_at = min(self._full_sync_at, self._env.now() + HEARTBEAT_INTERVAL)
        refused = {(name, id_): error for name, id_, error in result["errors"]}
        for item, entry in taken.items():
            (name, id_), key = item, _group_of(item)
            group = self._synced.setdefault(key, {})
            self._refused.pop(item, None)
            if item in refused:
                self._refused[item], self._retry_at = entry, self._env.now() + SYNC_RETRY_INTERVAL
                what = f"service {id_!r}" if name else f"check {id_!r}" if id_ else "the node's metadata"
                log.warning("the servers refuse the update of %s, which will be retried: %s", what, refused[item])
            elif entry is not None:
                group[item] = entry
            else:
                group.pop(item, None)
            if not group:
                del self._synced[key]
        self._release(waiting)


def _group_of(item: Item) -> str:
    return item[1] if item[0] else ""


def _without_output(record: Record) -> Record:
    return record._replace(checks=tuple([check._replace(output="") for check in record.checks]))
