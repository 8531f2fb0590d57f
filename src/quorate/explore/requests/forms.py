"""Encodes the body of a form. This module does no I/O."""

from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlencode

_BOUNDARY: Final = "quorate-form-boundary"


def encoded_form(content_type: str, fields: Sequence[Mapping[str, str]]) -> tuple[str, bytes]:
    """Return the content type and the body for some fields, which are described as the ``params`` of a HAR file."""
    if not content_type.lower().startswith("multipart/"):
        pairs = [(field["name"], field.get("value", "")) for field in fields]
        return content_type or "application/x-www-form-urlencoded", urlencode(pairs).encode()
    body = "".join(f"--{_BOUNDARY}\r\n{_form_part(field)}\r\n" for field in fields) + f"--{_BOUNDARY}--\r\n"
    return f"{content_type.partition(';')[0]}; boundary={_BOUNDARY}", body.encode()


def _form_part(field: Mapping[str, str]) -> str:
    """Return a part of a multipart form. Its names are escaped as the HTML standard says."""
    escapes = str.maketrans({'"': "%22", "\r": "%0D", "\n": "%0A"})
    head = f'Content-Disposition: form-data; name="{field["name"].translate(escapes)}"'
    if field.get("fileName"):
        head += f'; filename="{field["fileName"].translate(escapes)}"'
    if field.get("contentType"):
        head += f"\r\nContent-Type: {field['contentType']}"
    return f"{head}\r\n\r\n{field.get('value', '')}"
