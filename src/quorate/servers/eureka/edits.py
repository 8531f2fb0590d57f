"""The changes that Eureka's operations make to an instance's record."""

from collections.abc import Callable, Mapping
from typing import Any

from quorate.servers.eureka.instance_info import MODIFIED, dirty_timestamp
from quorate.servers.eureka.statuses import (
    SOURCE,
    report_check_status,
    report_id,
    reported,
    status,
    status_on_registration,
)
from quorate.servers.registry.state.records import OUT_OF_SERVICE, UP, Check, Instance

Edit = Callable[[Instance], Instance]
"""Returns the changed record, or the same object if nothing changes."""
_RECEIVED = ("registrationTimestamp", "serviceUpTimestamp")


def registered(old: Instance | None, new: Instance, now: int, *, replicated: bool) -> Instance:
    """Return the record after the registration of ``new``. It is ``old`` if that has a newer dirty timestamp."""
    known = dict(new.extra[SOURCE])
    override, before = new.override, ""
    if old is not None:
        if dirty_timestamp(old) > dirty_timestamp(new):
            return old
        override = old.override or override
        before = "" if replicated else status(old)
        if "serviceUpTimestamp" in old.extra[SOURCE]:
            known["serviceUpTimestamp"] = old.extra[SOURCE]["serviceUpTimestamp"]
    own = status_on_registration(known.get("status", UP), override, before)
    result = _with_reported_status(new._replace(override=override, extra={SOURCE: known}), own)
    result = _with_service_up_time(result, now)
    return old if old is not None and _same(old, result) else result


def _same(old: Instance, new: Instance) -> bool:
    """Compare two records, ignoring the times at which the server received them."""

    def known(instance: Instance) -> dict[str, Any]:
        return {name: value for name, value in instance.extra[SOURCE].items() if name not in _RECEIVED}

    return known(old) == known(new) and old._replace(extra={}, modified_ms=0) == new._replace(extra={})


def _with_service_up_time(instance: Instance, now: int) -> Instance:
    """Record the first time at which the instance is UP."""
    known = instance.extra[SOURCE]
    if status(instance) != UP or "serviceUpTimestamp" in known:
        return instance
    return instance._replace(extra={**instance.extra, SOURCE: {**known, "serviceUpTimestamp": now}})


def _with_reported_status(instance: Instance, own: str) -> Instance:
    """Return the instance with ``own`` as the status that it reports."""
    known = {name: value for name, value in instance.extra[SOURCE].items() if name != "status"}
    if own != UP:
        known["status"] = own
    changed = instance._replace(extra={**instance.extra, SOURCE: known})
    id = report_id(instance.id)
    if own == UP:
        return changed._replace(checks=tuple(check for check in changed.checks if check.id != id))
    return changed.with_check(Check(id, "Status of the instance", report_check_status(own, instance.override), own))


def status_update(value: str, dirty_ms: int, now: int) -> Edit:
    """Return the edit that overrides the status. ``dirty_ms`` is the request's dirty timestamp, or 0."""

    def edit(old: Instance) -> Instance:
        if status(old) == value:
            return old
        new = old._replace(override=value, reason="")
        if SOURCE not in old.extra:
            return new
        own = reported(old)
        return _with_service_up_time(
            _with_reported_status(_modified(new, dirty_ms), own if own in (UP, OUT_OF_SERVICE) else UP), now
        )

    return edit


def delete_status_override(value: str, dirty_ms: int) -> Edit:
    """Return the edit that removes the override. The status is ``value`` until the instance reports another."""

    def edit(old: Instance) -> Instance:
        if not old.override:
            return old
        new = old._replace(override="", reason="")
        return _with_reported_status(_modified(new, dirty_ms), value) if SOURCE in old.extra else new

    return edit


def _modified(instance: Instance, dirty_ms: int) -> Instance:
    times = {"lastDirtyTimestamp": max(dirty_ms, dirty_timestamp(instance)), "actionType": MODIFIED}
    return instance._replace(extra={**instance.extra, SOURCE: {**instance.extra[SOURCE], **times}})


def metadata_update(added: Mapping[str, str]) -> Edit:
    """Return the edit that adds or replaces metadata entries."""

    def edit(old: Instance) -> Instance:
        meta = {**old.meta, **added}
        if meta == old.meta:
            return old
        if SOURCE not in old.extra:
            return old._replace(meta=meta)
        known = {name: value for name, value in old.extra[SOURCE].items() if name != "actionType"}
        return old._replace(meta=meta, extra={**old.extra, SOURCE: known})

    return edit
