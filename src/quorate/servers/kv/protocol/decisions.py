"""The layout of transaction decisions in the store.

The decision log (``transactions.kv_log``) writes them::

    quorate/txn/<space>/d/<gtid>    the decision record, JSON (``transactions.protocol.records``)
    quorate/txn/<space>/f/<gtid>    the record once it is settled, so that recovery need not list it
    quorate/txn/<space>/horizon     Unix time; a transaction with an earlier deadline can no longer be decided
    quorate/txn/<space>/r/<participant>/<name>    a participant's register; its version is that of the key

A *space* is a namespace of transactions, and a *gtid* is a global transaction id (see ``transactions.gtid``).
``transactions.protocol.decision_log`` describes the records and registers.

A record is written once, on two conditions: no record exists, and the horizon has not changed since the writer compared
the deadline with it. So the first writer decides. A transaction is aborted if it has no record and its deadline is
before the horizon. To conclude that, a reader must read the horizon first and the record *afterwards*. In the other
order, the record could be written, and the horizon raised past it, between the two reads.

A record moves from ``d/`` to ``f/`` in one commit, and stays there until it is deleted. If it becomes unsettled again,
it is stored under both prefixes. So a reader that tries ``d/`` and then ``f/`` cannot miss it.
"""

from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition

ROOT = commands.RESERVED.decode()


def prefix_of(space: str) -> str:
    """Return the prefix of all keys of a space."""
    return f"{ROOT}{space}/"


def key_of(prefix: str, gtid: str) -> str:
    return f"{prefix}d/{gtid}"


def settled_key_of(prefix: str, gtid: str) -> str:
    return f"{prefix}f/{gtid}"


def register_prefix_of(prefix: str, participant: str) -> str:
    """Return the prefix of the keys of a participant's registers."""
    return f"{prefix}r/{participant}/"


class DecisionKeys:
    """The keys of a transaction's decision record and of its space's horizon."""

    def __init__(self, prefix: str, gtid: str) -> None:
        self.key = key_of(prefix, gtid).encode()
        self.settled = settled_key_of(prefix, gtid).encode()
        self.horizon = f"{prefix}horizon".encode()


def undecided(keys: DecisionKeys, horizon_revision: int) -> list[Condition]:
    """Return the conditions under which a decision may be written."""
    return [
        Condition(commands.VERSION, keys.key, 0),
        Condition(commands.VERSION, keys.settled, 0),
        Condition(commands.MODIFIED, keys.horizon, horizon_revision),
    ]
