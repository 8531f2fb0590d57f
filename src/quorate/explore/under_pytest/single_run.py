"""The pytest plugin inside a run of the search. Each run loads it, so it imports only what a fixture needs."""

import json
import os
import threading
import time
from collections.abc import Generator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

from quorate.common.time_units import SECOND
from quorate.explore.under_pytest.endings import Ending, classify

if TYPE_CHECKING:
    from quorate.testing import Cluster
    from quorate.testing.specs import Spec

ORDER: Final = "order.json"
"""The file that tells a run what to do. See ``SingleTest``."""

_FACTS: Final = "facts.jsonl"
_LINES: Final = 8
_EXIT_DELAY: Final = 1 * SECOND
"""The longest time by which a test's leftover threads may delay the end of its process."""


def environment(folder: str) -> dict[str, str]:
    """Return the variables that make pytest follow the order in ``folder``."""
    # A pytest process that inherits a current test was started by a test, and is no run.
    return {"QUORATE_EXPLORE_REPORTS": folder, "PYTEST_CURRENT_TEST": ""}


def read_facts(folder: str) -> dict[str, Any]:
    """Return what a run has reported. Its first failure counts, because the data may be incomplete after that."""
    path = Path(folder, _FACTS)
    # A process that was killed may have left an incomplete line.
    lines = path.read_text("utf-8").split("\n")[:-1] if path.exists() else []
    facts: dict[str, Any] = {}
    for line in reversed(lines):
        facts.update(json.loads(line))
    return facts


def ending_of(error: BaseException, phase: str) -> tuple[Ending, str]:
    """Return the ending for an exception in one of a test's phases, and its description."""
    ending, text = classify(error, (AssertionError, pytest.fail.Exception))
    # pytest-timeout uses pytest.fail, and so does pytest itself for any exception under testtools.
    is_from_framework = text.startswith(("Failed: Timeout", "Failed: NOTE: Incompatible Exception"))
    # A fixture's assertion may only check that a call worked.
    if ending is Ending.ASSERTION_FAILED and (is_from_framework or phase == "setup"):
        return Ending.UNKNOWN, text
    return ending, text


class SingleTest:
    """Runs one test for ``pytest --quorate-explore``, with a rule that is in effect only during the test's call.

    The order has the test's ``nodeid`` and ``path``, the ``data_dirs`` of its clusters by fixture, the ``rule`` or
    None, and the ``fixture`` whose cluster gets the rule.
    """

    def __init__(self, folder: str) -> None:
        self._path = Path(folder, _FACTS)
        self._order = json.loads(Path(folder, ORDER).read_bytes())
        self._clusters: dict[str, Cluster] = {}

    def _write(self, **facts: object) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(facts) + "\n")

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        report = (yield).get_result()
        if hasattr(report, "wasxfail"):
            self._write(skipped="the test is expected to fail")
        elif report.skipped:
            self._write(skipped=report.longrepr[2].removeprefix("Skipped: "))
        elif report.failed and call.excinfo is None:
            self._write(ending=Ending.ERROR.name, failure=f"{report.longrepr}\nin {item.nodeid}")
        elif report.failed and call.excinfo is not None:
            ending, text = ending_of(call.excinfo.value, call.when)
            lines = text.splitlines()[:_LINES]
            own = [entry.lineno + 1 for entry in call.excinfo.traceback if entry.path == item.path]
            where = f"in {item.nodeid}" + (f", line {own[-1]}" if own else "")
            self._write(ending=ending.name, failure="\n".join([*filter(str.strip, lines), where]))

    def cluster(self, fixture: str, spec: "Spec") -> "Cluster":
        from quorate.testing import Cluster

        if fixture not in self._order["data_dirs"]:
            pytest.skip(f"the test requests the fixture {fixture} while it runs; name it as a parameter")
        self._clusters[fixture] = cluster = Cluster(**spec.argument)
        cluster._attach(self._order["data_dirs"][fixture])
        return cluster

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        session.config.args = [self._order["path"]]

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid == self._order["nodeid"]][:1]
        if not items:
            self._write(
                ending=Ending.ERROR.name,
                failure="a new pytest process does not collect this test; its id must not vary",
            )

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self) -> Generator[None, Any, None]:
        if rule := self._order["rule"]:
            control = self._clusters[self._order["fixture"]]._running().control
            ancestor = {"ancestor": os.getpid()} if rule["action"] == "kill_client" else {}
            added = control.add_rule(**rule, **ancestor)
        self._write(began=time.time())
        yield
        self._write(ended=time.time())
        if rule:
            self._write(fired=any(row["fired"] for row in control.remove_rules(id=added["id"])))
        elif faults := [what for cluster in self._clusters.values() for _, what in cluster.faults]:
            self._write(skipped=f"the test injects a fault itself ({faults[0]}), and the search tries no pairs")

    def pytest_unconfigure(self) -> None:
        timer = threading.Timer(_EXIT_DELAY / SECOND, os._exit, [0])
        timer.daemon = True
        timer.start()
