"""Any command as the subject of a search."""

import os
import re
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass

from quorate.cluster import messages
from quorate.explore import failures, state
from quorate.explore.process import KeptProcess
from quorate.explore.subject import Ending, RuleFields, Run
from quorate.testing.parts import ServiceSet


@dataclass(frozen=True)
class Command:
    """A command that gets a new cluster for each run."""

    words: Sequence[str]
    cluster: Callable[[], AbstractContextManager[tuple[str, Mapping[str, str]]]]
    """Starts a cluster, and provides its data directory and the command's environment."""
    stopped: Callable[[], bool]
    assertion_pattern: re.Pattern[str] | None = None
    """The user's sign of a failed assertion. With it, no other sign counts."""

    @property
    def name(self) -> str:
        return shlex.join(self.words)

    def run(self, rule: RuleFields | None, limit: float) -> Run:
        with self.cluster() as (data_dir, environment), closing(ServiceSet(data_dir)) as parts:
            os.mkdir(folder := os.path.join(data_dir, "verdict"))
            with closing(KeptProcess(self.words, failures.environment(environment, folder))) as process:
                parts.control.send(messages.TestProcess(process.pid))
                added = parts.control.add_rule(**rule) if rule else {}
                started = time.monotonic()
                status = process.run(limit, self.stopped)
                duration = time.monotonic() - started
                # A stalled run is judged before it is ended, which may itself make an assertion fail.
                requests = parts.control.requests(since=0)
                fired = any(row["fired"] for row in parts.control.rules() if row["id"] == added.get("id"))
                if status != 0:
                    output = process.output()
                    evidence = failures.read(folder, process.pid, output, clients={one.pid for one in requests})
                    outcome, failure = failures.verdict(status, output, evidence, limit)
                    if (pattern := self.assertion_pattern) and (match := pattern.search(output)):
                        failure = failures.head(output[output.rfind("\n", 0, match.start()) + 1 :])
                        outcome = Ending.ASSERTION_FAILED
                    elif pattern:
                        outcome = Ending.STALLED if status is None else Ending.ERROR
                    # Behind a launcher such as `go test`, the test is a child too, and can be killed.
                    killed = fired and rule and rule["action"] == "kill_client"
                    if killed and outcome is Ending.UNCLASSIFIED and failures.reports_a_kill(status, output):
                        outcome = Ending.NOT_RESTARTED
                    return Run(outcome, failure, requests, fired, duration, None, process.pid)
            parts.control.remove_rules(id=None)
            return Run(Ending.PASSED, "", requests, fired, duration, state.capture(parts, requests), process.pid)
