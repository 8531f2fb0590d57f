"""Metric families and their encoding in Prometheus' text format, version 0.0.4. All servers export through this module.

prometheus_client is not used here because it takes 13 microseconds of CPU time for a sample with two labels. A broker
with 4,000 partitions exports 40,000 samples, which would take half a second instead of 0.05.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from quorate.common.process_usage import ProcessUsage

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Number = int | float

_NOT_FINITE: Final = {"inf": "+Inf", "-inf": "-Inf", "nan": "NaN"}


class Family(NamedTuple):
    """A metric name with its type, help text and samples."""

    name: str
    kind: str
    text: str
    samples: Iterable[tuple[str, Number]]
    """(text, value) pairs. The text follows the metric's name, and may hold a suffix (``_sum``) and :func:`labels`."""


def gauge(name: str, text: str, value: Number) -> Family:
    """Return a gauge without labels."""
    return Family(name, "gauge", text, [("", value)])


def ready_gauge(ready: bool) -> Family:
    """Return the gauge that is 1 while a member's ``Health`` has no ``problem``."""
    return gauge("quorate_ready", "1 if a quorum confirms this member, and it has the committed state", int(ready))


def counter(name: str, text: str, value: Number) -> Family:
    """Return a counter without labels. ``name`` includes the suffix ``_total``."""
    return Family(name, "counter", text, [("", value)])


def labelled(name: str, text: str, kind: str, samples: Iterable[tuple[Mapping[str, str], Number]]) -> Family:
    """Return a family from (labels, value) pairs.

    Labels are sorted, and a counter's name gets the suffix ``_total``.
    """
    encoded = [(labels(**dict(sorted(pairs.items()))) if pairs else "", value) for pairs, value in samples]
    return Family(f"{name}_total" if kind == "counter" else name, kind, text, encoded)


def labels(**values: object) -> str:
    """Encode a label set, escaping its values."""
    return "{" + ",".join([f'{name}="{_escape(format(value))}"' for name, value in values.items()]) + "}"


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def process_families(usage: ProcessUsage) -> Iterator[Family]:
    """Yield the standard process metrics, as prometheus_client's ProcessCollector names them."""
    yield gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", usage.virtual_bytes)
    yield gauge("process_resident_memory_bytes", "Resident memory size in bytes.", usage.resident_bytes)
    yield gauge("process_start_time_seconds", "Start time of the process since unix epoch in seconds.", usage.started)
    yield counter("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", usage.cpu_seconds)
    yield gauge("process_open_fds", "Number of open file descriptors.", usage.open_files)
    yield gauge("process_max_fds", "Maximum number of open file descriptors.", usage.max_files)


def lines(families: Iterable[Family | None], *, floats: bool = False) -> Iterator[str]:
    """Encode ``families`` lazily, so that a large scrape can be split over several event loop iterations.

    Args:
        families: The families to encode. A None yields an empty string; it stands for other work that took about as
            long as encoding one line.
        floats: Whether to write all values as floats, as prometheus_client does: ``1.0``, ``1.2e+07``, ``NaN``.
    """
    for family in families:
        if family is None:
            yield ""
            continue
        name, kind, text, samples = family
        yield f"# HELP {name} {text}\n# TYPE {name} {kind}\n"
        for rest, value in samples:
            yield f"{name}{rest} {_float(value) if floats else value}\n"


def encode(families: Iterable[Family]) -> bytes:
    """Encode a whole scrape at once, with all values as floats."""
    return "".join(lines(families, floats=True)).encode()


def _float(value: Number) -> str:
    text = repr(float(value))
    point = text.find(".")
    if value > 0 and point > 6:
        mantissa = f"{text[0]}.{text[1:point]}{text[point + 1 :]}".rstrip("0.")
        return f"{mantissa}e+{point - 1:02}"
    return _NOT_FINITE.get(text, text)
