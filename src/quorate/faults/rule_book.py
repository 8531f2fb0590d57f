"""The supervisor's list of rules. The fixtures, ``quorate fault``, HTTP and the console all add theirs here."""

import json
import os
import time
from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Final

from quorate.errors import UsageError
from quorate.faults import ACTIONS, FIELDS, SELECTORS, SERVICES, processes, protocols
from quorate.faults.adapter import Protocol
from quorate.faults.kinds import KINDS, Crash, Delay, Expire, RuleFault
from quorate.faults.rules import Rule

_BYTES_MAX: Final = 32 << 10
"""The size limit of all rules as JSON."""
_NUMBER_MAX: Final = 3_600_000
_PID_MAX: Final = 1 << 31
_LISTED_MAX: Final = 20


class RuleBook:
    """The rules for the running ``services``, with their counters in ``folder``.

    ``upstream`` names the services whose servers Quorate has not started. ``owner`` is the process that started the
    cluster for its tests, or 0.
    """

    def __init__(self, folder: str, services: Iterable[str], upstream: Collection[str] = (), owner: int = 0) -> None:
        self._upstream, self._owner = upstream, owner
        self._folder = folder
        running = set(services)
        self._services = [name for name in SERVICES if name in running]
        self._last_id = 0
        self._rules: dict[int, Rule] = {}
        self._added: dict[int, float] = {}
        """The time at which each rule was added, in seconds since the Unix epoch."""
        self._ended: dict[int, int] = {}
        """For each rule that has ended but is still listed, the number of times that it fired."""

    def add(self, fields: Mapping[str, Any], ancestor: int = 0) -> dict[str, Any]:
        """Add a rule, and return its description. Raises UsageError.

        Fields that are None or "" count as missing. ``ancestor`` is used if ``fields`` does not name an ancestor.
        """
        fields = {_choice("field", name, FIELDS): value for name, value in fields.items() if value not in (None, "")}
        if (name := fields.get("service")) in ("postgres", "mysql") and name not in self._services:
            raise UsageError(f"rules for {name} need `--services {name}` or `--upstream {name}=HOST:PORT`")
        service = _choice("service", fields.get("service"), self._services)
        protocol = protocols.load(service)
        kind = KINDS[_choice("action", fields.get("action"), ACTIONS)]
        if kind is Crash and service in self._upstream:
            raise UsageError(f"the action crash cannot be used for {service}, whose servers are upstream")
        _check_options(kind, fields)
        operation = _operation(protocol, fields.get("operation"))
        if kind is Expire:
            if not protocol.expirable:
                raise UsageError(f"the action expire is not for {service}, whose clients have no sessions to expire")
            _choice("operation for the action expire", operation, protocol.expirable)
        rule = Rule(
            id=self._last_id + 1,
            service=service,
            action=kind.action,
            operation=operation,
            patterns=_patterns(service, protocol, operation, fields),
            skip=_number("skip", fields.get("skip", 0), 0),
            times=_number("times", fields.get("times", 1), 0),
            error=_error(protocol, operation, fields) if "error" in kind.options else "",
            ms=_number("ms", fields.get("ms"), 1) if "ms" in kind.options else 0,
            after_commit=_flag("after_commit", fields) or kind.always_after,
            counter=os.path.join(self._folder, f"rule-{self._last_id + 1}"),
            application=_flag("application", fields),
        )
        if "ancestor" in kind.options:
            ancestor = _number("ancestor", fields["ancestor"], 1, _PID_MAX) if "ancestor" in fields else ancestor
            processes.check_ancestor(ancestor, self._owner)
            rule = rule._replace(ancestor=ancestor, owner=self._owner)
        if len(json.dumps([*self._rules.values(), rule])) > _BYTES_MAX:
            raise UsageError(f"the rules would have more than {_BYTES_MAX} bytes; remove some")
        try:
            for counter in (rule.counter, rule.fault_counter):
                open(counter, "wb").close()
        except OSError as error:
            raise UsageError(f"{rule.counter}: {error.strerror}") from None
        self._last_id = rule.id
        self._rules[rule.id] = rule
        self._added[rule.id] = time.time()
        return self._describe(rule)

    def active(self, service: str) -> list[Rule]:
        """Return the rules for the members of a service of ``quorate up``."""
        return [one for one in self._rules.values() if one.service == service and one.id not in self._ended]

    def describe(self) -> list[dict[str, Any]]:
        return [self._describe(rule) for rule in self._rules.values()]

    def _fired(self, rule: Rule) -> int:
        return self._ended[rule.id] if rule.id in self._ended else _value(rule.fault_counter)

    def _describe(self, rule: Rule) -> dict[str, Any]:
        matches = _value(rule.counter)
        words = [rule.action, rule.error, rule.operation, *(f"{name}={text}" for name, text in rule.patterns.items())]
        words += [f"{name}={value}" for name, value in (("ms", rule.ms), ("skip", rule.skip)) if value]
        words += [f"times={rule.times}", "after_commit" * (rule.after_commit and not KINDS[rule.action].always_after)]
        return {
            "id": rule.id,
            "service": rule.service,
            "rule": " ".join(filter(None, words)),
            "operation": rule.operation,
            "patterns": rule.patterns,
            "time": int(self._added[rule.id] * 1000),
            "fired": self._fired(rule),
            "active": rule.id not in self._ended and (not rule.times or matches < rule.skip + rule.times),
        }

    def _end(self, rule: Rule) -> None:
        self._ended[rule.id] = self._fired(rule)
        for counter in (rule.fault_counter, rule.counter):
            if os.path.exists(counter):
                os.unlink(counter)

    def end_all(self) -> None:
        """Stop applying the rules. They stay listed, so that their owners can still check that they fired."""
        for rule in self._rules.values():
            self._end(rule)

    def remove(self, id_: object) -> list[dict[str, Any]]:
        """Remove a rule, or all if ``id_`` is None, and return their descriptions. Raises UsageError."""
        rules = [rule for rule in self._rules.values() if id_ is None or str(rule.id) == str(id_)]
        if id_ is not None and not rules:
            raise UsageError(f"there is no rule {str(id_)[:40]}")
        removed = []
        for rule in rules:
            self._end(rule)
            removed.append(self._describe(rule))
            del self._rules[rule.id], self._added[rule.id], self._ended[rule.id]
        return removed


