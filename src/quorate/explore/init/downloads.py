"""Installs the SQL servers that a machine lacks into the user's cache. This needs no root, and starts nothing."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

from quorate.cluster.services import mysql, postgres
from quorate.cluster.services.database import cache_folder
from quorate.errors import UsageError


class Download(NamedTuple):
    """A server, with its packages in Debian or Ubuntu, and in conda-forge."""

    name: str
    debian: tuple[str, ...]
    conda: tuple[str, ...]


_POSTGRESQL: Final = Download("PostgreSQL", ("postgresql",), ("postgresql",))
_MARIADB: Final = Download("MariaDB", ("mariadb-server-core", "mariadb-client-core"), ())
_MYSQL: Final = Download("MySQL", (), ("mysql-server=8.4", "mysql-client=8.4"))


def _folder(download: Download) -> Path:
    return Path(cache_folder(download.name.lower()))


def extend_path() -> None:
    """Append the downloaded servers, and the folder of the command ``quorate``, to PATH."""
    folders = [_folder(download) / "bin" for download in (_POSTGRESQL, _MYSQL, _MARIADB)] + [
        Path(os.path.dirname(sys.executable))
    ]
    os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), *(str(folder) for folder in folders if folder.is_dir())])


def missing(service: str, *, wants_mariadb: bool) -> Download | None:
    """Return the download that provides a service's server, or None if the service needs none."""
    try:
        if service == "postgres":
            postgres.find()
        elif service == "mysql":
            mysql.find(mariadb=wants_mariadb)
    except UsageError:
        return _POSTGRESQL if service == "postgres" else _MARIADB if wants_mariadb else _MYSQL
    return None


def install(download: Download) -> bool:
    """Download a server with apt, or else with a conda tool. Return whether that has worked."""
    for script, packages in ("apt-unpack", download.debian), ("conda-install", download.conda):
        command = ["bash", str(Path(__file__).with_name(script)), str(_folder(download)), *packages]
        if packages and subprocess.run(command).returncode == 0:
            extend_path()
            return True
    return False
