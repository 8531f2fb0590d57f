"""``quorate explore``: searches a test for consistency bugs, with one fault in each run (docs/testing/explore.md).

The exit status is 1 only for a wrong outcome. It is 3 without a verdict, and otherwise as for ``run``.
"""

import argparse
import functools
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from quorate.cli import duration, interrupts, output
from quorate.cli.commands import run as run_command
from quorate.cluster import unsupported_requests
from quorate.cluster.description import ClusterDescription
from quorate.errors import QuorateError, UsageError
from quorate.explore import failures, report
from quorate.explore.command import Command
from quorate.explore.process import KeptProcess
from quorate.explore.search import Options, Result, search
from quorate.runtime.process import syscalls
from quorate.testing.supervisor_process import SupervisorProcess


def add_arguments(parser: argparse.ArgumentParser) -> None:
    run_command.add_arguments(parser)
    add = parser.add_argument_group("search").add_argument
    add("--jobs", metavar="N", type=int, help="the number of runs at once (default: two per processor, at most 8)")
    add("--budget", metavar="DURATION", default="", help="try no further fault after this time, such as 5m")
    add("--limit", metavar="DURATION", default="", help="the time after which a run has stalled (default: derived)")
    add("--late", metavar="DURATION", default=f"{Options().late:g}s", help="a late response's delay (%(default)s)")
    add("--all-requests", action="store_true", help="give faults to every request, also to reads")
    add("--reset", metavar="COMMAND", help="a shell command that deletes the test's data before each run")
    add("--junit-xml", metavar="FILE", help="also write the result to this file")
    add("--assertion-pattern", metavar="REGEX", type=_pattern, help="the output that shows a failed assertion")


def _pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text, re.MULTILINE)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"invalid regular expression: {error}") from None


def run(arguments: argparse.Namespace) -> int:
    """Return the exit status, once all processes have ended. Raises UsageError."""
    description = run_command.describe(arguments)
    if not (words := run_command.command(arguments, "explore")):
        return run_command.NOT_FOUND
    times = {name: duration.seconds(f"--{name}", getattr(arguments, name)) for name in ("budget", "limit", "late")}
    jobs = _jobs(arguments)
    if arguments.junit_xml:
        try:
            Path(arguments.junit_xml).parent.mkdir(parents=True, exist_ok=True)
            Path(arguments.junit_xml).write_bytes(b"")
        except OSError as error:
            raise UsageError(f"--junit-xml {arguments.junit_xml}: {error.strerror}") from None
    with interrupts.noted() as stopped:
        cluster = functools.partial(_cluster, arguments, description, stopped, functools.cache(run_command.report))
        subject = Command(words, cluster, stopped, arguments.assertion_pattern)
        options = Options(jobs, times["budget"], arguments.all_requests, times["limit"], times["late"], stopped)
        result = Result(subject.name)
        try:
            result = search(subject, options, run_command.report)
        except (QuorateError, OSError) as error:
            result.error = str(error)
            run_command.report(result.error)
            return run_command.NO_CLUSTER
        finally:
            if arguments.junit_xml and (result.error or result.runs):
                Path(arguments.junit_xml).write_text(report.junit(result), encoding="utf-8")
        output.print_text("\n" + report.render(result))
        return interrupts.INTERRUPTED if stopped() else result.status


def _jobs(arguments: argparse.Namespace) -> int:
    """Return the number of jobs. Most of a run is waiting, but runs that share servers or ports cannot overlap."""
    names = ("compose", "upstream", "reset", "port", "port_base", "standard_ports")
    shared = [name for name in names if getattr(arguments, name)]
    if arguments.jobs is None:
        return 1 if shared else min(8, 2 * syscalls.cpu_count())
    if arguments.jobs < 1:
        raise UsageError(f"--jobs: expected at least 1, found {arguments.jobs}")
    if arguments.jobs > 1 and shared:
        raise UsageError(f"--jobs: with --{shared[0].replace('_', '-')}, only one run at a time is possible")
    return int(arguments.jobs)


@contextmanager
def _cluster(
    arguments: argparse.Namespace,
    description: ClusterDescription,
    stopped: Callable[[], bool],
    warn: Callable[[str], None],
) -> Iterator[tuple[str, Mapping[str, str]]]:
    if arguments.reset:
        with closing(KeptProcess(["sh", "-c", arguments.reset], os.environ)) as reset:
            if (status := reset.run(arguments.timeout, stopped)) != 0:
                ending = f"took longer than {arguments.timeout:g} s" if status is None else f"exited with {status}"
                raise QuorateError(
                    f"the command of --reset {ending}: {' '.join(failures.tail(reset.output()).split())}"
                )
    if arguments.data_dir:
        os.makedirs(arguments.data_dir, exist_ok=True)
        description = description._replace(data_dir=tempfile.mkdtemp(prefix="run-", dir=arguments.data_dir))
    with closing(SupervisorProcess(description)) as supervisor:
        environment = run_command.prepare(supervisor, arguments, warn)
        with unsupported_requests.reported(supervisor.data_dir, warn):
            yield supervisor.data_dir, environment
