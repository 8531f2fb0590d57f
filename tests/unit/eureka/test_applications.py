"""The recent changes that Eureka clients fetch as a delta."""

from tests.support.kafka_logs import VirtualTime

from quorate.eureka.applications import DELTA_RETENTION, Applications
from quorate.net.backlog import Backlog
from quorate.registry.state.catalog import Catalog
from quorate.registry.state.records import Instance
from quorate.simulation.engine.scheduler import Scheduler


def test_old_changes_are_dropped_without_a_delta_request() -> None:
    scheduler, catalog = Scheduler(), Catalog(lambda table: 1)
    env = VirtualTime(scheduler, 1)
    applications = Applications(env, catalog, Backlog(env))
    for number in range(10):
        instance = Instance("web", f"web-{number}")
        catalog.set(instance.key, instance, number)
        catalog.set(instance.key, None, number)
        scheduler.at(scheduler.now + DELTA_RETENTION // 2, lambda: None)
        scheduler.step()
    assert [key.id for key in applications._changes] == ["web-8", "web-9"]
