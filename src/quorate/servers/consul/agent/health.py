"""Runs the checks of an agent's own node, and deregisters services that stay critical.

After a restart, a TTL check remembers its last heartbeat, and other checks are critical until they have run.
"""

import logging
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.agent.state import LocalState, Record
from quorate.servers.registry.health.checks import KINDS, CheckRunner, RunScript, Secured
from quorate.servers.registry.health.deadlines import Deadlines
from quorate.servers.registry.state.records import CRITICAL, Check, Key

log = logging.getLogger(__name__)

_NO_CHECKS: Final = ()


class LocalHealth:
    """Runs the checks that are added to ``state``, and records their results there.

    ``state`` must still be empty when this object is created.
    """

    def __init__(
        self, env: Environment, state: LocalState, secured: Secured, script: RunScript | None, output_max: int
    ) -> None:
        """Start following ``state``. ``output_max`` limits the stored output of a check, in bytes."""
        self._output_max = output_max
        self._env = env
        self._state = state
        self._runner = CheckRunner(env, secured, self._report, script)
        self._removals: Deadlines[tuple[str, str]] = Deadlines(env, self._deregister)
        """The ``DeregisterCriticalServiceAfter`` deadlines, by service ID and check ID."""
        state.record_listeners.append(self._changed)

    def stop(self) -> None:
        """Stop all checks and timers."""
        self._state.record_listeners.remove(self._changed)
        self._runner.stop()
        self._removals.clear()

    def age(self, duration: int) -> None:
        """Move the deadlines of critical services ``duration`` nanoseconds earlier."""
        self._removals.age(duration)

    def _report(self, key: Key, id_: str, status: str, output: str) -> None:
        self._state.report(id_, status, output)

    def _limited(self, check: Check) -> Check:
        limit = min(check.definition.get("output_max", self._output_max), self._output_max)
        return check._replace(definition={**check.definition, "output_max": limit})

    def _changed(self, id_: str, before: Record | None, after: Record | None) -> None:
        checks = _NO_CHECKS if after is None else after.checks
        self._runner.set(Key("", id_, ""), [self._limited(check) for check in checks if check.kind in KINDS])
        failing = {one.id: one.remove_after_ms for one in checks if one.status == CRITICAL and one.remove_after_ms > 0}
        for check in _NO_CHECKS if before is None else before.checks:
            if failing.get(check.id) != check.remove_after_ms:
                self._removals.drop((id_, check.id))
        for check_id, delay_ms in failing.items():
            if id_ and (id_, check_id) not in self._removals:
                self._removals.set((id_, check_id), self._env.now() + delay_ms * MILLISECOND)

    def _deregister(self, ids: tuple[str, str]) -> None:
        instance = self._state.service(ids[0])
        if instance is not None:
            log.info("service %r is deregistered: its check %r has been critical for too long", *ids)
            self._state.remove_service(instance, lambda error: None)
