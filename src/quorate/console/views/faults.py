"""The Faults view.

It shows the fault buttons of ``quorate up --faults``, the timeline that the supervisor has recorded, and the *writer*,
a test client that counts lost writes (``console.writer``).
"""

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.cluster import messages
from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.cluster.inspection.errors import NotFoundError
from quorate.common.net.http.message import Request, Response, json_response
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.console.experiments import MECHANISMS
from quorate.console.explanation import Finding, explain
from quorate.console.language import _
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context
from quorate.console.writer import Writer
from quorate.console.writer_targets import TARGETS, Target
from quorate.errors import UsageError
from quorate.faults import ACTIONS, FIELDS, SERVICES, protocols

_FAULTS: Final = ("kill", "start", "pause", "resume", "cut", "heal", "add_rule", "remove_rules")
_WINDOW: Final = 1 * MINUTE
_WAIT_MAX: Final = 25 * SECOND
"""The longest time that an HTTP request waits for a rule to fire.

It is limited because the console exits when no request has arrived for 30 s.
"""
_POLL_INTERVAL: Final = 20 * MILLISECOND
_EVENTS_SHOWN: Final = 40
_AFTERMATH: Final = 1 * MINUTE
"""A change of role is attributed to a fault only within this time after the fault."""


class RoleSpan(NamedTuple):
    """A period in which a member had one role, in percent of the timeline."""

    role: str
    start: float
    width: float


async def supervised[Result](sources: Sources, use: Callable[[ControlClient], Result]) -> Result:
    """Call ``use`` with the supervisor's client. Raises ClusterError, or NotFoundError if there is no supervisor."""

    def request() -> Result:
        try:
            with closing(ControlClient(sources.data_dir)) as control:
                return use(control)
        except UsageError as error:
            raise ClusterError(str(error)) from None

    if not sources.data_dir:
        raise NotFoundError(_("the members are not run by `quorate up`"))
    return await asyncio.to_thread(request)


async def submit(sources: Sources, form: Query) -> Context | None:
    """Inject the fault that a button names, or start or stop a writer. Return the variables of a refused rule."""
    if form.text("writer"):
        _control_writer(sources, form)
        return None
    fault = form.required("fault")
    if fault not in _FAULTS:
        raise UsageError(
            _("there is no fault {name!r}, expected one of {choices}", name=fault[:40], choices=", ".join(_FAULTS))
        )
    if fault == "add_rule":
        try:
            await supervised(sources, lambda control: control.add_rule(**{name: form.text(name) for name in FIELDS}))
        except ClusterError as error:
            # The page may keep refreshing, because that leaves the form and its message alone.
            return {"typed": form, "rule_error": str(error), "refreshes": True}
    elif fault == "remove_rules":
        id_ = form.required("id")
        await supervised(sources, lambda control: control.remove_rules(id_))
    else:
        command = messages.Heal() if fault == "heal" else messages.MEMBER_FAULTS[fault](form.required("member"))
        await supervised(sources, lambda control: control.send(command))
    return None


def _writer_of(sources: Sources, kind: type[Target]) -> Writer | None:
    return job if isinstance(job := sources.jobs.get(kind.source), Writer) else None


def _control_writer(sources: Sources, form: Query) -> None:
    """Start or stop a writer, according to the form's fields ``writer`` (a service), ``mode`` and ``stop``.

    Raises UsageError.
    """
    kind, mode = TARGETS.get(form.text("writer")), form.text("mode")
    if kind is None or getattr(sources, kind.source) is None:
        raise UsageError(_("this cluster has no writer for {service!r}", service=form.text("writer")[:40]))
    writer = _writer_of(sources, kind)
    if form.text("stop"):
        if writer is not None:
            writer.stop()
    elif mode not in kind.modes:
        raise UsageError(
            _(
                "the writer's mode is {mode!r}, expected {choices}",
                mode=mode[:40],
                choices=" or ".join(map(repr, kind.modes)),
            )
        )
    elif writer is not None and writer.state != "stopped":
        raise UsageError(_("the writer is running; stop it first"))
    else:
        sources.jobs[kind.source] = Writer(kind, mode, require(sources.connect))


async def api(sources: Sources, request: Request, query: Query) -> Response:
    """Serve the rules and the request log as JSON (faults.md). A rule that never fired gives status 409."""
    try:
        if query.path == "faults/wait":
            await _wait(sources, query)
        return await supervised(sources, partial(_serve_api, request, query))
    except (ClusterError, UsageError) as error:
        return json_response({"error": str(error)}, 400)
    except (ValueError, RecursionError) as error:
        return json_response({"error": f"the body is not a rule in JSON: {error}"}, 400)


async def _wait(sources: Sources, query: Query) -> None:
    """Return when the rule has fired or is gone, or after the timeout.

    This polls the supervisor, because a blocking wait would occupy one of the few worker threads.
    """
    id_, timeout, longest = query.required("id"), query.number("timeout"), _WAIT_MAX / SECOND
    if timeout is not None and timeout > longest:
        raise UsageError(f"the timeout is {timeout}, expected at most {longest:g} seconds")
    until = time.monotonic() + (longest if timeout is None else timeout)
    while time.monotonic() < until:
        rules = await supervised(sources, ControlClient.rules)
        if not any(str(rule["id"]) == id_ and not rule["fired"] for rule in rules):
            return
        await asyncio.sleep(_POLL_INTERVAL / SECOND)


