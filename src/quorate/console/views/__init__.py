"""The views: each loads the data of one page, for the template of the same name.

A view takes the ``Sources`` and the ``Query``. It returns the template's variables, or the bytes of a download. It
raises a ``QuorateError`` to show that error instead. A module's ``summary`` returns its tile of the overview. Its
``submit`` handles a POST request, and returns None, or further variables if the page must show a refused form again.
"""

from typing import Any, NamedTuple

from quorate.console.language import _

Context = dict[str, Any]


class Summary(NamedTuple):
    """A service's tile of the overview: its health, and the number of its main objects."""

    state: str
    tone: str
    amount: int | None = None
    unit: str = ""
    detail: str = ""


def health(problems: int, what: str, tone: str = "bad") -> tuple[str, str]:
    """Return the state and the tone (colour) of a ``Summary``. ``what`` describes the problems, using ``{count}``."""
    return (what.format(count=f"{problems:,}"), tone) if problems else (_("healthy"), "good")
