"""Resolves ACL tokens for an agent's local endpoints, by asking the servers and caching their responses.

The servers decide whether ACLs apply. The agent's own ``acl.enabled`` counts only until it has reached a server for the
first time, so an agent without an ``acl`` block cannot be used to bypass the servers' rules.

Source: Consul's documentation (``acl.down_policy``, ``acl.token_ttl``, ``acl.tokens.agent_recovery``).
"""

import hmac
import json
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.acl.resolver import ALLOW_ALL, DENIED, AclResolver, Authorizer, acl_not_found, token_of
from quorate.servers.consul.acl.rules import READ, WRITE, Rule, Rules
from quorate.servers.consul.agent.failover import Failover
from quorate.servers.consul.agent.server_pool import ServerPool
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.rpc import protocol

_CACHE_MAX: Final = 2048
_DENY_ALL: Final = Authorizer(rules=Rules([], False))


class _Cached(NamedTuple):
    authorizer: Authorizer | None
    """None if the servers do not know the token."""
    expires: int
    """0 if the last attempt to refresh the entry failed."""
    valid_until: float = inf
    """The time at which the token itself expires. No ``down_policy`` extends it."""


class TokenCache(AclResolver):
    """The resolver for an agent's ``Router``, which must be wrapped with ``guard``. ``config`` may be replaced."""

    def __init__(self, env: Environment, config: AgentConfig, pool: ServerPool, failover: Failover) -> None:
        super().__init__()
        self.config = config
        self.enabled = config.acl.enabled
        self._env = env
        self._pool = pool
        self._failover = failover
        self._cache: dict[str, _Cached] = {}
        self._fetching: dict[str, list[Callable[[], None]]] = {}
        self._recovery = Authorizer(
            "agent-recovery",
            rules=Rules([Rule("agent", config.node_name, False, WRITE), Rule("node", "", True, READ)], False),
        )
        pool.listeners.append(self._servers_responded)

    def _servers_responded(self) -> None:
        if self._pool.acls is not None:
            self.enabled = self._pool.acls

    def guard(self, router: Router) -> Router:
        """Wrap ``router`` so that a request reaches it only once its token is resolved, or the servers have failed."""

        def route(request: Request) -> Response | Pending:
            if not self.enabled or self._is_ready(secret := token_of(request) or self.config.acl.default_token):
                return router(request)
            pending = Pending(lambda: waiting.remove(resume))

            def resume() -> None:
                result = router(request)
                if isinstance(result, Response):
                    pending.respond(result)
                else:
                    pending.cancelled = result.cancel
                    result.attach(pending.respond)

            waiting = self._fetch(secret)
            waiting.append(resume)
            return pending

        return route

    def resolve_request(self, request: Request) -> Authorizer:
        """Return the authorizer of the request's client. Raises HttpError for an unknown token."""
        return self.resolve(token_of(request) or self.config.acl.default_token) if self.enabled else ALLOW_ALL

    def resolve(self, secret: str) -> Authorizer:
        """Return what the servers last said about a token, or apply ``down_policy``. Raises HttpError."""
        if not self.enabled:
            return ALLOW_ALL
        if self._is_recovery(secret):
            return self._recovery
        cached, policy = self._cache.get(secret), self.config.acl.down_policy
        if cached is not None and self._env.now() >= cached.valid_until:
            raise acl_not_found()
        if cached is None or (not cached.expires and policy in ("allow", "deny")):
            return ALLOW_ALL if policy == "allow" else _DENY_ALL
        if cached.authorizer is None:
            raise acl_not_found()
        return cached.authorizer

    def _is_recovery(self, secret: str) -> bool:
        known = self.config.acl.agent_recovery_token
        if not known:
            return False
        return hmac.compare_digest(secret.encode(errors="replace"), known.encode())

    def _is_ready(self, secret: str) -> bool:
        cached = self._cache.get(secret)
        if self._is_recovery(secret) or (cached is not None and self._env.now() < cached.expires):
            return True
        if cached is None or cached.authorizer is None:
            return False
        policy = self.config.acl.down_policy
        if policy == "async-cache" or (policy == "extend-cache" and not self._pool.healthy):
            self._fetch(secret)
            return True
        return False

    def _fetch(self, secret: str) -> list[Callable[[], None]]:
        """Ask the servers, unless that is in progress. Return the list of callbacks that wait for the response."""
        if secret not in self._fetching:
            self._fetching[secret] = []
            request = protocol.request(protocol.TOKEN, {"token": secret}, "")
            fetched = partial(self._fetched, secret, self._env.now())
            self._failover.call(request, lambda found: self._env.call_soon(partial(fetched, found)), repeatable=True)
        return self._fetching[secret]

    def _fetched(self, secret: str, sent_at: int, response: Response) -> None:
        now, before = self._env.now(), self._cache.pop(secret, None)
        held = None if before is None else before.authorizer
        if response.status == 200:
            found = json.loads(response.body)
            rules = None if found["rules"] is None else Rules([Rule(*one) for one in found["rules"]], found["allow"])
            fresh = Authorizer(found["name"], secret, rules)
            if held is not None:
                held.replace_rules(fresh)
            # A server's own agent can ask its server at no cost, so it uses a TTL of 0 and sees every change at once.
            ttl = 0 if self.config.server else int(self.config.acl.token_ttl * 1000) * MILLISECOND
            # The servers send the remaining duration instead of an expiry time, because the clocks of two hosts may
            # differ.
            valid_until = sent_at + found.get("remaining_ms", inf) * MILLISECOND
            self._cache[secret] = _Cached(held or fresh, now + ttl or 1, valid_until)
        elif response.status == DENIED[0]:
            if held is not None:
                held.replace_rules(_DENY_ALL)
            self._cache[secret] = _Cached(None, 1)
        elif before is not None:
            self._cache[secret] = before._replace(expires=0)
        if response.status == 200 and len(self._cache) > _CACHE_MAX:
            # Evict deleted tokens first, so that they cannot displace the entries that are needed during an outage.
            unknown = (key for key, cached in self._cache.items() if cached.authorizer is None)
            del self._cache[next(unknown, next(iter(self._cache)))]
        waiting = self._fetching.pop(secret)
        while waiting:
            waiting.pop(0)()
        if before is None and response.status == DENIED[0]:
            # Do not cache an unknown token. Any client can invent tokens of any length, and the next request asks the
            # servers again anyway.
            del self._cache[secret]
