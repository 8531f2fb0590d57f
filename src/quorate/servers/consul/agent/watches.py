"""Runs the watches of an agent's configuration: blocking queries that call a handler with each new result.

Source: Consul's documentation ("Watches"), and the behavior of Consul 1.8.7.
"""

import json
import logging
from collections.abc import Callable, Iterable
from typing import Any, Final

from quorate.common.environment import Environment, Timer
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.config.model import WatchConfig

log = logging.getLogger(__name__)

Invoke = Callable[[WatchConfig, str, bytes, Callable[[], None]], None]
"""Runs a watch's handler with an index and a line of JSON, and calls the last argument when the handler has ended."""
_PAUSE: Final = 50 * MILLISECOND
_RETRY_MAX: Final = 15 * SECOND
_KEY_TYPES: Final = ("key", "keyprefix")


class Watches:
    """The running watches. ``route`` is the agent's HTTP API."""

    def __init__(self, env: Environment, route: Router, invoke: Invoke) -> None:
        self._env = env
        self._route = route
        self._invoke = invoke
        self._running: list[_Watch] = []

    def configure(self, configs: Iterable[WatchConfig]) -> None:
        """Replace the watches. As in Consul, each calls its handler with the current result.

        A watch of events that has not changed continues instead, so that it neither misses nor repeats an event.
        """
        former, self._running = self._running, []
        for config in configs:
            same = next((one for one in former if one.config._replace(source=config.source) == config), None)
            if same is not None and config.type == "event":
                former.remove(same)
                same.config = config
                self._running.append(same)
            else:
                self._running.append(_Watch(self._env, self._route, self._invoke, config))
        for watch in former:
            watch.stop()


class _Watch:
    """One watch. It sends no query while its handler runs, so the handler skips to the latest result."""

    def __init__(self, env: Environment, route: Router, invoke: Invoke, config: WatchConfig) -> None:
        self.config = config
        self._env = env
        self._route = route
        self._invoke = invoke
        self._blocking: list[tuple[str, str]] = []
        """The parameter that makes the next query wait for a change."""
        self._last: Any = None
        self._has_result = False
        self._failures = 0
        self._stopped = False
        self._next: Timer | Pending = env.call_at(env.now(), self._poll)

    def stop(self) -> None:
        self._stopped = True
        self._next.cancel()

    def _schedule(self, delay: int = _PAUSE) -> None:
        if not self._stopped:
            self._next = self._env.call_at(self._env.now() + delay, self._poll)

    def _poll(self) -> None:
        config = self.config
        headers = {"x-consul-token": config.token} if config.token else {}
        result = self._route(Request("GET", config.path, [*config.query, *self._blocking], headers, b"", ("", 0)))
        if isinstance(result, Response):
            self._received(result)
        else:
            self._next = result
            result.attach(self._received)

    def _received(self, response: Response) -> None:
        kind = self.config.type
        if response.status != 200 and not (response.status == 404 and kind in _KEY_TYPES):
            self._blocking, self._failures = [], self._failures + 1
            delay_s = min(self._failures, _RETRY_MAX // SECOND)
            reason = response.body[:200].decode(errors="replace").strip()
            log.warning("%s: the watch failed, and is retried in %d s: %s", self.config.source, delay_s, reason)
            self._schedule(delay_s * 1000 * MILLISECOND)
            return
        self._failures = 0
        headers = {name.lower(): value for name, value in response.headers}
        index, content_hash = headers.get("x-consul-index", "0"), headers.get("x-consul-contenthash")
        self._blocking = [("hash", content_hash) if content_hash else ("index", index)]
        result: Any = json.loads(response.body) if response.status == 200 else None
        last, is_first = self._last, not self._has_result
        self._last, self._has_result = result, True
        if kind == "event":
            # Treat the events in the first result as seen. The servers keep events from before this agent started,
            # which Consul's agent would not have received.
            seen = {event["ID"] for event in (result if is_first else last)}
            data: Any = [event for event in result if event["ID"] not in seen]
            is_new = bool(data)
        else:
            data, is_new = _for_handler(kind, result), result != last
        if is_first or is_new:
            self._invoke(self.config, index, json.dumps(data, separators=(",", ":")).encode() + b"\n", self._schedule)
        else:
            self._schedule()


def _for_handler(kind: str, result: Any) -> Any:
    """Return a result as Consul's Go client encodes it: a key always has ``Session``, and is not in a list."""
    if kind not in _KEY_TYPES or result is None:
        return result
    pairs = [{**pair, "Session": pair.get("Session", "")} for pair in result]
    return pairs[0] if kind == "key" else pairs
