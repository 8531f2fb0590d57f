"""Guards against a member that lies, each one missing."""

from functools import partial
from typing import Final

from tests.mutation.bugs import Bug, Patch

from quorate.consensus.zab import validation
from quorate.consensus.zab.learner import Learner
from quorate.simulation.zookeeper.run import SIMULATION
from quorate.zookeeper.server import member


def _believed(*arguments: object) -> None:
    """No check."""


_bug = partial(Bug, SIMULATION, options={"enabled": ["liar"], "faults": 100, "requests": 50})

BUGS: Final = (
    _bug("epochs-believed", "A member believes any epoch.", Patch(validation, "check", _believed)),
    _bug("proposals-of-any-epoch", "A learner logs proposals of any epoch.", Patch(Learner, "_check_epoch", _believed)),
    _bug(
        "proposals-not-read",
        "A learner logs a transaction without reading it.",
        Patch(member, "_decode", lambda proposals: []),
    ),
)
