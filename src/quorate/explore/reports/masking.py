"""Removes secrets from events and results before they reach a report.

``masked`` copies the whole structure and masks each string in it, so a new field needs no extra code. Masking must come
before shortening, because a truncated secret would not be recognised. The reports get only masked copies, so they can
safely shorten any text.
"""

import re
from dataclasses import fields, is_dataclass, replace
from typing import Any, Final, cast

from quorate.explore.common.data import ActionResult, Change, DataEntry
from quorate.explore.explain.findings import ExperimentOutcome, Finding, Result
from quorate.explore.reports import steps
from quorate.explore.reports.events import Suspected
from quorate.explore.secrets import Secrets, mask_credentials
from quorate.explore.services import lua_scripts

_LONG_OUTPUT_LINE: Final = re.compile(r"(\n    .{1000}).+")
"""A line of a process's output, as ``apps.with_output`` indents it."""


def masked[T](value: T, secrets: Secrets) -> T:
    """Return a copy of a result or an event with its secrets masked, and with the values of its steps decoded."""
    # The first pass only collects secrets, because a secret may appear before the field that identifies it as one.
    _Masker(secrets).copy(value)
    return cast(T, _Masker(secrets).copy(value))


class _Masker:
    def __init__(self, secrets: Secrets) -> None:
        self._secrets = secrets
        self._texts: dict[str, str] = {}

    def copy(self, value: Any) -> Any:
        match value:
            case str():
                return self._text(value)
            case DataEntry():
                return self._entry(value)
            case Change():
                return self._change(value)
            case ActionResult(response=DataEntry() as response):
                # Keep only the status. Masking every body would be slow, and a finding's steps already show them.
                status = replace(response, fields={"status": str(value.status)})
                return self._container(value._replace(response=status, retried_error=None))
            case ExperimentOutcome():
                return self._dataclass(value, events=(), replay=mask_credentials(value.replay))
            case Suspected():
                return Suspected(self._with_steps(value.outcome))
            case Finding():
                return self._dataclass(value, outcome=self._with_steps(value.outcome))
            case Result():
                return self._dataclass(value, name=value.name)
        return self._dataclass(value) if is_dataclass(value) else self._container(value)

    def _container(self, value: Any) -> Any:
        if isinstance(value, dict):
            return dict(map(self.copy, value.items()))
        if isinstance(value, list | tuple | set | frozenset):
            make = getattr(value, "_make", type(value))  # A named tuple has _make.
            return make(map(self.copy, value))
        return value

    def _dataclass(self, value: Any, **overrides: object) -> Any:
        names = [field.name for field in fields(value) if field.init and field.name not in overrides]
        return replace(value, **{name: self.copy(getattr(value, name)) for name in names}, **overrides)

    def _with_steps(self, outcome: ExperimentOutcome) -> ExperimentOutcome:
        copy: ExperimentOutcome = self.copy(outcome)
        return replace(copy, events=steps.explained(outcome, self._secrets))

    def _text(self, text: str) -> str:
        if text not in self._texts:
            self._texts[text] = _LONG_OUTPUT_LINE.sub(r"\1…", self._secrets.mask(lua_scripts.with_names(text)))
        return self._texts[text]

    def _entry(self, entry: DataEntry) -> DataEntry:
        values = {
            self._text(name): self._secrets.mask_field(f"{entry.resource}.{name}", value)
            for name, value in entry.fields.items()
        }
        return replace(entry, resource=self._text(entry.resource), fields=values, identity=self.copy(entry.identity))

    def _change(self, change: Change) -> Change:
        """Mask both versions of an entry. Two secrets that differ must still differ afterwards."""
        entry = self._entry(change.entry)
        if change.expected is None:
            return replace(change, entry=entry)
        expected, values = self._entry(change.expected), dict(entry.fields)
        for name in map(self._text, change.columns):
            if values.get(name) == expected.fields.get(name):
                values[name] += " (another value)"
        return replace(change, entry=replace(entry, fields=values), expected=expected)
