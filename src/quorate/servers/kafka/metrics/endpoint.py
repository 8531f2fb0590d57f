"""The HTTP endpoint that serves ``/metrics`` (``quorate.metrics.address``).

A broker may have thousands of partitions, so a scrape is encoded in pieces, and the event loop serves clients in
between. Concurrent scrapes share one response.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from logging import getLogger
from typing import TYPE_CHECKING, Final

from quorate.common import internal_errors
from quorate.common.metrics import CONTENT_TYPE, Family, gauge, lines, process_families, ready_gauge
from quorate.common.net.http.message import Pending, Request, Response, error_response, method_not_allowed, not_found
from quorate.servers.kafka.metrics import broker, controller

if TYPE_CHECKING:
    from quorate.common.process_usage import ProcessUsage
    from quorate.servers.kafka.node import KafkaNode

log = getLogger(__name__)

PATH: Final = "/metrics"
_LINES_PER_TURN: Final = 1_000
"""The number of lines to encode in one turn of the event loop. That is about a millisecond of work."""


class MetricsEndpoint:
    """The HTTP router for ``/metrics``.

    ``usage`` returns the resource usage of this process. ``busy`` returns the CPU seconds that the event loop's thread
    has used.
    """

    def __init__(self, node: KafkaNode, usage: Callable[[], ProcessUsage], busy: Callable[[], float]) -> None:
        self._node = node
        self._usage = usage
        self._idle = broker.IdleRatio(node.env, busy)
        self._elections = controller.UncleanElectionCounter()
        node.metadata.listen(self._elections)
        self._waiting: list[Pending] = []
        self._lines: Iterator[str] = iter(())
        self._written: list[str] = []

    def __call__(self, request: Request) -> Response | Pending:
        if request.path not in (PATH, f"{PATH}/"):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        pending = Pending()
        self._waiting.append(pending)
        if len(self._waiting) == 1:
            self._lines = lines(self._families())
            self._written = []
            self._node.env.call_soon(self._continue)
        return pending

    def _continue(self) -> None:
        try:
            written = [*islice(self._lines, _LINES_PER_TURN)]
        except Exception:
            log.exception("cannot collect the metrics")
            self._respond(lambda: error_response(500))
            return
        if written:
            self._written.append("".join(written))
            self._node.env.call_soon(self._continue)
        else:
            body = "".join(self._written).encode()
            self._respond(lambda: Response(200, body, CONTENT_TYPE))

    def _respond(self, response: Callable[[], Response]) -> None:
        waiting, self._waiting = self._waiting, []
        self._written = []
        for pending in waiting:
            pending.respond(response())

    def _families(self) -> Iterator[Family | None]:
        node = self._node
        if node.broker is not None:
            yield from broker.families(node.broker, self._idle)
        yield from controller.families(node, self._elections)
        yield ready_gauge(not node.problem)
        yield internal_errors.metric()
        process = self._usage()
        yield from process_families(process)
        if process.read_bytes >= 0:
            prefix = "kafka_server_kafkaserver_linux_disk_"
            yield gauge(f"{prefix}read_bytes", "Bytes that the process has read from disk", process.read_bytes)
            yield gauge(f"{prefix}write_bytes", "Bytes that the process has written to disk", process.written_bytes)
