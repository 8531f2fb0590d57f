"""Founders, joiners, replaced disks and changed addresses, on whole hosts."""

from collections.abc import Callable
from typing import Any

import pytest

from lab.simulation.paxos import options
from lab.simulation.paxos import world as worlds
from lab.simulation.paxos.world import AcceptorPromises, Image, World
from quorate.common.disk import Sync, Write
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.admission import REVOKED
from quorate.servers.consensus.paxos.host import JOINING, Host, HostSettings
from quorate.servers.consensus.paxos.members import DIRECTORY, PEER, PaxosMember, pack
from quorate.servers.kv.protocol import commands

TIMEOUT = 100 * MILLISECOND
_OPTIONS = {"heartbeat": TIMEOUT // 4, "election_timeout": TIMEOUT, "lease": 0, "delay": MILLISECOND, "split": 0.0}


class Group:
    """A world without faults. ``listed``, ``ports`` and ``settings`` are what the operator has configured."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, size: int = 3, snapshots: int = 1000, **settings: Any) -> None:
        changes = {"members": size, "accept_quorum": 0, "snapshot_entries": snapshots, "kept_entries": 0, "chunk": 20}
        self.world = World(1, options.complete(1, _OPTIONS | changes | {"disk_latency": MILLISECOND}), False)
        self.world.started = set(self.world.sids)
        self.world.forgetful = True
        self.listed = dict.fromkeys(self.world.sids, self.world.first)
        self.ports = dict.fromkeys(self.world.sids, worlds.PORT)
        self.settings = settings
        self._directories = dict.fromkeys(self.world.sids, "first")
        monkeypatch.setattr(worlds, "HostSettings", self._settings)

    def _settings(self, sid: int, _: object, listen: tuple[str, int], **named: Any) -> HostSettings:
        address = (listen[0], self.ports[sid])
        own = PaxosMember(sid, {PEER: f"{address[0]}:{address[1]}"})
        members = [own if one == sid else self.world.member(one) for one in self.listed[sid]]
        return HostSettings(sid, members, address, directory=self._directories[sid], **named | self.settings)

    def __getitem__(self, sid: int) -> Host:
        host = self.world.host(sid)
        assert host is not None, self.world.failure
        return host

    def start(self, *sids: int) -> None:
        for sid in sids:
            self.world.start(sid)
        self.until(lambda: all(map(self.world.host, sids)))

    def kill(self, *sids: int) -> None:
        for sid in sids:
            self.world.kill(sid, powered=True)

    def replace(self, sid: int, *, joiner: bool = True, directory: str = "second") -> Image:
        """Give a stopped member an empty disk, and return the old one."""
        old = self.world.image(sid)
        for files in self.world.volumes(sid):
            files.wipe()
        for operation in (Write(JOINING, 0, [b""]), Sync(JOINING), Sync("")) if joiner else ():
            self.world.volumes(sid)[0].execute(operation)
        self.world.promises[sid], self._directories[sid] = AcceptorPromises(), directory
        return old

    def mount(self, sid: int, old: Image) -> None:
        self.world.mount(sid, old)
        self._directories[sid] = "first"

    def happens(self, condition: Callable[[], object]) -> bool:
        scheduler = self.world.scheduler
        end = scheduler.now + 30 * TIMEOUT
        while not condition() and scheduler.now < end and scheduler.step():
            assert not self.world.failure
        return bool(condition())

    def until(self, condition: Callable[[], object]) -> None:
        assert self.happens(condition), {sid: self[sid].problem for sid in self.world.incarnations}

    def ready(self, *sids: int) -> None:
        self.until(lambda: all(self[sid].ready for sid in sids))

    def has(self, sid: int, key: bytes) -> bool:
        service = self.world.service(sid)
        return service is not None and key in service.machine.store.current

    def write(self, key: bytes) -> None:
        leader = self.world.leader()
        service = self.world.service(leader)
        assert service is not None
        body = commands.commit_body([], [commands.Write(commands.PUT, key, b"")])
        self.world.enter(leader, service.submit, commands.pack_command(commands.COMMIT, body), lambda result: None)
        self.until(lambda: self.has(leader, key))

    def founded(self) -> Group:
        self.start(*self.world.first)
        self.ready(*self.world.first)
        for key in (b"a", b"b", b"c", b"kept"):
            self.write(key)
        self.until(lambda: all(self.has(sid, b"kept") for sid in self.world.first))
        return self


@pytest.mark.parametrize("snapshots", [2, 1000])
def test_log_stores_the_members_and_later_lists_are_ignored(monkeypatch: pytest.MonkeyPatch, snapshots: int) -> None:
    group = Group(monkeypatch, snapshots=snapshots).founded()
    assert group[1].group.peer.members[1].addresses == {PEER: "10.0.0.2:7000", DIRECTORY: "first"}
    group.kill(1, 2, 3)
    group.listed[1] = (1,)
    group.start(1)
    assert not group.happens(group.world.leader)
    assert "waiting for member 2, member 3" in str(group[1].problem)


@pytest.mark.parametrize("change", [{"accept_quorum": 1}, {"cluster": "other"}])
def test_settings_that_the_log_stores_cannot_change(monkeypatch: pytest.MonkeyPatch, change: dict[str, Any]) -> None:
    group = Group(monkeypatch).founded()
    group.kill(1)
    group.settings = change
    group.world.start(1)
    while not group.world.failure:
        group.world.scheduler.step()
    assert "the log was made with the cluster name 'quorate' and accept_quorum 0" in group.world.failure


@pytest.mark.parametrize("joiner", [False, True])
def test_only_a_late_founder_replaces_a_missing_one(monkeypatch: pytest.MonkeyPatch, joiner: bool) -> None:
    group = Group(monkeypatch)
    group.start(1, 2)
    group.ready(1, 2)
    group.write(b"kept")
    group.kill(1)
    group.replace(3, joiner=joiner)
    group.start(3)
    assert group.happens(lambda: group[3].ready and group.has(3, b"kept")) != joiner


def test_late_founder_completes_a_phase_2_quorum_that_elections_do_not_need(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch, accept_quorum=3)
    group.start(1, 2)
    assert not group.happens(group.world.leader)
    group.start(3)
    group.ready(1, 2, 3)


def test_joiners_begin_no_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch, adopts_best_log=True, recover="Restore a backup")
    for sid in (2, 3):
        group.replace(sid)
    group.start(1, 2, 3)
    assert not group.happens(group.world.leader)
    assert str(group[2].problem).endswith("Restore a backup")


def test_quorum_of_founders_begins_beside_a_joiner(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch)
    group.replace(3)
    group.start(3, 2, 1)
    group.ready(1, 2, 3)


def test_members_restart_while_a_joiner_replaces_a_founder_that_never_ran(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch)
    group.start(1, 2)
    group.ready(1, 2)
    group.replace(3)
    group.start(3)
    group.until(lambda: group[group.world.leader()].group.peer.members[2].journal == REVOKED)
    group.kill(3)
    group.write(b"kept")
    group.kill(1, 2)
    group.start(1, 2, 3)
    group.ready(1, 2, 3)


def test_founders_that_have_met_a_log_begin_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch).founded()
    group.kill(2, 3)
    group.until(lambda: not group.world.leader())
    for sid in (2, 3):
        group.replace(sid, joiner=False)
    group.start(2, 3)
    group.until(lambda: all(group.world.volumes(sid)[0].durable().exists(JOINING) for sid in (2, 3)))
    group.kill(1)
    assert not group.happens(group.world.leader)
    group.kill(2, 3)
    group.start(2, 3)
    assert not group.happens(group.world.leader)


def test_founders_that_a_cluster_does_not_list_get_its_log(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch, 1).founded()
    group.listed[2] = group.listed[3] = (1, 2, 3)
    group.start(2, 3)
    group.until(lambda: group.has(2, b"kept") and group.has(3, b"kept") and "not a member" in str(group[2].problem))
    assert all(group.world.volumes(sid)[0].durable().exists(JOINING) for sid in (2, 3))


@pytest.mark.parametrize("directory", ["first", "second"])
def test_member_is_admitted_only_after_its_snapshot(monkeypatch: pytest.MonkeyPatch, directory: str) -> None:
    group = Group(monkeypatch, snapshots=2).founded()
    leader = group.world.leader()
    sid, other = sorted({1, 2, 3} - {leader})
    group.kill(sid)
    group.replace(sid, directory=directory)
    group.start(sid)
    group.until(lambda: "fetching a snapshot" in str(group[sid].problem))
    group.kill(other)
    group.until(lambda: not group.world.leader())
    assert not group.happens(lambda: group.world.leader() or group[sid].ready)
    group.kill(sid)
    group.start(sid, other)
    group.ready(1, 2, 3)
    group.kill(leader)
    group.until(group.world.leader)
    assert group.has(sid, b"kept")


def test_old_disk_has_no_vote_even_beside_a_member_that_missed_the_admission(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch).founded()
    leader = group.world.leader()
    sid, other = sorted({1, 2, 3} - {leader})
    group.kill(sid)
    old = group.replace(sid)
    group.start(sid)
    group.until(lambda: sid in group[leader].group.peer.without_vote())
    group.until(lambda: sid not in group[leader].group.peer.without_vote())
    group.kill(other)
    group.write(b"late")
    group.kill(leader, sid)
    group.mount(sid, old)
    group.start(sid, other)
    assert not group.happens(group.world.leader)
    group.start(leader)
    group.ready(1, 2, 3)
    assert group.has(sid, b"late")


def test_candidate_without_a_vote_is_not_reported_as_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch, recover="Restore a backup").founded()
    group.kill(3)
    old = group.replace(3)
    group.start(3)
    group.ready(1, 2, 3)
    group.kill(1, 2, 3)
    group.mount(3, old)
    group.start(2, 3)
    group.until(lambda: group[2].group.leader == 3)
    assert str(group[2].problem).startswith("there is no quorum, and it is waiting for member 1")
    assert str(group[2].problem).endswith("Restore a backup")


def test_member_that_reaches_no_quorum_names_the_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch, recover="Restore a backup").founded()
    group.kill(2, 3)
    group.until(lambda: "waiting for member 2, member 3" in str(group[1].problem))
    assert str(group[1].problem).endswith("check the network. Restore a backup")


def test_leader_without_a_quorum_of_the_others_revokes_no_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch).founded()
    leader = group.world.leader()
    sid, other = sorted({1, 2, 3} - {leader})
    group.kill(sid, other)
    old = group.replace(sid, joiner=False)
    group.start(sid)
    group.until(lambda: not group.world.leader())
    group.kill(sid)
    group.mount(sid, old)
    group.start(sid)
    group.ready(leader, sid)


@pytest.mark.parametrize(
    ("size", "lost", "settings", "recovers"),
    [
        (2, [2], {}, True),
        (3, [2, 3], {}, False),
        (3, [2, 3], {"adopts_best_log": True}, True),
        (3, [3], {"accept_quorum": 3}, True),
        (3, [3], {"accept_quorum": 1}, False),
    ],
)
def test_group_without_a_quorum_of_logs_recovers_only_if_it_may(
    monkeypatch: pytest.MonkeyPatch, size: int, lost: list[int], settings: dict[str, Any], recovers: bool
) -> None:
    group = Group(monkeypatch, size, **settings).founded()
    sids = group.world.first
    group.kill(*sids)
    for sid in lost:
        group.replace(sid, joiner=False)
    group.start(*sids)
    assert group.happens(lambda: all(group[sid].ready and group.has(sid, b"kept") for sid in sids)) == recovers
    assert recovers or "has no vote: member" in str(group[1].problem)


@pytest.mark.parametrize("order", [(1, 2, 3), pytest.param((3, 2, 1), marks=pytest.mark.slow)])
def test_members_get_new_addresses_one_at_a_time(monkeypatch: pytest.MonkeyPatch, order: tuple[int, ...]) -> None:
    group = Group(monkeypatch).founded()
    for sid in order:
        group.kill(sid)
        group.ports[sid] = 7001
        group.start(sid)
        group.ready(1, 2, 3)
    group.until(
        lambda: all(one.addresses[PEER].endswith("7001") for sid in order for one in group[sid].group.peer.members)
    )
    group.kill(*order)
    group.start(*order)
    group.ready(*order)


def test_joiner_finds_the_leader_through_any_member(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch).founded()
    group.listed[4] = (group.world.leader() % 3 + 1,)
    group.start(4)
    group.until(lambda: group.has(4, b"kept"))


def test_change_of_the_members_is_reported_if_addresses_arrive_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch).founded()
    leader = group.world.leader()
    follower, removed = group[leader % 3 + 1], (leader + 1) % 3 + 1
    log, received = follower.group.peer.acceptor.log, follower.received
    addresses = b"".join(wire.pack_item(wire.ADDRESSES, [bytes(8), pack([])]))
    reported: list[int] = []
    monkeypatch.setattr(follower, "received", lambda sid, frame: received(sid, frame + addresses))
    monkeypatch.setattr(follower, "_role_changed", lambda: reported.append(len(log.members_of(log.decided))))
    group.world.enter(leader, group[leader].remove_member, removed, TIMEOUT, lambda error: None)
    group.until(lambda: 2 in reported)
