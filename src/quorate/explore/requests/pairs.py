"""Proposes ways to run two recorded requests on the same data. This module does no I/O.

Each test usually has its own user and its own rows, so the requests of two tests would never collide. One request, the
*guest*, is therefore transplanted to the data of the other, the *host*. The guest gets the host's login, and the ids in
the guest are replaced by the ids of the rows that the host uses.

A guest is pointed at a row of a large table only if some request has changed that row.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from itertools import permutations, product
from typing import Final, NamedTuple

from quorate.explore.application.web_client import Headers, WebRequest
from quorate.explore.requests.kinds import RequestKind, Sample
from quorate.explore.requests.references import Column, slots, substitute

_LOGIN_HEADER: Final = re.compile(rb"auth|cookie|token|api-?key|[cx]srf|session|user(?!-agent)|tenant|account", re.I)
_LOGIN_FIELD: Final = re.compile(r"[cx]srf|(^|_)token$|verificationtoken|api_?key", re.I)


class Login(Enum):
    """The user who sends the transplanted request."""

    SAME = auto()
    """The user of the other request."""
    OWN = auto()


class Pair(NamedTuple):
    """A sample, and a request to run on its snapshot."""

    host: RequestKind
    sample: Sample
    guest: RequestKind
    request: WebRequest
    status: int
    """The status that the guest's request received when it was recorded."""


def of_two_kinds(first: RequestKind, second: RequestKind) -> Iterator[Pair]:
    """Yield pairs, beginning with the most promising. Only a replay shows whether one works."""
    directions = []
    for host, guest in (first, second), (second, first):
        combinations = [
            (sample, other) for sample, other in product(host.samples, guest.samples) if _fits(other, sample)
        ]
        if combinations:
            directions.append((host, guest, *min(combinations, key=_distance)))
    directions.sort(key=lambda direction: _distance(direction[2:]))
    for login in Login:
        for host, guest, sample, other in directions:
            if login is Login.SAME or _login(other.request) != _login(sample.request):
                yield Pair(host, sample, guest, transplant(other, sample, login), other.status)
    # Also try the guest unchanged, because the requests may conflict over a row that neither names, such as a total.
    for host, guest, sample, other in directions:
        if transplant(other, sample, Login.OWN) != other.request:
            yield Pair(host, sample, guest, other.request, other.status)


def of_one_kind(kind: RequestKind, login: Login) -> Iterator[Pair]:
    """Yield up to two pairs, each with two different requests of the same kind.

    In one pair, the guest was recorded before the host. In the other, it was recorded after the host. ``login`` decides
    whether both requests come from the same user.
    """
    for is_later in (False, True):
        for sample, other in sorted(permutations(kind.samples, 2), key=_distance):
            if (other.number > sample.number) != is_later or not _fits(other, sample):
                continue
            request = transplant(other, sample, login)
            if login is Login.OWN:
                differs = _login(request) != _login(sample.request)
            else:
                if _content(request) == _content(sample.request) and _login(other.request) == _login(sample.request):
                    request = other.request  # Only the rows differ, as for two items of one cart.
                differs = _content(request) != _content(sample.request)
            if differs:
                yield Pair(kind, sample, kind, request, other.status)
                break


def transplant(guest: Sample, host: Sample, login: Login) -> WebRequest:
    """Return the guest's request, aimed at the rows that the host uses. Different ids stay different."""
    # An id in the path may name something that does not exist yet, such as an empty cart.
    host_ids = {slot.label: slot.value for slot in slots(host.request) if slot.is_id_in_path}
    unknown = set(slots(guest.request)).difference(reference.slot for reference in guest.references)
    values = {slot: host_ids[slot.label] for slot in unknown if slot.is_id_in_path and slot.label in host_ids}
    for column, named in _named_values(guest).items():
        targets = host.targets.get(column, ())[: len(named)]
        free = [target for target in targets if target not in named]
        replacements = dict(zip([value for value in named if value not in targets], free, strict=False))
        for slot, slot_column in guest.references:
            if slot_column == column and slot.value in replacements:
                values[slot] = replacements[slot.value]
    if login is Login.OWN:
        return substitute(guest.request, values)
    tokens = {slot.label: slot.value for slot in slots(host.request) if _LOGIN_FIELD.search(slot.label)}
    values |= {slot: tokens[slot.label] for slot in slots(guest.request) if slot.label in tokens}
    headers = [header for header in guest.request.headers if not _LOGIN_HEADER.search(header[0])]
    return substitute(guest.request, values)._replace(headers=[*headers, *_login(host.request)])


def _named_values(sample: Sample) -> dict[Column, list[str]]:
    named: dict[Column, list[str]] = defaultdict(list)
    for slot, column in sample.references:
        if slot.value not in named[column]:
            named[column].append(slot.value)
    return named


def _fits(guest: Sample, host: Sample) -> bool:
    """Return whether the host's snapshot has a row in each table that the guest's path names."""
    return all(column in host.targets for slot, column in guest.references if slot.section == "path" and column.name)


def _distance(samples: Sequence[Sample]) -> tuple[int, bool, int]:
    """Return the sort key for a host and a guest. Lower values are more likely to work together.

    The best host names the same tables as the guest. Next, a guest that was recorded after the host is preferred,
    because the host's snapshot does not yet contain its changes.
    """
    host, guest = samples
    unnamed = _named_values(guest).keys() - _named_values(host).keys()
    return len(unnamed), guest.number < host.number, abs(guest.number - host.number)


def _login(request: WebRequest) -> Headers:
    return [header for header in request.headers if _LOGIN_HEADER.search(header[0])]


def _content(request: WebRequest) -> tuple[bytes, bytes]:
    return request.target, request.body
