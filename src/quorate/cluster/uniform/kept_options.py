"""The values of ``--set`` and ``--security`` that a data folder keeps for its later starts.

They are kept because a restart without them could delete data or leave a port unprotected. ``--bind``, ``--faults`` and
``--no-safeguards`` are not kept, because a start without them is the safer one.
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


class KeptOptions:
    """The content of a data folder's file. The constructor reads it, and raises UsageError.

    Attributes:
        settings: The values of ``--set``, by ``SERVICE.KEY``.
        security: The tables of ``--security``, by service.
    """

    def __init__(self, folder: str) -> None:
        self.path = os.path.join(folder, FILE)
        self.settings: dict[str, str] = {}
        self.security: dict[str, Any] = {}
        if os.path.exists(os.path.join(folder, MARKER)) and os.path.lexists(self.path):
            self._read()
        self._stored = self._text()

    def _read(self) -> None:
        try:
            with open(self.path, "rb") as file:
                found = json.load(file)
            formats.check_object(self.path, found)
            self.security = {**found["security"]}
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
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
            raise UsageError(
                f'{self.path} is damaged, expected JSON such as {{"set": {{"kv.history": "100"}}, "security": {{}}}}'
            ) from None

    def drop(self, names: Iterable[str]) -> str:
        """Apply ``--unset``. Return a warning line for each name that is not kept."""
        warnings = ""
        for name in names:
            if name.startswith(_SECURITY):
                dropped = self.security.pop(name.removeprefix(_SECURITY), None)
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
        return json.dumps({"set": self.settings, "security": self.security}, indent=2) + "\n"
