"""The table of the shapes that a race's cycle can have. As in Elle, the kinds of its edges give it its name."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from quorate.explore.application.events import Role
from quorate.explore.application.workload import Point
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.graph import Access, Edge, Graph


class Explanation(NamedTuple):
    """The statements that cause a bug."""

    marks: Sequence[tuple[Access | None, Role]]
    """The statements to mark, beginning with the one whose line should be changed."""
    blamed: Point | None
    scope: str = ""
    """The text that, besides the blamed statement, tells this bug from others."""
    origin: Access | None = None
    """A statement of the faulty request, if that is not the one with the first mark."""


class Cycle:
    """An edge from ``first`` to another actor's access, after which the first actor goes on with ``second``."""

    def __init__(self, graph: Graph, first: Access, other: Access, second: Access) -> None:
        self.graph, self.first, self.other, self.second = graph, first, other, second

    def harm(self) -> tuple[int, ...]:
        """Return a sort key for the cycles that begin with the same edge."""
        other, second = self.other, self.second
        damage = bool(second.error), self.graph.is_damaged(second.point)
        if self.first.writes and other.command != "INSERT":
            return *damage, second.conflicts_with(other)
        is_harmless = other.command == "INSERT" and not (second.has_changed or second.error)
        same_data = second.writes_same_data(other), bool(second.writes & other.writes)
        return not is_harmless, *same_data, *damage, any(map(second.writes_same_data, self.graph.of(other)))

    # ---- The ways in which a cycle closes

    def writes_later(self) -> bool:
        # Most requests use a cache or a session, so a write elsewhere needs evidence of its own.
        is_related = self.second.service == self.first.service or self.graph.is_damaged(self.second.point)
        return bool(self.second.writes) and self.second.ended_at > self.other.visible_at and is_related

    def spans_pause(self) -> bool:
        paused_at, actor = self.graph.fault_at, self.first.actor
        between = (each for each in self.graph.history if each.at > paused_at and each.actor != actor)
        is_in_order = self.first.at <= paused_at < min(self.other.at, self.second.at)
        return is_in_order and any(map(self.second.conflicts_with, between))

    def overtakes_request(self) -> bool:
        return self.graph.outcome.with_own_job and self.spans_pause()

    def fills_cache(self) -> bool:
        graph, store = self.graph, self.second
        if not self.first.is_sql or self.first.writes or store.service != "redis" or not store.is_effect:
            return False
        is_stale = graph.has_stale_cache or (graph.is_damaged(store.point) and store.writes_same_data(self.clearing()))
        return is_stale and not any(access.is_sql and graph.is_damaged(access.point) for access in graph.history)

    def ends_in_server_error(self) -> bool:
        graph, read, deletion, use = self.graph, self.first, self.other, self.second
        if graph.damage or not graph.has_server_error or deletion.command != "DELETE" or use.at < deletion.at:
            return False
        # The request has given up after its last miss. An error page may query the table too, but not the row.
        misses = [own for own in graph.of(read) if own.has_missed_row_of(deletion)]
        return read.names_row_of(deletion) and (bool(use.writes and use.error) or use in misses[-1:])

    def undoes_claim(self) -> bool:
        """Return whether a worker takes a job back, as opposed to claiming one that both workers have found."""
        claim, other = self.first, self.other
        if not (claim.visible_at < other.at and self.repeats_job() and self.spans_pause()):
            return False
        claims_again = any(each.point == claim.point and each.at > other.at for each in self.graph.of(other))
        is_part_of_job = any(own.point == other.point and own.has_changed for own in self.graph.of(claim))
        return claims_again and (other is self.graph.of(other)[0] or not is_part_of_job)

    # ---- The traits that tell the shapes of one family apart

    def traits(self) -> set[str]:
        graph, first, other, second = self.graph, self.first, self.other, self.second
        # While a web app has a request, the statements of its scheduler seem to belong to that request.
        removes_job = other.command == "DELETE" and (first.is_background or other.is_background)
        has_same_read = any(each.point == first.point and each.actor != first.actor for each in graph.history)
        takes_same_job = has_same_read and second.point == other.point and (first.operation.is_poll or removes_job)
        traits = {
            other.command: other.is_sql and not (other.command == "DELETE" and first.writes),
            "overwrite": second.writes_same_data(other),
            "error": self.fails(),
            "both-succeed": graph.outcome.difference and graph.outcome.difference.impossible,
            "only-response": graph.changes and not (graph.damage or graph.has_failed or graph.has_stale_cache),
            "only-writes": first.writes and other.writes and second.writes,
            "two-services": first.service != second.service,
            "one-job": self.repeats_job() or takes_same_job,
            "early-release": self.early_release(),
            "early-clearing": self.clearing() is not other and self.clearing().at < second.at < other.visible_at,
        }
        return {name for name, holds in traits.items() if holds}

    def fails(self) -> bool:
        return bool(self.second.error) or (not self.second.has_changed and self.graph.has_server_error)

    def repeats_job(self) -> bool:
        return any({self.first.actor, self.other.actor} <= workers for workers in self.graph.repeaters)

    def clearing(self) -> Access:
        """Return the writer's invalidation of the cache, or else its change."""
        writes = [access for access in self.graph.of(self.other) if access.service == "redis" and access.writes]
        return max(reversed(writes), key=self.second.writes_same_data, default=self.other)

    def early_release(self) -> Access | None:
        """Return the release of a key that the writer has taken, and that the reader then takes before the commit."""
        read, change = self.first, self.other
        keys = [each for each in self.graph.history if each.is_effect and not each.is_sql and each.at < read.at]
        for release in (key for key in keys if key.actor == change.actor and change.at < key.at):
            uses = {(key.actor, key.at < change.at) for key in keys if key.writes_same_data(release)}
            if read.at < change.visible_at and {(change.actor, True), (read.actor, False)} <= uses:
                return release
        return None

    # ---- The statements to mark and to blame

    def the_write(self) -> Explanation:
        change = {"INSERT": Role.INSERT, "DELETE": Role.DELETE}.get(self.other.command, Role.CHANGE)
        write = Role.FAILED_WRITE if self.fails() else Role.STALE_WRITE
        read = Role.MISS if self.fails() else Role.SECOND_ACCESS
        marks = [(self.second, write if self.second.writes else read), (self.first, Role.READ), (self.other, change)]
        return Explanation(marks, self.second.point)

    def the_check(self) -> Explanation:
        """Blame the request's first check, because any of its later statements can miss the row."""
        check = next((own for own in self.graph.of(self.first) if own.can_see(self.other)), self.first)
        return Explanation(self.the_write().marks, check.point, "deleted")

    def the_unlock(self) -> Explanation:
        commit = next((access for access in self.graph.history if access.at == self.other.visible_at), None)
        marks = [(self.early_release(), Role.UNLOCK), (self.first, Role.READ), (commit, Role.LATE_COMMIT)]
        return Explanation(marks, self.other.point, "unlock")

    def the_reader(self) -> Explanation:
        between = (self.clearing(), Role.CHANGE if self.clearing() is self.other else Role.INVALIDATION)
        return Explanation([(self.first, Role.READ), between, (self.second, Role.STORE)], self.first.point)

    def the_clearing(self) -> Explanation:
        read, clearing, store = self.the_reader().marks
        # If the writer holds the row's lock by then, the fix for a slow reader is a fix for this race too.
        blamed = self.first if self.other.at < self.clearing().at else self.clearing()
        return Explanation([clearing, read, (self.other, Role.CHANGE), store], blamed.point, origin=blamed)

    def the_requeue(self) -> Explanation:
        return Explanation([(self.other, Role.REQUEUE), (self.first, Role.CLAIM)], self.other.point, "requeue")

    def the_start(self) -> Explanation:
        first, other = self.first, self.other
        marks = [(self.second, Role.SECOND_ACCESS), (first, Role.FIRST_ACCESS), (other, Role.ACCESS_BETWEEN)]
        starts = {own for own, _ in self.graph.edges_of(Edge.ANY)} & {*self.graph.of(first)}
        # If a reader sees a writer's work half done, it does not matter at which of the tables that happens.
        alike = [own for own in starts if (own.point.names == first.point.names if other.writes else own.writes)]
        return Explanation(marks, min([first, *alike], key=lambda own: own.at).point, "cycle")