def _check_options(kind: type[RuleFault], fields: Mapping[str, Any]) -> None:
    """Raise UsageError if a field belongs only to other kinds of fault."""
    for name, value in fields.items():
        actions = [other.action for other in KINDS.values() if name in other.options]
        if value and actions and name not in kind.options:
            hint = "; for a late response, use delay_response" if kind is Delay and name == "after_commit" else ""
            raise UsageError(f"{name} is only for the action {' or '.join(actions)}, found {kind.action}{hint}")


def _operation(protocol: Protocol, value: object) -> str:
    name = str(value).upper()
    if protocol.further_operations and protocol.further_operations.fullmatch(name):
        return name
    return _choice("operation", value, protocol.operations)


def _error(protocol: Protocol, operation: str, fields: Mapping[str, Any]) -> str:
    usual = [errors[operation] for errors in (protocol.retriable, protocol.permanent) if operation in errors]
    if "error" not in fields and usual:
        raise UsageError(f"the rule's error is missing, expected for example {' or '.join(usual)}")
    return _choice("error", fields.get("error"), protocol.errors)


def _patterns(service: str, protocol: Protocol, operation: str, fields: Mapping[str, Any]) -> dict[str, str]:
    """Return the patterns by selector. Raises UsageError if one could never match."""
    patterns = {name: str(fields[name]) for name in SELECTORS if name in fields}
    usable = protocol.selectors_of(operation)
    for name in patterns:
        _choice(f"selector for {service}", name, protocol.selectors)
        if name not in usable:
            others = f"its selectors are {', '.join(usable)}" if usable else "it has no selectors"
            raise UsageError(f"the rule could never fire, because {operation} names no {name}; {others}")
    return patterns


def _value(counter: str) -> int:
    return os.path.getsize(counter) if os.path.exists(counter) else 0


def _choice(what: str, value: object, choices: Iterable[str]) -> str:
    """Return the choice that equals ``value`` except for case, hyphens and underscores. Raises UsageError."""

    def folded(text: str) -> str:
        return text.lower().replace("_", "").replace("-", "")

    by_folded, text = {folded(choice): choice for choice in choices}, "" if value is None else str(value)[:80]
    if folded(text) in by_folded:
        return by_folded[folded(text)]
    listed = len(by_folded) <= _LISTED_MAX
    near = by_folded if listed else get_close_matches(folded(text), by_folded, cutoff=0)
    expected = f"{'one of' if listed else 'for example'} {', '.join(by_folded[name] for name in near)}"
    raise UsageError(f"the rule's {what} is {repr(text) if text else 'missing'}, expected {expected}")


def _flag(what: str, fields: Mapping[str, Any]) -> bool:
    return _choice(what, fields.get(what, False), ("false", "true")) == "true"


def _number(what: str, value: object, least: int, most: int = _NUMBER_MAX) -> int:
    text = "missing" if value is None else str(value)[:20]
    if not (text.isascii() and text.isdigit() and least <= int(text) <= most):
        raise UsageError(f"the rule's {what} is {text}, expected a number from {least} to {most}")
    return int(text)
