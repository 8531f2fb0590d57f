"""Replacements for the containers of testcontainers whose servers are installed on this machine.

Each describes itself as the one service of a compose file, so its variables, command and mounted files mean what they
mean there.
"""

import json
import os
import re
import shlex
import socket
import tempfile
import warnings
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self
from urllib.parse import quote

from quorate.cluster.services import HOST
from quorate.testing.cluster import Cluster
from quorate.testing.containers.base import Container

if TYPE_CHECKING:
    from redis import Redis


class InstalledContainer(Container):
    """A container whose server is the one that is installed on this machine."""

    _service: ClassVar[str]

    def __init__(
        self,
        image: str | None,
        port: int,
        *,
        env: Mapping[str, object] | None = None,
        ports: Iterable[int | str] | None = None,
        command: str | Iterable[str] = (),
        volumes: Iterable[tuple[str, ...]] | None = None,
        **kwargs: object,
    ) -> None:
        if image is not None:
            self._warn(f"the image {image}", "the server is the one that is installed on this machine", 2)
        super().__init__(image or self._service, port, env, ports, kwargs, depth=3)
        self._mounts: dict[str, str] = {}
        self.with_command(command)
        for volume in volumes or ():
            self.with_volume_mapping(*volume)

    def with_command(self, command: str | Iterable[str]) -> Self:
        """Set the server's command line, as in the image. It is interpreted, and not run."""
        self._command = shlex.split(command) if isinstance(command, str) else list(command)
        return self

    def with_volume_mapping(self, host: str | os.PathLike[str], container: str, mode: str = "ro") -> Self:
        """Mount settings or init files. The server gets a copy, so it never writes to them.

        Args:
            host: A file or folder of this machine.
            container: Its path in the image, such as ``/docker-entrypoint-initdb.d``.
            mode: Any other value than ``ro`` gives a warning.
        """
        if mode != "ro":
            self._warn(f"the mode {mode}", "the server gets a copy of the files that it reads")
        self._mounts[container] = os.path.abspath(host)
        return self

    def _definition(self, port: int) -> dict[str, Any]:
        """Return the keys of the compose file's service that make the server listen on a port of this machine."""
        raise NotImplementedError

    def _start(self, timeout: float) -> Cluster:
        # Import here, because most tests do not need these modules.
        from quorate.cluster.compose.composition import Composition
        from quorate.cluster.compose.files import Permission

        service = {
            "image": self.image if self.image.startswith(f"{self._service}:") else self._service,
            "environment": {name: str(value) for name, value in self.env.items()},
            "volumes": [{"type": "bind", "source": host, "target": path} for path, host in self._mounts.items()],
            **self._definition(self._host_port or _free_port()),
        }
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, self._kind)
            text = json.dumps({"services": {self._service: service}}, ensure_ascii=False)
            file.write_text(text.replace("$", "$$"), encoding="utf-8")
            composition = Composition([file], list(Permission))  # This is the test's own code, so it is trusted.
            for line in composition.report:
                if not line.startswith("starting "):
                    warnings.warn(f"{self._kind}: {line}", stacklevel=3)
            return Cluster._of(composition).start(timeout)


def _free_port() -> int:
    with socket.create_server((HOST, 0)) as probe:
        return int(probe.getsockname()[1])


class PostgresContainer(InstalledContainer):
    """The installed PostgreSQL, with the interface of testcontainers' ``PostgresContainer``.

    Examples:
        >>> import psycopg
        >>> from quorate.testing import PostgresContainer
        >>> with PostgresContainer(driver=None) as postgres, psycopg.connect(postgres.get_connection_url()) as database:
        ...     print(database.info.dbname)
        test
    """

    _kind = "PostgresContainer"
    _service = "postgres"

    def __init__(
        self,
        image: str | None = None,
        port: int = 5432,
        username: str | None = None,
        password: str | None = None,
        dbname: str | None = None,
        driver: str | None = "psycopg2",
        **kwargs: Any,
    ) -> None:
        """Describe the server. ``start`` or ``with`` starts it.

        Args:
            image: Gives a warning, because the server is always the installed one.
            port: The number by which ``get_exposed_port`` and ``with_bind_ports`` refer to the server's port.
            username: The superuser. The default is ``$POSTGRES_USER``, or ``test``.
            password: Its password. The default is ``$POSTGRES_PASSWORD``, or ``test``.
            dbname: The database. The default is ``$POSTGRES_DB``, or ``test``.
            driver: The driver that ``get_connection_url`` names for SQLAlchemy, or None.
            **kwargs: ``env``, ``ports``, ``command``, ``volumes``, and Docker's options as for ``with_kwargs``.
        """
        if "user" in kwargs:
            self._refuse("user", "use username")
        super().__init__(image, port, **kwargs)
        self.username = username or os.environ.get("POSTGRES_USER", "test")
        self.password = password or os.environ.get("POSTGRES_PASSWORD", "test")
        self.dbname = dbname or os.environ.get("POSTGRES_DB", "test")
        self.driver = f"+{driver}" if driver else ""

    def _configure(self) -> None:
        self.with_envs(POSTGRES_USER=self.username, POSTGRES_PASSWORD=self.password, POSTGRES_DB=self.dbname)

    def _definition(self, port: int) -> dict[str, Any]:
        command = self._command if self._command[:1] == ["postgres"] else ["postgres", *self._command]
        return {"ports": [f"{port}:{port}"], "command": [*command, "-p", str(port)]}

    def get_connection_url(self, host: str | None = None, driver: str | None = "") -> str:
        """Return the database's URL. ``driver`` replaces that of the constructor, and None leaves it out."""
        suffix = "" if driver is None else f"+{driver}" if driver else self.driver
        login = f"{quote(self.username, safe='')}:{quote(self.password, safe='')}"
        return f"postgresql{suffix}://{login}@{host or HOST}:{self.get_exposed_port(self.port)}/{self.dbname}"


class RedisContainer(InstalledContainer):
    """The installed Redis or Valkey, with the interface of testcontainers' ``RedisContainer``.

    Examples:
        >>> from quorate.testing import RedisContainer
        >>> with RedisContainer() as redis, redis.get_client() as client:
        ...     print(client.incr("visits"))
        1
    """

    _kind = "RedisContainer"
    _service = "redis"

    def __init__(self, image: str | None = None, port: int = 6379, password: str | None = None, **kwargs: Any) -> None:
        """Describe the server. ``start`` or ``with`` starts it.

        Args:
            image: Gives a warning, because the server is always the installed one.
            port: The number by which ``get_exposed_port`` and ``with_bind_ports`` refer to the server's port.
            password: The password that the server requires, or None.
            **kwargs: As for ``PostgresContainer``.
        """
        super().__init__(image, port, **kwargs)
        self.password = password
        if password:
            self.with_command(["redis-server", "--requirepass", password])

    def _definition(self, port: int) -> dict[str, Any]:
        command = self._command or ["redis-server"]
        if not re.fullmatch(r"-.*|.*\.conf|(.*/)?(redis|valkey)-server", command[0]):  # A shell takes no --port.
            return {"ports": [f"{port}:{self.port}"], "command": command}
        return {"ports": [f"{port}:{port}"], "command": [*command, "--port", str(port)]}

    def get_client(self, **kwargs: Any) -> Redis:
        """Return a client of redis-py, which also gets these arguments."""
        from redis import Redis

        return Redis(host=HOST, port=self.get_exposed_port(self.port), password=self.password, **kwargs)
