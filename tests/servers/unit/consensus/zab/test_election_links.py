"""The election port: which link to a member stays, its limits, and its login."""

from collections.abc import Callable, Set

import pytest
from tests.servers.unit.consensus.zab.ports import OPTIONAL, REQUIRED, End, Ports
from tests.support.clock import Clock, ManualTimer
from tests.support.fake_connection import FakeConnection

from quorate.common.environment import Handler, Listener
from quorate.common.jute import INT
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.election_links import FIRST_OBSERVER_ID, ElectionLinks
from quorate.servers.consensus.zab.limits import IDENTIFIED_MAX, UNIDENTIFIED_MAX
from quorate.servers.consensus.zab.messages import Notification, State, Vote
from quorate.servers.consensus.zab.quorum_auth import QuorumSasl
from quorate.servers.consensus.zab.wire import (
    NOTIFICATION_MAX,
    UNKNOWN_OBSERVER,
    encode_initial_message,
    encode_notification,
)


class Port:
    address = ("one", 3888)

    def close(self) -> None: ...


class Network(Clock):
    """The network to member 2, which acts as QuorumCnxManager.handleConnection does. ``delay`` is one way, in ms."""

    def __init__(self, delay: int) -> None:
        super().__init__()
        self._delay = delay * MILLISECOND
        self._accept: list[Callable[[], Handler]] = []
        self._line: FakeConnection | None = None
        self._dialling: ManualTimer | None = None

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        self._accept.append(accept)
        return Port()

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        def connected() -> None:
            if FakeConnection(self, handler).sent:
                self._after(1, self.replace_link)

        self._after(2, connected)

    def replace_link(self) -> None:
        if self._line is not None:
            self._after(1, self._line.abort)
            self._line = None
        self._dialling = self._dialling or self._after(3, self._dialled)

    def _dialled(self) -> None:
        handler = self._accept[0]()
        self._line, self._dialling = FakeConnection(self, handler), None
        handler.received(encode_initial_message(2, "two:3888"))

    def _after(self, trips: int, callback: Callable[[], None]) -> ManualTimer:
        return self.call_at(self.now() + trips * self._delay, callback)


@pytest.mark.parametrize("delay", [1, 15, 40, 150, 300])
def test_the_link_settles_after_apache_restarts_its_election(delay: int) -> None:
    network = Network(delay)
    reports: list[frozenset[int]] = []
    links = ElectionLinks(network, 1, lambda sid, notification: None, reports.append)
    links.listeners.start([Address("one", 3888)])
    links.connect({1: [Address("one", 3888)], 2: [Address("two", 3888)]})
    network.go(20_000)
    network.replace_link()  # as after each reconfig
    network.go(20_000)
    settled = len(reports)
    network.go(20_000)
    assert reports[settled - 1 :] == [{2}]


OWN, SMALLER, LARGER = 500, 1, 900
VOTE = Notification(State.LOOKING, Vote(1, 0, 0), 1)
PACKED = encode_notification(VOTE)


def hello(sid: int) -> bytes:
    return encode_initial_message(sid, "announced:3888")


class Member(Ports):
    """Member 500, whose configuration also has the ``listed`` members."""

    def __init__(self, *listed: int, sasl: QuorumSasl | None = None, reconfigurable: bool = False) -> None:
        super().__init__()
        self.senders: list[int] = []
        self.reports: list[Set[int]] = []
        self.links = ElectionLinks(
            self, OWN, lambda sid, vote: self.senders.append(sid), self.reports.append, sasl, reconfigurable
        )
        self.links.listeners.start([Address("own", 3888)])
        self.configure(*listed)

    def configure(self, *listed: int) -> None:
        self.links.connect({sid: [Address(f"zk{sid}", 3888)] for sid in (OWN, *listed)})

    def next_dial(self) -> int:
        """Wait for a dial, and return the milliseconds."""
        waited = 0
        while not self.dials:
            assert waited < 2000
            self.go(20)
            waited += 20
        return waited


def closed(ends: list[End]) -> list[int]:
    return [number for number, end in enumerate(ends) if not end.is_open()]


