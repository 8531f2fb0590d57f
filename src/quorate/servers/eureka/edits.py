"""The changes that Eureka's operations make to an instance's record, as edits for ``Registry.change``."""

from collections.abc import Mapping
from typing import Any

from quorate.servers.eureka.instance_info import MODIFIED, dirty_timestamp
from quorate.servers.eureka.statuses import (
    PEER,
    SOURCE,
    report_check_status,
    report_id,
    reported,
    status,
    status_on_registration,
)
from quorate.servers.registry.registry import UNKNOWN, Edit, EditRejectedError
from quorate.servers.registry.state.records import OUT_OF_SERVICE, UP, Check, Instance

_RECEIVED = ("registrationTimestamp", "serviceUpTimestamp")
_OF_REGISTRY = ("owner", *Instance._fields[Instance._fields.index("created") :])


def registration(new: Instance, member: str, now: int, replicated: bool) -> Edit:
    """Return the edit that registers ``new``, unless the existing record has a newer dirty timestamp.

    ``member`` becomes the owner of a new record. ``replicated`` is true if a peer sent the registration.
    """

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
    """Compare two records, ignoring the registration time: a peer sends each registration to every member."""

    def known(instance: Instance) -> dict[str, Any]:
        found = {name: value for name, value in instance.extra.get(SOURCE, {}).items() if name not in _RECEIVED}
        return found | {name: list(found[name]) for name in ("port", "securePort") if name in found}

    ours = {name: getattr(old, name) for name in _OF_REGISTRY}
    return known(old) == known(new) and old._replace(extra={}) == new._replace(extra={}, **ours)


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


def heard_from(replicated: bool) -> Edit:
    """Return the edit that records whether the instance's client talks to a peer (``replicated``) or to a member."""

    def edit(old: Instance | None) -> Instance | None:
        if old is None or bool(old.extra.get(SOURCE, {}).get(PEER)) == replicated:
            return old
        known = {name: value for name, value in old.extra[SOURCE].items() if name != PEER}
        return old._replace(extra={**old.extra, SOURCE: known | ({PEER: True} if replicated else {})})

    return edit


def status_update(value: str, dirty_ms: int, now: int) -> Edit:
    """Return the edit that overrides the status. ``dirty_ms`` is the request's dirty timestamp, or 0."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise EditRejectedError(UNKNOWN)
        if status(old) == value:
            return old
        new = old._replace(override=value, reason="")
        if SOURCE not in old.extra:
            return new
        # The reported status applies again when another API removes the override.
        own = reported(old)
        return _with_service_up_time(
            _with_reported_status(_modified(new, dirty_ms), own if own in (UP, OUT_OF_SERVICE) else UP), now
        )

    return edit


def delete_status_override(value: str, dirty_ms: int) -> Edit:
    """Return the edit that removes the override. The status is ``value`` until the instance reports another."""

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
    """Return the edit that adds or replaces metadata entries."""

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
