"""Names from earlier versions of the documentation still work as aliases."""

from typing import Any

import pytest

from quorate import optimistic, transactions
from quorate.kv import client
from quorate.registry import client as registry_client
from quorate.transactions import conformance
from quorate.transactions.conformance.harness import Harness, offers


@pytest.mark.parametrize(
    ("package", "old", "new"),
    [
        *[(client, name, f"{name}Error") for name in ("Compacted", "Conflict", "DeadlineExceeded", "LeaseExpired")],
        *[(client, name, f"{name}Error") for name in ("Locked", "OutcomeUnknown")],
        (client, "Refused", "RequestRejectedError"),
        *[(transactions, name, f"{name}Error") for name in ("Aborted", "ConnectionBroken", "HeuristicOutcome")],
        *[(transactions, name, f"{name}Error") for name in ("InDoubt", "NotYetApplied", "UnknownBranch", "VotedNo")],
        (registry_client, "NotAcquired", "LockTimeoutError"),
        (registry_client, "Refused", "RequestRejectedError"),
        (registry_client, "Unreachable", "UnreachableError"),
        (optimistic, "GaveUp", "RetriesExhaustedError"),
        (conformance, "Broken", "BrokenRuleError"),
    ],
)
def test_exception_alias_is_kept(package: Any, old: str, new: str) -> None:
    assert getattr(package, old) is getattr(package, new)


def test_harness_may_define_old_attribute_names() -> None:
    body = {"look": lambda *_: "read", "lose_answer": lambda *_: "lost", "patience": 0.5}
    kind: Any = type("Earlier", (Harness,), body)
    assert offers(kind, "read")
    assert offers(kind, "lose_response")
    assert (kind().read(None, None), kind().lose_response(None, "commit"), kind().timeout) == ("read", "lost", 0.5)
