"""The scenario's own actions, which form one case because they share a seed."""

from quorate.explore.application.apps import ApplicationError
from quorate.explore.judge.noise import Noise
from quorate.explore.learn.alone import Attempt
from quorate.explore.run.case import Case, Profile
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner
from quorate.explore.scenario import Scenario


def attempts(scenario: Scenario, profile: Profile) -> dict[str, list[Attempt]]:
    oracle = Oracle(Case(scenario.actions, profile), Noise(scenario.ignore))
    return {action: [Attempt(oracle, action, _require_success)] for action in scenario.actions}


def _require_success(runner: Runner, recording: Recording) -> None:
    if recording.failure:
        problem = f"each action must succeed alone and without a fault, but {recording.failure}"
        raise ApplicationError(runner.deployment.with_outputs(problem))
