"""The services, the chosen ports, and the values of ``--set`` and ``--security`` that a data folder keeps.

A restart without them could delete data, leave a port unprotected, or move it away from its clients. ``--bind``,
``--faults`` and ``--no-safeguards`` are not kept, because a start without them is the safer one.
"""

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any

from quorate import formats
from quorate.cluster.data_dir import MARKER
from quorate.cluster.uniform.settings import canonical, checked, shown
from quorate.errors import NewerFormatError, UsageError
from quorate.runtime.disk.atomic_write import replace

FILE = "settings.json"
_SECURITY = "security."
_PORT = "port."
_PORT_BASE = "port-base"


class KeptOptions:
    """The content of a data folder's file. The constructor reads it, and raises UsageError.

    Attributes:
        settings: The values of ``--set``, by ``SERVICE.KEY``.
        security: The tables of ``--security``, by service.
        services: The names with which ``--services`` starts what was asked for last.
        ports: The values of ``--port``, as in ``UniformCluster``.
        port_base: The value of ``--port-base``, or None.
    """

    def __init__(self, folder: str) -> None:
        self.path = os.path.join(folder, FILE)
        self.settings: dict[str, str] = {}
        self.security: dict[str, Any] = {}
        self.services: list[str] = []
        self.ports: dict[str, int] = {}
        self.port_base: int | None = None
        if os.path.exists(os.path.join(folder, MARKER)) and os.path.lexists(self.path):
            self._read()
        self._stored = self._text()

    def _read(self) -> None:
        try:
            with open(self.path, "rb") as file:
                found = json.load(file)
            formats.check_object(self.path, found)
            self.security = {**found["security"]}
            self.services = [str(name) for name in found.get("services", ())]
            self.ports = {name: _port(port) for name, port in found.get("ports", {}).items()}
            self.port_base = _port(found["port_base"]) if found.get("port_base") else None
            for name, value in found["set"].items():
                service, _, key = name.partition(".")
                service, key = checked(service, key, value)
                self.settings[f"{service}.{key}"] = value
        except NewerFormatError:
            raise
        except UsageError as error:
            raise UsageError(f"{self.path}: {error}") from None
        except OSError as error:
            raise UsageError(f"{self.path} cannot be read: {error.strerror}") from None
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise UsageError(
                f'{self.path} is damaged, expected JSON such as {{"set": {{"kv.history": "100"}}, "security": {{}}}}'
            ) from None

    def drop(self, names: Iterable[str]) -> str:
        """Apply ``--unset``. Return a warning line for each name that is not kept."""
        warnings = ""
        for name in names:
            if name.startswith(_SECURITY):
                dropped = self.security.pop(name.removeprefix(_SECURITY), None)
            elif name.startswith(_PORT):
                dropped = self._drop_ports(name.removeprefix(_PORT)) or None
            elif name == _PORT_BASE:
                dropped, self.port_base = self.port_base, None
            else:
                service, _, key = name.partition(".")
                dropped = self.settings.pop(".".join(canonical(service, key)), None)
            if dropped is None:
                warnings += f"warning: --unset {name.partition('=')[0]}: the data folder keeps no such setting\n"
        return warnings

    def update(self, settings: Mapping[str, Mapping[str, str]], security: Mapping[str, Any]) -> str:
        """Add the options of this start. Return a message that lists the earlier options that still apply, or ""."""
        overrides = {f"{service}.{key}": value for service, values in settings.items() for key, value in values.items()}
        older = [shown(name, value) for name, value in self.settings.items() if name not in overrides]
        older += [_SECURITY + name for name in self.security if name not in security]
        self.settings |= overrides
        self.security |= security
        return f"kept in {self.path}, until --set or --unset: {', '.join(older)}\n" if older else ""

    def choose_ports(self, ports: Mapping[str, int], base: int | None) -> None:
        """Add the ports of this start. A new base replaces all earlier choices."""
        if base is not None:
            self.ports, self.port_base = {}, base
        for name in ports:
            self._drop_ports(name)
        self.ports |= ports

    def _drop_ports(self, name: str) -> list[int]:
        return [self.ports.pop(key) for key in list(self.ports) if name in (key, key.partition("/")[0])]

    def by_service(self) -> dict[str, dict[str, str]]:
        """Return the settings by service and key."""
        found: dict[str, dict[str, str]] = {}
        for name, value in self.settings.items():
            service, _, key = name.partition(".")
            found.setdefault(service, {})[key] = value
        return found

    def save(self) -> None:
        """Write the file if its content has changed. Raises UsageError."""
        if self._text() != self._stored:
            try:
                replace(self.path, self._text().encode(), 0o600)
            except OSError as error:
                raise UsageError(f"{self.path} cannot be written: {error.strerror}") from None

    def _text(self) -> str:
        chosen = {"services": self.services, "ports": self.ports, "port_base": self.port_base}
        return json.dumps({"set": self.settings, "security": self.security, **chosen}, indent=2) + "\n"


def _port(found: object) -> int:
    if type(found) is not int or not 0 < found < 1 << 16:
        raise ValueError(found)
    return found
