"""``running_cluster`` notices the crashes that the supervisor hides by restarting a member."""

import os
import signal

import pytest
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow


def test_a_member_that_exits_by_itself_fails_the_test() -> None:
    def crash_after_an_injected_fault() -> None:
        with running_cluster(zookeeper=1) as cluster:
            member = cluster.zookeeper[1]
            member.kill()
            member.start()
            crashed = member.pid
            os.kill(crashed, signal.SIGKILL)
            wait_until(lambda: member.pid != crashed, TIMEOUT_S, "the supervisor notices the exit")

    with pytest.raises(AssertionError, match="zookeeper/1 exited by itself"):
        crash_after_an_injected_fault()
