"""The settings of the Kafka participant, as arguments and in the configuration file."""

import ssl
from pathlib import Path
from typing import Any

import pytest

from quorate import transactions
from quorate.errors import ConfigError, UsageError
from quorate.transactions import config

pytestmark = pytest.mark.slow

SECRET = "hunter2"
TLS = {"security_protocol": "SSL"}
PLAIN = {
    "security_protocol": "SASL_PLAINTEXT",
    "sasl_mechanism": "PLAIN",
    "sasl_username": "shop",
    "sasl_password": SECRET,
}
BEARER = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "OAUTHBEARER", "sasl_oauth_token_provider": str}
FILE = """
[transactions]
space = "shop"
decisions = "store:7002"

[[participants]]
name = "events"
kind = "kafka"
bootstrap_servers = "a:9092,[::1]:9093"
"""


async def asynchronous_token() -> str:
    return SECRET


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (
            {"bootstrap_servers": "kafka1"},
            "bootstrap_servers: expected \"host:port\" or a list of them, found 'kafka1'",
        ),
        ({"bootstrap_servers": []}, "bootstrap_servers: expected"),
        ({"bootstrap_servers": "SSL://kafka1:9093"}, "bootstrap_servers: expected"),
        ({"bootstrap_servers": f"shop:{SECRET}@kafka1:9092"}, "found a value with a login"),
        ({"max_open": 0}, "max_open is 0"),
        ({"client_id": ""}, "client_id is ''"),
        ({"sasl_plain_password": SECRET}, "unknown setting sasl_plain_password"),
        ({"security_protocol": "TLS"}, "security_protocol is 'TLS', expected one of PLAINTEXT, SSL"),
        ({"ssl_cafile": "ca.pem"}, "ssl_cafile has no effect with security_protocol PLAINTEXT"),
        ({**PLAIN, "ssl_check_hostname": True}, "ssl_check_hostname has no effect"),
        ({**PLAIN, "security_protocol": "PLAINTEXT"}, "sasl_mechanism has no effect"),
        ({**TLS, "ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "ssl_cafile": "a"}, "only one of the two"),
        ({**TLS, "ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)}, "not an ssl.SSLContext for clients"),
        ({**TLS, "ssl_password": SECRET}, "ssl_password has no effect without ssl_certfile"),
        ({**TLS, "ssl_cafile": ""}, "ssl_cafile is not the path of a file"),
        ({**TLS, "ssl_certfile": f"-----BEGIN {SECRET}"}, "ssl_certfile is not the path of a file"),
        ({**TLS, "ssl_cafile": "absent.pem"}, "absent.pem"),
        ({**TLS, "ssl_check_hostname": "false"}, "expected True or False"),
        ({**PLAIN, "sasl_mechanism": "GSSAPI"}, "sasl_mechanism is 'GSSAPI', expected one of PLAIN"),
        ({**PLAIN, "sasl_username": None}, "sasl_mechanism PLAIN needs sasl_username"),
        ({**PLAIN, "sasl_password": SECRET.encode()}, "sasl_mechanism PLAIN needs sasl_password"),
        ({**PLAIN, "sasl_oauth_token_provider": str}, "sasl_oauth_token_provider has no effect"),
        ({**BEARER, "sasl_password": SECRET}, "sasl_password has no effect"),
        ({**BEARER, "sasl_oauth_token_provider": SECRET}, "a plain function that returns the token"),
        ({**BEARER, "sasl_oauth_token_provider": asynchronous_token}, "a plain function that returns the token"),
        ({**BEARER, "sasl_oauth_extensions": {"auth": SECRET}}, "sasl_oauth_extensions: 'auth' is invalid"),
    ],
)
def test_invalid_or_ineffective_settings_are_errors_without_secrets(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=r"^events: ") as raised:
        transactions.Kafka("events", **{"bootstrap_servers": "kafka1:9092", **settings})
    assert message in str(raised.value)
    assert SECRET not in str(raised.value)


def participant_of(folder: Path, lines: str) -> Any:
    (folder / "events.password").write_text(f"{SECRET}\n")
    (folder / "transactions.toml").write_text(FILE + lines)
    (found,) = config.load(folder / "transactions.toml").participants()
    return found


def test_the_file_configures_the_participant(tmp_path: Path) -> None:
    found = participant_of(
        tmp_path,
        'transaction_timeout = 60\nretain_bytes = 0\nmax_open = 3\nsecurity_protocol = "SASL_PLAINTEXT"\n'
        'sasl_mechanism = "PLAIN"\nsasl_username = "shop"\nsasl_password_file = "events.password"',
    )
    assert isinstance(found, transactions.Kafka)
    assert (found.name, found._timeout_ms, found._retain_bytes, found.slots.capacity) == ("events", 60_000, 0, 3)
    assert SECRET not in repr(found) + repr(vars(found))


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('security_protocol = "SSL"\nssl_cafile = "ca.pem"', "{folder}/ca.pem"),
        ('sasl_oauth_token_file = "events.password"', "participants[0].sasl_oauth_token_file has no effect"),
        ('security_protocol = "SASL_PLAINTEXT"\nsasl_mechanism = "OAUTHBEARER"', "sasl_oauth_token_file is missing"),
        (f'sasl_password = "{SECRET}"', "sasl_password has no effect with security_protocol PLAINTEXT"),
        ('sasl_password = "a"\nsasl_password_file = "events.password"', "sasl_password_file is also set"),
        ('ssl_password_file = "absent"', "participants[0].ssl_password_file: {folder}/absent: cannot be read"),
        ("acks = 1", "participants[0].acks is not known"),
    ],
)
def test_errors_name_the_file(tmp_path: Path, lines: str, message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        participant_of(tmp_path, lines)
    assert str(raised.value).startswith(f"{tmp_path / 'transactions.toml'}: ")
    assert message.format(folder=tmp_path) in str(raised.value)
    assert SECRET not in str(raised.value)
