"""An aiomysql connection that can require TLS, for the connections that Quorate opens itself."""

from typing import Any, Self

import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints
import pymysql
from pymysql.constants import CLIENT, CR

from quorate.errors import UsageError


class TlsConnection(aiomysql.Connection):  # type: ignore[misc]  # see the import
    """A connection that fails if it has an SSL context, but its server offers no TLS."""

    requires_tls = False

    @classmethod
    async def open(cls, tls_is_optional: bool, **arguments: Any) -> Self:
        """Connect with the arguments of ``aiomysql.connect``."""
        if not hasattr(aiomysql.Connection, "_request_authentication"):
            raise UsageError(f"aiomysql {aiomysql.__version__} cannot be made to require TLS, expected 0.2 or 0.3")
        connection = cls(**arguments)
        connection.requires_tls = bool(arguments.get("ssl")) and not tls_is_optional
        await connection._connect()
        return connection

    async def _request_authentication(self) -> None:
        # aiomysql would send the password to a server that offers no TLS, and has no public way to prevent that.
        if not self.server_capabilities & CLIENT.SSL:
            if self.requires_tls:
                message = "TLS is configured, but the server lacks it"
                raise pymysql.OperationalError(CR.CR_SSL_CONNECTION_ERROR, message)
            self.client_flag &= ~CLIENT.SSL
        await super()._request_authentication()
