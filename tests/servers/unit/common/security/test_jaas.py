"""Parsing of JAAS files. Comments note where Java 17 parses a file differently."""

from collections.abc import Mapping

import pytest

from quorate.common.security import jaas
from quorate.errors import ConfigError

pytestmark = pytest.mark.slow

MODULE = jaas.DIGEST


def users(text: str) -> Mapping[str, str]:
    (module,) = jaas.parse(text.encode(), "jaas.conf")["Server"]
    assert module.name == MODULE
    return module.users


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ('user_bob="x"', {"bob": "x"}),
        ('user_bob=x.y-9 username="other" /* user_eve="e" */ // user_eve="e"', {"bob": "x.y-9"}),
        ('"user_a@b"="x\\\\y\\"z\\101\\q"', {"a@b": 'x\\y"zAq'}),
        ('user_bob="a" user_bob="b"\nuser_eve = ""', {"bob": "b", "eve": ""}),
        ('user_böb="ö" user_b="a${b"', {"böb": "ö", "b": "a${b"}),
        ("user_bob=123", {"bob": "123"}),  # Java requires quotes around a number
    ],
)
def test_users_of_a_jaas_file(options: str, expected: dict[str, str]) -> None:
    assert users(f"/ a comment\nServer {{ {MODULE} REQUIRED {options}\n; }};\nOther {{ x.Y optional; }};") == expected


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("# no comment\nServer { };", "1: unexpected '#'"),
        (f"Server {{\n{MODULE} required user_bob='x'; }};", '2: unexpected "\'"'),
        (f'Server {{ {MODULE} required user_bob="x" }};', "1: found '}', expected an option or ';'"),
        (f'Server {{ {MODULE} required\nuser_bob="x"; }}', "2: the file ends, expected ';'"),
        (f"Server {{ {MODULE} required; }};\nServer {{ }};", "2: section Server is defined twice"),
        (f'Server {{ {MODULE} user_bob="x"; }};', f"1: {MODULE} is 'user_bob', expected required"),
        (f"Server {{ {MODULE} required user_bob; }};", "1: found ';', expected '='"),
        (f'Server {{ {MODULE} required user_bob="secret" "secret"; }};', "1: found ';', expected '='"),
        (f'Server {{ {MODULE} required user_bob="${{user.home}}"; }};', "1: user_bob refers to a Java system property"),
    ],
)
def test_a_malformed_jaas_file(text: str, why: str) -> None:
    with pytest.raises(ConfigError) as caught:
        jaas.parse(text.encode(), "jaas.conf")
    assert str(caught.value).startswith(f"jaas.conf:{why}")
    assert "secret" not in str(caught.value)
