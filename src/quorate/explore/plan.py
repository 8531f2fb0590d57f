"""Chooses the faults to try, from recordings of a test's requests.

A fault is an ordinary rule, so the rule that a report prints is the one that ran.
"""

import glob
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from fnmatch import fnmatchcase
from importlib import import_module
from typing import Final, NamedTuple

from quorate.explore.subject import RuleFields, Run
from quorate.faults.request_log import LoggedRequest

_RESOURCES: Final = ("topic", "group", "key", "path", "query")
_UNIQUE: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{32}|\d{9,}", re.IGNORECASE)
"""A UUID, a time or the number of a sequential znode. Two recordings can agree on the last two by chance."""
_WORD: Final = re.compile(r"[^\W_]+")


class Kind(Enum):
    """The kinds of faults, in the order in which they are tried: the most productive first, and the slowest last."""

    LOST_RESPONSE = "lost response"
    KILL_BEFORE = "kill before the request"
    KILL_AFTER = "kill before the response"
    PERMANENT = "permanent error"
    EXPIRY = "expiry or rebalance"
    RETRIABLE = "retriable error"
    LOST_REQUEST = "lost request"
    LATE_RESPONSE = "late response"


KILLS: Final = (Kind.KILL_BEFORE, Kind.KILL_AFTER)
EXECUTED: Final = (Kind.LOST_RESPONSE, Kind.KILL_AFTER, Kind.LATE_RESPONSE)
"""The faults whose request takes effect."""


class Target(NamedTuple):
    """The requests that a rule's operation and selectors match."""

    service: str
    operation: str
    patterns: tuple[tuple[str, str], ...]

    def matches(self, request: LoggedRequest) -> bool:
        return (request.service, request.operation) == (self.service, self.operation) and all(
            any(fnmatchcase(name, pattern) for name in request.names.get(selector, ()))
            for selector, pattern in self.patterns
        )

    def __str__(self) -> str:
        return " ".join([self.service, self.operation, *(f"{name}={pattern}" for name, pattern in self.patterns)])


class Fault(NamedTuple):
    """One fault at one request."""

    kind: Kind
    target: Target
    action: RuleFields
    """The rule's action, and its arguments."""
    skip: int
    earlier: Sequence[int] = ()
    """The values of ``skip`` to try instead if the request is not reached, because batching varies."""

    @property
    def rule(self) -> RuleFields:
        service, operation, patterns = self.target
        selection = {**dict(patterns), **({"skip": self.skip} if self.skip else {}), "application": True}
        return {"service": service, "operation": operation, **self.action, **selection}

    def __str__(self) -> str:
        what = f"error {self.action['error']}" if "error" in self.action else self.kind.value
        return f"{what} at {self.target} #{self.skip + 1}"


def faults(recordings: Sequence[Run], *, all_requests: bool, late: float) -> list[Fault]:
    """Return the faults for the first and the last successful request of each operation, resource and sender.

    Args:
        recordings: Runs without a fault.
        all_requests: Whether every occurrence gets every fault, and reads too.
        late: The longest delay of a response, in seconds.
    """
    patterns = _patterns(recordings)
    found: dict[tuple[Target, bool], list[set[int]]] = defaultdict(lambda: [set() for _ in recordings])
    for number, run in enumerate(recordings):
        for request in run.requests:
            if (request.write or all_requests) and request.outcome in ("", "no response"):
                names = [(name, patterns[values[0]]) for name in _RESOURCES if (values := request.names.get(name))]
                if request.names.get("key"):  # Consul's path only repeats the key.
                    names = [pair for pair in names if pair[0] != "path"]
                target = Target(request.service, request.operation, tuple(names))
                found[target, _from_worker(run, request)][number].add(id(request))
    planned: dict[tuple[Kind, Target, int], Fault] = {}
    for (target, _), chosen in found.items():
        for kind, action in _actions(target, late):
            if kind is Kind.LOST_REQUEST and not all_requests:
                continue
            counts = [_skips(run, ids, target, kind) for run, ids in zip(recordings, chosen, strict=True) if ids]
            if not (skips := min(counts, key=lambda skips: (len(skips), skips))):
                continue
            ends = {0} if kind is Kind.LATE_RESPONSE else {0, len(skips) - 1}
            for index in range(len(skips)) if all_requests else sorted(ends):
                earlier = () if all_requests else skips[1:index][::-1][:2]
                planned.setdefault((kind, target, skips[index]), Fault(kind, target, action, skips[index], earlier))
    return sorted(planned.values(), key=lambda fault: list(Kind).index(fault.kind))


