"""The results for which simulated processes wait, and their exchanges in a trace."""

from collections.abc import Callable
from typing import Any

from lab.simulation.engine.trace_format import Exchange
from lab.simulation.transactions.trace_format import describe_request, describe_response
from quorate.transactions.executors.virtual import LaterResult
from quorate.transactions.protocol.flow import Done, Failed


class PendingResult(LaterResult):
    """A result that a trace can show.

    Attributes:
        server: the lane of the server that computes the result, or "" if the trace does not show the request.
        request: the request, for ``trace_format.describe_request``.
        exchange: shows the request and the response, if the run is traced.
    """

    def __init__(self, server: str = "", request: object = None) -> None:
        super().__init__()
        self.server = server
        self.request = request
        self.exchange: Exchange | None = None

    def show_arrival(self) -> None:
        if self.exchange is not None:
            self.exchange.request_arrived()

    def show_response(self, result: Done[Any] | Failed) -> None:
        if self.exchange is not None:
            self.exchange.respond(describe_response(self.exchange.request, result))

    def resolve(self, result: Done[Any] | Failed) -> None:
        if self.result is None and self.exchange is not None:
            self.exchange.response_arrived()
        super().resolve(result)


def show_request(new_exchange: Callable[[str, str], Exchange], point: str, awaited: object) -> None:
    """Add a request to the trace. ``new_exchange`` takes the server and the text."""
    if isinstance(awaited, PendingResult) and awaited.server:
        awaited.exchange = new_exchange(awaited.server, describe_request(point, awaited.request))
