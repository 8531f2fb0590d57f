"""Health over time: what expires without heartbeats, and what is removed after it was critical for long.

Every member hears every heartbeat and keeps every time to live, in memory. When one is over, the member asks for votes (``witnesses``) and writes the expiry.
The member that looks after the record (``members``) asks first. Only that member runs its other checks, and removes it after it was critical for long.

A vote is a promise: the member vouches for no further heartbeat of that check until the check's stamp changes. A late heartbeat is then written to the record.
That raises the stamp, and an expiry is written only over the stamp that was voted on.
"""

import logging
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeVar

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.catalog import Catalogue
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import CRITICAL, TTL, Check, Instance, Key, Node
from quorate.registry.catalog.writer import Done
from quorate.registry.health.checks import KINDS, Probes
from quorate.registry.health.deadlines import Deadlines
from quorate.registry.health.links import Question
from quorate.registry.health.self_preservation import Preservation
from quorate.registry.health.witnesses import Witnesses

log = logging.getLogger(__name__)

EXPIRED: Final = "TTL expired"
_FIRST: Final = 20 * MILLISECOND
"""The member that looks after a record asks so long after the time to live: the others heard the heartbeat a little later."""
_OTHERS: Final = 250 * MILLISECOND
"""The other members ask so long after it."""
_AGAIN: Final = 200 * MILLISECOND
"""Until the change is written."""
_SPARED: Final = 1000 * MILLISECOND
"""A lease that self-preservation keeps is looked at so often."""
_VALID: Final = 2000 * MILLISECOND
"""Older votes are asked for again, for the members may have changed."""
_AT_ONCE: Final = 500
"""Polls and writes under way. With more, the votes would be too old before their write has its turn."""
_EXPIRY: Final = 0
_REMOVAL: Final = 1

Record = Instance | Node
_Record = TypeVar("_Record", Instance, Node)
Change = Callable[[Key, Callable[[Record | None], Record | None], Done], None]


def node_key(name: str) -> Key:
    """Of a node where instances have theirs, too."""
    return Key("", "", name)


def expires(check: Check) -> bool:
    """Whether the check has a time to live that runs."""
    return check.kind == TTL and (check.status != CRITICAL or check.remove_after_ms == 0)


def renews(before: Record | None, check: Check) -> bool:
    """Whether writing the check to the record counts as a heartbeat. An output does not: it may be written minutes after it came."""
    was = before.check(check.id) if before is not None else None
    return was is None or check.stamp > was.stamp or was._replace(output=check.output, stamp=check.stamp) != check


def stamped(edit: Callable[[_Record | None], _Record | None]) -> Callable[[_Record | None], _Record | None]:
    """The same edit, which also raises the stamps of the checks that it renews. The other checks keep theirs."""

    def stamp(before: Record, check: Check) -> Check:
        was = before.check(check.id) or check
        # above the version, so that a check which was removed and added again has a new stamp
        return check._replace(stamp=max(before.version, was.stamp) + 1 if renews(before, check) else was.stamp)

    def stamping(before: _Record | None) -> _Record | None:
        after = edit(before)
        if before is None or after is None or after is before:
            return after
        known = {check.id: check for check in before.checks}
        checks = (one if one.kind != TTL or one is known.get(one.id) else stamp(before, one) for one in after.checks)
        return after._replace(checks=tuple(checks))

    return stamping


class _What(NamedTuple):
    kind: int
    key: Key
    check: str

    def state(self, record: Record, check: Check) -> str:
        """What must stay the same from the decision to its write."""
        return f"{record.created}/{check.stamp}" if self.kind == _EXPIRY else str(record.modified)


class _Decision(NamedTuple):
    state: str
    asked: int
    """When the votes were asked for."""


