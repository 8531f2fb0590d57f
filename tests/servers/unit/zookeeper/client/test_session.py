"""The client core's input validation and limits. The simulation tests its behavior over time."""

import struct
from random import Random

import pytest

from quorate.clients.zookeeper import Reply, UnsentError, WatchedEvent, requests
from quorate.clients.zookeeper.session import OPEN_BYTES_MAX, ClientSession
from quorate.clients.zookeeper.watches import ClientWatchManager
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.constants import PING_XID, Event, KeeperState, Op
from quorate.servers.zookeeper.protocol.handshake import (
    NO_PASSWORD,
    decode_connect_request,
    encode_connect_response,
    encode_expired_response,
)


class Core(ClientSession):
    """A session that records its events and replies."""

    def __init__(self) -> None:
        self.events: list[WatchedEvent] = []
        self.replies: list[Reply] = []
        super().__init__(1000, self.events.append, Random(1).randbytes, max_buffer=1000)

    def connect(self, session: int = 7) -> None:
        self.opened(0)
        self.received(encode_connect_response(1000, session, NO_PASSWORD, False), 0)

    def put(self, request: requests.Request) -> None:
        self.send(request, self.replies.append, 0)


def reply(xid: int) -> bytes:
    return struct.pack(">iiqi", 16, xid, 1, 0)


def test_unsent_request_is_distinguished_from_lost_request() -> None:
    core = Core()
    with pytest.raises(UnsentError, match="not connected"):
        core.put(requests.sync("/"))
    core.connect()
    core.put(requests.sync("/"))
    with pytest.raises(UnsentError, match="expected at most 1000"):
        core.put(requests.set_data("/", bytes(1000)))
    assert core.replies == []
    core.closed()
    assert [reply.unknown for reply in core.replies] == [True]


def test_pending_requests_are_bounded() -> None:
    core = Core()
    core.connect()

    def fill() -> None:
        for _ in range(OPEN_BYTES_MAX // 900):
            core.put(requests.set_data("/", bytes(900)))

    with pytest.raises(UnsentError, match="requests are outstanding"):
        fill()
    # The session can still be closed.
    core.put(requests.CLOSE)


@pytest.mark.parametrize("size", [-1, 4001])
def test_frame_length_is_checked_before_body_arrives(size: int) -> None:
    core = Core()
    core.connect()
    with pytest.raises(RemoteProtocolError, match="expected at most 4000"):
        core.received(struct.pack(">i", size), 0)


@pytest.mark.parametrize("frame", [reply(2), reply(1)[:-1], struct.pack(">ii", 4, 1), reply(-8)])
def test_unexpected_response_is_protocol_error(frame: bytes) -> None:
    core = Core()
    core.connect()
    core.put(requests.get_data("/"))
    with pytest.raises(RemoteProtocolError):
        core.received(frame + reply(1), 0)
    assert core.replies == []


def test_new_session_starts_after_expiry() -> None:
    core = Core()
    core.connect()
    core.put(requests.get_data("/", watch=True))
    core.closed()
    core.opened(0)
    assert decode_connect_request(core.out[0][4:]).session == 7
    core.received(encode_expired_response(False), 0)
    assert core.must_close
    assert core.events[-1] == WatchedEvent(Event.NONE, KeeperState.EXPIRED)
    core.closed()
    core.opened(0)
    assert decode_connect_request(core.out[0][4:]).session == 0


@pytest.mark.slow
def test_many_watches_are_restored_in_several_requests() -> None:
    watches = ClientWatchManager()
    paths = [f"/{number:05}" + "x" * 1000 for number in range(500)]
    for number, path in enumerate(paths):
        watches.add((requests.get_data, requests.get_children, requests.add_watch)[number % 3](path, True), True)
    bodies = [body for _, body in watches.pack(1)]
    assert max(map(len, bodies)) < 140_000
    assert [sum(path.encode() in body for body in bodies) for path in paths] == [1] * len(paths)


def test_persistent_watches_are_restored_with_set_watches2() -> None:
    watches = ClientWatchManager()
    watches.add(requests.get_data("/data", watch=True), True)
    assert [op for op, _ in watches.pack(1)] == [Op.SET_WATCHES]
    watches.add(requests.add_watch("/persistent"), True)
    watches.add(requests.add_watch("/recursive", recursive=True), True)
    for path in ("/data", "/persistent", "/recursive"):
        watches.fired(Event.DELETED, path)
    [(op, body)] = watches.pack(1)
    assert op == Op.SET_WATCHES2
    none = struct.pack(">i", 0)
    assert body == b"".join(
        [
            struct.pack(">q", 1),
            none * 3,
            struct.pack(">ii", 1, 11),
            b"/persistent",
            struct.pack(">ii", 1, 10),
            b"/recursive",
        ]
    )


def test_paused_process_reads_input_before_timing_out() -> None:
    """The server was not silent: its data is waiting in the socket buffer."""
    core = Core()
    core.connect()
    timeout = core.timeout_ms * MILLISECOND
    core.tick(0)
    core.tick(2 * timeout)
    still_open = not core.must_close
    core.received(struct.pack(">iiqi", 16, PING_XID, 1, 0), 2 * timeout)
    ticks = [2 * timeout]
    while not core.must_close:
        ticks.append(core.tick(ticks[-1]))
    assert still_open
    assert ticks[-1] == 2 * timeout + timeout * 2 // 3, "a silent server times out on schedule"
