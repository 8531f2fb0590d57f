"""Finds the sequence numbers that no transaction can commit any more.

Events get their numbers in ascending order, but their transactions commit in any order. Once the number N has been
seen, only the transactions that are open at that time can commit a lower number. When those transactions have ended, no
new event can appear with a number up to N. The highest such N is called the *horizon*.

A transaction that only reads, such as a dump, does not hold the horizon back.
"""

from quorate.outbox.core import timings
from quorate.outbox.core.messages import Survey, SurveyResult


class Horizon:
    """Tracks the *horizon*: the highest sequence number up to which no new event can appear.

    It advances through *surveys*, which are queries that list the transactions that are writing to the outbox.

    Args:
        insert_time: The longest time for which a transaction stays invisible to surveys after it gets a number.
    """

    def __init__(self, insert_time: int) -> None:
        self.number = 0
        self.survey_at = 0
        self._insert_time = insert_time
        self._last = 0
        self._candidate = 0
        """The next value of the horizon. This number was seen before ``_writers`` was listed."""
        self._writers: frozenset[str] | None = None
        """The transactions that must end first. None until they have been listed."""

    def saw(self, number: int) -> None:
        self._last = max(self._last, number)

    def survey(self) -> Survey:
        return Survey(self.number, self._candidate, self._last)

    def on_survey(self, result: SurveyResult, now: int) -> None:
        self.saw(result.last)
        self.survey_at = now + timings.SURVEY
        self._writers = result.writers if self._writers is None else self._writers & result.writers
        if self._writers:
            return
        self.number, self._candidate, self._writers = self._candidate, self._last, None
        if self._candidate > self.number:
            self.survey_at += self._insert_time
