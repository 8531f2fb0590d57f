"""The agent's own ACL tokens: those in its configuration, unless ``PUT /v1/agent/token/<name>`` has replaced them."""

import logging
from collections.abc import Callable
from typing import Any, Final

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.agent.journal import Journal
from quorate.servers.consul.config.model import AgentConfig
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode

log = logging.getLogger(__name__)

_SETTINGS: Final = {
    **dict.fromkeys(("default", "acl_token"), "default_token"),
    **dict.fromkeys(("agent", "acl_agent_token"), "agent_token"),
    **dict.fromkeys(("agent_recovery", "agent_master", "acl_agent_master_token"), "agent_recovery_token"),
    **{name: f"{name}_token" for name in ("config_file_service_registration", "dns")},
}
_REPLICATION: Final = ("replication", "acl_replication_token")


class AgentTokens:
    """Keeps the tokens from the API. They last until the next reload, or permanently with ``enable_token_persistence``.

    ``changed`` is called after the API has replaced a token.
    """

    def __init__(self, config: AgentConfig, journal: Journal, changed: Callable[[], None]) -> None:
        self._config = config
        self._journal = journal
        self._changed = changed
        self._replaced: dict[str, Any] = journal.take("token/")
        self.reload(config)

    @property
    def config(self) -> AgentConfig:
        """The settings with the current tokens."""
        return self._config._replace(acl=self._config.acl._replace(**self._replaced))

    def reload(self, config: AgentConfig) -> None:
        """Take the tokens from ``config``, except those that persist."""
        self._config = config
        for setting, token in list(self._replaced.items()):
            if not (token and config.acl.enable_token_persistence):
                del self._replaced[setting]
                self._journal.put(f"token/{setting}", None)
            elif getattr(config.acl, setting) not in ("", token):
                log.warning(
                    "acl.tokens.%s is ignored, because a token from the API persists; set an empty one to remove that",
                    setting.removesuffix("_token"),
                )

    def update(self, request: Request, rest: str) -> Response | Pending:
        """Handle ``PUT /v1/agent/token/<name>``. Raises HttpError."""
        if not self._config.acl.enabled:
            raise HttpError(401, "ACL support disabled")
        request.authorizer.require("agent", self._config.node_name, write=True)
        token = Fields(decode(request.body, DECODE_FAILED, dict), DECODE_FAILED).text("Token")
        if rest in _REPLICATION:
            log.warning("the replication token has no effect: Quorate does not federate datacenters")
            return Response(200)
        if rest not in _SETTINGS:
            raise HttpError(404, f'Token "{rest}" is unknown')
        if not (token.isascii() and token.isprintable()):
            raise HttpError(400, "Invalid token: expected printable ASCII characters")
        self._replaced[_SETTINGS[rest]] = token
        if self._config.acl.enable_token_persistence:
            self._journal.put(f"token/{_SETTINGS[rest]}", token or None)
        log.info("the agent's %s token was replaced", rest)
        self._changed()
        pending = Pending()
        self._journal.commit(lambda error: pending.respond(Response(500, error.encode()) if error else Response(200)))
        return pending
