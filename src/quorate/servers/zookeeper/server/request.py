"""A client's request on its way to the leader (Request.java)."""

from quorate.common.mypyc import mypyc_attr
from quorate.servers.zookeeper.protocol.acl import Id


@mypyc_attr(acyclic=True)
class ServerRequest:
    """A write or a sync, which a learner forwards and the leader prepares.

    ``session`` and ``cxid`` identify it. ``op`` is its type, and ``body`` its record without the header. ``identities``
    are the client's. ``origin`` is the leader's link on which it arrived, or 0 for the leader's own clients; the
    session-moved check uses it.
    """

    __slots__ = ("body", "cxid", "identities", "op", "origin", "session")

    def __init__(
        self, session: int, cxid: int, op: int, body: bytes, identities: tuple[Id, ...], origin: int = 0
    ) -> None:
        self.session = session
        self.cxid = cxid
        self.op = op
        self.body = body
        self.identities = identities
        self.origin = origin
