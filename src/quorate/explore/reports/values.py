"""Shows the application's values briefly. Each value is masked before it is shortened."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from quorate.explore.common import payloads
from quorate.explore.secrets import MASK, Secrets, is_secret_name

VALUE_LENGTH: Final = 60
_FIELDS_MAX: Final = 200
_MASKED_LENGTH_MAX: Final = 4096
"""A longer value, such as a page, is shown only by its length, because masking it would delay the search."""
_NARROW: Final = 5
"""A list of at most this many columns is shown completely."""
_JOB_FORMATS: Final = (
    # The library, the field with the job's name, another field that identifies the format, and the arguments.
    ("Celery", "headers.task", "headers.id", r"body\.[01]"),
    ("RQ", "data.0", "origin", r"data\.[23]"),
    ("BullMQ", "name", "opts", "data"),
    ("Sidekiq", "class", "jid", "args"),
    ("Dramatiq", "actor_name", "message_id", "args|kwargs"),
)


def shortened(value: str | None, length: int = VALUE_LENGTH) -> str:
    """Return the start of a masked value, on one line."""
    if value is None:
        return "absent"
    shown = value if value and value.isprintable() else repr(value)
    return shown if len(shown) <= length else f"{shown[:length]}…"


def job_name(fields: Mapping[str, str]) -> str | None:
    """Return a text such as ``Celery job shop.ship(7)`` if the masked fields are those of a queue's message."""
    for library, name_field, marker, argument_fields in _JOB_FORMATS:
        for path in fields:
            prefix = path.removesuffix(name_field)
            if prefix == path or not any(f"{other}.".startswith(f"{prefix}{marker}.") for other in fields):
                continue
            arguments = []
            for other, value in fields.items():
                found = re.fullmatch(rf"{re.escape(prefix)}(?:{argument_fields})\.(.+)", other)
                if found:
                    arguments.append(value if found[1].isdigit() else f"{found[1]}={value}")
            return f"{library} job {shortened(fields[path])}({shortened(', '.join(arguments)) if arguments else ''})"
    return None


@dataclass(frozen=True)
class Formatter:
    """Formats the values in the steps of one wrong outcome."""

    secrets: Secrets
    damaged: Collection[str] = ()
    """The names of the columns and fields that have ended with wrong values."""

    def value(self, name: str, value: str | bytes) -> str:
        """Return a plain value, or the fields of an encoded one."""
        by_path = payloads.fields("", value)
        if "" not in by_path and is_secret_name(name):
            return MASK
        if "" in by_path:
            return shortened(self._masked(name, by_path[""]))
        return "{" + self.fields({path[1:]: part for path, part in by_path.items()}, name) + "}"

    def fields(self, fields: Mapping[str, str], owner: str = "") -> str:
        """Return the most relevant fields of a row or a message. ``owner`` is its table, key or column."""
        masked = {
            self.secrets.mask(name): self._masked(f"{owner}.{name}", value)
            for name, value in islice(fields.items(), _FIELDS_MAX)
        }
        items = [f"{name}={shortened(value)}" for name, value in masked.items()]
        return job_name(masked) or self.abridged(list(masked), items)

    def _masked(self, name: str, value: str) -> str:
        return f"<{len(value)} characters>" if len(value) > _MASKED_LENGTH_MAX else self.secrets.mask_field(name, value)

    def abridged(self, names: Sequence[str], items: Sequence[str]) -> str:
        """Join ``items``, whose columns are ``names``. A long list is reduced to its start and the damaged columns."""
        if len(items) <= _NARROW:
            return ", ".join(items)
        damaged = [index for index, name in enumerate(names) if name.rpartition(".")[2] in self.damaged]
        kept = {0, *damaged[:_NARROW]} if damaged else set(range(_NARROW - 1))
        return ", ".join(item if at in kept else "…" for at, item in enumerate(items) if kept & {at, at - 1})
