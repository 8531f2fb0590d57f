"""Builds connection URLs for PostgreSQL, MySQL and Redis."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

SCHEMES: Final = {"postgres": "postgresql", "mysql": "mysql", "redis": "redis"}


def server_url(service: str, address: str, credentials: Mapping[str, str]) -> str:
    """Return the URL of the server at ``host:port``, with its login and its database."""
    scheme = "rediss" if service == "redis" and "ca" in credentials else SCHEMES[service]
    user, password, database = (quote(credentials.get(key, ""), safe="") for key in ("user", "password", "database"))
    login = f"{user or 'default'}:{password}@" if user or password else ""
    return f"{scheme}://{login}{address}" + (f"/{database}" if database else "")
