"""Encodes and decodes bodies: JSON or XML, optionally with gzip."""

import json
import zlib
from typing import Any, Final

from quorate.common.net.http import json_body
from quorate.common.net.http.message import Request
from quorate.servers.consul.http.limits import EUREKA_BODY_MAX
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.servers.eureka.listing import JSON, XML, Format
from quorate.servers.eureka.registrations import MalformedBodyError
from quorate.servers.eureka.xml_codec import element, parse

_GZIP: Final = 16 + zlib.MAX_WBITS
_ACCEPTED: Final = (JSON, XML, "application/*", "*/*")


def acceptable(request: Request) -> bool:
    """Return whether the client accepts JSON or XML."""
    accept = request.headers.get("accept")
    return accept is None or any(part.partition(";")[0].strip() in _ACCEPTED for part in accept.split(","))


def response_format(request: Request) -> Format:
    """Return the format that the client requests. The default is XML."""
    headers = request.headers
    return Format(
        JSON if "json" in headers.get("accept", "") else XML,
        headers.get("x-eureka-accept", "").lower() == "compact",
        "gzip" in headers.get("accept-encoding", ""),
    )


def encode_body(name: str, value: Any, type: str) -> bytes:
    """Encode ``value`` under the root ``name``, in the media type ``type``."""
    return json.dumps({name: value}, separators=(",", ":")).encode() if type == JSON else element(name, value).encode()


def decode_body(request: Request) -> dict[str, Any]:
    """Return the object in the request body. Raises MalformedBodyError."""
    body = request.body
    if "gzip" in request.headers.get("content-encoding", ""):
        body = _gunzip(body)
    xml = XML in request.headers.get("content-type", "")
    try:
        found = parse(body) if xml else json_body.loads(body)
    except ValueError, RecursionError:
        raise MalformedBodyError from None
    if not isinstance(found, dict):
        raise MalformedBodyError
    if xml:
        _name_classes(found)
    return found


def _name_classes(found: dict[str, Any]) -> None:
    """Set the data center's class, which JSON requires and XML ignores."""
    instance = found.get("instance")
    center = instance.get("dataCenterInfo") if isinstance(instance, dict) else None
    if isinstance(center, dict):
        center["@class"] = DATA_CENTER_CLASS


def _gunzip(body: bytes) -> bytes:
    """Decompress a body. Raises MalformedBodyError if it is invalid or would exceed ``EUREKA_BODY_MAX``."""
    decompressor = zlib.decompressobj(_GZIP)
    try:
        found = decompressor.decompress(body, EUREKA_BODY_MAX)
    except zlib.error:
        raise MalformedBodyError from None
    if decompressor.unconsumed_tail or not decompressor.eof:
        raise MalformedBodyError
    return found
