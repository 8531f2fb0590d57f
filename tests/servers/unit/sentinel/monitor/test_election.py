"""Leader election: whom a sentinel votes for, when it stands itself, and how it counts."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import ME, OUTSIDER, Bench, change

from quorate.errors import StorageError
from quorate.servers.sentinel.monitor.election import EPOCH_LEAP
from quorate.servers.sentinel.monitor.epochs import highest_epoch

A, B = "s2" * 20, "s3" * 20
"""The ids of the first two other sentinels."""
LAST = "0" * 40
"""An id whose turn comes after theirs."""
LOST = "-failover-abort-not-elected"


def candidate(sentinels: int = 2, forced: bool = False, **voters: object) -> Bench:
    """Return a sentinel that has just started an election in epoch 1."""
    bench = Bench(1, sentinels)
    change(bench.voters, **voters)
    bench.start()
    if forced:
        bench.force_failover()
    else:
        bench.fail_master()
        bench.until(lambda: bench.events["+try-failover"])
    return bench


# ---- Voter


def test_vote_is_sent_only_after_it_is_saved() -> None:
    bench = Bench().start()
    bench.save_ms = 20
    assert bench.vote(5, A) == (A, 5)
    assert (bench.file.current_epoch, bench.saved.leader_epoch) == (5, 5)
    assert (bench.events["+new-epoch"], bench.events["+vote-for-leader"]) == (["5"], [f"{A} 5"])


def test_vote_that_cannot_be_saved_is_sent_to_one_candidate() -> None:
    bench = Bench().start()
    bench.disk_error = StorageError("full")
    assert bench.vote(5, A) == bench.vote(5, B) == (A, 5)


def test_there_is_one_vote_per_epoch_even_after_a_restart() -> None:
    bench = Bench().start()
    assert bench.vote(5, A) == (A, 5)
    bench.go(1100)
    assert bench.vote(5, B) == (A, 5)
    assert bench.events["+new-epoch"] == ["5"]
    bench.restart()
    assert bench.vote(5, B) == ("*", 0)
    assert bench.vote(4, B) == ("*", 5)
    assert bench.vote(6, B) == (B, 6)


def test_there_is_no_vote_in_an_epoch_below_the_current_one() -> None:
    bench = Bench().start()
    bench.hello(bench.voters[1], epoch=6)
    assert bench.vote(5, A) == ("*", 0)
    assert bench.config.current_epoch == 6


def test_vote_request_with_an_epoch_beyond_the_bound_changes_nothing() -> None:
    bench = Bench().start()
    assert bench.vote(2 * highest_epoch(bench.env.wall_ms()), A) == ("*", 0)
    assert (bench.config.current_epoch, bench.master.leader_epoch) == (0, 0)


def test_there_is_no_vote_for_the_leader_of_a_strict_master() -> None:
    bench = Bench(strict=True, auth_user="quorate-sentinel", auth_pass="secret").start()
    assert bench.vote(5, A) == ("*", 0)


@pytest.mark.parametrize(
    ("chosen", "state", "binds_ms"),
    [
        (OUTSIDER, "", 1000),
        (A, "quorate", 1000),
        (A, "redis", 1500),
        (A, "disconnected", 1000),
        (A, "sdown", 1000),
    ],
)
def test_vote_binds_for_a_while_against_other_candidates(chosen: str, state: str, binds_ms: int) -> None:
    bench = Bench(0, down_after_ms=500 if state == "sdown" else 4000)
    voter = bench.voters[0]
    voter.quorate = state == "quorate"
    bench.start(election_timeout=1500)
    if state == "disconnected":
        voter.kill()
    elif state == "sdown":
        voter.hang()
        bench.until("+sdown")
    assert bench.vote(1, chosen) == (chosen, 1)
    assert bench.vote(2, chosen) == (chosen, 2)
    bench.go(binds_ms - 10)
    assert bench.vote(3, B) == (chosen, 2)
    bench.go(10)
    assert bench.vote(4, B) == (B, 4)


def test_vote_binds_while_its_leader_reports_progress_but_at_most_for_two_failover_timeouts() -> None:
    bench = Bench(0, quorum=3, failover_timeout_ms=700).start()
    bench.voters[0].change(leading=1, down=False)
    bench.fail_master()
    assert bench.vote(1, A) == (A, 1)
    bench.go(1350)
    assert bench.vote(2, B) == (A, 1)
    bench.go(60)
    assert bench.vote(3, B) == (B, 3)


def test_progress_of_an_older_failover_does_not_prolong_a_vote() -> None:
    bench = Bench(0, quorum=4, down_after_ms=400).start()
    bench.voters[0].leading = 1
    bench.fail_master()
    assert bench.vote(2, A) == (A, 2)
    bench.go(1000)
    assert bench.vote(3, B) == (B, 3)


def test_candidate_withdraws_for_one_with_a_newer_epoch() -> None:
    bench = candidate(votes=False)
    assert bench.vote(1, A) == (ME, 1)
    assert not bench.events[LOST]
    assert bench.vote(2, A) == (A, 2)
    assert (len(bench.events[LOST]), bench.master.failover_state) == (1, "")


def test_own_lost_election_does_not_bind() -> None:
    bench = candidate(choice=OUTSIDER)
    bench.until(LOST)
    assert bench.vote(2, A) == (A, 2)


def test_leader_votes_for_no_other_candidate() -> None:
    bench = candidate()
    bench.replicas[0].obeys = False
    bench.until("+selected-slave")
    assert bench.vote(2, A) == (ME, 1)
    assert bench.master.failover_state == "wait_promotion"


def test_leader_that_still_reconfigures_replicas_keeps_its_vote() -> None:
    bench = Bench().start()
    change(bench.replicas, syncs=False)
    bench.fail_master()
    bench.until("+switch-master")
    assert bench.vote(2, A) == ("*", 1)


def test_forced_candidate_insists_until_it_has_lost() -> None:
    bench = candidate(forced=True, votes=False)
    bench.go(5)
    assert bench.vote(2, A) == (ME, 1)
    change(bench.voters, votes=True, choice=A, choice_epoch=2)
    bench.go(50)
    assert bench.vote(3, A) == (A, 3)
    assert bench.flags(bench.server) == set()


def test_sentinel_abstains_durably_after_a_switch_and_tells_only_one_candidate() -> None:
    bench = Bench().start()
    bench.switch(bench.replicas[0])
    bench.go(600)
    assert [bench.vote(5, one) for one in (A, B, A)] == [("*", 5), ("*", 0), ("*", 5)]
    assert bench.saved.leader_epoch == 5
    bench.monitor.reset("m", lambda _count: None)
    assert bench.vote(6, A) == (A, 6)


def test_abstention_does_not_replace_a_vote() -> None:
    bench = Bench().start()
    assert bench.vote(5, A) == (A, 5)
    bench.hello(bench.voters[0], bench.replicas[0].address, 4)
    assert bench.vote(5, B) == ("*", 0)


def test_new_master_is_protected_only_for_ten_seconds() -> None:
    bench = Bench(1, 1, down_after_ms=4000).start()
    bench.switch(bench.replicas[0])
    bench.go(9990)
    assert bench.vote(5, A) == ("*", 5)
    bench.go(10)
    assert bench.vote(6, A) == (A, 6)


def test_new_master_is_not_protected_once_it_is_silent_for_half_of_down_after() -> None:
    bench = Bench().start()
    bench.switch(bench.replicas[0])
    bench.replicas[0].kill()
    bench.go(490)
    assert bench.vote(5, A) == ("*", 5)
    bench.go(20)
    assert bench.vote(6, A) == (A, 6)


def test_new_master_is_not_protected_if_it_responds_but_is_in_sdown() -> None:
    bench = Bench(quorum=4).start(info_period=100)
    bench.hello(bench.voters[0], bench.replicas[0].address, 1)
    bench.until("+sdown")
    assert bench.vote(5, A) == (A, 5)


# ---- Candidate


def test_votes_are_requested_only_after_the_own_vote_is_saved() -> None:
    bench = Bench().start()
    bench.save_ms = 100
    bench.fail_master()
    bench.until(lambda: bench.events["+try-failover"])
    assert bench.ask() == (1, "*", 0)
    assert bench.flags(bench.server) >= {"failover_in_progress"}
    assert "force_failover" not in bench.flags(bench.server)
    assert bench.until(lambda: bench.voters[0].vote_requests) in (100, 101)
    assert (bench.file.current_epoch, bench.saved.leader_epoch) == (1, 1)
    assert (bench.events["+new-epoch"], bench.events["+vote-for-leader"]) == (["1"], [f"{ME} 1"])


def test_candidate_that_cannot_save_its_vote_is_elected() -> None:
    bench = Bench().start()
    bench.disk_error = StorageError("full")
    bench.fail_master()
    bench.until("+elected-leader")


def test_candidate_that_withdraws_during_its_save_requests_no_votes() -> None:
    bench = Bench().start()
    bench.save_ms = 20
    bench.fail_master()
    bench.until(lambda: bench.events["+try-failover"])
    assert bench.vote(2, A) == (A, 2)
    bench.go(900)
    assert not bench.master.requesting_votes
    assert (bench.voters[0].vote_requests, len(bench.events[LOST])) == ([], 1)


def test_save_of_an_earlier_candidacy_does_not_release_the_next_one() -> None:
    bench = Bench().start()
    bench.save_ms = 20
    bench.force_failover()
    bench.monitor.is_master_down("10.0.0.1", 6379, 2, A, lambda *_: None)
    bench.force_failover()
    bench.until(lambda: bench.voters[0].vote_requests)
    assert (bench.voters[0].vote_requests, bench.saved.leader_epoch) == ([3], 3)


def test_candidate_reports_its_election_in_plain_replies() -> None:
    bench = candidate(votes=False)
    bench.go(5)
    assert bench.ask() == (1, ME, 1)


@pytest.mark.parametrize(
    ("sentinels", "quorum", "supporters", "wins"),
    [(0, 1, 0, True), (2, 1, 0, False), (2, 2, 1, True), (2, 3, 1, False), (3, 2, 1, False), (3, 2, 2, True)],
)
def test_leader_needs_the_majority_and_the_quorum(sentinels: int, quorum: int, supporters: int, wins: bool) -> None:
    bench = Bench(1, sentinels, quorum=quorum).start()
    change(bench.voters[supporters:], choice=OUTSIDER)
    bench.fail_master()
    bench.until(lambda: bench.events["+elected-leader"] or bench.events[LOST], 150)
    assert (len(bench.events["+elected-leader"]), len(bench.events[LOST])) == (wins, not wins)


@pytest.mark.parametrize("reply", [{"choice": "*"}, {"choice_epoch": 2}, {"choice_epoch": 0}])
def test_abstention_or_vote_in_another_epoch_does_not_count(reply: dict[str, object]) -> None:
    bench = candidate(2, False, **reply)
    assert bench.until(LOST) < 5
    assert not bench.events["+elected-leader"]


def test_candidate_waits_for_a_vote_that_can_still_decide() -> None:
    bench = candidate(votes=False)
    bench.voters[0].change(votes=True, choice=OUTSIDER)
    bench.go(500)
    assert (bench.voters[0].vote_requests, bench.events[LOST]) == ([1], [])
    bench.voters[1].votes = True
    assert bench.until("+elected-leader") <= 101


def test_candidate_does_not_wait_for_a_disconnected_sentinel() -> None:
    bench = candidate(choice=OUTSIDER)
    bench.voters[1].kill()
    assert bench.until(LOST) < 5


@pytest.mark.parametrize(("election_timeout", "wait"), [(10_000, 1000), (300, 300)])
def test_election_without_replies_times_out_and_is_repeated_in_a_new_epoch(election_timeout: int, wait: int) -> None:
    bench = candidate(votes=False)
    bench.monitor.parameters.election_timeout = election_timeout
    assert wait <= bench.until(LOST) <= wait + 2
    change(bench.voters, votes=True)
    assert 20 <= bench.until("+switch-master") < 500
    assert bench.master.config_epoch == 2


def test_epoch_is_not_raised_while_too_few_sentinels_are_reachable() -> None:
    bench = Bench(1, 3, quorum=1).start()
    bench.voters[0].hang()
    bench.go(300)
    bench.server.kill()
    bench.go(900)
    bench.voters[1].kill()
    bench.go(600)
    assert bench.flags(bench.server) >= {"o_down"}
    assert bench.config.current_epoch == 0
    bench.voters[0].resume()
    assert bench.until("+elected-leader") < 110


@pytest.mark.parametrize("end", ["finished", "killed", "overdue"])
def test_sentinel_does_not_stand_while_another_one_leads(end: str) -> None:
    bench = Bench(1, failover_timeout_ms=500).start()
    leader = bench.voters[0]
    leader.leading = 1
    bench.fail_master()
    bench.go(400)
    assert not bench.events["+try-failover"]
    if end == "finished":
        leader.leading = 0
    elif end == "killed":
        leader.kill()
    waited = bench.until("+try-failover")
    assert 590 < waited < 750 if end == "overdue" else waited < 250


def test_leader_of_the_current_configuration_does_not_delay_the_next_failover() -> None:
    bench = Bench(1, config_epoch=1).start()
    bench.voters[0].leading = 1
    bench.fail_master()
    assert bench.until("+try-failover") < 100


def test_sentinel_does_not_stand_while_its_vote_binds() -> None:
    bench = last_in_turn()
    bench.server.kill()
    bench.go(900)
    assert bench.vote(1, A) == (A, 1)
    assert 1079 <= bench.until("+try-failover") <= 1085


def start_delay(bench: Bench) -> int:
    bench.fail_master()
    bench.until(lambda: bench.events["+odown"])
    return bench.until(lambda: bench.events["+try-failover"])


def test_sentinels_stand_one_slot_apart() -> None:
    ids, slots = [ME, A, B], []
    for my_id in ids:
        bench = Bench(0)
        bench.config.my_id = my_id
        others = [one for one in ids if one != my_id]
        bench.settings.sentinels = [
            known._replace(run_id=one) for known, one in zip(bench.settings.sentinels, others, strict=True)
        ]
        slots.append(start_delay(bench.start()) // 10)
    assert sorted(slots) == [0, 4, 8]


def last_in_turn(**settings: object) -> Bench:
    """Return a sentinel that stands 80 ms after ODOWN."""
    bench = Bench(1, 2, **settings)
    bench.config.my_id = LAST
    return bench.start()


def test_disconnected_sentinel_has_no_turn() -> None:
    bench = last_in_turn()
    bench.voters[0].kill()
    assert start_delay(bench) // 10 == 4


def test_slot_grows_with_the_duration_of_a_save() -> None:
    bench = last_in_turn()
    bench.save_ms = 50
    bench.monitor.flush_config(lambda _error: None)
    assert start_delay(bench) // 10 == 30


def test_each_lost_election_doubles_the_slot() -> None:
    bench = last_in_turn()
    change(bench.voters, choice=OUTSIDER)
    bench.fail_master()
    for slots in (160, 320, 640):
        bench.until(LOST)
        assert slots + 20 <= bench.until("+try-failover") <= slots + 306
    bench.server.running = True
    bench.until("-odown")
    bench.events.clear()
    assert start_delay(bench) // 10 == 8


@pytest.mark.parametrize("reason", ["recovery", "tilt", "reset", "removal", "forced", "strict"])
def test_scheduled_candidacy_is_dropped(reason: str) -> None:
    bench = last_in_turn(auth_user="quorate-sentinel", auth_pass="secret")
    change(bench.voters, votes=False)
    bench.server.hang()
    bench.until("+odown")
    if reason == "recovery":
        bench.server.resume()
    elif reason == "tilt":
        bench.tilt()
    elif reason == "reset":
        bench.monitor.reset("m", lambda _count: None)
    elif reason == "removal":
        bench.settings.quorum = 1
        bench.monitor.remove("m", lambda _error: None)
    elif reason == "forced":
        bench.force_failover()
    else:
        bench.monitor.set_consistency(bench.master, True)
    bench.go(200)
    assert bench.config.current_epoch == (reason == "forced")


# ---- SENTINEL FAILOVER


@pytest.mark.parametrize("choice", ["", "*"])
def test_forced_election_counts_votes_and_abstentions(choice: str) -> None:
    bench = candidate(forced=True, choice=choice)
    assert bench.flags(bench.server) == {"failover_in_progress", "force_failover"}
    assert bench.until("+elected-leader") < 5
    assert bench.master.failover_epoch == 1


def test_forced_election_proceeds_without_a_disk() -> None:
    bench = Bench().start()
    bench.disk_error = StorageError("full")
    bench.force_failover()
    assert bench.until("+elected-leader") < 5


@pytest.mark.parametrize(("state", "wait"), [("slow", 500), ("disconnected", 0), ("sdown", 0)])
def test_forced_election_waits_for_every_reachable_sentinel(state: str, wait: int) -> None:
    bench = Bench(1).start()
    if state == "disconnected":
        bench.voters[1].kill()
    else:
        bench.voters[1].hang()
    if state == "sdown":
        bench.until("+sdown")
    bench.force_failover()
    assert wait <= bench.until("+elected-leader") < wait + 5
    assert bench.master.failover_epoch == 1


@pytest.mark.parametrize("reset", [False, True])
def test_forced_election_without_a_majority_leads_in_a_distant_epoch_once_that_is_saved(reset: bool) -> None:
    bench = Bench(1).start()
    for voter in bench.voters:
        voter.kill()
    bench.save_ms = 20
    bench.force_failover()
    assert bench.until("+new-epoch") == 520
    assert not bench.events["+elected-leader"]
    if reset:
        bench.monitor.reset("m", lambda _count: None)
    bench.go(20)
    assert len(bench.events["+elected-leader"]) == (not reset)
    assert bench.master.failover_epoch == bench.saved.leader_epoch == bench.file.current_epoch > EPOCH_LEAP[0]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"choice": OUTSIDER}, {"choice": OUTSIDER}),
        ({"choice": "*", "choice_epoch": 0}, {"choice": "*", "choice_epoch": 0}),
        ({}, {"choice": OUTSIDER, "choice_epoch": 2}),
        ({"choice": OUTSIDER}, {"votes": False}),
    ],
    ids=["split", "no-votes", "other-epoch", "opponent-and-silence"],
)
def test_contested_forced_election_is_repeated(first: dict[str, object], second: dict[str, object]) -> None:
    bench = candidate(forced=True)
    bench.voters[0].change(**first)
    bench.voters[1].change(**second)
    bench.go(600 if "votes" in second else 10)
    assert (bench.ask(), bench.events["+elected-leader"]) == ((0, "*", 0), [])
    change(bench.voters, votes=True, choice="", choice_epoch=None)
    assert 1190 < bench.until("+elected-leader") < 1600
    assert (bench.master.failover_epoch, bench.events[LOST]) == (2, [])


@pytest.mark.parametrize(
    "reply",
    [{"choice": OUTSIDER}, {"choice": B}, {"choice": OUTSIDER, "quorate": False}, {"choice": A, "choice_epoch": 3}],
    ids=["third", "itself", "redis-for-third", "finished-failover"],
)
def test_forced_election_is_won_against_a_harmless_minority(reply: dict[str, object]) -> None:
    bench = Bench(1, config_epoch=3)
    bench.config.current_epoch = 3
    bench.voters[1].change(**reply)
    bench.start().force_failover()
    assert bench.until("+elected-leader") < 5


def test_forced_election_yields_to_a_redis_sentinel_that_may_lead_without_votes() -> None:
    bench = Bench(1)
    bench.voters[1].change(choice=B, quorate=False)
    bench.start().force_failover()
    assert 1300 <= bench.until(LOST) <= 1605
    assert (bench.config.current_epoch, bench.events["+elected-leader"]) == (1, [])


def test_forced_election_waits_for_another_leader_and_expires() -> None:
    bench = Bench(1, down_after_ms=4000, failover_timeout_ms=60_000).start()
    change(bench.voters, choice=A)
    bench.voters[0].leading = 1
    bench.force_failover()
    assert bench.until(LOST, 17_000) >= 15_000
    assert bench.config.current_epoch == 1


@pytest.mark.parametrize("choice", ["", "*"])
def test_supporter_in_a_minority_does_not_delay_a_forced_election(choice: str) -> None:
    bench = candidate(4, forced=True, votes=False)
    bench.voters[0].change(votes=True, choice=choice)
    assert bench.until("+elected-leader") < 510
    assert bench.master.failover_epoch > EPOCH_LEAP[0]
