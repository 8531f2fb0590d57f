"""The forms that produce a record, create and configure a topic, and reset a group's offsets.

A reset shows a preview first, and commits exactly the offsets in the preview. It is rejected if the group has members,
or has committed other offsets since the preview.
"""

import re
from typing import Final, get_args

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord, OffsetReset, ResetTarget
from quorate.console.forms import Form, Notice
from quorate.console.forms.fields import data_of, pairs_of
from quorate.console.language import _
from quorate.console.query import Query, natural, url
from quorate.console.sources import Sources, require
from quorate.console.views import Context
from quorate.errors import QuorateError, UsageError

_RESET: Final = re.compile(r"([\w.-]{1,249}):(\d{1,9}):(\d{0,18}):(\d{1,18})", re.ASCII)
"""An entry of a previewed plan: the topic, the partition, the previous offset if any, and the new one."""


def _kafka(sources: Sources) -> KafkaClient:
    return require(require(sources.writers).kafka)


def _page(title: str, path: str, query: Query) -> Context:
    """Describe a form for a topic or a group. ``path`` is the view to which the form links back."""
    name = query.required("name")
    return {"title": title, "subject": name, "back": url(path, name=name)}


async def _nothing(sources: Sources, query: Query) -> Context:
    return {}


async def _partition_count(sources: Sources, query: Query) -> Context:
    topic = await _kafka(sources).topic(query.required("name"), offsets=False)
    return {"fields": {"count": str(len(topic.partitions))}}


async def _produce(sources: Sources, query: Query, form: Query) -> str:
    key = data_of(form, "key") or None
    if form.text("tombstone") and key is None:
        raise UsageError(_("a tombstone requires a key"))
    value = None if form.text("tombstone") else data_of(form, "value")
    headers = [(name, text.encode(errors="surrogateescape")) for name, text in pairs_of(form, "headers")]
    record = NewRecord(value, key, headers, form.number("partition"))
    (stored,) = await _kafka(sources).produce(query.required("name"), [record])
    return url("kafka/record", name=stored.topic, partition=stored.partition, offset=stored.offset, done="produced")


async def _create(sources: Sources, query: Query, form: Query) -> str:
    name, config = form.required("topic").strip(), {key: value.strip() for key, value in pairs_of(form, "settings")}
    await _kafka(sources).create_topic(name, form.number("partitions"), form.number("replicas"), config)
    return url("kafka/topic", name=name, done="created")


async def _extend(sources: Sources, query: Query, form: Query) -> str:
    name = query.required("name")
    await _kafka(sources).alter_topic(name, natural("partitions", form.required("partitions")))
    return url("kafka/partitions", name=name, done="saved")


async def _setting(sources: Sources, query: Query) -> Context:
    name, key = query.required("name"), query.required("setting")
    for setting in await _kafka(sources).topic_settings(name):
        if setting.name == key:
            return {"fields": {"value": setting.value or "", "overridden": "1" if setting.overridden else ""}}
    raise NotFoundError(_("topic {name} has no setting {key}", name=name, key=key))


async def _configure(sources: Sources, query: Query, form: Query) -> str:
    name, value = query.required("name"), None if form.text("restore") else form.required("value")
    await _kafka(sources).alter_topic(name, config={query.required("setting"): value})
    return url("kafka/settings", name=name, done="saved")


async def _preview(sources: Sources, query: Query) -> Context:
    """Plan the reset that the URL describes.

    The form that confirms the reset submits the planned offsets, and not the target from which they were computed.
    """
    group = await _kafka(sources).group(query.required("name"))
    context: Context = {"topics": sorted({offset.topic for offset in group.offsets})}
    if not query.text("target"):
        active = Notice(_("The group is active"), _("Stop its consumers before you reset its offsets."), "warn")
        return context if group.state == "Empty" else context | {"notice": active}
    try:
        resets = await _plan(_kafka(sources), group.id, query)
    except QuorateError as error:
        return context | {"notice": Notice(_("The offsets cannot be reset"), str(error))}
    rows = (
        f"{one.topic}:{one.partition}:{'' if one.previous_offset is None else one.previous_offset}:{one.new_offset}"
        for one in resets
    )
    return context | {"resets": resets, "fields": {"plan": " ".join(rows)}}


async def _plan(kafka: KafkaClient, group: str, query: Query) -> list[OffsetReset]:
    targets: dict[str, ResetTarget] = {name: name for name in get_args(ResetTarget)}
    if (target := targets.get(query.text("target"))) is None:
        raise UsageError(
            _(
                "the target is {text!r}, expected one of {choices}",
                text=query.text("target")[:40],
                choices=", ".join(targets),
            )
        )
    value: int | None = 0
    if target == "time":
        value = query.time("time")
    elif target == "offset":
        value = query.number("offset")
    elif target == "shift":
        text = query.text("shift")
        value = natural("the shift", text.removeprefix("-")) * (-1 if text[0] == "-" else 1) if text else None
    if value is None:
        raise UsageError(_("the {target} is missing", target=target))
    topic, partition = query.text("topic").strip(), query.number("partition")
    if partition is not None and not topic:
        raise UsageError(_("a partition requires a topic"))
    selection = {topic: [] if partition is None else [partition]} if topic else None
    return await kafka.reset_offsets(group, target, value, selection=selection, dry_run=True)


async def _reset(sources: Sources, query: Query, form: Query) -> str:
    resets = []
    for entry in form.required("plan").split(" "):
        if (found := _RESET.fullmatch(entry)) is None:
            raise UsageError(
                _("the plan has the entry {text!r}, expected TOPIC:PARTITION:PREVIOUS:NEW", text=entry[:40])
            )
        resets.append(OffsetReset(found[1], int(found[2]), int(found[3]) if found[3] else None, int(found[4])))
    await _kafka(sources).apply_reset(query.required("name"), resets)
    return url("kafka/group", name=query.required("name"), done="reset")


FORMS: Final = {
    "kafka/produce": Form(
        "produce",
        lambda: _("The record was not produced"),
        lambda query: _page(_("Produce a record"), "kafka/topic", query),
        _produce,
        _partition_count,
    ),
    "kafka/create": Form(
        "create_topic",
        lambda: _("The topic was not created"),
        lambda query: {"title": _("Create a topic"), "subject": "", "back": url("kafka/topics")},
        _create,
        _nothing,
    ),
    "kafka/extend": Form(
        "add_partitions",
        lambda: _("No partition was added"),
        lambda query: _page(_("Add partitions"), "kafka/partitions", query),
        _extend,
        _partition_count,
    ),
    "kafka/setting": Form(
        "setting",
        lambda: _("The setting was not changed"),
        lambda query: _page(_("Change a setting"), "kafka/settings", query),
        _configure,
        _setting,
    ),
    "kafka/reset": Form(
        "reset",
        lambda: _("The offsets were not reset"),
        lambda query: _page(_("Reset offsets"), "kafka/group", query),
        _reset,
        _preview,
    ),
}
