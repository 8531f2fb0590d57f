"""The phase of a search that records its traffic, or checks an earlier recording."""

from collections.abc import Callable, Mapping

from quorate.errors import UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.learn.runners import Runners
from quorate.explore.reports.events import SearchEvent, StageStarted
from quorate.explore.requests import archive
from quorate.explore.requests.kinds import RecordedTraffic, classify
from quorate.explore.requests.recorder import Recorder
from quorate.explore.requests.senders import record_sources
from quorate.explore.run.runner import Runner
from quorate.explore.scenario import Scenario
from quorate.explore.secrets import Secrets


class RecordingPhase:
    """Records the scenario's sources or the user's browser, and saves the result. ``secrets`` learns their tokens."""

    def __init__(
        self, scenario: Scenario, runners: Runners, secrets: Secrets, emit: Callable[[SearchEvent], None]
    ) -> None:
        self._scenario = scenario
        self._runners = runners
        self._secrets = secrets
        self._emit = emit
        self._is_recording_user = False

    def end(self) -> bool:
        """End the recording of the user's requests. Return whether it was running."""
        was_recording, self._is_recording_user = self._is_recording_user, False
        return was_recording

    def fits_schema(self, traffic: RecordedTraffic, runner: Runner) -> bool:
        """Return whether the saved data fits the tables. Raises UsageError if it does not, and cannot be replaced."""
        if traffic.schema == runner.deployment.traffic.catalog.digest:
            return True
        if not self._scenario.has_sources:
            raise UsageError("the tables have changed since the traffic was recorded; record again with --record")
        self._emit(StageStarted("the tables have changed since the traffic was recorded, so it is recorded again"))
        return False

    async def record_command(self, runners: list[Runner], deadline: float) -> RecordedTraffic:
        """Record on the first runner, and replace it in the list if the tests have dropped its tables."""
        self._emit(StageStarted("recording the traffic"))
        runner = runners[0]
        recorder = Recorder(runner, self._note_request)
        await record_sources(recorder, deadline)
        if recorder.has_dropped_tables:
            await runner.write_archives()
            await runner.deployment.stop(*runner.deployment.running)
            runners[0] = await self._runners.start()
            runners[0].case.profile = runner.profile
        return self._save(recorder)

    async def record_user(self) -> RecordedTraffic:
        """Record the user's requests until Ctrl-C.

        The recording has its own runner, which is stopped afterwards, so an open browser tab cannot disturb the search.
        """

        def announce(environment: Mapping[str, str]) -> None:
            urls = [f"{app.name} at {environment[app.variable]}" for app in self._scenario.apps if app.is_web_app]
            self._is_recording_user = True
            self._emit(StageStarted(f"recording {', '.join(urls)}"))
            self._emit(StageStarted("use it in a browser, then press Ctrl-C to search"))

        self._emit(StageStarted("starting the application"))
        recorder = Recorder(await self._runners.start(), self._note_request)
        await recorder.record_user(announce, lambda: not self._is_recording_user)
        traffic = self._save(recorder)
        await self._runners.stop()
        return traffic

    def _note_request(self, request: WebRequest) -> None:
        self._secrets.learn_request(request.target, request.headers, request.body)

    def _save(self, recorder: Recorder) -> RecordedTraffic:
        traffic = classify(recorder.requests, recorder.deployment.traffic.catalog.unique)
        traffic = traffic._replace(
            gaps=recorder.gaps,
            limits=[*traffic.limits, *recorder.limits],
            schema=recorder.deployment.traffic.catalog.digest,
        )
        path = archive.default_path(self._scenario.path)
        try:
            archive.write(path, traffic)
        except OSError as error:
            self._emit(StageStarted(f"cannot save {path} ({error.strerror}), so a replay will have to record again"))
        else:
            self._emit(StageStarted(f"saved the recording as {path}"))
        return traffic

    def announce_replay(self, traffic: RecordedTraffic) -> None:
        counts = f"requests: {traffic.request_count}, distinct writes: {len(traffic.kinds)}"
        self._emit(StageStarted(f"replaying the traffic ({counts})"))
        for kind in traffic.kinds:
            for sample in kind.samples:
                self._note_request(sample.request)
                if sample.request.app not in [app.name for app in self._scenario.apps]:
                    raise UsageError(
                        f"the recording has requests to {sample.request.app}, expected an app of the scenario"
                    )
