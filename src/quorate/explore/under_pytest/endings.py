"""The ways in which a pytest test can end. Only a failed assertion of the test itself is a wrong outcome."""

from enum import Enum
from typing import Final

_CLIENTS: Final = ("aiokafka", "confluent_kafka", "consul", "kafka", "kazoo", "psycopg", "redis", "valkey", "quorate")
"""The installed packages whose own assertions are errors of a client, and no verdict of the test."""


class Ending(Enum):
    """The result of one run of a test."""

    PASSED = "passed"
    ASSERTION_FAILED = "assertion failed"
    ERROR = "error"
    """Another exception has ended the test, as it may end a correct program after a refusal."""
    UNKNOWN = "unknown"
    """The test has crashed or stalled, or its assertion may only restate an error."""


def classify(error: BaseException, assertions: tuple[type[BaseException], ...]) -> tuple[Ending, str]:
    """Return the ending for the exception that has ended a test, and its description."""
    involved = _leaves(error)
    for one in involved:
        involved += [cause for cause in _leaves(one.__cause__ or one.__context__) if cause not in involved]
    wrong = [one for one in involved if isinstance(one, assertions) and not _is_from_client(one)]
    if not wrong:
        return Ending.ERROR, _describe(error)
    if others := [one for one in involved if one not in wrong]:
        return Ending.UNKNOWN, f"{_describe(wrong[0])}\nIt came with another exception: {_describe(others[0])}"
    return Ending.ASSERTION_FAILED, _describe(wrong[0])


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__


def _leaves(error: BaseException | None) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in _leaves(member)]
    return [] if error is None else [error]


def _is_from_client(error: BaseException) -> bool:
    trace, path = error.__traceback__, ""
    while trace is not None:
        path, trace = trace.tb_frame.f_code.co_filename, trace.tb_next
    return any(f"-packages/{name}/" in path for name in _CLIENTS)
