"""Through which environments a node is reached, and reaches others: with TLS and logins where its listeners say so."""

from quorate.common.environment import Environment
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.network.sasl_client import SaslClientEnvironment


class Transports:
    """Everything without TLS. ``brokers`` connects to other brokers; ``controllers`` to controllers, which also listen with it."""

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.brokers = env
        self.controllers = env

    def enable_sasl(self, config: ServerConfig) -> None:
        """Have this node log in where others ask for it. Raises ConfigError."""
        brokers, controllers = config.logins()
        if brokers is not None:
            self.brokers = SaslClientEnvironment(self.brokers, brokers)
        if controllers is not None:
            self.controllers = SaslClientEnvironment(self.controllers, controllers)

    def listener(self, listener: Listener) -> Environment:
        """In which that listener, which is for clients, is opened."""
        return self.env

    def close(self) -> None:
        """No certificate has to be followed any more."""
