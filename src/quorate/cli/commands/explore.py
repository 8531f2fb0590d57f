"""``quorate explore``: searches an application for consistency bugs (docs/search/scenario.md).

The exit status is 1 for a finding, 2 for a mistake in the options or the scenario, and 3 for a doubt or an
incomplete search.
"""

import argparse
import asyncio
import logging
import math
import re
import shlex
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from quorate.cli import duration, explore_init, interrupts, up_options
from quorate.cli.commands.run import report
from quorate.cli.language import locale_language
from quorate.cluster.description import ClusterDescription, Producer
from quorate.cluster.services import mysql
from quorate.cluster.uniform.producer import UniformCluster
from quorate.errors import QuorateError, UsageError
from quorate.explore import kept
from quorate.explore.application.launcher import Launcher
from quorate.explore.common.language import LANGUAGE, LANGUAGES
from quorate.explore.explain import known_findings
from quorate.explore.explain.findings import Result, Verdict
from quorate.explore.init import downloads
from quorate.explore.plan.selection import Selection
from quorate.explore.reports import earlier, html, json_report, junit, recipes, sarif
from quorate.explore.reports.masking import masked
from quorate.explore.reports.terminal import TerminalReport
from quorate.explore.requests import archive
from quorate.explore.requests.kinds import RecordedTraffic
from quorate.explore.run.runner import RunnerSettings
from quorate.explore.scenario import LATER_MAX, Scenario, load
from quorate.explore.search import Options, Search
from quorate.explore.services import SERVICES, kafka_follower, sentinel
from quorate.explore.services.eureka import EurekaServer
from quorate.runtime.process import syscalls

