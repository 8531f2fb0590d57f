"""Starts the runners of a search, each with its own servers and apps, and stops them at the end.

By default, there is one runner for each processor. An application with background work or recorded traffic gets up to
twice as many, because its runs also wait. If the search can skip silence, or the application is slow to start, a
further runner is added only while a processor is unused and enough work remains.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack

from quorate.explore.application.deployment import Deployment
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Application
from quorate.explore.common import waits
from quorate.explore.common.tasks import together
from quorate.explore.learn import idle_work
from quorate.explore.run.runner import Runner, RunnerSettings
from quorate.explore.scenario import Scenario


class Runners:
    """The runners of one search. ``open_application`` provides another application, with its own servers."""

    def __init__(
        self,
        scenario: Scenario,
        open_application: Callable[[], AbstractAsyncContextManager[Application]],
        settings: RunnerSettings,
    ) -> None:
        self.start_time = 0.0
        """The real seconds that the slowest deployment has needed for its schema and its apps."""
        self.schema_made_at: float | None = None
        """If the search reuses an earlier search's result of ``schema``, the Unix time of that result."""
        self._scenario = scenario
        self._open_application = open_application
        self._settings = settings
        self._skips_silence = False
        self._stacks: list[AsyncExitStack] = []
        self._deployments: dict[Deployment, AsyncExitStack] = {}
        self._first: list[Deployment] = []
        self._has_schema = False
        self._schema_time = 0.0
        """The seconds that a further runner needs for its schema."""

    @property
    def start_quickly(self) -> bool:
        """Whether a further runner can start in the time for which the first ones only watch for polls."""
        return not self._skips_silence and self.start_time <= waits.TIMER_WAIT

    @property
    def gaps(self) -> list[str]:
        """The state that the servers of any runner could not compare or restore."""
        return list(dict.fromkeys(gap for deployment in self._deployments for gap in deployment.servers.gaps))

    async def open_first(self, count: int) -> float:
        """Start the first runners' servers, and give them the schema. Return the seconds that the schema has taken."""
        first, *others = await together(self._open() for _ in range(count))
        self.schema_made_at, began = first.application.schema_made_at, now()
        self._first = [await self._with_schema(first), *await together(map(self._with_schema, others))]
        return now() - began

    async def start_first(self, count: int) -> list[Runner]:
        """Start the apps of ``open_first``, and up to ``count`` runners if that is cheap. All get one profile."""
        deployments = await together(map(self._start_apps, self._first))
        starting = [self._runner_for(deployment) for deployment in deployments]
        self._skips_silence = deployments[0].can_skip_silence
        if self.start_quickly:
            starting += [self.start() for _ in range(count - len(deployments))]
        # The first runner records the traffic, so it should be the one whose JVM then archives the classes in use.
        runners = sorted(await together(starting), key=lambda runner: not runner.writes_archive)
        profile = idle_work.merged([runner.profile for runner in runners])
        for runner in runners:
            runner.case.profile = profile
        return runners

    async def start(self) -> Runner:
        return await self._runner_for(await self._start_apps(await self._with_schema(await self._open())))

    async def stop(self) -> None:
        """Stop all runners that have started so far."""
        await together(stack.aclose() for stack in self._stacks)

    async def _open(self) -> Deployment:
        self._stacks.append(stack := AsyncExitStack())
        deployment = Deployment(self._scenario, await stack.enter_async_context(self._open_application()))
        self._deployments[deployment] = stack
        return deployment

    async def _with_schema(self, deployment: Deployment) -> Deployment:
        if deployment.application.has_newer_schema:
            await self._deployments.pop(deployment).aclose()
            deployment = await self._open()
        began, is_first, self._has_schema = now(), not self._has_schema, True
        await idle_work.create_schema(deployment, self._settings.reset, keeps_result=is_first)
        self._schema_time = 0.0 if deployment.application.has_newer_schema else now() - began
        return deployment

    async def _start_apps(self, deployment: Deployment) -> Deployment:
        began = now()
        await idle_work.start(deployment)
        self.start_time = max(self.start_time, self._schema_time + now() - began)
        return deployment

    async def _runner_for(self, deployment: Deployment) -> Runner:
        profile = await idle_work.learn(deployment)
        return Runner(deployment, profile, await deployment.servers.save(), self._settings)
