"""``consistency strict`` on a virtual network: the in-sync set, failovers, and the operator's commands."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from lab.simulation.sentinel.acl import User
from lab.simulation.sentinel.world import MASTER
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.config.agreement_state import VALUE_MAX
from quorate.servers.sentinel.monitor.instances import O_DOWN
from quorate.servers.sentinel.monitor.strict.in_sync_set import REPLICAS_MAX, InSyncSet, Position, SetMember
from quorate.servers.sentinel.protocol.resp import ReplyError


class Strict(Scenario):
    """A strict deployment in which all replicas have joined the set."""

    def __init__(self, seed: int = 1, **changes: object) -> None:
        super().__init__(seed, strict=True, **changes)
        self.until_set(*self.world.servers)
        self.wait_for_writes()

    def leading(self) -> int:
        """Return the sentinel that leads the agreement."""
        running = [sid for sid in self.world.sentinels if self.world.monitor(sid)]
        return next((sid for sid in running if self.monitor(sid).agreements.by_master[self.master(sid)].leading), 0)

    def in_sync(self) -> InSyncSet:
        sid = self.leading()
        strict = self.monitor(sid).strict(self.master(sid)) if sid else None
        return InSyncSet() if strict is None else strict.in_sync

    def until_set(self, *servers: int) -> None:
        expected = sorted([self.world.address(sid) for sid in servers])
        self.until(lambda: sorted([(one.host, one.port) for one in self.in_sync().members]) == expected)

    def wait_for_writes(self) -> None:
        """Run until WAIT acknowledges writes again."""
        promised = self.world.writers[0].promised
        before = len(promised)
        self.until(lambda: len(promised) > before + 5, 20 * SECOND)

    def assert_nothing_lost(self) -> None:
        self.wait_for_writes()
        data = self.world.redis_disks[self.world.leader()].data
        assert [key for writer in self.world.writers for key in writer.promised if key not in data] == []

    def restart(self, sid: int, age: int = 1000) -> None:
        """Restart a server from its snapshot of ``age`` seconds ago, and by default without data."""
        self.kill(sid)
        self.world.redis_disks[sid].roll_back(age, snapshot=True)
        self.world.start(sid)

    def wipe_sentinels(self) -> None:
        """Restart all sentinels with their initial files."""
        for sid in self.world.sentinels:
            self.kill(sid)
            self.world.disks[sid].wipe()
            self.world.invariants.wiped(sid)
        for sid in self.world.sentinels:
            self.world.start(sid)

    def recover(self, sid: int, server: int) -> list[ReplyError | None]:
        """Give a sentinel SENTINEL RECOVER. Return the list that receives the reply."""
        replies: list[ReplyError | None] = []
        strict = self.monitor(sid).strict(self.master(sid))
        assert strict is not None
        self.world.strict.allow_recovery(self.world.address(server)[0])
        strict.recover(*self.world.address(server), True, replies.append)
        return replies

    def followers(self) -> list[int]:
        return [sid for sid in self.world.sentinels if sid != self.leading()]

    def claim_for_another_group(self, sid: int) -> None:
        server = self.server(sid)
        self.events.clear()
        server.settings[b"cluster-announce-hostname"] = f"quorate-abc-1-{server.run_id}".encode()
        for connection in list(server.sessions):
            connection.close()

    def until_reported(self, problem: str) -> None:
        self.until(lambda: self.events and problem in self.events[-1][2], 20 * SECOND)

    def texts(self, event: str) -> list[str]:
        return [text for _, _, text in self.events if text.startswith(f"{event} ")]

    def until_refused(self, reason: str) -> None:
        self.until(lambda: self.events and reason in self.events[-1][2] + self.events[-2][2])
        assert any(reason in text for text in self.texts("-strict-error"))


@pytest.mark.slow
def test_failover_has_the_usual_events_and_takes_less_than_100_ms() -> None:
    scenario = Strict()
    leader, killed_at = scenario.leading(), scenario.now
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    assert scenario.now - killed_at < scenario.world.options["down_after"] + 100 * MILLISECOND
    scenario.assert_nothing_lost()
    assert " ".join(scenario.event_names(leader, killed_at)) == (
        "+try-failover +elected-leader +failover-state-select-slave -in-sync +new-epoch +selected-slave "
        "+failover-state-send-slaveof-noone +failover-state-wait-promotion +promoted-slave "
        "+failover-state-reconf-slaves +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done +failover-end "
        "+switch-master +slave +slave"
    )


@pytest.mark.slow
def test_failover_is_as_fast_if_the_leader_dies_with_the_master() -> None:
    scenario = Strict()
    killed_at = scenario.now
    scenario.kill(scenario.leading())
    scenario.kill(FIRST)
    scenario.until(lambda: len(scenario.texts("+switch-master")) == 2)
    assert scenario.now - killed_at < scenario.world.options["down_after"] + 100 * MILLISECOND
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_failover_waits_for_a_member_that_may_be_ahead() -> None:
    scenario = Strict()
    scenario.world.machines[FIRST + 1].pause(scenario.now + 3 * SECOND)
    scenario.kill(FIRST)
    scenario.until_refused("may have acknowledged writes, and is not available")
    assert scenario.world.leader() == FIRST
    scenario.until_switched(FIRST)
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_aborted_failovers_do_not_delay_one_that_can_succeed() -> None:
    scenario = Strict()
    for sid in scenario.world.sentinels:
        scenario.master(sid).retry_at = 1 << 62  # Each abort doubles the delay, by default up to 6 minutes.
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.texts("+switch-master"), SECOND)


@pytest.mark.slow
def test_failover_does_not_need_a_replica_that_has_left() -> None:
    scenario = Strict(replicas=3)
    scenario.kill(FIRST + 1)
    scenario.until_set(FIRST, FIRST + 2, FIRST + 3)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST)
    scenario.assert_nothing_lost()
    scenario.world.start(FIRST)
    scenario.world.start(FIRST + 1)
    scenario.until_set(*scenario.world.servers)


@pytest.mark.slow
def test_last_replica_stays_in_the_set() -> None:
    scenario = Strict(replicas=1)
    scenario.world.machines[FIRST + 1].pause(scenario.now + 2 * SECOND)
    scenario.run_for(3 * SECOND)
    assert scenario.texts("-in-sync") == []
    scenario.assert_nothing_lost()


@pytest.mark.slow
@pytest.mark.parametrize("age", [1, 1000])
def test_master_that_restarts_with_less_data_is_replaced_at_once(age: int) -> None:
    scenario = Strict(down_after=5 * SECOND)
    scenario.restart(FIRST, age)
    scenario.until(lambda: scenario.world.leader() != FIRST, SECOND)
    scenario.until_set(*scenario.world.servers)
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_restart_of_the_master_and_a_member_needs_the_operator() -> None:
    scenario = Strict()
    scenario.restart(FIRST)
    scenario.restart(FIRST + 1)
    scenario.until_refused("may have acknowledged writes, and has lost its data")
    assert scenario.world.redis_disks[FIRST + 2].data, "the empty master has emptied a replica"
    follower = scenario.followers()[0]
    assert scenario.execute(follower, "SENTINEL", "RECOVER", MASTER, "10.9.9.9", 1) != "OK"
    replies = scenario.recover(follower, FIRST + 2)
    scenario.until(lambda: replies)
    assert replies == [None]
    scenario.until(lambda: scenario.world.leader() == FIRST + 2)
    scenario.wait_for_writes()


@pytest.mark.slow
@pytest.mark.parametrize("forwarded", [False, True])
def test_recover_replies_after_its_commit(forwarded: bool) -> None:
    """The commit needs the vote of the sentinel that has forwarded the command, and that waits for the reply."""
    scenario = Strict(think=100 * MILLISECOND)
    leader, (follower, other) = scenario.leading(), scenario.followers()
    scenario.kill(other)
    replies = scenario.recover(follower if forwarded else leader, FIRST + 1)
    scenario.until(lambda: replies, 100 * MILLISECOND)
    master = scenario.in_sync().master
    assert replies == [None]
    assert master is not None
    assert (master.host, master.port) == scenario.world.address(FIRST + 1)


@pytest.mark.slow
def test_old_master_confirms_no_write_after_recover_has_replied() -> None:
    scenario = Strict()
    replies = scenario.recover(scenario.leading(), FIRST + 1)
    scenario.until(lambda: scenario.in_sync().replicas == ())
    scenario.world.machines[FIRST + 1].pause(scenario.now + 2 * SECOND)
    scenario.until(lambda: replies == [None])
    scenario.run_for(100 * MILLISECOND)
    scenario.world.writers[0].promised.clear()
    scenario.run_for(SECOND)
    scenario.until(lambda: scenario.world.leader() == FIRST + 1)
    scenario.until_set(*scenario.world.servers)
    scenario.assert_nothing_lost()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "code"), [("majority", "NOQUORUM"), ("leader", "NOQUORUM"), ("server", "ERR"), ("repeated", "ERR")]
)
def test_recover_that_is_not_committed_replies_with_an_error(fault: str, code: str) -> None:
    scenario = Strict(think=SECOND // 4)
    leader, followers = scenario.leading(), scenario.followers()
    for sid in {"majority": followers, "leader": [leader]}.get(fault, [FIRST + 1]):
        scenario.world.machines[sid].pause(scenario.now + 30 * SECOND)
    replies = scenario.recover(followers[0] if fault == "leader" else leader, FIRST + 1)
    if fault == "repeated":
        scenario.recover(leader, FIRST)
    scenario.until(lambda: replies, 20 * SECOND)
    assert [reply and reply.code for reply in replies] == [code]


@pytest.mark.slow
def test_group_that_has_lost_its_servers_to_another_leaves_a_restarted_one_alone() -> None:
    scenario = Strict(think=100 * MILLISECOND)
    for sid in scenario.world.servers:
        scenario.claim_for_another_group(sid)
    scenario.until_reported("other sentinels have managed it")
    scenario.restart(FIRST + 1)
    scenario.run_for(2 * SECOND)
    for sid in (FIRST, FIRST + 2):  # The next leader hears from the restarted server first.
        scenario.world.machines[sid].pause(scenario.now + 400 * MILLISECOND)
    scenario.kill(scenario.leading())
    scenario.run_for(SECOND)
    assert scenario.server(FIRST + 1).settings[b"cluster-announce-hostname"] == b""
    replies = scenario.recover(scenario.leading(), FIRST)
    scenario.until(lambda: replies == [None])
    scenario.until_set(*scenario.world.servers)
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_sentinels_that_have_all_lost_their_files_need_the_operator() -> None:
    """Their initial files name the first master, which has become a replica and then restarted empty as a master."""
    scenario = Strict(down_after=SECOND, think=100 * MILLISECOND)
    world = scenario.world
    scenario.restart(FIRST)
    scenario.until_switched(FIRST)
    scenario.until_set(*world.servers)
    master = world.leader()
    scenario.wipe_sentinels()
    scenario.restart(FIRST)
    scenario.until(lambda: any("other sentinels have managed it" in text for text in scenario.texts("-strict-error")))
    scenario.run_for(3 * SECOND)
    assert scenario.in_sync().master is None
    world.send(scenario.leading(), "SENTINEL", "RECOVER", MASTER, *world.address(master))
    scenario.until_set(*world.servers)
    scenario.until(lambda: not world.disagreement())
    assert world.leader() == master
    scenario.assert_nothing_lost()


@pytest.mark.slow
@pytest.mark.parametrize(("age", "late"), [(2, False), (1000, True)])
def test_new_sentinels_do_not_give_restarted_servers_a_master_with_less_data(age: int, late: bool) -> None:
    """After a power failure, no server has an epoch that shows the earlier sentinels."""
    scenario = Strict(think=100 * MILLISECOND)
    world = scenario.world
    scenario.run_for(2 * SECOND)
    scenario.wipe_sentinels()
    scenario.restart(FIRST, age)
    for sid in world.servers[1:]:
        scenario.kill(sid)
    if late:
        scenario.until_reported("is down, and there is no in-sync set yet")
    for sid in world.servers[1:]:
        world.start(sid)
    scenario.until_reported("has data that the master may lack")
    world.send(scenario.leading(), "SENTINEL", "RECOVER", MASTER, *world.address(FIRST + 1))
    scenario.until_set(*world.servers)
    assert world.leader() == FIRST + 1


@pytest.mark.slow
def test_sentinel_that_becomes_strict_keeps_asking_whether_the_master_is_down() -> None:
    scenario = Strict(quorum=3, think=100 * MILLISECOND)
    monitor, master = scenario.monitor(1), scenario.master(1)
    scenario.world.machines[2].pause(scenario.now + SECOND)
    scenario.kill(FIRST)
    scenario.run_for(700 * MILLISECOND)
    monitor.set_consistency(master, False)
    monitor.set_consistency(master, True)
    scenario.until(lambda: master.flags & O_DOWN, 5 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["+elected-leader", "-in-sync", "+promoted-slave"])
def test_failover_completes_after_its_leader_dies(step: str) -> None:
    scenario = Strict()
    scenario.world.event_triggers[step] = lambda sid: scenario.world.scheduler.after(0, scenario.kill, sid)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.texts("+switch-master"))
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_planned_failover_keeps_the_old_master_in_the_set() -> None:
    scenario = Strict()
    assert scenario.execute(scenario.leading(), "SENTINEL", "FAILOVER", MASTER) == "OK"
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement(), SECOND)
    scenario.assert_nothing_lost()
    assert scenario.texts("-in-sync") == []


@pytest.mark.slow
def test_planned_failover_of_a_hung_master_is_aborted_in_time() -> None:
    scenario = Strict(down_after=2 * SECOND)
    scenario.world.machines[FIRST].pause(scenario.now + 1500 * MILLISECOND)
    assert scenario.execute(scenario.leading(), "SENTINEL", "FAILOVER", MASTER) == "OK"
    scenario.until(lambda: scenario.texts("-failover-abort-slave-timeout"), 1100 * MILLISECOND)
    scenario.assert_nothing_lost()
    assert scenario.world.leader() == FIRST


@pytest.mark.slow
@pytest.mark.parametrize(
    ("user", "rules", "reason"),
    [
        (b"default", "on nopass ~* &* +@all", "'default' must end with -psync -sync -config|rewrite -acl|save"),
        (b"quorate-replica", "on nopass +psync +replconf +ping", "without a password or nopass"),
        (b"quorate-replica", "on >saved +psync +replconf +ping", "without a password or nopass"),
    ],
)
def test_server_that_is_not_set_up_is_reported_and_stays_outside(user: bytes, rules: str, reason: str) -> None:
    scenario = Strict()
    scenario.world.redis_disks[FIRST + 1].users[user] = User(rules)
    scenario.restart(FIRST + 1)
    scenario.until_refused(reason)
    scenario.until_set(FIRST, FIRST + 2)


@pytest.mark.slow
def test_password_that_config_rewrite_has_saved_with_the_epoch_is_reported() -> None:
    scenario = Strict()
    disk = scenario.world.redis_disks[FIRST + 1]
    epoch = scenario.server(FIRST + 1).settings[b"cluster-announce-hostname"]
    disk.users[b"quorate-replica"] = User("on >saved +psync +replconf +ping")
    scenario.restart(FIRST + 1)
    scenario.until(lambda: scenario.world.server(FIRST + 1))
    scenario.server(FIRST + 1).settings[b"cluster-announce-hostname"] = epoch
    scenario.until(lambda: any("without a password" in text for text in scenario.texts("-strict-error")), 2 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["master", "replica"])
def test_password_that_an_operator_has_reset_is_set_again(changed: str) -> None:
    """``ACL LOAD`` does this on a master. On Redis 8 and Valkey 9, it leaves the leader's connection open."""
    scenario = Strict(replicas=1, down_after=3 * SECOND, think=100 * MILLISECOND)
    if changed == "master":
        scenario.server(FIRST).users[b"quorate-replica"].apply("resetpass")
    else:
        scenario.server(FIRST + 1).settings[b"masterauth"] = b""
    scenario.server(FIRST).drop_replicas()
    scenario.assert_nothing_lost()