def test_only_the_link_that_the_larger_sid_has_dialled_stays() -> None:
    member = Member(SMALLER, LARGER)
    ends = [member.answer(), member.answer(), member.call(hello(SMALLER) + PACKED), member.call(hello(LARGER) + PACKED)]
    assert [end.take() for end in ends[:2]] == [encode_initial_message(OWN, "zk500:3888")] * 2
    member.go(60_000)
    member.configure(SMALLER, LARGER)
    for sid in (SMALLER, LARGER, 7):
        member.links.send(sid, [VOTE])
    assert (closed(ends), [end.take() for end in ends]) == ([1, 2], [PACKED, b"", b"", PACKED])
    assert (member.reports, member.senders, member.dials) == ([{SMALLER}, {SMALLER, LARGER}], [LARGER], [])


def test_restarted_member_disappears_before_it_is_reachable_again() -> None:
    member = Member()
    ends = [member.call(hello(LARGER)) for _ in range(2)]
    member.go(60_000)
    assert (closed(ends), member.reports, member.dials) == ([0], [{LARGER}, set(), {LARGER}], [])


def test_call_of_a_smaller_sid_replaces_an_old_link() -> None:
    member = Member(SMALLER)
    old = member.answer()
    member.go(2000)
    member.call(hello(SMALLER))
    assert (old.is_open(), member.reports) == (False, [{SMALLER}, set()])
    member.next_dial()
    assert (member.reports, member.dialled) == ([{SMALLER}, set()], ["zk1"])


@pytest.mark.parametrize(
    ("listed", "reconfigurable", "dialled"),
    [(True, False, ["zk1"]), (False, False, []), (True, True, ["announced"]), (False, True, ["announced"])],
)
def test_announced_address_is_dialled_only_with_reconfiguration(
    listed: bool, reconfigurable: bool, dialled: list[str]
) -> None:
    member = Member(*[SMALLER] * listed, reconfigurable=reconfigurable)
    if listed:
        member.refuse()
    for _ in range(2):
        member.call(hello(SMALLER))
    member.go(5000)
    assert member.dialled == dialled


def test_non_members_cause_a_limited_number_of_dials_and_do_not_lock_out_a_member() -> None:
    member = Member(SMALLER, reconfigurable=True)
    member.refuse()
    for sid in range(2, 100):
        member.call(hello(sid))
    assert len(member.dials) == IDENTIFIED_MAX
    member.call(hello(SMALLER))
    assert member.dialled[IDENTIFIED_MAX:] == ["announced"]


@pytest.mark.parametrize(("sid", "age", "pause"), [(SMALLER, 0, 20), (LARGER, 0, 1000), (LARGER, 2000, 20)])
def test_backoff_grows_until_a_link_lasts(sid: int, age: int, pause: int) -> None:
    member = Member(sid)
    for expected in (20, 40, 80, 160, 320, 640, 1000):
        member.refuse()
        assert member.next_dial() == expected
    if sid == LARGER:
        member.refuse()
    end = member.answer() if sid == SMALLER else member.call(hello(sid))
    member.go(age)
    end.abort()
    assert member.next_dial() == pause
    assert member.reports == [{sid}, set()]


def test_closed_links_neither_listen_nor_dial() -> None:
    member = Member(SMALLER, LARGER)
    ends = [member.answer(), member.call()]
    member.refuse()
    member.links.close()
    assert (closed(ends), member.ports) == ([0, 1], {})
    member.go(5000)
    member.configure(SMALLER, LARGER)
    assert not member.dials


def test_fragmented_input_is_delivered_and_leaves_no_timeout() -> None:
    member = Member()
    end = member.call()
    for byte in hello(LARGER) + PACKED * 2:
        end.send(bytes([byte]))
    member.go(60_000)
    assert (member.senders, end.is_open()) == ([LARGER] * 2, True)


@pytest.mark.parametrize("data", [b"", hello(LARGER)[:-1], hello(LARGER) + PACKED[:-1]], ids=["none", "hello", "vote"])
def test_incomplete_input_times_out(data: bytes) -> None:
    member = Member()
    end = member.call(data)
    member.go(4999)
    assert end.is_open()
    member.go(1)
    assert not end.is_open()


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (hello(OWN), "our own sid 500"),
        (hello(-2), "with sid -2"),
        (hello(LARGER) + INT.pack(-1), "notification of -1 bytes from member 900"),
        (hello(LARGER) + INT.pack(NOTIFICATION_MAX + 1), "bytes from member 900"),
    ],
    ids=["own sid", "negative sid", "negative size", "large size"],
)
def test_invalid_input_is_a_protocol_error(data: bytes, problem: str) -> None:
    with pytest.raises(RemoteProtocolError, match=problem):
        Member().call(data)


