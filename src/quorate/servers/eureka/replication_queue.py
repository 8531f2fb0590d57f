"""The operations that wait for one peer. Mirrors the task queue of Eureka's ``PeerEurekaNode``.

As in Eureka, a task expires while the peer is unreachable: a registration or heartbeat after the instance's renewal
interval, and any other task after ``TASK_RETENTION``. A later heartbeat repairs a missed registration, and the end of
the lease repairs a missed cancellation. Nothing repairs a missed override. It must expire nevertheless, because it
could otherwise hit a later instance with the same ID.
"""

from enum import StrEnum
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.servers.eureka.instance_info import InstanceId, dirty_timestamp, instance_info, renewal_interval
from quorate.servers.eureka.leases import Leases
from quorate.servers.eureka.statuses import UNKNOWN, status
from quorate.servers.eureka.timings import TASK_RETENTION

BATCH_MAX: Final = 250
"""The maximum number of items per request, as in Netflix's server."""


class Action(StrEnum):
    """The actions of a replication batch."""

    REGISTER = "Register"
    HEARTBEAT = "Heartbeat"
    CANCEL = "Cancel"
    OVERRIDE = "StatusUpdate"
    DELETE_OVERRIDE = "DeleteStatusOverride"


class Task(NamedTuple):
    """An action that waits. Its item is made from the instance as it is when the batch is sent."""

    id: InstanceId
    action: Action


Tasks = dict[Task, int]
"""Tasks in their order, each with the time at which it expires."""


class ReplicationQueue:
    """Holds at most one task of each action for an instance."""

    def __init__(self, env: Environment, leases: Leases) -> None:
        self._env = env
        self._instances = leases.instances
        self._tasks: Tasks = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def add(self, id_: InstanceId, action: Action) -> None:
        """Append a task. Except for a cancellation, the instance must exist."""
        if action is Action.CANCEL:
            for other in Action:
                self._tasks.pop(Task(id_, other), None)
        retention = TASK_RETENTION
        if action in (Action.REGISTER, Action.HEARTBEAT):
            retention = renewal_interval(self._instances[id_]) * SECOND
        self._tasks[Task(id_, action)] = self._env.now() + retention

    def take(self, count: int) -> Tasks:
        """Remove the oldest ``count`` tasks, and return those that are still useful."""
        oldest = {task: self._tasks.pop(task) for task in list(islice(self._tasks, count))}
        return self._useful(oldest)

    def put_back(self, failed: Tasks) -> None:
        """Queue the tasks of a failed batch again, before the others. Drop all that have expired."""
        superseded = {task.id for task in self._tasks if task.action is Action.CANCEL}
        kept = {task: expiry for task, expiry in failed.items() if task.id not in superseded}
        self._tasks = self._useful(kept | self._tasks)

    def _useful(self, tasks: Tasks) -> Tasks:
        now = self._env.now()
        return {
            task: expiry
            for task, expiry in tasks.items()
            if expiry > now and (task.action is Action.CANCEL or task.id in self._instances)
        }

    def item(self, task: Task) -> dict[str, Any]:
        """Return the ``ReplicationInstance`` of a task that ``take`` has just returned."""
        (app, id_), action = task
        item: dict[str, Any] = {"appName": app, "id": id_, "action": action}
        if action is Action.CANCEL:
            return item
        instance = self._instances[task.id]
        if action in (Action.OVERRIDE, Action.DELETE_OVERRIDE):
            # Send the current override, because a later request may have reversed the one that queued this task. The
            # peer would adopt a real timestamp, which would hide a missed registration. Netflix's server needs one.
            action = Action.OVERRIDE if instance.override else Action.DELETE_OVERRIDE
            return item | {"action": action, "status": instance.override or status(instance), "lastDirtyTimestamp": 0}
        item |= {"lastDirtyTimestamp": dirty_timestamp(instance), "status": status(instance)}
        if action is Action.REGISTER:
            item |= {"overriddenStatus": instance.override or UNKNOWN, "instanceInfo": instance_info(instance, "")}
        return item