_SCENARIO: Final = "explore.toml"
_UNSETTLED: Final = 3
_NOISY_LOGGERS: Final = ("mail.log", "quorate.faults.forwarder")
"""The loggers that warn about each login, and about each connection to a process that the search has killed."""
_WITHOUT_PROCFS: Final = (
    "warning: this system has no procfs, like macOS, so these checks are off:",
    "- whether an app uses a server of your own, where its writes are repeated, but neither undone nor compared",
    "- whether a silent app is still computing; raise `quiet` if it is slow",
    "- whether an app leaves processes behind outside its process group",
)
_CLUSTER_TIMEOUT: Final = 300.0
_KAFKA_SETTINGS: Final = {"log.message.timestamp.after.max.ms": str(2 * LATER_MAX * 1000)}
"""The settings that make Kafka accept the records of an app whose clock the search has advanced."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("scenario", metavar="SCENARIO", nargs="?", default=_SCENARIO, help="a TOML file (default: %(default)s)")
    add("--init", action="store_true", help="write a scenario for this project unless the file exists, and try it")
    add("--yes", action="store_true", help="let --init run the scenario's commands and download servers without asking")
    source = parser.add_mutually_exclusive_group().add_argument
    source("--record", action="store_true", help="serve the application until Ctrl-C, and search what you did in it")
    source("--recording", metavar="FILE", help="search the traffic that an earlier search has saved")
    add("--jobs", metavar="N", type=int, help="the runs at a time (default: one or two per processor, at most 8)")
    add("--budget", metavar="DURATION", default="", help="begin no run after this time, such as 5m")
    add("--allow-partial", action="store_true", help="exit with 0 even if the budget has left experiments untried")
    add(
        "--real-restarts",
        action="store_true",
        help="run the apps' commands unchanged, restart them for every crash and later clock, and wait in real time "
        "(slower; timers then need libfaketime)",
    )
    add("--rebuild-schema", action="store_true", help="run schema again, even if an earlier search has kept its result")
    add("--host-network", action="store_true", help="run without isolation, so that your own servers can be reached")
    add("--replay", metavar="ID", default="", help="try only the fault of one finding")
    add("--recipe", metavar="NAME", help="print the recipe that a finding names, with code in Python and for Spring")
    add("--keep", metavar="N", type=int, help="save finding N of the latest search as regression tests")
    add("--test", metavar="FILE", help="run a test that --keep has saved, which fails while its bug exists")
    add("--shard", metavar="N/COUNT", default="1/1", help="run one share of the search, such as 2/8")
    add("--baseline", metavar="FILE", help="accept the known findings in this file, so that only new ones fail")
    add("--update-baseline", action="store_true", help="add the findings of this search to that file")
    add("--junit-xml", metavar="FILE", help="also write the result as JUnit XML")
    add("--html", metavar="FILE", help="also write a report with sequence diagrams")
    add("--sarif", metavar="FILE", help="also write the findings as SARIF, with which GitHub annotates their lines")
    add("--lang", choices=LANGUAGES, help="the reports' language, but not that of errors (default: the locale's)")
    add("--json", metavar="FILE", nargs="?", const="-", help="also write the result as JSON (default: standard output)")
    add(
        "--upstream",
        metavar="NAME=HOST:PORT,…",
        action="append",
        default=[],
        help="use these running servers of postgres, mysql, kafka, redis, zookeeper or consul (may be repeated)",
    )
    add("--reset", metavar="COMMAND", default="", help="a shell command that resets the upstream data before each run")
    add(
        "--compose",
        metavar="FILE",
        nargs="?",
        const="",
        action="append",
        default=[],
        help="take the servers from compose.yaml or FILE, not from the scenario (may be repeated)",
    )
    up_options.add_compose_arguments(parser)
    parser.epilog = (
        "A test of --test tries all races of its routes if its finding was a race, and otherwise all their faults. "
        "Status 0 means that the bug is gone, although the report may show other bugs that the test's file lists in "
        "`other_anomalies` and `other_data`. Status 1 means that the bug exists, or that these routes have a new one. "
        "With status 2 or 3, the test proves nothing, and says why. If your traffic takes long, name a scenario that "
        "sends only these requests under `scenario` in the file. Traffic from --record cannot run again, so pass its "
        "--recording. For pytest, put such options under `quorate_explore_options` in its configuration."
    )


def run(arguments: argparse.Namespace) -> int:
    """Return the exit status, once all processes have ended. Raises UsageError."""
    _require_compatible_options(arguments)
    if arguments.recipe is not None:
        sys.stdout.write(recipes.render(arguments.recipe) + "\n")
        return 0
    if arguments.keep is not None:
        for saved in kept.write(Path(arguments.scenario), arguments.keep):
            command = shlex.join(["quorate", "explore", "--test", str(saved)])
            report(f"saved {saved}. Run it with pytest, or with: {command}")
        return 0
    test = kept.read(Path(arguments.test)) if arguments.test else None
    arguments.scenario = str(test.scenario) if test else arguments.scenario
    path = Path(arguments.scenario)
    LANGUAGE.set(arguments.lang or locale_language())
    downloads.extend_path()
    reports = arguments.junit_xml, arguments.html, arguments.sarif, arguments.json, arguments.baseline
    launcher = Launcher(
        real_restarts=arguments.real_restarts,
        host_network=arguments.host_network,
        rebuilds_schema=arguments.rebuild_schema,
        reports=[path for path in reports if path],
    )
    if arguments.init and (arguments.upstream or arguments.reset or arguments.compose):
        raise UsageError("--init tries the scenario's own servers, so it takes no --upstream, --reset or --compose")
    if arguments.init:
        _set_up_process()
        return explore_init.run(path, launcher, partial(_cluster, arguments=arguments), agreed=arguments.yes)
    if arguments.yes:
        raise UsageError("--yes has no effect without --init")
    if arguments.json and arguments.json.endswith(".toml"):
        raise UsageError(f"--json {arguments.json} would overwrite that file; put the scenario before --json")
    recording = _recording(arguments, path)
    compose = ", ".join(file or "the compose file" for file in arguments.compose)
    scenario = load(path, compose=compose, has_recording=arguments.record or recording is not None)
    if (scenario.has_sources or arguments.record or recording) and (arguments.upstream or arguments.reset):
        raise UsageError(
            "--upstream and --reset need [actions]: recorded traffic needs servers that the search may restore"
        )
    if arguments.allow_partial and not (arguments.budget or scenario.budget):
        raise UsageError("--allow-partial has no effect without --budget")
    cluster = _cluster(scenario, arguments)
    _set_up_process()
    with launcher:
        return _search(arguments, scenario, cluster, recording, launcher, test)


def _require_compatible_options(arguments: argparse.Namespace) -> None:
    if arguments.test and arguments.scenario != _SCENARIO:
        raise UsageError("--test takes no scenario, because the test's file names it")
    modes = {
        "--recipe": arguments.recipe is not None,
        "--keep": arguments.keep is not None,
        "--test": arguments.test,
        "--init": arguments.init,
        "--replay": arguments.replay,
        "--shard": arguments.shard != "1/1",
        "--baseline": arguments.baseline,
        "--allow-partial": arguments.allow_partial,
    }
    given = [name for name, value in modes.items() if value]
    if len(given) > 1 and given[0] in ("--recipe", "--keep", "--test"):
        raise UsageError(f"{given[0]} cannot be combined with {given[1]}")


def _set_up_process() -> None:
    syscalls.raise_file_limit()
    if not syscalls.read_procfs("self/stat"):
        for line in _WITHOUT_PROCFS:
            report(line)
    # The search adds a handler that counts errors, so Python's default handler would no longer print them.
    logging.getLogger("quorate").addHandler(logging.StreamHandler())
    for name in _NOISY_LOGGERS:
        logging.getLogger(name).setLevel(logging.ERROR)


def _search(
    arguments: argparse.Namespace,
    scenario: Scenario,
    cluster: ClusterDescription,
    recording: RecordedTraffic | None,
    launcher: Launcher,
    test: kept.KeptFinding | None,
) -> int:
    for port, count in Counter(app.port for app in scenario.apps if app.port).items():
        if count > 1:
            report(f"warning: {count} apps have port {port}, so they reach each other only through their variables")
    shares_port = launcher.host_network and any(app.port for app in scenario.apps)
    if shares_port:
        report("warning: with --host-network, an app with a fixed port has only one copy")
        scenario = replace(
            scenario, apps=[app._replace(one_copy=app.one_copy or bool(app.port)) for app in scenario.apps]
        )
    selection = _selection(arguments)._replace(focus=test.focus if test else None)
    is_whole = not selection.is_narrow and selection.shard_count == 1
    findings_file = archive.findings_path(scenario.path) if is_whole else None
    options = Options(
        open_application=partial(launcher.open, scenario, cluster),
        build=partial(launcher.build, scenario, cluster),
        runners=_runner_count(arguments, per_processor=2, shares_port=shares_port),
        first_runners=_runner_count(arguments, per_processor=1, shares_port=shares_port),
        command=_command(arguments),
        budget=duration.seconds("--budget", arguments.budget) or _own_budget(scenario) or math.inf,
        selection=selection,
        known=_known_findings(arguments),
        records_user=arguments.record,
        recording=recording,
        earlier=earlier.read(findings_file) if findings_file else [test.first] if test else (),
        settings=RunnerSettings(arguments.reset, arguments.real_restarts),
    )
    # Write placeholder reports first. This detects an unwritable path early. It also ensures that a killed search does
    # not leave the clean report of an earlier search in place.
    _write_reports(arguments, Result(str(scenario.path), error="the search did not finish"))
    terminal = TerminalReport(sys.stderr if arguments.json == "-" else sys.stdout, report)
    search: Search = Search(scenario, options, lambda event: terminal.handle(masked(event, search.secrets)))
    was_interrupted = asyncio.run(_run_until_signal(search))
    result = masked(search.result, search.secrets)
    _write_reports(arguments, result)
    if findings_file:
        _keep_findings(findings_file, options.earlier, result, scenario)
    if findings_file and result.findings:
        report(f"to keep a finding as a test: {shlex.join(['quorate', 'explore', arguments.scenario, '--keep', '1'])}")
    terminal.finish(result)
    if arguments.json == "-":
        sys.stdout.write(json_report.render(result))
    if was_interrupted:
        return interrupts.INTERRUPTED
    if test and result.findings and test.is_fixed_in(result):
        report("these findings are other bugs, which the search had reported beside the kept one")
        result = replace(result, findings=[])
    if arguments.update_baseline:
        wrong, doubtful = search.result.having(Verdict.WRONG), search.result.having(Verdict.DOUBTFUL)
        lines = known_findings.doubt_lines(guess for outcome in [*wrong, *doubtful] for guess in outcome.guesses)
        lines = set(map(search.secrets.mask, lines.union(*map(known_findings.lines_of, wrong))))
        known_findings.add(Path(arguments.baseline), lines - options.known)
        report(f"added {len(lines - options.known)} lines to {arguments.baseline}")
        others = [outcome for outcome in result.outcomes if outcome.verdict is not Verdict.DOUBTFUL]
        result = replace(result, findings=[], outcomes=others)
    return exit_status(result, allows_partial=arguments.allow_partial)


def _keep_findings(path: Path, known: Sequence[earlier.EarlierFinding], result: Result, scenario: Scenario) -> None:
    fixed, untested = earlier.progress(known, result, scenario)
    for finding in fixed:
        report(f"fixed since the previous search: {finding.title}")
    try:
        earlier.write(path, [*earlier.findings_of(result, scenario), *untested])
    except OSError as error:
        report(f"cannot save {path} ({error.strerror}), so the next search will not begin with these findings")


def _own_budget(scenario: Scenario) -> float:
    return duration.seconds(f"{scenario.path}: budget", scenario.budget)


def _recording(arguments: argparse.Namespace, scenario: Path) -> RecordedTraffic | None:
    if arguments.recording:
        return archive.read(Path(arguments.recording))
    saved = archive.default_path(scenario)
    is_recorded_finding = "-" in arguments.replay and not arguments.record
    return archive.read(saved) if is_recorded_finding and saved.exists() else None


def _selection(arguments: argparse.Namespace) -> Selection:
    found = re.fullmatch(r"(\d{1,6})/(\d{1,6})", arguments.shard)
    if found is None or not 1 <= int(found[1]) <= int(found[2]):
        raise UsageError(
            f"--shard: expected a number from 1 and the count of shards, as in 2/8, found {arguments.shard}"
        )
    if arguments.replay and int(found[2]) > 1:
        raise UsageError("--shard has no effect with --replay")
    return Selection(arguments.replay, int(found[1]), int(found[2]))


def _known_findings(arguments: argparse.Namespace) -> frozenset[str]:
    if arguments.update_baseline:
        if not arguments.baseline:
            raise UsageError("--update-baseline needs --baseline FILE")
        known_findings.add(Path(arguments.baseline), ())  # Fail early if the file is not writable.
    return known_findings.read(Path(arguments.baseline)) if arguments.baseline else frozenset()


def exit_status(result: Result, *, allows_partial: bool) -> int:
    """Return the exit status for a result.

    With ``allows_partial``, the experiments that were skipped for lack of time do not count. Any other gap in the
    search still does, and so does a doubt.
    """
    if result.findings:
        return 1
    within_budget = replace(result, untried=0) if allows_partial else result
    return 0 if within_budget.is_complete and not result.doubts else _UNSETTLED


async def _run_until_signal(search: Search) -> bool:
    """Run the search, and return whether a signal has ended it. A second signal does not interrupt the clean-up."""
    task = asyncio.create_task(search.run())

    def interrupt(number: int) -> None:
        has_ended_recording = number == signal.SIGINT and search.end_recording()
        if not has_ended_recording and not task.cancelling():
            task.cancel()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, interrupt, number)
    try:
        await task
    except asyncio.CancelledError:
        search.result.error = "the search was interrupted"
    except UsageError as error:
        raise UsageError(search.secrets.mask(str(error))) from None
    except (QuorateError, OSError) as error:
        search.result.error = str(error)
    return task.cancelled()


def _cluster(scenario: Scenario, arguments: argparse.Namespace) -> ClusterDescription:
    upstream = up_options.upstream(arguments)
    for name in upstream:
        if name not in scenario.services:
            raise UsageError(f"--upstream {name}: expected one of the services of {scenario.path}")
        if SERVICES[name].is_directory or (name == "redis" and "sentinel" in scenario.services):
            raise UsageError(f"--upstream {name}: the search needs its own servers for sentinel and eureka")
        if name != "kafka" and not arguments.reset:
            raise UsageError(f"--upstream {name} needs --reset COMMAND: the search resets only its own servers")
    producer: Producer
    if scenario.compose:
        files = arguments.compose or [str(scenario.folder / scenario.compose)]
        producer = up_options.containers(files, arguments, (), publishes=False)
        if "postgres" in producer.services and "programs" not in arguments.compose_allow:
            raise UsageError(
                f"{scenario.compose}: only a superuser can restore PostgreSQL's data between runs; "
                "if you trust the file, pass --compose-allow programs"
            )
    elif arguments.compose_skip or arguments.compose_allow:
        raise UsageError(f"--compose-skip and --compose-allow have no effect without compose in {scenario.path}")
    else:
        sizes = {name: None if name in upstream else 1 for name in scenario.services if name != "eureka"}
        if "sentinel" in sizes:
            sizes |= dict.fromkeys(("sentinel", "redis"), sentinel.MEMBERS)
        settings = {"kafka": _KAFKA_SETTINGS | kafka_follower.SETTINGS} if sizes.get("kafka") else {}
        producer = UniformCluster(sizes, upstream=upstream, settings=settings, mariadb=scenario.wants_mariadb)
        if sizes.get("mysql"):
            mysql.find(mariadb=scenario.wants_mariadb)  # Report a missing server before the build.
    # The search has its own proxies, so it needs the cluster's fault injection in only two cases: to proxy upstream
    # servers, and to advance the clock for the sessions of ZooKeeper and Consul.
    faults = bool(upstream or {"zookeeper", "consul"} & set(producer.services))
    producers = [producer, EurekaServer()] if "eureka" in scenario.services else [producer]
    return ClusterDescription(producers, faults=faults, timeout=max(_CLUSTER_TIMEOUT, scenario.timeout))


def _runner_count(arguments: argparse.Namespace, per_processor: int, *, shares_port: bool) -> int:
    """Return the number of runners. There is only one if the runs share servers or ports."""
    is_shared = shares_port or arguments.upstream or arguments.reset
    if arguments.jobs is None:
        return 1 if is_shared or arguments.replay else min(8, per_processor * syscalls.cpu_count())
    if arguments.jobs < 1:
        raise UsageError(f"--jobs: expected at least 1, found {arguments.jobs}")
    if arguments.jobs > 1 and is_shared:
        raise UsageError(
            "--jobs: with --upstream, --reset or a fixed port on the host network, only one job is possible"
        )
    return int(arguments.jobs)


def _command(arguments: argparse.Namespace) -> str:
    argv = ["quorate", "explore", arguments.scenario, *(f"--upstream={server}" for server in arguments.upstream)]
    argv += ["--recording", arguments.recording] if arguments.recording else []
    argv += ["--real-restarts"] if arguments.real_restarts else []
    argv += ["--host-network"] if arguments.host_network else []
    argv += [f"--compose={file}" for file in arguments.compose]
    argv += [f"--compose-skip={names}" for names in arguments.compose_skip]
    argv += [f"--compose-allow={permission}" for permission in arguments.compose_allow]
    return shlex.join([*argv, "--reset", arguments.reset] if arguments.reset else argv)


def _write_reports(arguments: argparse.Namespace, result: Result) -> None:
    if arguments.junit_xml:
        _write("--junit-xml", Path(arguments.junit_xml), junit.render([result]))
    if arguments.html:
        _write("--html", Path(arguments.html), html.render([result]))
    if arguments.sarif:
        _write("--sarif", Path(arguments.sarif), sarif.render(result))
    if arguments.json and arguments.json != "-":
        _write("--json", Path(arguments.json), json_report.render(result))


def _write(option: str, path: Path, content: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("w", encoding="utf-8") as file:
            file.write(content)
    except OSError as error:
        raise UsageError(f"{option} {path}: {error.strerror}") from None
