"""Delete statements and conditions of the code that keeps a safety promise, and list those that no test notices.

The tests run once to show which of them reach each mutant. Each mutant then runs against those tests, the cheapest
first. All of this uses an instrumented copy of the package. For each survivor, add a test of its rule, or delete the
redundant code. Check the survivors again with --keep-trace --only build/mutants/survivors.txt.

A mutant can survive although the tests would notice a real deletion. Its tests get only the time of --budget. A
replaced condition is still evaluated, so its side effects remain. A mutant is not active while the test's own process
imports modules, or in a server that a test starts with its own environment.
"""

import argparse
import compileall
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.support.mutants import switch, trace
from tests.support.mutants.operators import KINDS, SWITCH_MODULE, Mutant, instrument
from tests.support.mutants.runner import Result, Runner

SAFETY_CODE = """
    servers/consensus
    servers/kafka/replication servers/kafka/log servers/kafka/coordinator
    transactions/protocol transactions/kv_log.py transactions/database_log
    servers/sentinel/monitor
    servers/registry/state
    servers/consul/acl servers/consul/endpoints/acl servers/consul/agent/token_cache.py servers/consul/agent/tokens.py
    servers/consul/http/router.py
    servers/consul/catalog/listing.py servers/consul/catalog/blocking_queries.py servers/consul/endpoints/txn
    servers/kafka/apis/authorization servers/kafka/apis/admin/acls.py servers/kafka/controller/acls.py
    servers/kafka/metadata/acls.py
    servers/kafka/security/authorizer.py
    servers/sentinel/commands/acl.py servers/sentinel/server/acl.py servers/sentinel/server/users.py
    servers/zookeeper/protocol/acl.py servers/zookeeper/server/auth.py servers/zookeeper/tree/permissions.py
    explore/judge explore/explain/known_findings.py
    explore/plan/reduction.py explore/experiments/race.py explore/common/footprints.py
"""
TIERS = [str(path) for tier in ("integration", "simulation", "unit") for path in sorted(Path().glob(f"tests/*/{tier}"))]
SELECTION = ("-m", "not soak and not compat", "--ignore=tests/tools/integration/harness")
"""The tests of ``make test test-slow test-simulation``. Those of the test tools expect the package in ``src``."""


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make mutants ARGS=...", description=__doc__)
    add = parser.add_argument
    safety_code = [Path("src/quorate", each) for each in SAFETY_CODE.split()]
    add("paths", nargs="*", type=Path, default=safety_code, help="files and folders in src (default: all safety code)")
    add("--tests", nargs="+", default=TIERS, metavar="PATH", help="the tests (default: the fast and slow tiers)")
    add("--sample", type=int, metavar="COUNT", help="run only this many mutants, chosen at random")
    add("--seed", type=int, default=0, help="the seed of the sample (default: 0)")
    add("--kinds", nargs="+", choices=KINDS, default=KINDS, help="the kinds of mutants (default: all)")
    add("--only", type=Path, metavar="FILE", help="run only the mutants in FILE, such as an earlier survivors.txt")
    add("--budget", type=float, default=60, metavar="SECONDS", help="the time for one mutant's tests (default: 60)")
    add("--keep-trace", action="store_true", help="reuse the last trace of these paths, and trace only new tests")
    add("--jobs", type=int, default=os.cpu_count(), help="the number of mutants at a time (default: one per CPU)")
    add("--output", type=Path, default=Path("build/mutants"), metavar="FOLDER", help="(default: build/mutants)")
    arguments = parser.parse_args()
    for path in arguments.paths:
        if not path.exists() or not path.is_relative_to("src/quorate"):
            parser.error(f"{path} is not a file or folder in src/quorate")
    if arguments.jobs < 1 or arguments.budget <= 0 or (arguments.sample or 0) < 0:
        parser.error("--jobs and --budget must be positive, and --sample must not be negative")
    if arguments.only and not arguments.only.exists():
        parser.error(f"--only: {arguments.only} does not exist")
    if arguments.keep_trace and not (arguments.output / trace.TESTS_FILE).exists():
        parser.error(f"--keep-trace: {arguments.output} has no trace")
    return arguments


