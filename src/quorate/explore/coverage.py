"""Lists what a search has not tested or compared, so that users know how much a passing result proves."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from quorate.explore import waits
from quorate.explore.case import Profile
from quorate.explore.oracle import Oracle
from quorate.explore.runner import Runner
from quorate.explore.verdict.findings import Result, route_of
from quorate.explore.workload import OCCURRENCES, AppTraits, Workload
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
    result.limits += _limits(runner, workloads, apps)
    result.limits += _timer_limits(runner, profile, workloads)
    locations: dict[str, list[str]] = defaultdict(list)
    written = {step.point.service for workload in workloads for step in workload.steps if step.is_effect}
    for server in runner.servers.upstream_databases:
        variable = "PGDATABASE" if server.service == "postgres" else "MYSQL_DATABASE"
        locations["The other databases of these upstream servers"].append(server.service)
        if server.service in written and not any(each.has_changed_rows(server.prefix) for each in oracles):
            result.gaps.append(
                f"The writes to {server.service}, because none has changed the database that {variable} names."
                " Set it to the application's database."
            )
    for oracle in oracles:
        for reason, names in oracle.noise.not_compared.items():
            locations[reason] += map(route_of, names)
        backlogs = [" then ".join(map(str, schedule)) for schedule in oracle.allowed_backlogs]
        locations["Differences that also arise if the workers begin only after both actions"] += backlogs
    locations["Ignored by the scenario"] += runner.scenario.ignore
    for reason, location in sorted({tolerated for outcome in result.outcomes for tolerated in outcome.tolerated}):
        locations[reason].append(location)
    locations["The data on these servers"] += runner.scenario.outside
    result.not_compared += [
        f"{reason}: {', '.join(sorted(set(names)))}" for reason, names in locations.items() if names
    ]
    result.not_compared.append("Files, the order of effects, and all but one of the responses to an action.")


def _gaps(runner: Runner, workloads: Sequence[Workload]) -> Iterator[str]:
    """Yield a description of each thing that the scenario asks for but the search could not test."""
    if runner.scenario.later and not runner.can_pass_time:
        steps = [step for workload in workloads for step in workload.steps]
        workers = {step.point.app for step in steps if step.is_effect and not step.in_request}
        for app in sorted(runner.profile.background_apps - workers):
            yield f"The background work of {app}, which may wait for a timer, because {MISSING}. Or set later = false."
    timers = [workload for workload in workloads if workload.is_timer]
    for point in sorted({str(point) for timer in timers for point in timer.irregular}):
        yield f"The write of a timer at {point}, because only one of two fault-free runs has sent it."
    for workload in workloads:
        if not workload.footprint and not workload.is_timer:
            yield f"The action {workload.schedule[-1]}, because it has touched no data. Check its URL and its login."


def _limits(runner: Runner, workloads: Sequence[Workload], apps: Mapping[str, AppTraits]) -> Iterator[str]:
    """Yield a description of each thing that the search skips by design, or because the scenario says so."""
    scenario = runner.scenario
    steps = [step for workload in workloads for step in workload.steps]
    for app in scenario.apps:
        if not any(step.is_effect and step.point.app == app.name for step in steps):
            yield f"Faults in the app {app.name}, because it has written nothing."
        elif scenario.races and not apps[app.name].has_second_copy:
            reason = "the scenario has one_copy" if app.one_copy else "Kafka gives each partition to one consumer"
            yield f"Races between two copies of {app.name}, because {reason}."
    for point in sorted({str(step.point) for step in steps if step.occurrence > OCCURRENCES}):
        yield f"Faults after the first {OCCURRENCES} occurrences of {point}."
    actions = [workload for workload in workloads if not workload.is_timer]
    for point in sorted({str(point) for action in actions for point in action.irregular}):
        yield f"Faults at {point}, because only one of two fault-free runs has sent it."
    for point in sorted({str(step.point) for step in steps if step.point.operation == "CALL"}):
        yield f"Races and faults between the statements of a stored procedure, at {point}."
    if not scenario.races:
        yield "Races, because the scenario has races = false."


def _timer_limits(runner: Runner, profile: Profile, workloads: Sequence[Workload]) -> Iterator[str]:
    """Yield a description of the delayed work that starts too late for the search to see it.

    Only the work that the search has found counts as tested. A probe that finds nothing does not prove that there is no
    timer, because some clocks cannot be advanced, and some work is taken for housekeeping.
    """
    scenario = runner.scenario
    late_work = f"Work that starts more than {scenario.quiet or waits.TIMER_WAIT:g} s after its action"
    timers = [workload for workload in workloads if workload.is_timer]
    writes = sorted({str(step.point) for timer in timers for step in timer.steps if step.is_effect})
    if writes:
        yield f"{late_work}, except for these writes of timers: {', '.join(writes)}."
    elif scenario.later and profile.recovering_apps and not runner.can_pass_time:
        yield f"{late_work}, because {MISSING}."
    else:
        yield f"{late_work}."
    yield "Errors of reads, and a lease that runs out while its holder is paused."
    yield "Several faults in one run, races of three requests, and races for the memory of one process."
