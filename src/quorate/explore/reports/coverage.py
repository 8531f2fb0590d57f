"""Lists what a search has not tested or compared, so that users know how much a passing result proves."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from quorate.explore.application.executables import FIXED_CLOCK
from quorate.explore.application.workload import OCCURRENCES, AppTraits, Point, Workload
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.explain.findings import Result, route_of, stable_resource
from quorate.explore.judge.noise import is_named
from quorate.explore.run.case import Profile
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Runner
from quorate.explore.scenario import App, Scenario
from quorate.explore.services import SERVICES
from quorate.runtime.process.faketime import MISSING


def describe(
    result: Result,
    runner: Runner,
    profile: Profile,
    workloads: Sequence[Workload],
    apps: Mapping[str, AppTraits],
    oracles: Collection[Oracle],
) -> None:
    """Add the gaps, the limits, and the data that was not compared to a result."""
    result.gaps += _gaps(runner, workloads)
    result.gaps += _uncompared_writes(runner, workloads, oracles)
    result.gaps += _ambiguous_writes(runner.scenario, oracles)
    for app in sorted({point.app for point in result.repairs}):
        result.limits.append(tr("A further fault or a race while {app} repairs the damage of a fault.", app=app))
    result.limits += _limits(runner, workloads, apps)
    result.limits += _timer_limits(runner, profile, workloads)
    locations: dict[str, list[str]] = defaultdict(list)
    written = {step.point.service for workload in workloads for step in workload.steps if step.is_effect}
    for server in runner.servers.upstream_databases:
        variable = SERVICES[server.service].database_variable
        locations[tr("The other databases of these upstream servers")].append(server.service)
        if server.service in written and not any(each.has_changed_rows(server.prefix) for each in oracles):
            result.gaps.append(
                tr(
                    "The writes to {service}, because none has changed the database that {variable} names. "
                    "Set it to the application's database.",
                    service=server.service,
                    variable=variable,
                )
            )
    for oracle in oracles:
        for reason, names in oracle.noise.not_compared.items():
            locations[reason] += map(route_of, names)
    locations[tr("Ignored by the scenario")] += runner.scenario.ignore
    for tolerance, change in (excuse for outcome in result.outcomes for excuse in outcome.excuses):
        if tolerance.is_proven:
            locations[tr(tolerance.reason)].append(stable_resource(change.entry))
    locations[tr("The data on these servers")] += [f"{host}:{port}" for host, port in runner.scenario.outside]
    result.not_compared += [
        f"{reason}: {', '.join(sorted(set(names)))}" for reason, names in locations.items() if names
    ]
    result.not_compared.append(tr("Files, the order of effects, and all but one of the responses to an action."))


def idle_workers(
    runner: Runner, apps: Iterable[App], profile: Profile, workloads: Sequence[Workload], repairs: Collection[Point]
) -> Iterator[str]:
    """Yield a gap for each app that looks for work, but has never been seen doing any.

    A sweeper has work only after a fault. Its ``repairs`` count, unless it also polls other data, which may be a queue.
    """
    steps = [step for workload in workloads for step in workload.steps]
    busy = {step.point.app for step in steps if step.is_effect and not step.in_request}
    for sweeper in {point.app for point in repairs}:
        repaired = {name for point in repairs if point.app == sweeper for name in point.names}
        if all(repaired.issuperset(poll.names) for poll in runner.deployment.traffic.polls(sweeper)):
            busy.add(sweeper)
    for app in apps:
        # A web app may only watch its database, so its user can declare with later = false that it has no timers.
        is_worker = not app.is_web_app or (runner.scenario.later and app.name in profile.background_apps)
        line = f"gap | idle_worker | {app.name}"
        if not is_worker or app.name in busy or line in runner.scenario.accept:
            continue
        gap = tr(
            "The background work of {app}, because no action or timer has started any. Add an action that gives "
            "it work, or shorten its timers.",
            app=app.name,
        )
        if runner.scenario.later and (app.name in runner.fixed_clocks or not runner.can_pass_time):
            reason = tr(FIXED_CLOCK if app.name in runner.fixed_clocks else MISSING)
            gap += " " + tr("The search did not move its clock, because {reason}.", reason=reason)
        yield f"{gap} " + tr("If it only repairs or watches the data, set accept = {lines}.", lines=json.dumps([line]))


def unused_senders(scenario: Scenario, workloads: Sequence[Workload]) -> Iterator[str]:
    """Yield a gap for each item of ``unordered`` that names no request with a write."""
    routes = {route_of(str(workload.schedule[-1])) for workload in workloads if workload.effects}
    for pattern in scenario.unordered:
        if not any(map(replace(scenario, unordered=[pattern]).sender_of, routes)):
            yield tr(
                "Another order of {pattern}, because no such request has written anything. Correct it in unordered.",
                pattern=pattern,
            )


def _gaps(runner: Runner, workloads: Sequence[Workload]) -> Iterator[str]:
    """Yield a description of each thing that the scenario asks for but the search could not test."""
    timers = [workload for workload in workloads if workload.is_timer]
    for point in sorted({str(point) for timer in timers for point in timer.irregular}):
        yield tr("The write of a timer at {point}, because only one of two fault-free runs has sent it.", point=point)
    for workload in workloads:
        if not workload.footprint and not workload.is_timer:
            yield tr(
                "The action {action}, because it has touched no data. Check its URL and its login.",
                action=workload.schedule[-1],
            )


def _uncompared_writes(runner: Runner, workloads: Sequence[Workload], oracles: Collection[Oracle]) -> Iterator[str]:
    """Yield a gap for data that passes for a registry of processes, although an action or its job writes it."""
    steps = [step for workload in workloads if not workload.is_timer for step in workload.steps]
    written = {name.lower() for step in steps for _, name in step.footprint.writes}
    written |= runner.deployment.traffic.lock_tables  # The steps do not show insertions into these.
    for resource in sorted({resource for oracle in oracles for resource in oracle.noise.process_resources}):
        line = f"gap | restarted_data | {resource}"
        if is_named(resource, written) and line not in runner.scenario.accept:
            yield tr(
                "The writes to {resource}, which is not compared because each start of an app adds entries to it. "
                "Add them in setup instead. If it only lists processes or locks, set accept = {lines}.",
                resource=resource,
                lines=json.dumps([line], ensure_ascii=False),
            )


def _ambiguous_writes(scenario: Scenario, oracles: Collection[Oracle]) -> Iterator[str]:
    """Yield a gap for each write that passes for a heartbeat, although a job may send it too."""
    for point in sorted({str(point) for oracle in oracles for point in oracle.case.ambiguous_writes}):
        line = f"gap | periodic_write | {point}"
        if line not in scenario.accept:
            yield tr(
                "The write at {point}, because a timer sends it, and an action changes its data. If a job sends it "
                "too, turn that timer off for the search. Otherwise, set accept = {lines}.",
                point=point,
                lines=json.dumps([line], ensure_ascii=False),
            )


def _limits(runner: Runner, workloads: Sequence[Workload], apps: Mapping[str, AppTraits]) -> Iterator[str]:
    """Yield a description of each thing that the search skips by design, or because the scenario says so."""
    scenario = runner.scenario
    steps = [step for workload in workloads for step in workload.steps]
    for app in scenario.apps:
        if not any(step.is_effect and step.point.app == app.name for step in steps):
            yield tr("Faults in the app {app}, because it writes nothing in a fault-free run.", app=app.name)
        elif scenario.races and not apps[app.name].has_second_copy:
            reason = (
                tr("the scenario has one_copy") if app.one_copy else tr("Kafka gives each partition to one consumer")
            )
            yield tr("Races between two copies of {app}, because {reason}.", app=app.name, reason=reason)
    for service in sorted(set(scenario.services) - {step.point.service for step in steps}):
        if SERVICES[service].is_directory:
            yield tr("Faults in the requests to {service}.", service=service)
        else:
            yield tr(
                "Faults and races in {service}, because the requests that were searched have not used it.",
                service=service,
            )
    if runner.deployment.application.has_private_networks:
        yield tr("Calls to servers that the scenario does not name. They were refused, unless outside lists them.")
    for point in sorted({str(step.point) for step in steps if step.occurrence > OCCURRENCES}):
        yield tr("Faults after the first {count} occurrences of {point}.", count=OCCURRENCES, point=point)
    actions = [workload for workload in workloads if not workload.is_timer]
    for point in sorted({str(point) for action in actions for point in action.irregular}):
        yield tr("Faults at {point}, because only one of two fault-free runs has sent it.", point=point)
    for point in sorted({str(step.point) for step in steps if step.point.operation == "CALL"}):
        yield tr("Races and faults between the statements of a stored procedure, at {point}.", point=point)
    tested = {step.point for workload in workloads for step in (*workload.steps, *workload.heartbeats)}
    for point in sorted({str(point) for point in runner.deployment.traffic.heartbeats - tested}):
        yield tr("A failure of the heartbeat at {point}.", point=point)
    if sum(app.is_web_app for app in scenario.apps) > 1 and any(step.point.service == "http" for step in steps):
        yield tr("A late call whose caller waits for more than {seconds:g} s.", seconds=waits.SLOW_TIMER)
    used = {step.replica for step in steps} | {replica for app in apps.values() for replica, _ in app.replica_polls}
    for replica in sorted(set(scenario.replicas) - used):
        yield tr("A lag of {replica}, because the requests that were searched have not read there.", replica=replica)
    if not scenario.races:
        yield tr("Races, because the scenario has races = false.")


def _timer_limits(runner: Runner, profile: Profile, workloads: Sequence[Workload]) -> Iterator[str]:
    """Yield a description of the delayed work that starts too late for the search to see it.

    Only the work that the search has found counts as tested. A probe that finds nothing does not prove that there is no
    timer, because some clocks cannot be advanced, and some work is taken for housekeeping.
    """
    scenario = runner.scenario
    late_work = tr(
        "Work that starts more than {seconds:g} s after its action", seconds=scenario.quiet or waits.TIMER_WAIT
    )
    timers = [workload for workload in workloads if workload.is_timer]
    writes = sorted({str(step.point) for timer in timers for step in timer.steps if step.is_effect})
    if writes:
        yield tr("{work}, except for these writes of timers: {writes}.", work=late_work, writes=", ".join(writes))
    elif scenario.later and profile.recovering_apps and not runner.can_pass_time:
        yield tr("{work}, because {reason}.", work=late_work, reason=tr(MISSING))
    else:
        yield tr("{work}.", work=late_work)
    if any(workload.is_punctual for workload in workloads):
        yield tr("Faults, races with requests, and lost jobs in the work that is dropped when it is overdue.")
    elif scenario.later and profile.recovering_apps and runner.deployment.application.clocks is None:
        yield tr("Work that is dropped when it is overdue, because the search could not move running clocks.")
    for app in sorted(runner.fixed_clocks) if scenario.later else ():
        yield tr(
            "Timers of {app} that need a later clock, such as scheduled jobs, delayed retries and the takeover of "
            "expired leases, because {reason}. No race or fault was tried in that work.",
            app=app,
            reason=tr(FIXED_CLOCK),
        )
    if not (scenario.later and scenario.races and runner.deployment.application.clocks):
        yield tr(
            "A lease that ends while its holder is paused. That needs clocks that move without a restart, and neither "
            "races = false nor later = false."
        )
    yield tr("Lagging replicas and late webhooks, except for those in replicas and unordered.")
    yield tr("Several faults in one run, races of three requests, and races for the memory of one process.")
