"""What Eureka's calls make of a record, as edits for ``Registry.change``."""

from collections.abc import Mapping
from typing import Any

from quorate.eureka.instance_info import MODIFIED, dirty_timestamp
from quorate.eureka.statuses import (
    PEER,
    SOURCE,
    report_check_status,
    report_id,
    reported,
    status,
    status_on_registration,
)
from quorate.registry.catalog.records import OUT_OF_SERVICE, UP, Check, Instance
from quorate.registry.registry import UNKNOWN, Edit, EditRejectedError

_RECEIVED = ("registrationTimestamp", "serviceUpTimestamp")
_OF_REGISTRY = ("owner", *Instance._fields[Instance._fields.index("created") :])


def registration(new: Instance, member: str, now: int, replicated: bool) -> Edit:
    """Older news than what is known are dropped. ``member`` owns a new record. ``replicated``: another server says so, and not the instance."""

    def edit(old: Instance | None) -> Instance:
        known = dict(new.extra[SOURCE])
        if replicated:
            known[PEER] = True
        override, reason, before, owner = new.override, "", "", member
        if old is not None:
            owner = old.owner or member
            if old.override:
                override, reason = old.override, old.reason
            if SOURCE in old.extra:
                if dirty_timestamp(old) > dirty_timestamp(new):
                    return old
                before = "" if replicated else status(old)
                if "serviceUpTimestamp" in old.extra[SOURCE]:
                    known["serviceUpTimestamp"] = old.extra[SOURCE]["serviceUpTimestamp"]
        new_ = new._replace(override=override, reason=reason, owner=owner, extra={SOURCE: known})
        result = _with_service_up_time(
            _with_reported_status(new_, status_on_registration(known.get("status", UP), override, before)), now
        )
        return old if old is not None and _same(old, result) else result

    return edit


def _same(old: Instance, new: Instance) -> bool:
    """But for when it was registered: another server tells every member of each registration."""

    def known(instance: Instance) -> dict[str, Any]:
        found = {name: value for name, value in instance.extra.get(SOURCE, {}).items() if name not in _RECEIVED}
        return found | {name: list(found[name]) for name in ("port", "securePort") if name in found}

    ours = {name: getattr(old, name) for name in _OF_REGISTRY}
    return known(old) == known(new) and old._replace(extra={}) == new._replace(extra={}, **ours)


def _with_service_up_time(instance: Instance, now: int) -> Instance:
    """Note the first time that it was UP."""
    known = instance.extra[SOURCE]
    if status(instance) != UP or "serviceUpTimestamp" in known:
        return instance
    return instance._replace(extra={**instance.extra, SOURCE: {**known, "serviceUpTimestamp": now}})


def _with_reported_status(instance: Instance, own: str) -> Instance:
    """The instance says that it has the status ``own``."""
    known = {name: value for name, value in instance.extra[SOURCE].items() if name != "status"}
    if own != UP:
        known["status"] = own
    changed = instance._replace(extra={**instance.extra, SOURCE: known})
    id = report_id(instance.id)
    if own == UP:
        return changed._replace(checks=tuple(check for check in changed.checks if check.id != id))
    return changed.with_check(Check(id, "Status of the instance", report_check_status(own, instance.override), own))


def heard_from(replicated: bool) -> Edit:
    """The instance's client speaks to a member now; or, ``replicated``, to another server."""

    def edit(old: Instance | None) -> Instance | None:
        if old is None or bool(old.extra.get(SOURCE, {}).get(PEER)) == replicated:
            return old
        known = {name: value for name, value in old.extra[SOURCE].items() if name != PEER}
        return old._replace(extra={**old.extra, SOURCE: known | ({PEER: True} if replicated else {})})

    return edit


def status_update(value: str, dirty_ms: int, now: int) -> Edit:
    """Set the instance's status from outside. ``dirty_ms``: the dirty timestamp that comes with it, 0 for none."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise EditRejectedError(UNKNOWN)
        if status(old) == value:
            return old
        new = old._replace(override=value, reason="")
        if SOURCE not in old.extra:
            return new
        # what it says of itself is found again when another face ends the override
        own = reported(old)
        return _with_service_up_time(
            _with_reported_status(_modified(new, dirty_ms), own if own in (UP, OUT_OF_SERVICE) else UP), now
        )

    return edit


def delete_status_override(value: str, dirty_ms: int) -> Edit:
    """Remove the override. The instance has the status ``value`` until it says something."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise EditRejectedError(UNKNOWN)
        if not old.override:
            return old
        new = old._replace(override="", reason="")
        return _with_reported_status(_modified(new, dirty_ms), value) if SOURCE in old.extra else new

    return edit


def _modified(instance: Instance, dirty_ms: int) -> Instance:
    times = {"lastDirtyTimestamp": max(dirty_ms, dirty_timestamp(instance)), "actionType": MODIFIED}
    return instance._replace(extra={**instance.extra, SOURCE: {**instance.extra[SOURCE], **times}})


def metadata_update(added: Mapping[str, str]) -> Edit:
    """Add to the instance's metadata, or replace some of it."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise EditRejectedError(UNKNOWN)
        meta = {**old.meta, **added}
        if meta == old.meta:
            return old
        if SOURCE not in old.extra:
            return old._replace(meta=meta)
        known = {name: value for name, value in old.extra[SOURCE].items() if name != "actionType"}
        return old._replace(meta=meta, extra={**old.extra, SOURCE: known})

    return edit
