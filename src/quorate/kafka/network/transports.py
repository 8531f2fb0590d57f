"""The environments in which a node listens and connects, with TLS and SASL as its listeners require."""

from quorate.common.environment import Environment
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.network.sasl_client import SaslClientEnvironment


class Transports:
    """The plaintext transports of a node. A subclass adds TLS.

    ``brokers`` connects to other brokers. ``controllers`` connects to controllers, which also listen with it.
    """

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.brokers = env
        self.controllers = env

    def enable_sasl(self, config: ServerConfig) -> None:
        """Authenticate outgoing connections to listeners that require SASL. Raises ConfigError."""
        brokers, controllers = config.logins()
        if brokers is not None:
            self.brokers = SaslClientEnvironment(self.brokers, brokers)
        if controllers is not None:
            self.controllers = SaslClientEnvironment(self.controllers, controllers)

    def listener(self, listener: Listener) -> Environment:
        """Return the environment in which a client listener is opened."""
        return self.env

    def close(self) -> None:
        """Stop watching certificates for changes. There are none without TLS."""
