"""Durations in Go's notation, such as "1m30s", which Consul uses in its API and its settings."""

import re

_UNITS = {"ns": 1, "us": 1_000, "µs": 1_000, "ms": 1_000_000, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_PART = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h)")
_NUMBER = re.compile(r"\d+(\.\d*)?|\.\d+")


def parse_duration(text: str) -> int:
    """Return a duration such as "1m30s" in nanoseconds. Raises ValueError with Go's error text."""
    unsigned = text[1:] if text[:1] in ("+", "-") else text
    if unsigned == "0":
        return 0
    total, at = 0.0, 0
    # ``search`` would rescan a long number from each of its digits, so this uses ``match``.
    while part := _PART.match(unsigned, at):
        total += float(part[1]) * _UNITS[part[2]]
        at = part.end()
    if at == 0 or at != len(unsigned) or total >= 1 << 63:
        wrong = "missing unit in duration" if _NUMBER.fullmatch(unsigned[at:]) else "invalid duration"
        raise ValueError(f'time: {wrong} "{text}"')
    return -int(total) if text.startswith("-") else int(total)


def format_duration(ns: int) -> str:
    """Format nanoseconds as Go does: "500ms", "1.5s", "1m0s", "24h0m0s"."""
    if ns < 0:
        return "-" + format_duration(-ns)
    if 0 < ns < 10**9:
        return _in_unit(ns, next(unit for unit in ("ms", "µs", "ns") if ns >= _UNITS[unit]))
    minutes, rest = divmod(ns, 60 * 10**9)
    seconds = _in_unit(rest, "s")
    if minutes < 60:
        return f"{minutes}m{seconds}" if minutes else seconds
    return f"{minutes // 60}h{minutes % 60}m{seconds}"


def _in_unit(ns: int, unit: str) -> str:
    return f"{ns / _UNITS[unit]:.9f}".rstrip("0").rstrip(".") + unit
