"""The TLS of an agent: for its HTTPS port, between agents and servers, and for checks.

Modules that import ``ssl`` are imported on first use, so that a client without TLS does not load OpenSSL.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from quorate.consul.config.model import AgentConfig
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

if TYPE_CHECKING:
    import ssl

    from quorate.runtime.tls.context import ReloadableContext


class AgentTls:
    """The environments ``https`` for the HTTPS port, and ``internal`` for the agent port and connections to it.

    ``servers`` is for the server port. With ``verify_server_hostname``, it accepts only the certificates of servers.

    Raises UsageError if a file cannot be loaded.
    """

    def __init__(self, env: AsyncioEnvironment, config: AgentConfig) -> None:
        self._env = env
        self._config = config
        self._contexts: list[tuple[ReloadableContext, Callable[[AgentConfig], ssl.SSLContext]]] = []
        self._checks: dict[tuple[bool, str, str], ssl.SSLContext] = {}
        internal = config.internal_tls
        serves = config.server and internal.cert_file
        https = incoming = outgoing = from_servers = None
        if config.has_https or serves or internal.verify_outgoing:
            from quorate.node.consul_agent import tls_contexts

            https = self._reloadable(tls_contexts.for_https_port) if config.has_https else None
            incoming = self._reloadable(tls_contexts.for_agent_port) if serves else None
            outgoing = self._reloadable(tls_contexts.to_servers) if internal.verify_outgoing else None
            from_servers = self._reloadable(tls_contexts.for_server_port) if serves else None
        self.https = env.secured(https, None)
        self.internal = env.secured(incoming, outgoing, allow_plaintext=not internal.verify_incoming)
        self.servers = env.secured(from_servers, outgoing, allow_plaintext=not internal.verify_incoming)

    def _reloadable(self, make: "Callable[[AgentConfig], ssl.SSLContext]") -> "ReloadableContext":
        from quorate.runtime.tls.context import ReloadableContext

        self._contexts.append((ReloadableContext(partial(make, self._config)), make))
        return self._contexts[-1][0]

    def prepare_reload(self, config: AgentConfig) -> Callable[[], None]:
        """Load the files of ``config``, and return a function that uses them for new connections. Raises UsageError."""
        renewed = [(context, make(config)) for context, make in self._contexts]

        def apply() -> None:
            self._config = config
            self._checks.clear()
            for context, current in renewed:
                context.current = current

        return apply

    def for_check(self, definition: Mapping[str, Any], alpn: str) -> AsyncioEnvironment:
        """Return the environment for a check that uses TLS. Raises ValueError."""
        from quorate.node.consul_agent import tls_contexts
        from quorate.runtime.tls.health_checks import health_check_context

        if not self._config.enable_agent_tls_for_checks:
            return self._env.secured(None, health_check_context(definition, alpn))
        key = bool(definition.get("skip_verify")), definition.get("server_name", ""), alpn
        if key not in self._checks:
            self._checks[key] = tls_contexts.for_check(self._config, *key)
        return self._env.secured(None, self._checks[key])
