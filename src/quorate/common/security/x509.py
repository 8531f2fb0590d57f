"""Certificate subject names in Java's format, which identify TLS clients in ZooKeeper (scheme ``x509``) and Kafka.

ACLs store and compare these names as text. A name must therefore match exactly what Apache ZooKeeper produces
(X509AuthenticationProvider: ``X500Principal.getName()``, RFC 2253).
"""

import re

from quorate.common.security.der import Element, elements, identifier

_KEYWORDS = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
_TEXTS = (0x0C, 0x13, 0x14, 0x16, 0x1B, 0x1C, 0x1E)
"""The tags of string types that are written as text. All other values are written in hexadecimal."""
_ESCAPED = re.compile(r'[,=+<>#;"\\]')
_VERSION = 0xA0

_KNOWN_KEYWORDS = (
    "CN|C|L|S|ST|O|OU|T|IP|STREET|DC|DNQUALIFIER|DNQ|SURNAME|GIVENNAME|INITIALS|GENERATION|"
    "EMAIL|EMAILADDRESS|UID|SERIALNUMBER"
)
_ESCAPE = r'\\(?:[0-9a-f]{2}|[,=+<>#;"\\ \n])'
_PAIR = (
    rf"\s*+(?:{_KNOWN_KEYWORDS}|(?:OID\.)?[0-2](?>(?:\.\d++)+))\s*+="
    rf'\s*+(?:"(?>(?:[^"\\]|{_ESCAPE})*)"\s*+|#(?>(?:[0-9a-f]{{2}})+)\s*+|(?!#)(?>(?:[^,;+"\\<>]|{_ESCAPE})*))'
)
_NAME = re.compile(rf"(?:{_PAIR}(?>(?:[,;+]{_PAIR})*))?", re.IGNORECASE | re.DOTALL)
"""A distinguished name. The pattern never backtracks, so matching takes linear time on any text from a client."""


def subject(certificate: bytes) -> str:
    """Return the subject name of a DER certificate. Raises ValueError or IndexError."""
    fields = elements(elements(elements(certificate)[0].content)[0].content)
    position = 5 if fields[0].tag == _VERSION else 4
    if len(fields) <= position:
        raise ValueError("the certificate has no subject")
    relative = [
        "+".join([_pair(pair) for pair in elements(part.content)]) for part in elements(fields[position].content)
    ]
    return ",".join(reversed(relative))


def _pair(pair: Element) -> str:
    kind, value = elements(pair.content)
    number = identifier(kind.content)
    keyword = _KEYWORDS.get(number)
    if keyword is None or value.tag not in _TEXTS:
        return f"{keyword or number}=#{value.whole.hex()}"
    text = _ESCAPED.sub(r"\\\g<0>", value.content.decode("utf-8", "replace")).replace("\0", "\\00")
    inner = text.strip(" \r")
    if inner:
        before, _, after = text.partition(inner)
    else:
        before, after = text, ""
    return f"{keyword}={_escaped(before)}{inner}{_escaped(after)}"


def _escaped(spaces: str) -> str:
    return "".join(["\\" + space for space in spaces])


def is_name(text: str) -> bool:
    """Return whether Java accepts ``text`` as a distinguished name (``new X500Principal(text)``)."""
    return _NAME.fullmatch(text) is not None
