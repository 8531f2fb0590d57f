"""``PUT /v1/agent/token/<name>`` replaces an agent's own tokens, until a reload or for good."""

import pytest
from tests.support.virtual_agents import Agent, VirtualWorld

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.acl.rules import Rules, parse
from quorate.servers.consul.agent.journal import Journal
from quorate.servers.consul.agent.tokens import AgentTokens
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.config.model import AclConfig
from quorate.servers.consul.protocol.errors import HttpError

pytestmark = pytest.mark.slow

FILE = AclConfig(True, default_token="file")
PERSISTENT = FILE._replace(enable_token_persistence=True)


class TokensOnly(Agent):
    """An agent that runs only its tokens and its journal. Its clients have ``rules``."""

    rules = 'agent "a" { policy = "write" }'

    def __init__(self, acl: AclConfig) -> None:
        super().__init__(VirtualWorld(), AgentConfig("a", "id", advertise_addr="10.0.0.1", acl=acl))
        self.announced: list[AclConfig] = []
        self.start()

    def _start(self) -> None:
        self.journal = Journal(self.env, self.disk, lambda error: None)
        self.tokens = AgentTokens(self.config, self.journal, lambda: self.announced.append(self.tokens.config.acl))
        self.route = self._update

    def _update(self, request: Request) -> Response | Pending:
        request.authorizer = Authorizer("client", "secret", Rules(parse(self.rules), False))
        try:
            return self.tokens.update(request, request.path)
        except HttpError as error:
            return error.response()

    def set(self, name: str, token: str) -> int:
        return self.request("PUT", name, {"Token": token}).status

    def reload(self, acl: AclConfig) -> str:
        """Reload the configuration, and return the default token."""
        self.run(lambda: self.tokens.reload(self.config._replace(acl=acl)))
        return self.tokens.config.acl.default_token

    def restart(self, acl: AclConfig) -> str:
        """Restart with these settings, and return the default token."""
        self.kill()
        self.config = self.config._replace(acl=acl)
        self.start()
        return self.tokens.config.acl.default_token


@pytest.mark.parametrize(
    ("acl", "policy", "name", "token", "status"),
    [
        (FILE._replace(enabled=False), "write", "default", "new", 401),
        (FILE, "read", "default", "new", 403),
        (FILE, "write", "other", "new", 404),
        (FILE, "write", "default", "a\r\nb", 400),
        (FILE, "write", "default", "é", 400),
        (FILE, "write", "replication", "new", 200),
    ],
)
def test_requests_that_change_no_token(acl: AclConfig, policy: str, name: str, token: str, status: int) -> None:
    agent = TokensOnly(acl)
    agent.rules = f'agent "a" {{ policy = "{policy}" }}'
    assert agent.set(name, token) == status
    assert (agent.tokens.config.acl, agent.announced) == (acl, [])


def test_a_token_from_the_api_lasts_until_a_reload() -> None:
    agent = TokensOnly(FILE)
    assert agent.set("acl_token", "api") == 200
    assert agent.announced == [FILE._replace(default_token="api")]
    assert agent.reload(FILE._replace(default_token="edited")) == "edited"


def test_without_persistence_no_token_reaches_the_disk() -> None:
    agent = TokensOnly(FILE)
    assert agent.set("default", "api") == 200
    assert agent.restart(PERSISTENT) == "file"


def test_a_persistent_token_outlasts_a_restart_until_it_is_emptied() -> None:
    agent = TokensOnly(PERSISTENT)
    assert agent.set("default", "api") == 200
    assert agent.restart(PERSISTENT) == "api"
    assert agent.set("default", "") == 200
    assert "token/default_token" not in agent.journal
    assert agent.reload(PERSISTENT) == "file"
    assert agent.restart(PERSISTENT) == "file"


def test_a_start_without_persistence_removes_the_stored_token() -> None:
    agent = TokensOnly(PERSISTENT)
    assert agent.set("default", "api") == 200
    assert agent.restart(FILE) == "file"
    agent.world.advance(2)
    assert agent.restart(PERSISTENT) == "file"


def test_a_token_that_cannot_be_saved_is_an_error() -> None:
    agent = TokensOnly(PERSISTENT)
    agent.disk.files.syncs_to_fail = 1
    assert agent.set("default", "api") == 500
