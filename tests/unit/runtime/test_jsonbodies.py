"""What is no text becomes U+FFFD, as Go's decoder has it."""

import pytest

from quorate.net.http.json_body import loads


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (rb'{"a\ud800": ["x\udc00y", 1]}', {"a\ufffd": ["x\ufffdy", 1]}),
        (rb'"\ud83d\ude00 \ud83d"', "\U0001f600 \ufffd"),
        (rb'"\\ud800"', r"\ud800"),
        (b'"\xff"', "\ufffd"),
        ('"é"'.encode(), "é"),
    ],
)
def test_every_text_can_be_written(body: bytes, expected: object) -> None:
    found = loads(body)
    assert found == expected
    str(found).encode()


def test_what_is_no_json_is_refused() -> None:
    for body in (b"", b"{", b"\xff"):
        with pytest.raises(ValueError, match="Expecting"):
            loads(body)
