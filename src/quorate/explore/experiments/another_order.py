"""Related messages arrive in another order. The right result is that of the order in which they were sent.

The messages are either Kafka's records, or the requests of a route that the scenario lists in ``unordered``.

Two records are related if they share a word, but not both their topic and their key. Binary records without a key count
too. Each of an action's first three records in a topic is delayed in turn.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from quorate.cluster.inspection.kafka import Record
from quorate.explore.application.events import Role
from quorate.explore.application.workload import OCCURRENCES, Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.explain.findings import route_of
from quorate.explore.run.experiment import NEEDLESS, Experiment, ExperimentKind, Surroundings
from quorate.explore.run.late_records import LateRecords
from quorate.explore.run.run import Run
from quorate.explore.scenario import Scenario
from quorate.explore.services.traits import SentRecord


class UnorderedRequests(ExperimentKind):
    """Sends a request after the one that has followed it, either for the first time or once more."""

    keeps_order = reorders = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        scenario, actions = surroundings.scenario, list(surroundings.competitors)
        pattern = scenario and not workload.is_timer and scenario.sender_of(route_of(str(workload.schedule[-1])))
        if not scenario or not pattern or not workload.effects:
            return
        step, assumption = workload.effects[0], Assumption(Anomaly.REORDERED_REQUESTS, pattern)
        yield Experiment(workload.schedule, REDELIVERY, step, assumption=assumption)
        for other in actions[actions.index(workload) + 1 :]:
            name = str(other.schedule[-1])
            is_unordered = scenario.sender_of(route_of(name))
            if (other.effects or is_unordered) and workload.footprint.conflicts_with(other.footprint):
                if is_unordered:  # Any other caller may have waited for the first delivery.
                    yield Experiment(workload.schedule, LATE_DELIVERY, step, name, assumption=assumption)
                yield Experiment(workload.schedule, REDELIVERY, step, name, assumption=assumption)

    async def perform(self, experiment: Experiment, run: Run) -> None:
        earlier, later = str(experiment.schedule[-1]), experiment.competitor
        for action in filter(None, [earlier, later] if self is REDELIVERY else [later]):
            await _deliver(run, action)
        refused = [caller for caller in run.callers if self is LATE_DELIVERY and not caller.result.succeeded]
        began = len(run.trace.events)
        await _deliver(run, earlier)
        writes = [event.operation for event in run.trace.events[began:] if event.operation]
        for write in [write for write in writes if write.request.write or write.point.operation in _SQL_WRITES][:1]:
            run.blame(write, Role.OLD_REQUEST)
        if self is REDELIVERY:
            run.callers.pop()  # The sender has had its response. Only the data can show that the copy did harm.
        for caller in refused:
            run.callers.remove(caller)
            await _deliver(run, later)


async def _deliver(run: Run, action: str) -> None:
    await run.deployment.wait_until(run.call(action).has_ended)
    await run.deployment.wait_until_idle(run.settle_time)


@dataclass(frozen=True)
class UnorderedRecords(ExperimentKind):
    """Lets consumers get a record only after another one, which may be in another partition or topic.

    Each record of a task gets its turn, because a client need not send them in the order in which it was given them.
    """

    position: int = 0
    """The number of the task's records that precede the late one in its topic."""

    keeps_order = reorders = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        if (scenario := surroundings.scenario) is None or workload.is_timer:
            return
        own, work = _sent(workload), _consumers_work(workload)
        following = {
            str(other.schedule[-1]): _sent(other)
            for other in surroundings.competitors
            if other.schedule != workload.schedule and work.conflicts_with(_consumers_work(other))
        }
        for index, (step, record) in enumerate(own):
            position = sum(earlier.topic == record.topic for _, earlier in own[:index])
            is_first = not position and record == step.messages[0]
            kind = replace(LATE_RECORD, key=f"LATE_RECORD {record.topic} {position}", position=position)
            rivals = {"": own[:index] + own[index + 1 :] if work else [], **following}
            for competitor, sent in rivals.items() if position < OCCURRENCES else ():
                if any(_may_overtake(record, other, scenario) for _, other in sent):
                    assumption = Assumption(Anomaly.REORDERED_RECORDS, record.topic)
                    yield Experiment(
                        workload.schedule, LATE_RECORD if is_first else kind, step, competitor, assumption=assumption
                    )

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        assert experiment.assumption is not None
        deployment, topic = run.deployment, experiment.assumption.subject
        late = LateRecords(run.traffic)
        run.trace.on_response = late.rewrite
        first = run.call(str(experiment.schedule[-1]))
        await run.wait_until_blocked(first)
        await deployment.wait_until_idle(run.quiet)
        own = await deployment.servers.records()
        if experiment.competitor and first.has_ended():
            await run.wait_until_blocked(run.call(experiment.competitor))
            await deployment.wait_until_idle(run.quiet)
        records = await deployment.servers.records()
        rivals = [each for each in records if each not in own] if experiment.competitor else own
        overtaken = any(
            late.delay(earlier, later, records)
            for earlier in [each for each in own if each.topic == topic][self.position :][:1]
            for later in reversed(rivals)
            if _may_overtake(_message(earlier), _message(later), deployment.scenario)
        )
        if overtaken:
            run.traffic.note(topic, tr("delivers a record only after a later one"))
            await deployment.wait_at_most(waits.TIMER_WAIT, lambda: late.has_delivered)
            await deployment.wait_until_idle(run.longest_sleep + waits.BACKOFF)
            produced = [event.operation for event in run.trace.events if event.operation]
            for operation in [each for each in produced if each.point == experiment.step.point][
                experiment.step.occurrence - 1 :
            ][:1]:
                run.blame(operation, Role.LATE_RECORD)
        late.end()
        return None if overtaken else NEEDLESS


def _message(record: Record) -> SentRecord:
    return SentRecord.of(record.topic, record.key, record.value)


def _sent(workload: Workload) -> list[tuple[Step, SentRecord]]:
    """Return the records that a task sends before any is consumed. The others may be replies to those."""
    steps = [step for step in workload.effects if step.messages]
    steps = [step for step in steps if step.point.app == steps[0].point.app or not step.in_session]
    return [(step, each) for step in steps for each in step.messages]


def _consumers_work(workload: Workload) -> Footprint:
    return union(step.footprint for step in workload.steps if step.in_session and not step.messages)


def _may_overtake(earlier: SentRecord, later: SentRecord, scenario: Scenario) -> bool:
    """Return whether two records are about the same thing, but Kafka need not keep their order."""
    has_same_partition = (
        earlier.key is not None and earlier.key == later.key
    ) or earlier.topic in scenario.ordered_topics
    return not (earlier.topic == later.topic and has_same_partition) and not earlier.words.isdisjoint(later.words)


_SQL_WRITES: Final[Sequence[str]] = ("INSERT", "UPDATE", "DELETE")
LATE_DELIVERY: Final = UnorderedRequests("LATE_DELIVERY", "late delivery", rank=38)
REDELIVERY: Final = UnorderedRequests("REDELIVERY", "second delivery", rank=38)
LATE_RECORD: Final = UnorderedRecords("LATE_RECORD", "late record", rank=38)
