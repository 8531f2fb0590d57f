"""Runs the conformance kit against the Kafka participant, on a broker of Quorate and one of Apache Kafka.

The work of a branch is one record. It is seen when confluent-kafka's read_committed consumer gets it.
Only ``make soak`` runs the kit on Apache Kafka.
"""

import inspect
import secrets
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import pytest
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.kafka import APACHE, OURS
from tests.support.kafka_observer import Observer, SharedCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from lab.checkers.conformance import RULES, Harness, Rule, hold
from lab.checkers.conformance.checks import SPACE, Check
from quorate.common.time_units import SECOND
from quorate.servers.kafka.protocol import Api, Message
from quorate.transactions import Branch, ConnectionBrokenError, Kafka, Outcome
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.protocol.flow import Flow

TOPIC = "bag"
PARTITIONS = 6
RETRY_TIMEOUT = "quorate.transactions.participants.kafka.participant.RETRY_TIMEOUT"
NOT_APPLICABLE = {
    **{rule.name: "Kafka has no one-phase commit." for rule in RULES if "one_phase" in rule.name},
    "a_fenced_branch_cannot_prepare": (
        "A branch has nothing in Kafka before it prepares, so there is nothing to fence. The next sweep rolls back a "
        "late prepare, which test_event_crash_points shows with paused coordinators."
    ),
    "a_system_that_is_down_says_so": "fence sends no request. The rest of the rule is below.",
    "recover_lists_what_is_none_of_ours_as_foreign": (
        "Kafka has no prepared state. Another producer's open transaction is work in progress, and ends by its timeout."
    ),
}


class KafkaHarness(Harness):
    """Each key has a partition of its own, because an open transaction hides all later records of its partition."""

    timeout = TIMEOUT_S

    def __init__(self, observer: Observer, decisions: MemoryLog) -> None:
        self.observer = observer
        self.decisions = decisions
        self.servers = observer.cluster.bootstrap
        self.made: list[Any] = []
        self.partitions: dict[str, int] = {}
        self.producers: dict[tuple[str, str], Any] = {}
        self.unique = secrets.token_hex(8)

    def close(self) -> None:
        for one in self.made:
            one.close()
        self.observer.abort_all()

    def participant(self, name: str) -> Kafka:
        made = Kafka(name, self.servers)
        made.open(self.asynchronous)
        made.use_log(self.decisions, SPACE)
        self.made.append(made)
        return made

    def read(self, participant: Any, branch: Branch) -> Any:
        key = (branch.gtid.text, branch.participant)
        if key not in self.producers:
            self.producers[key] = participant.begin(branch)
        return self.producers[key]

    def work(self, participant: Any, branch: Branch, key: str) -> None:
        partition = self.partitions.setdefault(key, len(self.partitions))
        self.read(participant, branch).send(TOPIC, f"{self.unique} {key}", partition=partition)

    def spoil(self, participant: Any, branch: Branch) -> None:
        """Add a record that the broker refuses, while it accepts the branch's other one."""
        self.read(participant, branch).send(TOPIC, bytes(2 << 20), partition=PARTITIONS - 1)

    def seen(self, key: str) -> int:
        self.observer.wait_for_markers()
        records = self.observer.read_committed(TOPIC, [self.partitions[key]])
        return [value for _, value in records].count(f"{self.unique} {key}".encode())

    def restart(self) -> None:
        cluster = self.observer.cluster
        self.observer.prepare_for_crash()
        cluster.close()
        cluster.start()
        cluster.serving()

    def leave(self, participant: Any, branch: Branch) -> None:
        participant.close()

    @contextmanager
    def lose_response(self, participant: Any, method: str) -> Iterator[None]:
        """Let the broker execute the request, and then time out. After a broken connection it would be sent again."""
        transport, lost = participant._transport, {"prepare": Api.PRODUCE, "commit": Api.END_TXN}[method]
        original = transport.request

        def request(point: str, address: tuple[str, int], api: Api, version: int, message: Message) -> Flow[Message]:
            response: Message = yield from original(point, address, api, version, message)
            if api is lost:
                del transport.request
                raise StepTimeoutError("no response in time")
            return response

        transport.request = request
        yield
        assert "request" not in vars(transport), "no response was lost"


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with closing(SharedCluster(tmp_path_factory, {TOPIC: PARTITIONS})) as shared:
        yield shared


def an_unreachable_cluster_gives_no_list_and_no_outcome(check: Check) -> None:
    """An empty list or an invented outcome would be trusted."""
    assert isinstance(check.harness, KafkaHarness)
    reachable = check.participant()
    branch = reachable.prepared(check.branch(), "asleep")
    check.harness.servers = f"127.0.0.1:{free_ports(1)[0]}"
    cut_off = check.participant()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RETRY_TIMEOUT, 0)
        assert isinstance(cut_off.error_of("recover"), ConnectionBrokenError)
        for method in ("commit", "rollback", "outcome"):
            assert isinstance(cut_off.error_of(method, branch), ConnectionBrokenError)
    assert reachable.recovered(branch) is Outcome.COMMITTED
    check.expect_seen("asleep", 1, "committed")


def cases() -> Iterator[Any]:
    """Yield each rule for each broker and executor. Restarts are slow, and do not depend on the executor."""
    rules = [rule for rule in RULES if rule.name not in NOT_APPLICABLE]
    for kind in (OURS, APACHE):
        for rule in (*rules, Rule(an_unreachable_cluster_gives_no_list_and_no_outcome, ())):
            restarts = "restart" in inspect.getsource(rule.check)
            slow = [pytest.mark.soak] if kind == APACHE else []
            yield pytest.param(kind, rule, False, id=f"{kind}-{rule.name}", marks=slow)
            if not restarts:
                yield pytest.param(kind, rule, True, id=f"{kind}-{rule.name}-asyncio", marks=slow)


@pytest.mark.parametrize(("kind", "rule", "asynchronous"), list(cases()))
def test_rule(
    brokers: SharedCluster, kind: str, rule: Rule, asynchronous: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The kit calls each method once, where a coordinator would repeat it on a busy machine.
    monkeypatch.setattr(RETRY_TIMEOUT, round(TIMEOUT_S * SECOND))
    hold(rule, partial(KafkaHarness, brokers.get(kind), MemoryLog()), asynchronous)


def test_the_omitted_rules_exist() -> None:
    assert NOT_APPLICABLE.keys() <= {rule.name for rule in RULES}
