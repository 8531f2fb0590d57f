"""The challenges of the service registries."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.registry import Registry

PLAYGROUND: Final = Playground(
    Registry,
    guarantee="All servers of a registry that respond give the same list.",
    first_move="Both instances are registered in ZooKeeper and in Eureka. Look them up, or cut the link between the "
    "sites.",
    note="Zab, ZooKeeper's sessions and the Eureka servers run Quorate's code. The instances and ZooKeeper's tree are "
    "small stand-ins. Each client uses only the servers of its site, and Eureka's caches are left out. The servers "
    "exchange their messages within a move, whereas a real ZooKeeper member serves old data for some seconds until it "
    "notices a partition.",
    challenges=(
        Challenge(
            title="Refused or stale",
            task="With one lookup, get a refusal from ZooKeeper, and a list from Eureka that misses a change in the "
            "other site's list.",
            hint="Cut the link, and shut cart/2 down. Look up in site 1, and deliver both responses.",
            insight="Site 1 cannot know what has happened in site 2. ZooKeeper gives up availability there, and Eureka "
            "gives up consistency. That is the choice of the CAP theorem.",
            is_solved=lambda world: world.is_refused_and_stale,
            start="",
            solution="p12 a70 a01 deliver",
        ),
        Challenge(
            title="Lose a live instance",
            task="Make ZooKeeper remove an instance that is running.",
            hint="Cut the link, and wait a minute.",
            insight="cart/1 could not reach the majority, so its session expired. ZooKeeper's servers agree, but their "
            "list shows who reaches ZooKeeper, and not who is alive.",
            is_solved=lambda world: world.unlisted,
            start="",
            solution="p12 a00",
        ),
        Challenge(
            title="Keep a dead instance",
            task="Keep a dead instance listed after its lease has expired.",
            hint="Crash an instance, and wait four minutes.",
            insight="ZooKeeper removes a dead instance within about 40 seconds. Eureka missed more than 15 % of its "
            "heartbeats, so its self-preservation stopped all evictions. Callers must expect dead instances, and try "
            "another one.",
            is_solved=lambda world: world.preserved,
            start="",
            solution="k7 a00 a00 a00 a00",
        ),
        Challenge(
            title="Disagree after the repair",
            task="Make one Eureka server list an instance that the other has removed, although the link works again.",
            hint="Cut the link, shut cart/2 down, and wait a minute. Then repair the link.",
            insight="The cancellation expired while the link was cut. A heartbeat repairs a missed registration, but "
            "only an eviction repairs a missed cancellation, and self-preservation prevents that.",
            is_solved=lambda world: world.missed_cancellations and not world.cuts,
            start="",
            solution="p12 a70 a00 h12",
        ),
    ),
)
