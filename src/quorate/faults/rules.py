"""The rules that inject faults into single requests, as a member applies them (docs/testing/faults.md).

A rule counts its matches over all members. Each match appends one byte to the rule's file, in the supervisor's private
directory, and the resulting offset is the number of the match. So the count is shared, and survives a crash.

A second file counts the injected faults in the same way. The two counts can differ, because a rule with
``after_commit`` injects its fault some time after the match, or not at all.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import NamedTuple

from quorate.faults.request import Request

log = logging.getLogger(__name__)


class Rule(NamedTuple):
    """A fault, and the conditions that select the requests to inject it into. ``rule_book`` validates rules."""

    id: int
    service: str
    action: str
    operation: str
    patterns: Mapping[str, str]
    """Shell patterns by selector, such as ``topic``. Each must match one of the request's names."""
    skip: int
    times: int
    """The number of times that the rule fires after skipping its first ``skip`` matches. 0 means no limit."""
    error: str
    ms: int
    after_commit: bool
    """Whether the request is executed before the fault."""
    counter: str
    """The path of the file that counts the matches. It is deleted when the rule ends."""
    ancestor: int = 0
    """For ``kill_client``: the process whose descendants may be killed."""
    owner: int = 0
    """For ``kill_client``: the process that started the cluster. Nothing but its descendants is ever killed."""
    application: bool = False
    """Whether the requests of Quorate's own helpers are ignored."""

    def selects(self, service: str, request: Request) -> bool:
        if self.service != service or (self.application and request.own):
            return False
        if self.operation != request.operation and self.operation not in request.also:
            return False
        patterns, names = self.patterns, {**request.names, "client": [request.client]}
        if "topic" in patterns and "partition" in patterns:
            pairs = request.partitions
            names["partition"] = [partition for topic, partition in pairs if fnmatchcase(topic, patterns["topic"])]
        return all(_matches(text, names.get(key, ())) for key, text in patterns.items())

    @property
    def fault_counter(self) -> str:
        """The path of the file that counts the faults. It is deleted when the rule ends."""
        return f"{self.counter}-faults"


def _matches(pattern: str, names: Sequence[str]) -> bool:
    """Return whether a name matches. Reports join a request's names with commas, and such a list needs all of them."""

    def has(part: str) -> bool:
        return any(fnmatchcase(name, part) for name in names)

    return has(pattern) or ("," in pattern and all(has(part.strip()) for part in pattern.split(",")))


class RequestRules:
    """The rules of this process."""

    def __init__(self) -> None:
        self.active: Sequence[Rule] = ()
        self._delays: dict[Callable[[], None], tuple[Rule, asyncio.TimerHandle]] = {}

    def update(self, active: Sequence[Rule]) -> None:
        """Replace the rules, and release the requests that are still delayed by a rule that has ended."""
        self.active = active
        for release, (rule, _) in list(self._delays.items()):
            if rule not in active:
                self._release(release)

    def delay(self, rule: Rule, release: Callable[[], None]) -> None:
        """Call ``release`` after the rule's delay, or when the rule ends."""
        self._delays[release] = rule, asyncio.get_running_loop().call_later(rule.ms / 1000, self._release, release)

    def _release(self, release: Callable[[], None]) -> None:
        self._delays.pop(release)[1].cancel()
        release()

    def fire(self, service: str, request: Request, can_hit: Callable[[Rule], bool]) -> Rule | None:
        """Count a request, and return the oldest rule that applies to it. Later rules do not count it.

        For a fault after the commit, the caller must later call ``confirm`` or ``refund``.
        """
        for rule in self.active:
            if rule.selects(service, request) and can_hit(rule):
                number = _count(rule.counter) - rule.skip
                if 0 < number <= (rule.times or number) and (rule.after_commit or confirm(rule)):
                    log.info("injecting a fault: rule %d, %s for %s", rule.id, rule.action, rule.operation)
                    return rule
        return None


def _count(counter: str) -> int:
    """Increment a rule's counter, and return its value, or 0 if the rule has ended."""
    try:
        descriptor = os.open(counter, os.O_WRONLY | os.O_APPEND)
    except FileNotFoundError:
        return 0
    try:
        os.write(descriptor, b".")
        return os.lseek(descriptor, 0, os.SEEK_CUR)
    finally:
        os.close(descriptor)


def confirm(rule: Rule) -> bool:
    """Count a fault that is about to happen. Return False if the rule has ended, and the fault must not happen."""
    return _count(rule.fault_counter) > 0


def refund(rule: Rule, reason: str) -> None:
    """Undo the match of a request that did not get the fault, so that the next match gets the fault."""
    log.info("no fault after all: rule %d, %s", rule.id, reason)
    with suppress(FileNotFoundError):
        matches = os.path.getsize(rule.counter)
        os.truncate(rule.counter, min(matches, rule.skip + (rule.times or matches)) - 1)
