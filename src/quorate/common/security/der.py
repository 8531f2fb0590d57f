"""A minimal DER parser, sufficient to walk through certificates and keys."""

from typing import NamedTuple


class Element(NamedTuple):
    """One tag-length-value element."""

    tag: int
    content: bytes
    whole: bytes
    """The complete encoding, including tag and length."""


def elements(data: bytes) -> list[Element]:
    """Split ``data`` into consecutive elements. Raises ValueError."""
    found: list[Element] = []
    start = 0
    while start < len(data):
        header = data[start : start + 2]
        if len(header) < 2:
            raise ValueError(f"element at byte {start} has no length")
        tag, size = header
        begin = start + 2
        if size & 0x80:
            digits = size & 0x7F
            size = int.from_bytes(data[begin : begin + digits])
            begin += digits
        end = begin + size
        if end > len(data):
            raise ValueError(f"element at byte {start} needs {end - start} bytes, but only {len(data) - start} remain")
        found.append(Element(tag, data[begin:end], data[start:end]))
        start = end
    return found


def identifier(content: bytes) -> str:
    """Decode an object identifier to dotted form, such as ``2.5.4.3``."""
    numbers: list[int] = []
    number = 0
    for byte in content:
        number = number << 7 | byte & 0x7F
        if not byte & 0x80:
            numbers.append(number)
            number = 0
    if not numbers:
        raise ValueError("empty object identifier")
    first = min(numbers[0] // 40, 2)
    return ".".join(map(str, [first, numbers[0] - 40 * first, *numbers[1:]]))
