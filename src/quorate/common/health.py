"""The health report that one member gives about itself and its cluster.

``cluster.verdict`` combines the reports of all members.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

CLUSTER, LOG, MODE, LEADER, TERM, MEMBERS = "cluster id", "log", "mode", "leader", "term", "members"
"""The common keys of ``Health.view``."""

KAFKA_REQUEST: Final = b"\0\x12\0\3\0\0\0\1\xff\xff\0\x0fquorate-status\x021\0"
"""The ApiVersions v3 request that asks a Kafka node for its health.

The node returns its health, as the name of a feature, only if the request has exactly these bytes.
"""
UNSUPPORTED_REQUEST: Final = "unsupported request: "
"""In a broker's log, this precedes an explanation that ``quorate run`` and the fixtures show to the user."""
ZOOKEEPER_ARGUMENT: Final = b" health\n"
"""The bytes after ``srvr`` that request a line with the health. Apache's servers ignore them."""
MARKER: Final = "quorate_health="
"""The prefix that marks the JSON health report inside a response that is not itself JSON."""


class Health(NamedTuple):
    """One member's health report. Each text is a clause in lower case, followed by a sentence with the remedy."""

    problem: str = ""
    """The reason why a write through this member would fail, or empty if a quorum confirms the member."""
    cluster_problems: Sequence[str] = ()
    """The other problems, such as offline partitions. A restart of this member would not help."""
    view: Mapping[str, str] = {}
    """The facts on which all members must agree, the most fundamental first. Unknown ones are absent."""
    internal_errors: int = 0
    """The value of ``internal_errors.repeated``."""
    leads: bool = False
    """True for a leader whose protocol does not name the leader in ``view``."""

    @staticmethod
    def of(fields: object) -> Health:
        """Return the health in a decoded JSON object. Raises ValueError."""
        match fields:
            case {"problem": str(problem), "cluster_problems": list(problems), "view": dict(view), **rest}:
                errors = rest.get("internal_errors")
                facts = {str(key): str(value) for key, value in view.items()}
                return Health(problem, [*map(str, problems)], facts, errors if isinstance(errors, int) else 0)
        raise ValueError("expected an object with a member's health")

    def marked(self) -> str:
        """Return ``MARKER`` and the JSON object, in one line of ASCII."""
        import json

        return MARKER + json.dumps(self._asdict())

    @staticmethod
    def find(response: bytes) -> Health | None:
        """Return the health that ``marked`` has put into a response, or None if there is none.

        The original servers send none.
        """
        import json

        try:
            return Health.of(json.JSONDecoder().raw_decode(response.decode("latin-1").partition(MARKER)[2])[0])
        except ValueError, RecursionError:
            return None


def history_view(origin: int, term: int) -> dict[str, str]:
    """Return the part of a view that names a log and its last term (``consensus.terms``).

    An id of 0 means unknown, and is left out.
    """
    return {key: f"{value:016x}" for key, value in ((LOG, origin), (TERM, term)) if value}
