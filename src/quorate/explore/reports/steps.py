"""Decodes the values in the steps of a wrong outcome, from the bytes that the proxies have captured."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from quorate.explore.application.events import Event
from quorate.explore.common import payloads
from quorate.explore.explain.findings import ExperimentOutcome
from quorate.explore.reports import statements
from quorate.explore.reports.values import Formatter, shortened
from quorate.explore.secrets import Secrets
from quorate.explore.services import lua_scripts, messages
from quorate.explore.stacks.frames import CallSite, Frame
from quorate.faults.adapter import MALFORMED
from quorate.faults.capture import CAPTURE_MAX, Capture
from quorate.servers.kafka.protocol import batches, decode_request, read_header
from quorate.servers.sentinel.protocol.resp import NullArray, ProtocolError, ReplyParser

_LENGTH_MAX: Final = 400
_RECORDS_MAX: Final = 3
_SCRIPT_KEYS_MAX: Final = 2
_DECOMPRESSED_MAX: Final = 1 << 20


def explained(outcome: ExperimentOutcome, secrets: Secrets) -> list[Event]:
    """Return an outcome's events with their masked values, and without the captured bytes."""
    changes = outcome.difference.changes if outcome.difference else ()
    columns = {part for change in changes for column in change.columns for part in column.split(".")}
    formatter = Formatter(secrets, columns)
    events = []
    for event in outcome.events:
        text = secrets.mask(lua_scripts.with_names(event.text))
        detail, result = _values(event, formatter)
        if event.fault in ("paused", "refused"):
            result = ""  # The server has not seen the request at this time.
        if event.error:
            result = f"error: {event.error}"
        events.append(
            replace(
                event,
                sender=secrets.mask(event.sender),
                text=text,
                detail=detail and shortened(detail, _LENGTH_MAX),
                result=result and shortened(result, _LENGTH_MAX),
                site=_masked_site(event, secrets),
                operation=None,
                capture=None,
                response=None,
            )
        )
    return events


def _masked_site(event: Event, secrets: Secrets) -> CallSite | None:
    site = event.operation.site if event.operation and event.role else None
    if site is None:
        return None

    def masked(frame: Frame) -> Frame:
        excerpt = tuple((number, secrets.mask_code(line)[:_LENGTH_MAX]) for number, line in frame.excerpt)
        return frame._replace(excerpt=excerpt)

    return site._replace(frames=tuple(map(masked, site.frames)), package_frames=tuple(map(masked, site.package_frames)))


def _values(event: Event, formatter: Formatter) -> tuple[str, str]:
    """Return the request with its values, and its result. Both are empty if they cannot be decoded."""
    if event.response:
        fields = event.response.fields.items()
        return "", formatter.fields({name.removeprefix("body."): value for name, value in fields if name != "status"})
    if event.capture and event.receiver in _DECODERS and len(event.capture.sent) < CAPTURE_MAX:
        with suppress(*MALFORMED, ProtocolError):
            return _DECODERS[event.receiver](event, event.capture, formatter)
    return "", ""


def _sql(event: Event, capture: Capture, formatter: Formatter) -> tuple[str, str]:
    described = [statements.describe(event.receiver, execution, formatter) for execution in capture.executions]
    return "; ".join(text for text, _ in described), "; ".join(result for _, result in described if result)


def _redis(event: Event, capture: Capture, formatter: Formatter) -> tuple[str, str]:
    arrays = [array for array in ReplyParser().feed(capture.sent) if isinstance(array, list)]
    commands = [[word for word in array if isinstance(word, bytes)] for array in arrays]
    replies: Sequence[object] = ReplyParser().feed(capture.received)
    if len(commands) > 1 and replies and isinstance(replies[0], list):
        replies = replies[0]  # EXEC returns the replies to the commands before it.
    results = [_reply(command, reply, formatter) for command, reply in zip(commands, replies, strict=False)]
    return "; ".join(_command(command, formatter) for command in commands), "; ".join(results)