def _instrumented_copy(paths: Sequence[Path], folder: Path) -> list[Mutant]:
    """Copy the package into the folder, and instrument the modules in ``paths``."""
    shutil.copytree("src/quorate", folder / "quorate")
    shutil.copy(switch.__file__, folder / f"{SWITCH_MODULE}.py")
    mutants: list[Mutant] = []
    for file in sorted({file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])}):
        source, found = instrument(str(file), file.read_text(), len(mutants))
        (folder / file.relative_to("src")).write_text(source)
        mutants += found
    if len(mutants) > switch.CAPACITY:
        sys.exit(f"the paths have {len(mutants)} mutants, expected at most {switch.CAPACITY}")
    compileall.compile_dir(folder, quiet=1)
    return mutants


def _selected(mutants: list[Mutant], arguments: argparse.Namespace) -> list[Mutant]:
    mutants = [mutant for mutant in mutants if mutant.kind in arguments.kinds]
    if arguments.only:
        names = {re.sub(r":\d+ ", " ", line, count=1) for line in arguments.only.read_text().splitlines() if line}
        mutants = [mutant for mutant in mutants if mutant.name in names]
        if len(mutants) < len(names):
            print(f"{len(names) - len(mutants)} lines of {arguments.only} are not mutants of the selected code")
    if arguments.sample is not None:
        mutants = random.Random(arguments.seed).sample(mutants, min(arguments.sample, len(mutants)))
    return mutants


def _outcome(result: Result) -> str:
    if result.killer:
        return f"killed by {result.killer}"
    return f"survived {result.tried} of the {result.reaching} tests that reach it" if result.reaching else "not reached"


def _summarize(results: list[Result], output: Path) -> None:
    survivors = sorted((each.mutant for each in results if not each.killer), key=lambda mutant: mutant.number)
    (output / "survivors.txt").write_text("".join(f"{mutant}\n" for mutant in survivors))
    for kind in KINDS:
        if group := [each for each in results if each.mutant.kind == kind]:
            killed, unreached = sum(bool(each.killer) for each in group), sum(not each.reaching for each in group)
            print(f"{kind}s: {killed} of {len(group)} killed, {unreached} not reached")
    print(f"{len(survivors)} of {len(results)} mutants survived. See survivors.txt and results.txt in {output}.")


def main() -> None:
    arguments = _arguments()
    output: Path = arguments.output
    output.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as copy:
        mutants = _instrumented_copy(arguments.paths, Path(copy))
        selected = _selected(mutants, arguments)
        print(f"Tracing the tests for {len(mutants)} mutants, of which {len(selected)} will run", flush=True)
        os.environ["PYTHONPATH"] = copy
        common = ["--quiet", "-o", f"pythonpath={copy} .", "-p", "no:cacheprovider", "--disable-warnings", *SELECTION]

        trace.begin(output, [mutant.name for mutant in mutants], arguments.keep_trace)
        workers = ["-n", str(2 * arguments.jobs), "--dist", "loadfile"] if arguments.jobs > 1 else []
        options = ["-p", trace.__name__, f"--trace-mutants={output}", f"--report={output / 'trace.txt'}", "--tb=short"]
        status = subprocess.call([sys.executable, "-m", "pytest", *common, *workers, *options, *arguments.tests])
        if status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED):
            sys.exit("The tests could not be traced.")

        results: list[Result] = []
        with (output / "results.txt").open("w", buffering=1) as log:

            def done(result: Result) -> None:
                results.append(result)
                log.write(f"{result.mutant.kind}\t{result.mutant}\t{_outcome(result)}\n")

            print(f"Running the mutants. Each adds a line to {log.name}.", flush=True)
            runner = Runner(selected, trace.read(output), arguments.budget, arguments.jobs, done)
            pytest.main([*common, "--tb=no", "--no-summary", *(runner.files() or arguments.tests)], [runner])
        if len(results) < len(selected):
            sys.exit(f"Only {len(results)} of {len(selected)} mutants ran.")
        _summarize(results, output)


if __name__ == "__main__":
    main()
