"""The error that Consul's endpoints raise, and the texts that several of them share."""

from typing import Final

from quorate.common.net.http.message import Response

NO_LEADER: Final = "No cluster leader"
DECODE_FAILED: Final = "Request decode failed"
"""The prefix of Consul's errors for a malformed request body."""
OPTIONS_URL: Final = "https://www.consul.io/docs/agent/options.html"
"""The page that Consul's errors name for a size limit."""


class HttpError(Exception):
    """An error that is sent to the client with ``status`` and its text as the body. Consul calls it ``HTTPError``."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status

    def response(self) -> Response:
        """Return the HTTP response for this error."""
        return Response(self.status, str(self).encode(errors="replace"))
