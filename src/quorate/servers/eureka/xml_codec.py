"""Converts between Eureka's XML and the values of its JSON.

Both have the same fields in the same order. The XML attribute ``enabled`` is the JSON key ``@enabled``, and the text of
an element with attributes is the key ``$``. Only a key of the type ``MarkupKey`` is encoded in this way. All other keys
are treated as data.
"""

import re
from html import escape
from typing import Any
from xml.parsers import expat

DEPTH_MAX = 16
ELEMENTS_MAX = 100_000

# XML allows fewer letters in names than Unicode has. These ranges are valid in all its editions.
_LETTERS = "\u00c0-\u00d6\u00d8-\u00f6\u00f8-\u0131\u0410-\u044f\u3041-\u3094\u30a1-\u30fa\u4e00-\u9fa5\uac00-\ud7a3"
_NOT_IN_NAMES = re.compile(rf"[^A-Za-z0-9_.\-{_LETTERS}]|^[^A-Za-z_]")
_NOT_IN_TEXTS = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
_IN_ATTRIBUTES = str.maketrans({'"': "&quot;", "\n": "&#10;", "\r": "&#13;", "\t": "&#9;"})


class MarkupKey(str):
    """A key that stands for an attribute, or for an element's text. Clients cannot create one."""

    __slots__ = ()


TEXT, CLASS, ENABLED = MarkupKey("$"), MarkupKey("@class"), MarkupKey("@enabled")


def element(name: str, value: Any) -> str:
    """Encode ``value`` as XML: a dict gives child elements, a list repeats the element, and the rest is text."""
    name = _encode_name(name)
    if isinstance(value, list):
        return "".join([element(name, item) for item in value])
    if not isinstance(value, dict):
        return f"<{name}>{_encode_text(value)}</{name}>"
    attributes, inner = "", []
    for key, part in value.items():
        if key is TEXT:
            inner.append(_encode_text(part))
        elif isinstance(key, MarkupKey):
            attributes += f' {key[1:]}="{_encode_text(part).translate(_IN_ATTRIBUTES)}"'
        else:
            inner.append(element(key, part))
    return f"<{name}{attributes}>{''.join(inner)}</{name}>" if inner else f"<{name}{attributes}/>"


def _encode_name(name: str) -> str:
    """Return a valid element name. Metadata keys become element names, and may contain any character."""
    if name == "overriddenStatus":
        return "overriddenstatus"
    if name.isascii() and name.isidentifier():
        return name
    return _NOT_IN_NAMES.sub(lambda found: f"_.{ord(found[0]):04x}", name) or "_"


def _encode_text(value: object) -> str:
    text = str(value)
    return escape(text if text.isprintable() else _NOT_IN_TEXTS.sub("\ufffd", text), quote=False)


class _Element:
    def __init__(self, attributes: dict[str, str]) -> None:
        self.attributes = attributes
        self.children: dict[str, Any] = {}
        self.text: list[str] = []

    def value(self) -> Any:
        """Return the element as a JSON value."""
        attributes = {f"@{name}": value for name, value in self.attributes.items()}
        if self.children:
            return attributes | self.children
        text = "".join(self.text)
        return attributes | ({"$": text} if text else {}) if attributes else text


def parse(text: bytes) -> dict[str, Any]:
    """Return a dict from the root element's name to its value. Repeated elements give a list. Raises ValueError."""
    parser = expat.ParserCreate()
    parser.buffer_text = True
    root = _Element({})
    stack = [root]
    count = 0

    def start(name: str, attributes: dict[str, str]) -> None:
        nonlocal count
        count += 1
        if len(stack) > DEPTH_MAX or count > ELEMENTS_MAX:
            raise ValueError("too many elements")
        stack.append(_Element(attributes))

    def end(name: str) -> None:
        value = stack.pop().value()
        siblings = stack[-1].children
        if name not in siblings:
            siblings[name] = value
        elif isinstance(siblings[name], list):
            siblings[name].append(value)
        else:
            siblings[name] = [siblings[name], value]

    def characters(data: str) -> None:
        stack[-1].text.append(data)

    def refuse(*_: object) -> None:
        # Refuse a document type declaration, because its entities could expand a small document into a huge one.
        raise ValueError("a document type declaration (DOCTYPE) is not allowed")

    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = characters
    parser.StartDoctypeDeclHandler = refuse
    try:
        parser.Parse(text, True)
    except expat.ExpatError as error:
        raise ValueError(f"not XML: {error}") from None
    return root.children
