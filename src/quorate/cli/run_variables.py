"""The additional environment variables of ``quorate run``: those for frameworks, and those from ``--env``.

Both kinds are derived from the variables that the services provide.
"""

import argparse
import difflib
import re
from collections.abc import Mapping, Sequence
from typing import Final

from quorate.errors import UsageError
from quorate.testing.frameworks import framework_variables

_EXAMPLE: Final = "BROKERS={KAFKA_BOOTSTRAP_SERVERS}"
_REFERENCE: Final = re.compile(r"\{([A-Za-z_]\w*)\}")


def add_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--env",
        metavar="NAME=VALUE",
        type=_assignment,
        action="append",
        default=[],
        help=f"a further variable, whose value may contain the cluster's, such as {_EXAMPLE} (may be repeated)",
    )


def _assignment(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    # Reject an empty value too. It results when the shell expands $KAFKA_BOOTSTRAP_SERVERS, which is not set yet.
    if not name or not value or re.search(r"\$\{?[A-Z]", value):
        raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected for example {_EXAMPLE}, without a $")
    return name, value


def complete(variables: Mapping[str, str], assignments: Sequence[tuple[str, str]]) -> dict[str, str]:
    """Return the services' ``variables``, those of the frameworks, and those of ``--env``. Raises UsageError."""
    known = {**variables, **framework_variables(variables)}
    for name, value in assignments:
        for unknown in (one for one in _REFERENCE.findall(value) if one not in known):
            close = difflib.get_close_matches(unknown.upper(), known, 1, 0.8)
            hint = f"did you mean {close[0]}?" if close else f"it has {', '.join(sorted(known))}"
            raise UsageError(f"--env {name}: this cluster has no variable {unknown}; {hint}")
    return known | {name: _REFERENCE.sub(lambda match: known[match[1]], value) for name, value in assignments}
