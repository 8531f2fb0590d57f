"""Planted bugs that each remove one check against a faulty peer."""

from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Patch

from lab.simulation.zookeeper.run import SIMULATION
from quorate.servers.consensus.zab import validation
from quorate.servers.consensus.zab.learner import Learner
from quorate.servers.zookeeper.server.member import ZooKeeperMember


def _skip_check(*arguments: object) -> None:
    """Skip the check."""


_bug = partial(Bug, SIMULATION, options={"enabled": ["liar"], "faults": 100, "requests": 50})

BUGS: Final = (
    _bug("epochs-believed", "A member accepts any epoch.", Patch(validation, "check", _skip_check)),
    _bug(
        "proposals-of-any-epoch", "A learner logs proposals of any epoch.", Patch(Learner, "_check_epoch", _skip_check)
    ),
    _bug(
        "proposals-not-read",
        "A learner logs a transaction without parsing it.",
        Patch(ZooKeeperMember, "_decode", lambda self, leader, entries: None),
    ),
)
