"""An HTTP service that the application calls: the user's own fake, or a recorder."""

import asyncio
import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

from quorate.common.address import join_host_port
from quorate.testing.members import Service, SharedState

if TYPE_CHECKING:
    from quorate.faults.http_recorder import HttpCall, HttpRecorder


class HttpService(Service):
    """The proxy in front of an HTTP service."""

    name = "http"

    @property
    def url(self) -> str:
        """The base URL, without a final slash."""
        return f"http://{self.addresses[0]}"

    def env(self) -> dict[str, str]:
        """Return ``HTTP_SERVICE_URL``."""
        return {"HTTP_SERVICE_URL": self.url}


class RecordedHttpService(HttpService):
    """An HTTP service that records its calls. By default, it responds with the status 200 and ``{}``."""

    def __init__(self, service_set: SharedState, recorder: HttpRecorder) -> None:
        super().__init__(service_set)
        self._recorder = recorder

    def calls(self) -> list[HttpCall]:
        """Return the executed calls, each with ``method``, ``path``, ``idempotency_key``, ``body`` and ``status``."""
        return list(self._recorder.calls)

    def respond(
        self, method: str, path: str, body: object = b"{}", *, status: int = 200, headers: Mapping[str, str] = {}
    ) -> None:
        """Set the response for the calls that match. If several responses match a call, the last one set is used.

        Args:
            method: A shell pattern for the method.
            path: A shell pattern for the path, without its query.
            body: Bytes, or a value that is sent as JSON.
            status: The status of the response.
            headers: Further headers.
        """
        from quorate.faults.http_recorder import HttpResponse

        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        self._recorder.respond(method, path, HttpResponse(status, content, headers))

    def reset(self) -> None:
        """Forget the calls. The responses remain."""
        self._recorder.calls.clear()
        super().reset()


@contextmanager
def serving(recorder: HttpRecorder) -> Iterator[str]:
    """Run a recorder on its own thread, so that a test may block, and yield its address."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        address, loop = runner.run(recorder.start()), runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, name="quorate-http-recorder", daemon=True)
        thread.start()
        try:
            yield join_host_port(*address)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            recorder.close()