_Shape = tuple[str, Anomaly, Callable[[Cycle], Explanation]]
_SHAPES: Final[dict[tuple[Edge, Callable[[Cycle], bool]], Sequence[_Shape]]] = {
    (Edge.RW, Cycle.fills_cache): [
        ("early-clearing", Anomaly.EARLY_INVALIDATION, Cycle.the_clearing),
        ("", Anomaly.SLOW_READER, Cycle.the_reader),
    ],
    (Edge.ANY, Cycle.overtakes_request): [("", Anomaly.EARLY_JOB, Cycle.the_start)],
    (Edge.RW, Cycle.ends_in_server_error): [("", Anomaly.DELETED_ROW, Cycle.the_check)],
    (Edge.WW, Cycle.undoes_claim): [("", Anomaly.DUPLICATE_JOB, Cycle.the_requeue)],
    (Edge.RW, Cycle.writes_later): [
        ("early-release", Anomaly.EARLY_UNLOCK, Cycle.the_unlock),
        ("one-job", Anomaly.DUPLICATE_JOB, Cycle.the_write),
        ("DELETE", Anomaly.DELETED_ROW, Cycle.the_check),
        ("INSERT error", Anomaly.PHANTOM_ERROR, Cycle.the_write),
        ("INSERT", Anomaly.PHANTOM, Cycle.the_write),
        ("error", Anomaly.WRITE_CONFLICT, Cycle.the_write),
        ("overwrite both-succeed", Anomaly.CHECK_THEN_ACT, Cycle.the_write),
        ("overwrite only-response", Anomaly.READ_SKEW, Cycle.the_start),
        ("overwrite", Anomaly.LOST_UPDATE, Cycle.the_write),
        ("", Anomaly.WRITE_SKEW, Cycle.the_write),
    ],
    (Edge.ANY, Cycle.spans_pause): [
        ("one-job", Anomaly.DUPLICATE_JOB, Cycle.the_start),
        ("DELETE", Anomaly.DELETED_ROW, Cycle.the_check),
        ("only-writes two-services", Anomaly.DUAL_WRITE, Cycle.the_start),
        ("only-writes", Anomaly.WRITE_CYCLE, Cycle.the_start),
        ("", Anomaly.READ_SKEW, Cycle.the_start),
    ],
}
"""For a cycle's first edge and the way in which it closes: the traits, the name and the blame of each shape.

The first family that has a cycle explains the race, with its first row whose traits that cycle has.
"""


