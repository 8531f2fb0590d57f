"""Invalid Unicode in JSON becomes U+FFFD, as in Go's decoder."""

import pytest

from quorate.common.net.http.json_body import loads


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
def test_decoded_strings_are_valid_unicode(body: bytes, expected: object) -> None:
    found = loads(body)
    assert found == expected
    str(found).encode()


def test_invalid_json_is_rejected() -> None:
    for body in (b"", b"{", b"\xff"):
        with pytest.raises(ValueError, match="Expecting"):
            loads(body)
