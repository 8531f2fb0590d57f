"""Validation of ``quorate up --set``, before the data directory is changed.

Each server's own parser reads a draft configuration in a temporary directory. As with ``--strict-config``, a setting
that is unknown or has no effect is an error.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Callable

from quorate.cluster.services import HOST, MemberLayout, Service
from quorate.cluster.services.database import DATABASES
from quorate.common import properties
from quorate.common.settings import JAVA_OPTIONS, IgnoredSettings, from_properties
from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import ConfigError, UsageError

_END = "end-of-the-draft-configuration"
_REDIS_TIMEOUT = 1 * MINUTE


def check(service: Service, layout: MemberLayout) -> None:
    """Raise UsageError if the member with this layout would refuse or ignore one of its settings."""
    if service.name in DATABASES:
        from quorate.cluster.databases import mysql_process, postgres_process

        (mysql_process if service.name == "mysql" else postgres_process).check_settings(layout)
        return
    with tempfile.TemporaryDirectory(prefix="quorate-") as scratch:
        folder = os.path.join(scratch, service.name, "1")
        os.makedirs(folder)
        for name, text in service.files(layout._replace(folder=folder)).items():
            with open(os.path.join(folder, name), "w", encoding="utf-8", errors="surrogateescape") as file:
                file.write(text)
        path = os.path.join(folder, service.file)
        try:
            if service.program is not None:
                _redis(service.program(layout.folder if os.path.isdir(layout.folder) else folder), path)
            elif service.name in _PARSERS:
                _PARSERS[service.name](path)
        except ConfigError as error:
            # The user has not seen the file, so its name and line numbers would not help.
            message = re.sub(rf"{re.escape(path)}(:\d+)?: ", "", str(error)).replace(path, service.file)
            message = message.removesuffix(" (refused because of --strict-config)")
            raise UsageError(f"--set for {service.name}: {message}") from None


def _kafka(path: str) -> None:
    from quorate.servers.kafka.config.parser import build

    # The supervisor does not pass the caller's Java options to the members.
    environ = {name: value for name, value in os.environ.items() if name not in JAVA_OPTIONS}
    build(from_properties(properties.read(path), path), path, HOST, environ, IgnoredSettings(strict=True))


def _zookeeper(path: str) -> None:
    from quorate.servers.zookeeper.config.parser import parse, read_file

    parse(read_file(path), path, read_file, os.path.exists, strict=True)


def _sentinel(path: str) -> None:
    from quorate.servers.sentinel.config.file import load

    load(path, strict=True)


def _kv(path: str) -> None:
    from quorate.node.store.config import load

    load(path)


def _consul(path: str) -> None:
    from quorate.servers.consul.config import load
    from quorate.servers.consul.config.keys import ONLY_TLS

    for warning in load([f"-config-file={path}"]).warnings:
        # Ignore the warnings about settings that `quorate up` has generated itself.
        if not warning.endswith((f"authenticates: {ONLY_TLS}", "failures than 1", "failures than 3")):
            raise ConfigError(warning)


def _redis(program: str, path: str) -> None:
    """Let Redis validate the configuration file.

    Redis has no option to only check a file, so this appends an unknown directive that keeps it from starting.
    """
    with open(path, "a", encoding="utf-8") as file:
        file.write(f"{_END}\n")
    try:
        done = subprocess.run(
            [program, path], stdin=subprocess.DEVNULL, capture_output=True, timeout=_REDIS_TIMEOUT / SECOND
        )
    except subprocess.TimeoutExpired:
        raise ConfigError(f"{program} did not read its configuration within {_REDIS_TIMEOUT / SECOND:g} s") from None
    output = (done.stdout + done.stderr).decode(errors="replace").strip()
    # Redis quotes the line, which may hold a password, and then gives the reason.
    found = re.search(r"^>>> '([\w.-]+).*\n(.*)", output, re.MULTILINE)
    if found is None:
        raise ConfigError(output.rpartition("\n")[2])
    if found[1] != _END:
        raise ConfigError(f"{found[1]}: {found[2]}")


_PARSERS: dict[str, Callable[[str], None]] = {
    "kafka": _kafka,
    "zookeeper": _zookeeper,
    "sentinel": _sentinel,
    "kv": _kv,
    "consul": _consul,
}
