"""Finds out what most members of a service report.

A Kafka broker, a sentinel or a Eureka server that is cut off from the others keeps responding with what it last knew.
One response therefore proves nothing. Any two majorities share a member, so a response on which a majority agrees does
not come only from a minority that was left behind. ZooKeeper, Consul and the key-value store need none of this, because
their leaders confirm a read.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator, Hashable, Iterable, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from quorate.cluster.inspection.errors import UnreachableError
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError

_NEXT_MEMBER_DELAY: Final = 500 * MILLISECOND
"""If no member has responded for this long, the next one is asked too."""
_LAST_MEMBER_DELAY: Final = 1 * SECOND
"""How long a response waits for the last members. A longer wait slows down each request while most members hang."""
VOTERS_MAX: Final = 7
"""The number of members that vote in a large cluster. It limits the requests while the cluster keeps changing."""
_UNCONFIRMED: Final[ContextVar[set[Hashable]]] = ContextVar("unconfirmed")


@contextmanager
def noting_results() -> Generator[None]:
    """Note the results that this block and its tasks get, for ``is_unconfirmed``."""
    with _UNCONFIRMED.set(set()):
        yield


def is_unconfirmed() -> bool:
    """Return whether no majority has agreed on the latest answer to some question in ``noting_results``."""
    return bool(_UNCONFIRMED.get(None))


class Vote(NamedTuple):
    """The part of a response that is compared with the others.

    Attributes:
        facts: Equal for members that agree.
        rank: If no facts have more votes than these, the highest rank wins.
        members: The addresses of all members, if the response names them. They then vote instead of the given ones,
            because two given addresses may lead to the same member.
    """

    facts: object
    rank: tuple[int, ...] = ()
    members: Sequence[str] = ()


class Majority:
    """Asks the members of one service in turn, until most of them agree. Tasks of one event loop may share it."""

    def __init__(self, voters_max: int = VOTERS_MAX) -> None:
        self._voters_max = voters_max
        self._trusted: list[str] = []
        """The members that agreed on the latest result. They are asked first."""

    async def ask[Response](
        self,
        addresses: Iterable[str],
        request: Callable[[str], Coroutine[Any, Any, Response]],
        vote_of: Callable[[Response], Vote],
        question: Hashable,
    ) -> tuple[str, Response]:
        """Return the response with the most votes, after the address of a member that sent it.

        If those votes are no majority, ``is_unconfirmed`` is true until a majority answers the same ``question``.

        Raises the error of a request if all of them fail. A member's refusal is preferred to an UnreachableError.
        """
        given = list(dict.fromkeys((*self._trusted, *addresses)))
        untried, asked = given, set[str]()
        in_flight: dict[asyncio.Task[Response], str] = {}
        responses: dict[str, Response] = {}
        votes: dict[str, Vote] = {}
        errors: list[QuorateError] = []
        winners: list[str] = []
        confirmed = is_settled = False
        try:
            while not is_settled and (untried or in_flight):
                if untried:
                    asked.add(address := untried[0])
                    in_flight[asyncio.create_task(request(address))], untried = address, untried[1:]
                delay = _NEXT_MEMBER_DELAY if untried else _LAST_MEMBER_DELAY
                done, _ = await asyncio.wait(in_flight, timeout=delay / SECOND, return_when=asyncio.FIRST_COMPLETED)
                if responses and not (done or untried):
                    break
                for task in done:
                    address = in_flight.pop(task)
                    try:
                        responses[address] = task.result()
                    except QuorateError as error:
                        errors.append(error)
                    else:
                        votes[address] = vote_of(responses[address])
                if votes:
                    voters, known = _voters(given, votes)[: self._voters_max], given[: self._voters_max]
                    untried = [address for address in dict.fromkeys((*voters, *known)) if address not in asked]
                    winners = _winners({one: votes[one] for one in voters if one in votes} or votes)
                    confirmed = len(voters) == 1 or 2 * len(set(winners) & set(voters)) > len(voters)
                    # Members that were left behind may not know the others, so most given addresses must agree too.
                    agreeing = sum(vote.facts == votes[winners[0]].facts for vote in votes.values())
                    is_settled = confirmed and 2 * agreeing > len(known)
        finally:
            for task in in_flight:
                if not task.cancel():
                    task.exception()
        if not winners:
            raise min(errors, key=lambda error: isinstance(error, UnreachableError))
        self._trusted = winners
        questions = _UNCONFIRMED.get(set())
        (questions.discard if confirmed else questions.add)((self, question))
        return winners[0], responses[winners[0]]


def _voters(given: Sequence[str], votes: dict[str, Vote]) -> list[str]:
    """Return the members whose votes count, in the order in which to ask them."""
    named = dict.fromkeys(member for vote in votes.values() for member in vote.members)
    ordered = dict.fromkeys((*votes, *given, *named))
    return [address for address in ordered if address in named or not named]


def _winners(votes: dict[str, Vote]) -> list[str]:
    """Return the largest group of members that agree."""
    sides = [[address for address, other in votes.items() if other.facts == vote.facts] for vote in votes.values()]
    return max(sides, key=lambda side: (len(side), votes[side[0]].rank))