@pytest.mark.slow
def test_any_sentinel_takes_a_planned_failover() -> None:
    scenario = Strict()
    follower = scenario.followers()[0]
    scenario.world.send(follower, "SENTINEL", "FAILOVER", MASTER)
    scenario.until(lambda: scenario.world.leader() != FIRST, SECOND)


def test_replication_password_stays_out_of_logs_events_and_files(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    scenario = Strict()
    password = scenario.server(FIRST + 1).settings[b"masterauth"].decode()
    files = [scenario.world.disks[sid].disks[0].read("sentinel.conf").decode() for sid in scenario.world.sentinels]
    assert len(password) == 40
    assert password not in f"{caplog.text} {scenario.events} {files} {scenario.in_sync()}"


def test_largest_agreed_value_fits() -> None:
    position = Position((1 << 63) - 1, "d" * 40)
    member = SetMember("b" * 40, "h" * 255, 65535, "c" * 40, position)
    assert len(InSyncSet(position.offset, member, (member,) * REPLICAS_MAX, position).encode()) <= VALUE_MAX


@pytest.mark.parametrize(
    "data",
    [
        b"{",
        b"7",
        b"[1,null,[]]",
        b"[-1,null,[],[]]",
        b"[1,0,[],[]]",
        b'[1,["a","b\\nc",1],[],[]]',
        b"[1,null,[7],[]]",
        b"[1,null,[],0]",
        b'[1,null,[["a","b",1,"",[-1,""]]],[]]',
    ],
)
def test_malformed_agreed_value_is_rejected(data: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - the texts are those of several parsers
        InSyncSet.decode(data)
