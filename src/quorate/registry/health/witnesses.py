"""Replicates heartbeats among the members, and collects their votes on expiries (decision 31).

Two members know of each acknowledged heartbeat, and all members but one must vote for an expiry. So every vote includes
a member that knows the latest heartbeat, and no vote waits for a dead member.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.net.http.message import Pending, Request, Response, error_response, method_not_allowed
from quorate.registry.catalog.ensemble import SYNC_AGE_MAX, Ensemble
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import Key
from quorate.registry.health.links import MISDIRECTED, CheckMessage, PeerLink, ReplyCallback, unpack_messages

HEARTBEATS: Final = "/quorate/registry/v2/heartbeats"
_VOTES: Final = "/quorate/registry/v2/votes"
PATHS: Final = (HEARTBEATS, _VOTES)
_GREETING: Final = CheckMessage(Key("", "", ""), "", "")
"""A new member sends this among its heartbeats. A yes means that the receiver has since read the member list."""


class Witnesses:
    """The protocol between members. ``hear``, ``vouch`` and ``vote`` are the handlers of ``HealthMonitor``."""

    def __init__(
        self,
        env: Environment,
        ensemble: Ensemble,
        members: Members,
        token: str,
        hear: Callable[[CheckMessage], None],
        vouch: Callable[[CheckMessage], bool],
        vote: Callable[[CheckMessage], bool],
    ) -> None:
        self._env = env
        self._ensemble = ensemble
        self._members = members
        self._token = token
        self._hear = hear
        self._vouch = vouch
        self._vote = vote
        self._links: dict[str, dict[str, PeerLink]] = {}
        """The links to the other live members, by name and path."""
        self._session: int | None = None
        """The session in which this member is on the member list."""
        self._joined = 0
        """The time at which this member joined the list."""
        self._left_at: dict[str, int] = {}
        """The times at which members left the list. Their knowledge of heartbeats is lost."""
        self._unwitnessed_until: dict[str, int] = {}
        """For each older member, the time until which it may have acknowledged heartbeats without this member."""

    def members_changed(self) -> None:
        """Open and close links to match the member list, and greet the others after joining."""
        if self._ensemble.rereading or self._ensemble.stopped:
            return
        now, alive = self._env.now(), self._members.alive
        for name in [name for name, links in self._links.items() if links[_VOTES].address != alive.get(name)]:
            self._drop(name)
        for name, address in alive.items():
            if name != self._members.name and name not in self._links:
                self._links[name] = {path: PeerLink(self._env, name, address, path, self._token) for path in PATHS}
                self._left_at.pop(name, None)
        if self._members.name not in alive:
            self._session = None
        elif not self._listed:
            self._session, self._joined = self._ensemble.session, now
            self._unwitnessed_until = dict.fromkeys(self._links, now + SYNC_AGE_MAX)
            for name, links in self._links.items():
                links[HEARTBEATS].send(_GREETING, partial(self._greeted, self._unwitnessed_until, name))

    def age(self, duration: int) -> None:
        """Move all membership changes ``duration`` into the past."""
        self._joined -= duration
        for times in (self._left_at, self._unwitnessed_until):
            for name in times:
                times[name] -= duration

    def stop(self) -> None:
        """Close all links."""
        for name in list(self._links):
            self._drop(name)
        self._session = None

    @property
    def joined(self) -> int | None:
        """The time since which this member knows that it is on the member list, or None."""
        return self._joined if self._listed else None

    @property
    def _listed(self) -> bool:
        return self._session == self._ensemble.session

    def _drop(self, name: str) -> None:
        self._left_at[name] = self._env.now()
        for link in self._links.pop(name).values():
            link.close()

    def _greeted(self, alone: dict[str, int], name: str, yes: bool) -> None:
        if yes:
            alone[name] = min(alone[name], self._env.now())

    # ---- requests to other members

    def broadcast(self, heartbeat: CheckMessage, witnessed: ReplyCallback) -> None:
        """Send a heartbeat to all other members.

        ``witnessed`` is called once, with True if one of them vouches for the heartbeat or if there is no other member.
        """
        links = [links[HEARTBEATS] for links in self._links.values()]
        left = len(links)
        waiting = self._listed and not all(link.broken for link in links)

        def on_reply(yes: bool) -> None:
            nonlocal left, waiting
            left -= 1
            if waiting and (yes or not left):
                waiting = False
                witnessed(yes)

        for link in links:
            link.send(heartbeat, on_reply)
        if not waiting:
            witnessed(self._listed and not links)

    def poll(self, expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
        """Request votes on an expiry. The member list must be up to date.

        ``decided`` is called once: with True as soon as the votes prove that no heartbeat was acknowledged for ``ttl``
        nanoseconds, and otherwise with False when all members have replied.
        """
        since = self._env.now() - ttl
        if not self._listed or self._joined > since or not self._vote(expiry):
            decided(False)
            return
        missing = {*self._links, *(name for name, when in self._left_at.items() if when > since)}
        needed = {name for name, until in self._unwitnessed_until.items() if until > since}
        left = len(self._links)

        def enough() -> bool:
            return len(missing) <= 1 and not missing & needed

        def voted(name: str, yes: bool) -> None:
            nonlocal left
            if enough():
                return
            left -= 1
            if yes:
                missing.remove(name)
            if enough() or not left:
                decided(enough())

        if enough() or not left:
            decided(enough())
            return
        for name, links in self._links.items():
            links[_VOTES].send(expiry, partial(voted, name))

    # ---- requests from other members

    def route(self, request: Request) -> Response | Pending:
        """Handle a request from another member."""
        if request.method != "POST":
            return method_not_allowed("POST")
        if ("to", self._members.name) not in request.query:
            # Otherwise one member could count as several witnesses or voters.
            return error_response(MISDIRECTED, f"the request is for another member, expected to={self._members.name}")
        try:
            messages = unpack_messages(request.body)
        except (ValueError, RecursionError):
            return error_response(400, "expected a list of [service, id, node, check, state]")
        if request.path == _VOTES:
            return _response([self._vote(message) for message in messages])
        for message in messages:
            self._hear(message)

        def vouched(fresh: bool) -> list[bool]:
            counts = self._listed and self._ensemble.trusted()
            return [fresh if one == _GREETING else counts and self._vouch(one) for one in messages]

        if all(replies := vouched(False)) or not self._ensemble.loaded or not self._ensemble.connected:
            return _response(replies)
        # A no may cost a write, and this member may just be behind, so it syncs first.
        pending = Pending()
        self._ensemble.sync_read(lambda fresh: pending.respond(_response(vouched(fresh))))
        return pending


def _response(replies: list[bool]) -> Response:
    return Response(200, json.dumps(replies).encode())