class Health:
    """``change`` writes a record. The key of a node is its ``node_key``. The other members are reached through ``members_env``, with ``token``."""

    def __init__(
        self,
        env: Environment,
        catalogue: Catalogue,
        members: Members,
        probes: Probes,
        ensemble: Ensemble,
        members_env: Environment,
        token: str,
        change: Change,
        self_preservation: bool = False,
    ) -> None:
        self.witnesses = Witnesses(members_env, ensemble, members, token, self.hear, self.vouch, self._vote)
        self._env = env
        self._ensemble = ensemble
        self._catalogue = catalogue
        self._members = members
        self._probes = probes
        self._change = change
        self._deadlines: Deadlines[_What] = Deadlines(env, self._due)
        self._kept: dict[Key, list[_What]] = {}
        """Deadlines by record."""
        self._heard: dict[_What, int] = {}
        """When this member learned of the latest heartbeat, or of the check itself."""
        self._voted: set[_What] = set()
        """This member has voted for their expiry, at their present stamps."""
        self._overdue: OrderedDict[_What, None] = OrderedDict()
        """They wait in line for a poll, and have no deadline meanwhile."""
        self._syncing = False
        self._polls = 0
        """Under way."""
        self._ending: dict[Key, dict[_What, _Decision]] = {}
        """What is being written, or goes into the record's next write."""
        self._preservation: Preservation[_What] | None = Preservation(env) if self_preservation else None
        catalogue.listeners.append(lambda key, before, after: self._changed(key, before, after))
        catalogue.node_listeners.append(lambda name, before, after: self._changed(node_key(name), before, after))

    def hear(self, heartbeat: Question) -> None:
        """Begin the time to live anew."""
        record, check = self._find(heartbeat)
        if record is not None and check is not None and expires(check):
            self._renew(_What(_EXPIRY, heartbeat.key, check.id), record, check)

    def vouch(self, heartbeat: Question) -> bool:
        """Whether a heartbeat that this member has heard needs no write, as far as this member knows."""
        _, check = self._find(heartbeat)
        voted = _What(_EXPIRY, heartbeat.key, heartbeat.check) in self._voted
        return check is not None and check.status == heartbeat.state and not voted

    def members_changed(self) -> None:
        """Another member may look after a record now."""
        self.witnesses.members_changed()
        for key, instance in self._catalogue.all().items():
            self._changed(key, instance, instance)
        for name, node in self._catalogue.nodes().items():
            self._changed(node_key(name), node, node)

    def unheard(self, duration: int) -> None:
        """All heartbeats came ``duration`` earlier, also for the votes of this member."""
        self.witnesses.age(duration)
        self._heard = {what: when - duration for what, when in self._heard.items()}

    def age(self, duration: int) -> None:
        """Let time pass for checks, once every member counts it (``unheard``)."""
        self._deadlines.age(duration)

    def stop(self) -> None:
        self._kept.clear()
        self._overdue.clear()
        self._deadlines.clear()
        self._probes.stop()
        self.witnesses.stop()

    def _find(self, what: _What | Question) -> tuple[Record | None, Check | None]:
        key = what.key
        record = self._catalogue.instance(key) if key.service else self._catalogue.nodes().get(key.node)
        return record, record.check(what.check) if record is not None else None

    def _renew(self, what: _What, record: Record, check: Check) -> None:
        now = self._heard[what] = self._env.now()
        self._overdue.pop(what, None)
        wait = _FIRST if self._members.mine(record) else _OTHERS
        if self._preservation is not None and check.remove_after_ms == 0:
            self._preservation.keep(what)
            # all members count the leases in the same order, or each would end a share of its own
            wait = _OTHERS
        self._deadlines.set(what, now + check.ttl_ms * MILLISECOND + wait)

    def _silent(self, what: _What, check: Check, slack: int = 0) -> bool:
        """Whether this member has heard no heartbeat for the time to live."""
        return what in self._heard and self._env.now() - self._heard[what] + slack >= check.ttl_ms * MILLISECOND

    def _changed(self, key: Key, before: Record | None, after: Record | None) -> None:
        old = self._kept.pop(key, [])
        new: list[_What] = []
        run: list[Check] = []
        if after is not None and after.checks:
            mine = self._members.mine(after)
            run = [check for check in after.checks if mine and check.kind in KINDS]
            same = before is not None and before.created == after.created
            known = {check.id: check for check in before.checks} if before is not None and same else {}
            for check in after.checks:
                what = _What(_EXPIRY, key, check.id)
                if expires(check):
                    new.append(what)
                    was = known.get(check.id)
                    if was is None or was.stamp != check.stamp:
                        self._voted.discard(what)
                    if was is None or was._replace(output=check.output) != check:
                        self._renew(what, after, check)
                if mine and check.status == CRITICAL and check.remove_after_ms > 0:
                    removal = what._replace(kind=_REMOVAL)
                    new.append(removal)
                    if removal not in self._deadlines:
                        self._deadlines.set(removal, self._env.now() + check.remove_after_ms * MILLISECOND)
        self._probes.set(key, run)
        for what in old:
            if what not in new:
                self._forget(what, before.check(what.check) if before is not None else None)
        if new:
            self._kept[key] = new

    def _forget(self, what: _What, check: Check | None) -> None:
        if self._preservation is not None:
            if check is not None and self._silent(what, check, _OTHERS):
                # a lease that another member has ended counts here as well
                self._preservation.may_end(what)
            self._preservation.drop(what)
        self._deadlines.drop(what)
        self._heard.pop(what, None)
        self._voted.discard(what)
        self._overdue.pop(what, None)

    # ---- the end of a time

    def _due(self, what: _What) -> None:
        record, check = self._find(what)
        if record is None or check is None:
            return
        now = self._env.now()
        if self._preservation is not None and check.remove_after_ms == 0 and not self._preservation.may_end(what):
            self._deadlines.set(what, now + _SPARED)
        elif what.kind == _REMOVAL:
            self._deadlines.set(what, now + _AGAIN)
            self._end(what, _Decision(what.state(record, check), now))
        else:
            self._overdue[what] = None
            self._proceed()

    def _may_poll(self) -> bool:
        return bool(self._overdue) and self._polls + len(self._ending) < _AT_ONCE

    def _proceed(self) -> None:
        if not self._syncing and self._may_poll():
            self._syncing = True
            self._env.call_soon(lambda: self._ensemble.freshen(self._poll))

    def _poll(self, fresh: bool) -> None:
        """Ask about those that have waited longest. One that stays joins the end of the line again."""
        now = self._env.now()
        while self._may_poll():
            what, _ = self._overdue.popitem(last=False)
            self._deadlines.set(what, now + _AGAIN)
            record, check = self._find(what)
            if fresh and record is not None and check is not None and what not in self._ending.get(what.key, ()):
                state = what.state(record, check)
                decided = partial(self._decided, what, _Decision(state, now))
                self._polls += 1
                self.witnesses.poll(Question(what.key, check.id, state), check.ttl_ms * MILLISECOND, decided)
        self._syncing = False

    def _decided(self, what: _What, decision: _Decision, agreed: bool) -> None:
        self._polls -= 1
        if agreed:
            self._end(what, decision)
        self._proceed()

    def _vote(self, expiry: Question) -> bool:
        what = _What(_EXPIRY, expiry.key, expiry.check)
        record, check = self._find(what)
        if (
            record is None
            or check is None
            or what.state(record, check) != expiry.state
            or not self._silent(what, check)
        ):
            return False
        self._voted.add(what)
        return True

    def _end(self, what: _What, decision: _Decision) -> None:
        if what.key not in self._ending:
            self._ending[what.key] = {}
            self._env.call_soon(partial(self._write, what.key))
        if what not in self._ending[what.key]:
            log.info("%s: the time of its check %s is over", "/".join(filter(None, what.key)), what.check)
            self._ending[what.key][what] = decision

    def _write(self, key: Key) -> None:
        """All that is decided for the record goes into one write."""
        decisions = dict(self._ending[key])

        def edit(record: Record | None) -> Record | None:
            for what, decision in decisions.items():
                record = self._ended(record, what, decision)
            return record

        def written(_: str) -> None:
            for what in decisions:
                del self._ending[key][what]
            if self._ending[key]:
                self._write(key)
            else:
                del self._ending[key]
                self._proceed()

        self._change(key, edit, written)

    def _ended(self, before: Record | None, what: _What, decision: _Decision) -> Record | None:
        """The record after the decision; the same one if the decision no longer holds."""
        check = before.check(what.check) if before is not None else None
        if before is None or check is None or what.state(before, check) != decision.state:
            return before
        if self._env.now() - decision.asked > _VALID or (what.kind == _EXPIRY and not self._silent(what, check)):
            return before
        if what.kind == _REMOVAL or check.remove_after_ms == 0:
            return None if isinstance(before, Instance) else before
        last = f" (last output before timeout follows): {check.output}" if check.output else ""
        return before.with_check(check._replace(status=CRITICAL, output=f"{EXPIRED}{last}"))
