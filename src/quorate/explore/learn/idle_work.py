"""Starts the apps for the first time, and watches what they do while no action runs."""

from collections.abc import Sequence
from contextlib import nullcontext

from quorate.explore.application.deployment import Deployment
from quorate.explore.common import waits
from quorate.explore.common.footprints import union
from quorate.explore.run.case import Profile


async def create_schema(deployment: Deployment, reset: str, *, keeps_result: bool) -> None:
    """Prepare the servers for the apps. Raises ApplicationError."""
    application = deployment.application
    await application.start_helpers()
    await deployment.wait_until(application.are_helpers_ready, "http.fake did not listen on $PORT")
    await deployment.require("--reset", reset)
    if application.schema_made_at is None:
        async with application.keeping_schema() if keeps_result and not reset else nullcontext():
            await deployment.require("schema", deployment.scenario.schema)


async def start(deployment: Deployment) -> None:
    """Start the first copies. Raises ApplicationError."""
    deployment.traffic.catalog = await deployment.servers.catalog()
    await deployment.start(*deployment.first_copies.values())
    await deployment.wait_until_idle(waits.QUIET_MIN)
    deployment.moves_running_clocks = all(map(deployment.application.has_live_clock, deployment.running))


async def learn(deployment: Deployment) -> Profile:
    """Run ``setup`` on apps that have just started. Return the work that they do by themselves."""
    traffic, scenario = deployment.traffic, deployment.scenario
    active_at_startup = frozenset(traffic.unprompted)
    await deployment.wait_until_idle(max(scenario.quiet or 0.0, waits.START_QUIET))
    await deployment.require("setup", scenario.setup)
    if scenario.setup:
        traffic.touch()
        await deployment.wait_until_idle(scenario.quiet or waits.TIMER_WAIT)
    # Forget the requests of the startup and of ``setup``. Only those from now on are polls and heartbeats.
    traffic.background.clear()
    traffic.unprompted.clear()
    traffic.learned_footprints.clear()
    await deployment.wait_at_most(deployment.timer_wait)
    workers = frozenset(
        name
        for name, copy in deployment.first_copies.items()
        if name in traffic.unprompted or copy.tap.is_subscriber or not copy.process.app.is_web_app
    )
    traffic.is_learning = False
    traffic.catalog = await deployment.servers.catalog()
    deployment.tolerates_deaths = True
    return Profile(workers, active_at_startup | workers, union(traffic.learned_footprints))


def merged(profiles: Sequence[Profile]) -> Profile:
    """Return the work that any of several deployments has shown."""
    return Profile(
        frozenset(app for profile in profiles for app in profile.background_apps),
        frozenset(app for profile in profiles for app in profile.recovering_apps),
        union(profile.polled for profile in profiles),
    )


async def learn_polls(deployment: Deployment) -> None:
    """Watch the idle apps on the present seed. A poll may send further queries once its tables have rows."""
    traffic = deployment.traffic
    await deployment.wait_at_most(waits.START_QUIET)
    known, traffic.is_learning = dict(traffic.background), True
    traffic.background = {}
    await deployment.wait_at_most(deployment.timer_wait)
    traffic.is_learning = False
    # A background job that was queued in the seed also runs now. Keep only repeated requests without effects.
    polls = {poll: times for poll, times in traffic.background.items() if len(times) > 1 and not poll.outcome.effect}
    # Drop the new timestamps. The time between the two periods of watching would look like a long sleep.
    traffic.background = {poll: [] for poll in polls} | known
