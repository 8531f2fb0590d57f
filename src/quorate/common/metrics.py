"""Prometheus' text format, version 0.0.4, as far as it is needed here.

prometheus_client, which the other services use, takes 13 microseconds of CPU time for a sample with two labels. A broker with 4,000 partitions shows 40,000 of them:
half a second instead of 0.05.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Number = int | float


class Family(NamedTuple):
    """The samples of one name. A sample is what follows the name, mostly its labels, and a number."""

    name: str
    kind: str
    text: str
    samples: Iterable[tuple[str, Number]]


def gauge(name: str, text: str, value: Number) -> Family:
    return Family(name, "gauge", text, [("", value)])


def counter(name: str, text: str, value: Number) -> Family:
    return Family(name, "counter", text, [("", value)])


def labels(**values: object) -> str:
    """No value here needs escapes: they are numbers, and names of topics, listeners and requests."""
    return "{" + ",".join([f'{name}="{value}"' for name, value in values.items()]) + "}"


def lines(families: Iterable[Family | None]) -> Iterator[str]:
    """None stands for work that took as long as a line, and gives an empty one."""
    for family in families:
        if family is None:
            yield ""
            continue
        name, kind, text, samples = family
        yield f"# HELP {name} {text}\n# TYPE {name} {kind}\n"
        for rest, value in samples:
            yield f"{name}{rest} {value}\n"
