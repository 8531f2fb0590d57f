"""The conversion between stored bytes and the inputs of the console's forms."""

import re
from itertools import product

import pytest

from quorate.console.forms.fields import data_of, editable, pairs_of
from quorate.console.query import Query
from quorate.errors import UsageError

pytestmark = pytest.mark.slow


def test_a_value_survives_the_line_breaks_of_a_browser() -> None:
    for parts in product([b"", b"a", b"\r", b"\n", b"\0", b"\xff", "\u2028é".encode()], repeat=4):
        format, text = editable(data := b"".join(parts))
        assert "\0" not in text
        sent = re.sub(r"\r\n?|\n", "\r\n", text)
        assert data_of(Query("", [("value", sent), ("value_format", format)]), "value") == data


@pytest.mark.parametrize(
    ("data", "format"), [(b"", "text"), (b"a\n\tb", "text"), (b"a\r\nb", "crlf"), (b"a\r\nb\n", "hex"), (b"\r", "hex")]
)
def test_hexadecimal_is_the_last_resort(data: bytes, format: str) -> None:
    assert editable(data)[0] == format


def test_pairs_keep_their_order_and_values() -> None:
    assert pairs_of(Query("", [("headers", "a=1=2\r\n\r\n a = \r\n")]), "headers") == [("a", "1=2"), ("a", " ")]
    with pytest.raises(UsageError, match="line 2 of the headers is 'b'"):
        pairs_of(Query("", [("headers", "a=1\r\nb")]), "headers")