def _command(words: Sequence[bytes], formatter: Formatter) -> str:
    name, arguments = payloads.text(words[0]).upper(), words[1:]
    shown = [name]
    if name in ("HSET", "HMSET"):
        key = payloads.text(arguments[0])
        return f"{name} {formatter.value('', key)} {_hash(key, arguments[1:], formatter)}"
    if name.startswith("EVAL"):
        digest = payloads.text(arguments[0]) if "SHA" in name else lua_scripts.learn(arguments[0])
        script, count = lua_scripts.with_names(digest), int(arguments[1])
        shown.append(f"lua:{digest[:6]}" if script == digest else script)
        shown += [formatter.value("", key) for key in arguments[2 : 2 + min(count, _SCRIPT_KEYS_MAX)]]
        shown += ["…"] if count > _SCRIPT_KEYS_MAX else []
        arguments = arguments[2 + count :]
    # The arguments of these commands are only keys and fields, never values.
    if name in ("MGET", "HGET", "HMGET", "HDEL", "DEL", "UNLINK", "EXISTS", "WATCH"):
        return " ".join([name, *(formatter.value("", argument) for argument in arguments)])
    distance = 2 if name in ("SETEX", "PSETEX") else 1
    for index, argument in enumerate(arguments):
        # A value follows the key or the field that names it.
        owner = payloads.text(arguments[index - distance]) if index >= distance else ""
        shown.append(formatter.value(owner, argument))
    return " ".join(shown)


def _hash(key: str, items: Sequence[object], formatter: Formatter) -> str:
    fields = payloads.fields("", dict(zip(items[::2], items[1::2], strict=False)))
    return formatter.fields({name[1:]: value for name, value in fields.items()}, key)


def _reply(command: Sequence[bytes], reply: object, formatter: Formatter) -> str:
    name, subject = command[0].upper(), payloads.text(command[-1])
    if isinstance(reply, dict):
        reply = [item for pair in reply.items() for item in pair]
    if reply is None or isinstance(reply, NullArray):
        return "nil"
    if not isinstance(reply, list):
        return formatter.value(subject, reply if isinstance(reply, bytes) else str(reply))
    if reply and name == b"HGETALL":
        return _hash(subject, reply, formatter)
    # In a stream's entry and in the results of many scripts, each value follows its name.
    owners = command[-len(reply) :] if name in (b"MGET", b"HMGET") else [command[-1], *reply]
    items = [
        _reply([b"", owner if isinstance(owner, bytes) else b""], item, formatter)
        for owner, item in zip(owners, reply, strict=False)
    ]
    return f"[{formatter.abridged((), items)}]"


def _kafka(event: Event, capture: Capture, formatter: Formatter) -> tuple[str, str]:
    frame = capture.sent[4:]
    header, body = read_header(frame)
    values = []
    for topic in decode_request(header, frame, body)["topic_data"]:  # Only Produce has this field.
        for partition in topic["partition_data"]:
            data = bytes(partition["records"] or b"")
            for at, batch in batches.batches(data):
                values += [record.value or b"" for record in batches.records(data, at, batch, _DECOMPRESSED_MAX)]
    shown = [formatter.value("", value) for value in values[:_RECORDS_MAX]]
    shown += ["…"] if len(values) > _RECORDS_MAX else []
    without_partitions = re.sub(r" [\d,]+$", "", event.text)
    return f"{formatter.secrets.mask(without_partitions)}: {', '.join(shown)}", ""


def _http(event: Event, capture: Capture, formatter: Formatter) -> tuple[str, str]:
    head, _, body = capture.sent.partition(b"\r\n\r\n")
    method, target, _ = head.split(b" ", 2)
    headers = re.findall(rb"\n([\w-]+): *([^\r]*)", head)
    if any(name.lower() == b"transfer-encoding" for name, _ in headers):
        body = b""  # Omit a chunked body, because a secret that spans two chunks could not be masked.
    formatter.secrets.learn_request(target, headers, body)
    call = messages.call(method.decode(), payloads.text(target), None, body)
    status = capture.received[9:12].decode()
    text = f"{formatter.secrets.mask(call.resource)} {formatter.fields(call.fields)}"
    return text.strip(), status and f"status {status}"


_DECODERS: Final[dict[str, Callable[[Event, Capture, Formatter], tuple[str, str]]]] = {
    "postgres": _sql,
    "mysql": _sql,
    "redis": _redis,
    "kafka": _kafka,
    "http": _http,
}
