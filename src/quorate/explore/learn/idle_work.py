"""Starts the apps for the first time, and watches what they do while no action runs.

The watch lasts 5.5 seconds. If an app writes when it starts, and silence can be skipped, the search also watches for
heartbeats with an interval of up to 16 seconds, because such a heartbeat can look like a late step of a job. Silence
cannot be skipped if an app has a timer of the kernel such as ``alarm`` or a child process with the real clock, or if it
uses an outside server.
"""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import NamedTuple

from quorate.explore.application.deployment import Deployment
from quorate.explore.application.traffic import Signature, Traffic
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.learn import lock_tables
from quorate.explore.run.case import Profile


class _SlowWork(NamedTuple):
    """The requests that apps with a heartbeat send while they are idle, and the data that these touch."""

    signatures: Sequence[Signature] = ()
    footprint: Footprint = Footprint()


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
    await deployment.wait_for_discovery()


async def learn(deployment: Deployment) -> Profile:
    """Run ``setup`` on apps that have just started. Return the work that they do by themselves."""
    traffic, scenario = deployment.traffic, deployment.scenario
    active_at_startup = frozenset(traffic.unprompted)
    await deployment.wait_until_idle(max(scenario.quiet or 0.0, waits.START_QUIET))
    traffic.lock_tables = await lock_tables.find(deployment)
    slow = await _watch_for_slow_heartbeats(deployment)
    await deployment.require("setup", scenario.setup)
    if scenario.setup:
        traffic.touch()
        await deployment.wait_until_idle(scenario.quiet or waits.TIMER_WAIT)
    # Forget the requests of the startup and of ``setup``. Only those from now on are polls and heartbeats.
    _forget_requests(traffic)
    await deployment.wait_at_most(deployment.timer_wait)
    # Drop the timestamps of the first watch. The time between the two watches would look like a long sleep.
    traffic.background = {signature: [] for signature in slow.signatures} | traffic.background
    traffic.unprompted |= {signature.point.app for signature in slow.signatures}
    traffic.learned_footprints.add(slow.footprint)
    workers = frozenset(
        name
        for name, copy in deployment.first_copies.items()
        if name in traffic.unprompted or copy.tap.is_subscriber or not copy.process.app.is_web_app
    )
    traffic.is_learning = False
    traffic.catalog = await deployment.servers.catalog()
    deployment.tolerates_deaths = True
    return Profile(workers, active_at_startup | workers, union(traffic.learned_footprints))


async def _watch_for_slow_heartbeats(deployment: Deployment) -> _SlowWork:
    """Return the idle requests of the apps that repeat a write, if the usual watch may be too short for that.

    An app with a heartbeat sends the first one when it starts. The watch precedes ``setup``, whose delayed jobs would
    look like heartbeats. It is left out if it would take real time.
    """
    traffic = deployment.traffic
    writers = _senders(traffic, 1, only_writes=True)
    if deployment.scenario.quiet or not deployment.can_skip_silence or not writers:
        return _SlowWork()
    _forget_requests(traffic)
    # An app that polls ends the watch early, because it is known to be a worker in any case.
    await deployment.wait_at_most(waits.HEARTBEAT_MAX, lambda: writers <= _senders(traffic, 1))
    active = writers & _senders(traffic, 1)
    await deployment.wait_at_most(waits.HEARTBEAT_MAX, lambda: active <= _senders(traffic, 2))
    await deployment.wait_at_most(waits.QUIET_MIN)  # A heartbeat may consist of several requests.
    apps = _senders(traffic, 2, only_writes=True)
    signatures = [signature for signature in traffic.background if signature.point.app in apps]
    return _SlowWork(signatures, union(traffic.learned_footprints if apps else ()))


def _senders(traffic: Traffic, count: int, *, only_writes: bool = False) -> set[str]:
    """Return the apps that have sent one request for data at least ``count`` times while the traffic was learning."""
    return {
        point.app
        for (point, outcome), times in traffic.background.items()
        if len(times) >= count and point.resources and (outcome.effect or not only_writes)
    }


def _forget_requests(traffic: Traffic) -> None:
    traffic.background.clear()
    traffic.unprompted.clear()
    traffic.learned_footprints.clear()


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
