"""The pytest plugins inside a run of the search. Each run loads them, so they import only what a fixture needs."""

import json
import os
import re
import threading
import time
from collections.abc import Generator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.explore.startup.sitecustomize import classify

if TYPE_CHECKING:
    from quorate.testing import Cluster
    from quorate.testing.specs import Spec

ORDER: Final = "order.json"
"""The file in the folder of the reports that makes a process run a single test. See ``SingleTest``."""

_RAISED: Final = re.compile(r"^(?!Traceback|During handling|The above)[A-Za-z_][\w.]*(?::.*)?$", re.MULTILINE)
"""The line of a traceback that names an exception."""
_LINES: Final = 8
_EXIT_DELAY: Final = 1 * SECOND
"""The longest time by which a test's leftover threads may delay the end of its process."""


def plugin(folder: str) -> "Reporter":
    """Return the plugin for a pytest process that reports into ``folder``."""
    order = Path(folder, ORDER)
    return SingleTest(folder, json.loads(order.read_bytes())) if order.exists() else Reporter(folder)


class Reporter:
    """Writes the failures of a pytest process for ``failures``."""

    def __init__(self, folder: str) -> None:
        self._path = Path(folder, f"{os.getpid()}.jsonl")

    def _write(self, **report: object) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({"time": time.time(), **report}) + "\n")

    def cluster(self, fixture: str, spec: "Spec") -> "Cluster":
        """Return the cluster for one of Quorate's fixtures."""
        raise UsageError(
            f"the fixture {fixture} starts its own cluster, which `quorate explore` does not see; "
            "search this test with `pytest --quorate-explore`"
        )

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        report = (yield).get_result()
        if hasattr(report, "wasxfail"):
            self._write(skipped="the test is expected to fail")
        elif report.skipped:
            self._write(skipped=report.longrepr[2].removeprefix("Skipped: "))
        elif report.failed and call.excinfo is None:
            self._write(outcome="ERROR", failure=f"{report.longrepr}\nin {item.nodeid}")
        elif report.failed and call.excinfo is not None:
            error = call.excinfo.value
            outcome, text = classify(error, (AssertionError, pytest.fail.Exception))
            lines = text.splitlines()[:_LINES]
            outcome = "STALLED" if lines[0].startswith("Failed: Timeout") else outcome
            if "Incompatible Exception Representation" in lines[0]:
                # testtools gives pytest only the text of a traceback, whatever the exception was.
                lines = _RAISED.findall(str(error))[-1:]
                is_wrong = re.match(r"[\w.]*(Assertion|Mismatch)Error", lines[0])
                is_chained = re.search("During handling of|The above exception", str(error))
                outcome = "ERROR" if not is_wrong else "UNCLASSIFIED" if is_chained else "ASSERTION_FAILED"
            if call.when == "setup" and outcome == "ASSERTION_FAILED":  # A fixture may only check that a call worked.
                outcome = "UNCLASSIFIED"
            own = [entry.lineno + 1 for entry in call.excinfo.traceback if entry.path == item.path]
            where = f"in {item.nodeid}" + (f", line {own[-1]}" if own else "")
            self._write(outcome=outcome, failure="\n".join([*filter(str.strip, lines), where]))


class SingleTest(Reporter):
    """Runs one test for ``pytest --quorate-explore``, with a rule that is in effect only during the test's call.

    ``order`` has the test's ``nodeid`` and ``path``, the ``data_dirs`` of its clusters by fixture, the ``rule`` or
    None, and the ``fixture`` whose cluster gets the rule.
    """

    def __init__(self, folder: str, order: Mapping[str, Any]) -> None:
        super().__init__(folder)
        self._order = order
        self._clusters: dict[str, Cluster] = {}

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
                outcome="ERROR", failure="a new pytest process does not collect this test; its id must not vary"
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