def explain_race(graph: Graph) -> tuple[Anomaly, Explanation]:
    if refusal := _refusal(graph):
        return refusal
    for (edge, closes), shapes in _SHAPES.items():
        for first, other in graph.edges_of(edge):
            cycles = (Cycle(graph, first, other, second) for second in graph.of(first) if second.at >= first.at)
            if cycle := max(filter(closes, cycles), key=Cycle.harm, default=None):
                traits = cycle.traits()
                anomaly, blame = next((name, blame) for needs, name, blame in shapes if {*needs.split()} <= traits)
                return Anomaly.EXPIRED_LOCK if graph.outcome.expires_session else anomaly, blame(cycle)
    # Many pauses show the same unknown bug, so the pause must not identify it.
    scope = " and ".join(graph.outcome.routes) or (graph.fault.point.app if graph.fault else "")
    return Anomaly.RACE, Explanation([(graph.fault, Role.PAUSED)], None, scope)


def _refusal(graph: Graph) -> tuple[Anomaly, Explanation] | None:
    """Explain a cycle that the server has found itself, and has broken by refusing a lock."""
    for victim in (access for access in graph.history if access.error):
        own, others = graph.of(victim), [each for each in graph.history if each.is_sql and each.actor != victim.actor]
        if "deadlock" in victim.error:
            # The survivor cannot send anything between the start of its wait and the victim's error.
            failed_at = max(at for at, event in enumerate(graph.outcome.events) if event.operation is victim.operation)
            blocked = next((other for other in reversed(others) if other.operation.sent_at <= failed_at), victim)
            locks = [each for each in own[: own.index(victim)] if each.writes or each.reads & {"update", "share"}]
            held = max(reversed(locks), key=lambda lock: (lock.is_sql, lock.conflicts_with(blocked)), default=None)
            marks = [(victim, Role.BLOCKED), (held, Role.LOCK), (blocked, Role.BLOCKED)]
            return Anomaly.DEADLOCK, Explanation(marks, min(victim.point, blocked.point), "deadlock")
        has_given_up = graph.has_failed and not any(each.is_effect and each.at > victim.at for each in own)
        if victim.error == "serialization_failure" and victim.reads and not victim.writes and has_given_up:
            marks = [(victim, Role.FAILED_LOCK), (next(filter(victim.can_see, others), None), Role.CHANGE)]
            return Anomaly.WRITE_CONFLICT, Explanation(marks, victim.point, "refused")
    return None
