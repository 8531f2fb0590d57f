"""The PostgreSQL participant on a session that fails at a chosen moment."""

from unittest.mock import Mock

import pytest
from tests.libraries.unit.transactions.memory import World

from quorate.sql import session as sessions
from quorate.transactions.errors import BranchEndedError, ConnectionBrokenError, StepTimeoutError, VotedNoError
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import PostgresBranch, PostgresParticipant
from quorate.transactions.protocol.participant import Branch


@pytest.mark.parametrize("voted", [False, True])
@pytest.mark.parametrize("error", [StepTimeoutError, ConnectionBrokenError])
def test_branch_that_ended_on_its_connection_is_not_called_aborted_if_the_server_falls_silent(
    error: type[Exception], voted: bool
) -> None:
    """The application may have committed the branch, and only its own session could show that."""
    world = World()
    branch = Branch(world.gtid(), "db")
    session = Mock(spec=["state", "execute", "blocks", "disconnect", "detach"])
    session.state.return_value = sessions.IDLE
    session.execute.side_effect = error("no response")
    participant = PostgresParticipant("db", Pool("db", Mock(return_value=session)), "db")
    participant._begun[branch.gtid.text] = PostgresBranch(session, read_only=False)
    if voted:
        with pytest.raises(VotedNoError):
            world.run(participant.prepare(branch))
    with pytest.raises(BranchEndedError, match="perhaps committed"):
        world.run(participant.rollback(branch))
