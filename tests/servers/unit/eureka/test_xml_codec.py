"""The XML codec, with Eureka's documents and with hostile ones."""

from xml.etree.ElementTree import fromstring

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.servers.eureka.instance_info import instance_info
from quorate.servers.eureka.statuses import SOURCE
from quorate.servers.eureka.xml_codec import CLASS, DEPTH_MAX, ENABLED, TEXT, element, parse
from quorate.servers.registry.state.records import Instance

pytestmark = pytest.mark.slow


def test_round_trip() -> None:
    value = {
        "port": {ENABLED: "true", TEXT: "80"},
        "metadata": {"a": "<&>\"'", "zone": "é"},
        "empty": {CLASS: "x"},
        "instance": ["1", "2"],
    }
    assert parse(element("root", value).encode()) == {"root": value}


def structure(metadata: dict[str, str]) -> list[object]:
    """Return the number of children and the attributes of each element of an instance."""
    center = {"@class": "Amazon", "name": "Amazon", "metadata": metadata}
    instance = Instance("web", "one", "node", meta=metadata, extra={SOURCE: {"dataCenterInfo": center}})
    root = fromstring(element("instance", instance_info(instance, "")).encode())
    return [(len(one), one.attrib) for one in root.iter()]


_TEXTS = st.text(st.characters() | st.sampled_from("@$<>&\"' :=/a"))


@given(st.dictionaries(_TEXTS, _TEXTS))
@example({"@class": "x", "@a b": "x", "$": "x", "m²": "x", "a:b": "]]>"})
def test_any_metadata_gives_valid_xml_with_the_same_structure(metadata: dict[str, str]) -> None:
    assert structure(metadata) == structure({f"key{number}": "value" for number in range(len(metadata))})


def test_every_character_gives_a_valid_name() -> None:
    assert len(fromstring(element("a" + "".join(map(chr, range(0x10100))), "").encode())) == 0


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