def test_each_observer_without_a_sid_gets_its_own_id() -> None:
    member = Member()
    for _ in range(2):
        member.call(hello(UNKNOWN_OBSERVER) + PACKED)
    assert member.senders == [FIRST_OBSERVER_ID + 1, FIRST_OBSERVER_ID + 2]


def test_flood_from_one_address_evicts_only_connections_of_its_own_kind() -> None:
    member = Member(LARGER)
    listed = member.call(hello(LARGER))
    unlisted = [member.call(hello(1000 + number)) for number in range(IDENTIFIED_MAX + 1)]
    silent = [member.call() for _ in range(UNIDENTIFIED_MAX + 1)]
    assert (listed.is_open(), closed(unlisted), closed(silent)) == (True, [0], [0])
    silent[-1].abort()
    member.go()
    member.call()
    assert silent[1].is_open()


def test_member_that_does_not_read_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.zab.election_links.QUEUE_MAX", len(PACKED))
    member = Member()
    end = member.call(hello(LARGER))
    for _ in range(3):
        member.links.send(LARGER, [VOTE])
    assert (end.sent, end.is_open()) == (PACKED * 2, False)


# ---- Quorum SASL


@pytest.mark.parametrize("sasl", [REQUIRED, OPTIONAL])
def test_caller_is_reachable_only_after_its_login(sasl: QuorumSasl) -> None:
    member = Member(sasl=sasl)
    end = member.call(hello(LARGER))
    assert not member.reports
    end.log_in(then=PACKED)
    member.go(60_000)
    assert (member.reports, member.senders) == ([{LARGER}], [LARGER])


def test_dialled_member_is_reachable_only_after_our_login() -> None:
    member = Member(SMALLER, 2, sasl=REQUIRED)
    end, silent = member.answer(), member.answer()
    assert not member.reports
    end.sent = end.sent.removeprefix(encode_initial_message(OWN, "zk500:3888"))
    end.accept_login(then=PACKED)
    member.go(5000)
    assert (member.reports, member.senders, closed([end, silent])) == ([{SMALLER}], [SMALLER], [1])


def test_member_without_a_login_dials_without_one() -> None:
    member = Member(SMALLER, sasl=OPTIONAL)
    assert (member.answer().take(), member.reports) == (encode_initial_message(OWN, "zk500:3888"), [{SMALLER}])


def test_vote_without_a_required_login_is_refused() -> None:
    member = Member(sasl=REQUIRED)
    with pytest.raises(RemoteProtocolError, match="without a login"):
        member.call(hello(LARGER) + PACKED)
    assert (member.reports, member.senders) == ([], [])


SASL_MAGIC = bytes.fromhex("5f2435013501edcc")


@pytest.mark.parametrize(
    ("sasl", "data", "open_until", "reports"),
    [(REQUIRED, b"", 5000, []), (OPTIONAL, SASL_MAGIC, 1000, []), (OPTIONAL, b"", 60_000, [{LARGER}])],
)
def test_silent_caller_is_admitted_only_if_it_needs_no_login(
    sasl: QuorumSasl, data: bytes, open_until: int, reports: list[set[int]]
) -> None:
    member = Member(sasl=sasl)
    end = member.call(hello(LARGER) + data)
    member.go(open_until - 1)
    assert end.is_open()
    member.go(1)
    assert (end.is_open(), member.reports) == (bool(reports), reports)


@pytest.mark.parametrize(
    ("sasl", "sid", "dialled"), [(OPTIONAL, SMALLER, ["announced"]), (OPTIONAL, LARGER, []), (REQUIRED, SMALLER, [])]
)
def test_caller_that_hangs_up_before_a_login_is_dialled_only_if_it_needs_none(
    sasl: QuorumSasl, sid: int, dialled: list[str]
) -> None:
    member = Member(sasl=sasl, reconfigurable=True)
    member.call(hello(sid)).abort()
    member.go(5000)
    assert (member.dialled, member.reports) == (dialled, [])
