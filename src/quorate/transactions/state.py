"""The states of a transaction in its own process."""

from enum import StrEnum


class State(StrEnum):
    """A transaction's state. Applications see its value.

    ``prepare`` passes through COMMITTING. ABORTED is entered before the rollback runs, and is corrected if a prepared
    transaction turns out to have been decided otherwise.
    """

    ACTIVE = "active"
    PREPARED = "prepared"
    COMMITTING = "committing"
    COMMITTED = "committed"
    ABORTED = "aborted"
    IN_DOUBT = "in doubt"

    @property
    def is_open(self) -> bool:
        """True if the transaction can still be committed or rolled back."""
        return self in (State.ACTIVE, State.PREPARED)

    @property
    def has_ended(self) -> bool:
        return self in (State.COMMITTED, State.ABORTED, State.IN_DOUBT)

    def to(self, following: State) -> State:
        """Return ``following``, which must be a state that can follow this one."""
        assert following in _FOLLOWING[self], f"{self} cannot become {following}"
        return following


_FOLLOWING: dict[State, tuple[State, ...]] = {
    State.ACTIVE: (State.COMMITTING, State.ABORTED),
    State.PREPARED: (State.COMMITTING, State.ABORTED),
    State.COMMITTING: (State.PREPARED, State.COMMITTED, State.ABORTED, State.IN_DOUBT),
    State.ABORTED: (State.ABORTED, State.COMMITTED, State.IN_DOUBT),
    State.COMMITTED: (),
    State.IN_DOUBT: (),
}
