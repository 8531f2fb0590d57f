"""A Kafka failover loses the records that only the partition's leader has. That needs ``acks`` of 0 or 1.

A second broker is slow to start, so the loss is first imitated in the proxy. A finding is replayed with a real follower
and a real election, unless Kafka is upstream or comes from a compose file.
"""

from collections.abc import Iterator
from typing import Final

from quorate.explore.application.traffic import Injection, Target
from quorate.explore.application.workload import Workload
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.faults import kinds
from quorate.faults.policy import Exchange, Link


class _LeaderFails(kinds.DropRequest):
    """Acknowledges a Produce request that the broker never sees, and then closes the connection."""

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        if exchange.request.has_response and (success := link.adapter.error(exchange.request, "NONE", response)):
            link.replace_response(exchange, "", success)
        super().after(link, exchange, response)


class KafkaFailover(ExperimentKind):
    """Loses the records of one request."""

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for step in workload.effects:
            if step.point.service == "kafka" and step.may_be_lost:
                lost = Assumption(Anomaly.LOST_RECORD, step.point.resources)
                yield Experiment(workload.schedule, KAFKA_FAILOVER, step, assumption=lost)

    async def prepare(self, experiment: Experiment, run: Run) -> Target:
        topics = experiment.step.point.resources.split(",")
        if run.may_imitate or not await run.deployment.servers.add_kafka_follower(topics):
            return experiment.target
        return experiment.target._replace(injection=self.injection._replace(failure=None))

    async def perform(self, experiment: Experiment, run: Run) -> None:
        deployment, hit = run.deployment, run.trace.hit

        async def produce() -> None:
            run.traffic.release()
            await deployment.wait_at_most(waits.RESPONSE_WAIT, lambda: hit not in run.traffic.pending)

        if run.trace.pauses:
            await deployment.servers.fail_over_kafka(produce)
        run.traffic.note("kafka", tr("fails over to a replica that lacks the latest writes"))

    async def wait_for_consequences(self, experiment: Experiment, run: Run, *, has_failed: bool) -> None:
        await run.deployment.wait_until_idle(run.longest_sleep + waits.BACKOFF)


KAFKA_FAILOVER: Final = KafkaFailover(
    "KAFKA_FAILOVER",
    "Kafka failover",
    rank=25,
    injection=Injection("acknowledged, but not replicated", lambda _: _LeaderFails()),
)