def _serve_api(request: Request, query: Query, control: ControlClient) -> Response:
    if query.path == "faults/requests":
        if (service := query.text("service")) not in ("", *SERVICES):
            raise UsageError(f"the service is {service[:40]!r}, expected one of {', '.join(SERVICES)}")
        logged = control.requests(service or None)
        return json_response([{**one._asdict(), "time": round(one.time * 1000)} for one in logged])
    if request.method == "POST":
        fields = json.loads(request.body)
        if not isinstance(fields, dict) or fields.keys() - set(FIELDS):
            raise ValueError(f"expected an object with some of the fields {', '.join(FIELDS)}")
        return json_response(control.add_rule(**fields), 201)
    if request.method == "DELETE":
        rules = control.remove_rules(id=request.argument("id"))
        failure = control.never_fired(rules)
    elif query.path == "faults/wait":
        failure = control.wait_for_rule(query.required("id"), 0)
        rules = [rule for rule in control.rules() if str(rule["id"]) == query.text("id")]
    else:
        rules, failure = control.rules(), None
    return json_response({"error": failure}, 409) if failure else json_response(rules)


async def faults(sources: Sources, query: Query) -> Context:
    everyone, all_events, rules = await supervised(
        sources, lambda control: (control.members(), control.events(), control.rules())
    )
    services = list(dict.fromkeys(member.service for member in everyone))
    service = query.text("service") or services[0]
    if service not in services:
        raise NotFoundError(
            _(
                "the cluster does not run {service!r}; it has {choices}",
                service=service[:40],
                choices=", ".join(services),
            )
        )
    members = [member for member in everyone if member.service == service]
    events = [event for event in all_events if _service_of(event.member) in (service, "")]
    window, now = query.number("window") or _WINDOW // SECOND, time.time()
    kind = TARGETS.get(service)
    writer = _writer_of(sources, kind) if kind else None
    lanes = [lane(member.name, member.role, events, now, window) for member in members]
    return {
        "modes": kind.modes if kind and getattr(sources, kind.source) else (),
        "writer": writer and _counts(writer, everyone),
        "findings": _findings(writer, everyone, all_events) if writer else (),
        "mechanisms": MECHANISMS,
        "services": services,
        "service": service,
        "members": members,
        "partitioned": any(member.cut or member.lost for member in everyone),
        "selectors": protocols.load(service).selectors if service in SERVICES else (),
        "actions": ACTIONS,
        "typed": Query("", ()),
        "rule_error": "",
        "rules": [rule for rule in rules if rule["service"] == service],
        "window": window,
        "lanes": [*lanes, _writer_lane(writer, now, window)] if writer else lanes,
        "events": with_delays(events)[::-1][:_EVENTS_SHOWN],
    }


def _member_at(members: Sequence[messages.MemberStatus], address: str) -> str:
    port = address.rpartition(":")[2]
    return next((one.name for one in members if one.address.endswith(f":{port}")), "")


def _findings(
    writer: Writer, everyone: Sequence[messages.MemberStatus], events: Sequence[messages.Event]
) -> list[Finding]:
    """Explain the writer's result. Redis and its sentinels share a writer, so the events of both count."""
    names = {member.name for member in everyone if TARGETS.get(member.service) is type(writer.target)}
    own = [event for event in events if event.member in names or not event.member]
    return explain(writer.observed(partial(_member_at, everyone)), own, len(names))


def _counts(writer: Writer, members: Sequence[messages.MemberStatus]) -> Context:
    """Return a copy of the writer's state, because the page is rendered in another thread."""
    return {
        "state": "unavailable" if writer.state == "writing" and writer.unavailable else writer.state,
        "mode": writer.target.mode,
        "member": _member_at(members, writer.target.server),
        "acknowledged": len(writer.acknowledged),
        "unverified": len(writer.acknowledged) - writer.verified,
        "failed": writer.failed,
        "lost": len(writer.lost),
        "outages": [end - start for start, end in writer.outages],
        "errors": dict(writer.errors),
    }


def _writer_lane(writer: Writer, now: float, window: float) -> Context:
    changes = [(writer.started, "writing")] * (writer.state != "starting")
    for start, end in writer.outages:
        changes += [(start, "unavailable"), (end, "writing")]
    changes += [(writer.ended, "stopped")] * bool(writer.ended)
    events = [messages.Event(at, "writer", what) for at, what in changes if at < now]
    return lane("writer", writer.state, events, now, window)


def _service_of(member: str) -> str:
    return member.partition("/")[0]


def lane(name: str, present_role: str, events: Sequence[messages.Event], now: float, window: float) -> Context:
    """Return a member's roles, faults and elections during the last ``window`` seconds."""

    def percent(at: float) -> float:
        return round(min(max(100 - (now - at) / window * 100, 0), 100), 2)

    own = [event for event in events if event.member in (name, _service_of(name), "")]
    roles = [event for event in own if not (event.fault or event.election)]
    changes = [(percent(event.time), event.what) for event in roles] or [(0, present_role)]
    spans = [
        RoleSpan(role, start, max(round(end - start, 2), 0.3))
        for (start, role), (end, _next) in pairwise([*changes, (100, "")])
        if end > 0
    ]
    recent = [event for event in own if event.time > now - window]
    marks = [percent(event.time) for event in recent if event.fault]
    elections = [(percent(event.time), event.what) for event in recent if event.election]
    return {"member": name, "spans": spans, "faults": marks, "elections": elections}


def with_delays(events: Sequence[messages.Event]) -> list[Context]:
    """Pair each event with the seconds since the last fault, or None."""
    rows = []
    injected = float("-inf")
    for event in events:
        delay = event.time - injected
        rows.append({"event": event, "delay": None if event.fault or delay > _AFTERMATH // SECOND else delay})
        if event.fault:
            injected = event.time
    return rows