def _from_worker(run: Run, request: LoggedRequest) -> bool:
    """Return whether the sender is known, and is not the test's own process."""
    return request.pid not in (0, run.pid)


def _skips(run: Run, chosen: set[int], target: Target, kind: Kind) -> list[int]:
    """Return the values of ``skip`` that select the chosen requests. A rule counts the others that it matches too."""
    requests = _with_session(run) if kind is Kind.EXPIRY else run.requests
    counted = [one for one in requests if target.matches(one) and (kind not in KILLS or _from_worker(run, one))]
    return [index for index, request in enumerate(counted) if id(request) in chosen]


def _with_session(run: Run) -> Iterator[LoggedRequest]:
    """Yield the requests whose sender has a session or a group membership. Only these count for ``expire``."""
    holders = set()
    for request in run.requests:
        names = request.names
        holder = request.service, request.pid, *names.get("group", ())
        if (
            request.service == "zookeeper"
            or request.operation in ("JoinGroup", "ConsumerGroupHeartbeat")
            or {"acquire", "release"} & set(names.get("query", ()))
            or any(path.startswith("/v1/session/renew/") for path in names.get("path", ()))
        ):
            holders.add(holder)
        if holder in holders:
            yield request


def _actions(target: Target, late: float) -> Iterator[tuple[Kind, RuleFields]]:
    protocol = import_module(f"quorate.faults.protocols.{target.service}")
    yield Kind.LOST_RESPONSE, {"action": "drop_response"}
    if target.operation != "InitProducerId":  # The kill before the producer's first write covers this.
        yield Kind.KILL_BEFORE, {"action": "kill_client"}
        yield Kind.KILL_AFTER, {"action": "kill_client", "after_commit": True}
    for kind, errors in ((Kind.PERMANENT, protocol.PERMANENT), (Kind.RETRIABLE, protocol.RETRIABLE)):
        if target.operation in errors:
            yield kind, {"action": "error", "error": errors[target.operation]}
    if target.operation in protocol.EXPIRABLE:
        yield Kind.EXPIRY, {"action": "expire"}
    yield Kind.LOST_REQUEST, {"action": "drop_request"}
    yield Kind.LATE_RESPONSE, {"action": "delay_response", "ms": max(1, round(late * 1000))}


def _patterns(recordings: Sequence[Run]) -> Mapping[str, str]:
    """Return a shell pattern for each name, which also matches it in the next run.

    A word that one recording lacks is random. Names that differ only in their numbers count as one resource.
    """
    names = [{name for one in run.requests for names in one.names.values() for name in names} for run in recordings]
    words = [{word for name in some for word in _WORD.findall(_UNIQUE.sub("*", name))} for some in names]
    stable = set.intersection(*words)
    similar: dict[str, dict[str, str]] = defaultdict(dict)
    for name in set.union(*names):
        pattern = _WORD.sub(lambda word: word[0] if word[0] in stable else "*", _UNIQUE.sub("*", glob.escape(name)))
        pattern = "".join(each if each.isprintable() else "?" for each in pattern)  # The user must be able to paste it.
        similar[re.sub(r"\d+", "*", pattern)][name] = pattern
    return {
        name: re.sub(r"\*(?:[-_]*\*)+", "*", pattern if len(set(group.values())) == 1 else general)
        for general, group in similar.items()
        for name, pattern in group.items()
    }
