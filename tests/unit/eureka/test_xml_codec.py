"""The XML codec, with Eureka's documents and with hostile ones."""

import pytest

from quorate.eureka.xml_codec import DEPTH_MAX, element, parse


def test_round_trip() -> None:
    value = {
        "port": {"@enabled": "true", "$": "80"},
        "metadata": {"a": "<&>\"'", "zone": "é"},
        "empty": {"@class": "x"},
        "instance": ["1", "2"],
    }
    assert parse(element("root", value).encode()) == {"root": value}


def test_invalid_xml_names_and_characters_are_escaped() -> None:
    text = element("metadata", {"a b": "\x00\ud800", "1/2": "x", "": "y"})
    assert text == "<metadata><a_.0020b>\ufffd\ufffd</a_.0020b><_.0031_.002f2>x</_.0031_.002f2><_>y</_></metadata>"
    assert parse(text.encode())


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"<a>",
        b"\xff",
        b"<a/><b/>",
        b'<!DOCTYPE a [<!ENTITY b "bb">]><a>&b;</a>',
        b'<!DOCTYPE a SYSTEM "file:///etc/passwd"><a/>',
        b"<a>" * (DEPTH_MAX + 1) + b"</a>" * (DEPTH_MAX + 1),
    ],
)
def test_malformed_or_hostile_xml_is_rejected(text: bytes) -> None:
    with pytest.raises(ValueError, match=r"not XML|not allowed|too many"):
        parse(text)
