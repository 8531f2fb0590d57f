"""Three servers with the key-value store and the registry, in virtual time."""

from typing import Any

from tests.support.virtual_consul import MEMBERS, VirtualConsul


class VirtualServers(VirtualConsul):
    """A ``VirtualConsul`` with shortcuts for tests of the registry."""

    @property
    def leader(self) -> int:
        """The leader of the store."""
        self.until(lambda: self.world.leader() != 0, "a leader is elected")
        return self.world.leader()

    @property
    def followers(self) -> list[int]:
        return [sid for sid in MEMBERS if sid != self.leader]

    def restart(self, sid: int) -> None:
        self.world.kill(sid, powered=True, reason="the test restarts it")
        self.start(sid)

    def put(self, target: str, body: object = None, sid: int = 1, node: str = "") -> Any:
        """Send a PUT request, which must succeed, and return its JSON or None."""
        exchange = self.request(sid, "PUT", f"/v1/{target}", body, node)
        assert exchange.response is not None
        assert exchange.status == 200, exchange.response.body
        return exchange.json if exchange.response.body else None

    def get(self, target: str, sid: int = 1) -> Any:
        """Return the JSON of a GET request."""
        return self.request(sid, "GET", f"/v1/{target}").json
