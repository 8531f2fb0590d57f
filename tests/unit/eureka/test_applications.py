"""The lookup of instances by their Eureka ID, and the recent changes that clients fetch as a delta."""

from itertools import product
from random import Random

from tests.support.kafka_logs import VirtualTime

from lab.simulation.engine.scheduler import Scheduler
from quorate.eureka.applications import Applications
from quorate.net.backlog import Backlog
from quorate.registry.state.catalog import Catalog
from quorate.registry.state.records import Instance
from quorate.registry.timings import DELTA_RETENTION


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


def test_lookup_by_id_agrees_with_a_search_of_all_instances() -> None:
    env, catalog, random = VirtualTime(Scheduler(), 1), Catalog(lambda table: 1), Random(1)
    applications = Applications(env, catalog, Backlog(env))
    for index in range(300):
        service, id_, node = map(random.choice, (("web", "Web", "db"), ("c", "b:c", "a:b:c"), ("a", "a:b")))
        instance = Instance(service, id_, node, source=random.choice(("consul", "eureka")))
        catalog.set(instance.key, random.choice((instance, None, None)), index)
        for app, eureka_id in product(("WEB", "DB"), ("c", "a:c", "b:c", "a:b:c")):
            anywhere = [one for one in catalog.all().values() if one.unique_id == eureka_id]
            in_app = [one for one in anywhere if one.service.upper() == app]
            for found, expected in (
                (applications.with_id(eureka_id), anywhere),
                (applications.find(app, eureka_id), in_app),
            ):
                assert (found in expected) if expected else found is None
    for key in list(catalog.all()):
        catalog.set(key, None, 300)
    assert not applications._qualified
