"""What Eureka's calls make of a record, as edits for ``Registry.change``."""

from collections.abc import Mapping
from typing import Any

from quorate.eureka.instance_info import MODIFIED, dirty
from quorate.eureka.statuses import FACE, PEER, passes, registered, report_id, reported, status
from quorate.registry.catalog.records import OUT_OF_SERVICE, UP, Check, Instance
from quorate.registry.registry import UNKNOWN, Edit, Refused

_RECEIVED = ("registrationTimestamp", "serviceUpTimestamp")
_OF_REGISTRY = ("owner", *Instance._fields[Instance._fields.index("created") :])


def registration(new: Instance, member: str, now: int, replicated: bool) -> Edit:
    """Older news than what is known are dropped. ``member`` owns a new record. ``replicated``: another server says so, and not the instance."""

    def edit(old: Instance | None) -> Instance:
        known = dict(new.extra[FACE])
        if replicated:
            known[PEER] = True
        override, reason, before, owner = new.override, "", "", member
        if old is not None:
            owner = old.owner or member
            if old.override:
                override, reason = old.override, old.reason
            if FACE in old.extra:
                if dirty(old) > dirty(new):
                    return old
                before = "" if replicated else status(old)
                if "serviceUpTimestamp" in old.extra[FACE]:
                    known["serviceUpTimestamp"] = old.extra[FACE]["serviceUpTimestamp"]
        new_ = new._replace(override=override, reason=reason, owner=owner, extra={FACE: known})
        result = _up(_said(new_, registered(known.get("status", UP), override, before)), now)
        return old if old is not None and _same(old, result) else result

    return edit


def _same(old: Instance, new: Instance) -> bool:
    """But for when it was registered: another server tells every member of each registration."""

    def known(instance: Instance) -> dict[str, Any]:
        found = {name: value for name, value in instance.extra.get(FACE, {}).items() if name not in _RECEIVED}
        return found | {name: list(found[name]) for name in ("port", "securePort") if name in found}

    ours = {name: getattr(old, name) for name in _OF_REGISTRY}
    return known(old) == known(new) and old._replace(extra={}) == new._replace(extra={}, **ours)


def _up(instance: Instance, now: int) -> Instance:
    """Note the first time that it was UP."""
    known = instance.extra[FACE]
    if status(instance) != UP or "serviceUpTimestamp" in known:
        return instance
    return instance._replace(extra={**instance.extra, FACE: {**known, "serviceUpTimestamp": now}})


def _said(instance: Instance, own: str) -> Instance:
    """The instance says that it has the status ``own``."""
    known = {name: value for name, value in instance.extra[FACE].items() if name != "status"}
    if own != UP:
        known["status"] = own
    changed = instance._replace(extra={**instance.extra, FACE: known})
    id = report_id(instance.id)
    if own == UP:
        return changed._replace(checks=tuple(check for check in changed.checks if check.id != id))
    return changed.with_check(Check(id, "Status of the instance", passes(own, instance.override), own))


def heard_from(replicated: bool) -> Edit:
    """The instance's client speaks to a member now; or, ``replicated``, to another server."""

    def edit(old: Instance | None) -> Instance | None:
        if old is None or bool(old.extra.get(FACE, {}).get(PEER)) == replicated:
            return old
        known = {name: value for name, value in old.extra[FACE].items() if name != PEER}
        return old._replace(extra={**old.extra, FACE: known | ({PEER: True} if replicated else {})})

    return edit


def overriding(value: str, changed: int, now: int) -> Edit:
    """Set the instance's status from outside. ``changed``: the dirty timestamp that comes with it, 0 for none."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise Refused(UNKNOWN)
        if status(old) == value:
            return old
        new = old._replace(override=value, reason="")
        if FACE not in old.extra:
            return new
        # what it says of itself is found again when another face ends the override
        own = reported(old)
        return _up(_said(_modified(new, changed), own if own in (UP, OUT_OF_SERVICE) else UP), now)

    return edit


def deciding_again(value: str, changed: int) -> Edit:
    """Remove the override. The instance has the status ``value`` until it says something."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise Refused(UNKNOWN)
        if not old.override:
            return old
        new = old._replace(override="", reason="")
        return _said(_modified(new, changed), value) if FACE in old.extra else new

    return edit


def _modified(instance: Instance, changed: int) -> Instance:
    times = {"lastDirtyTimestamp": max(changed, dirty(instance)), "actionType": MODIFIED}
    return instance._replace(extra={**instance.extra, FACE: {**instance.extra[FACE], **times}})


def annotating(added: Mapping[str, str]) -> Edit:
    """Add to the instance's metadata, or replace some of it."""

    def edit(old: Instance | None) -> Instance:
        if old is None:
            raise Refused(UNKNOWN)
        meta = {**old.meta, **added}
        if meta == old.meta:
            return old
        if FACE not in old.extra:
            return old._replace(meta=meta)
        known = {name: value for name, value in old.extra[FACE].items() if name != "actionType"}
        return old._replace(meta=meta, extra={**old.extra, FACE: known})

    return edit
