"""The TLS settings that MariaDB and MySQL connections get from their arguments and option files."""

import ssl
import traceback
from pathlib import Path
from typing import Any

import pytest
import trustme

from quorate.transactions.connections.mysql import unopened
from quorate.transactions.errors import ConnectionBrokenError

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    trustme.CA().cert_pem.write_to_path("ca.pem")
    # Loading the system's CAs takes most of the time.
    monkeypatch.setenv("SSL_CERT_FILE", "ca.pem")
    Path("more.cnf").write_text("[client]\nssl-mode=VERIFY_CA\n")


def protection(text: str, **arguments: Any) -> str:
    """Return the mode that a connection has in effect."""
    Path("my.ini").write_text(text)
    connection, _ = unopened({"read_default_file": "my.ini", **arguments})
    if not connection._ssl_required:
        return "PREFERRED" if connection.ssl else "DISABLED"
    if connection.ctx.verify_mode == ssl.CERT_NONE:
        return "REQUIRED"
    return "VERIFY_IDENTITY" if connection.ctx.check_hostname else "VERIFY_CA"


@pytest.mark.parametrize("mode", ["DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY"])
def test_modes(mode: str) -> None:
    assert protection(f"[client]\nssl-mode={mode}") == protection("", ssl_mode=mode) == mode


@pytest.mark.parametrize(
    ("text", "arguments", "expected"),
    [
        ("ssl", {}, "REQUIRED"),
        ("ssl=0", {}, "PREFERRED"),
        ("ssl-verify-server-cert", {}, "VERIFY_IDENTITY"),
        ("loose_ssl_mode = 'required' # why", {}, "REQUIRED"),
        ("!include more.cnf", {}, "VERIFY_CA"),
        ("!includedir .", {}, "VERIFY_CA"),
        ("[mysqld]\nssl-crl=list.pem", {}, "PREFERRED"),
        ("ssl-mode=REQUIRED\n[shop]", {"read_default_group": "shop"}, "REQUIRED"),
        ("ssl-ca=ca.pem", {}, "VERIFY_IDENTITY"),
        ("ssl-ca=ca.pem\nssl-mode=VERIFY_CA", {}, "VERIFY_CA"),
        ("ssl-mode=REQUIRED", {"ssl": {"ca": "ca.pem"}}, "VERIFY_IDENTITY"),
        ("ssl-mode=DISABLED", {"ssl": {"ca": "ca.pem"}}, "VERIFY_IDENTITY"),
        ("ssl-mode=REQUIRED", {"ssl_disabled": True}, "DISABLED"),
        ("", {"ssl": {"ca": "ca.pem"}, "ssl_mode": "VERIFY_CA"}, "VERIFY_CA"),
        ("", {"ssl": True}, "REQUIRED"),
        ("", {"ssl_ca": "ca.pem"}, "VERIFY_CA"),
        ("", {"ssl_ca": "ca.pem", "ssl_verify_cert": False}, "REQUIRED"),
        ("", {"ssl_verify_cert": False}, "PREFERRED"),
        ("", {"ssl_verify_identity": True}, "VERIFY_IDENTITY"),
    ],
)
def test_options(text: str, arguments: dict[str, Any], expected: str) -> None:
    assert protection(f"[client]\n{text}", **arguments) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[client]\nssl-crl=list.pem", "my.ini:2: the TLS option ssl-crl is not supported"),
        ("[client]\nssl-mode=ON", "my.ini:2: ssl-mode is 'ON', expected one of"),
        ("[client]\n!include missing.cnf", "missing.cnf cannot be read"),
        ("[client]\n!include my.ini", "nested more than"),
        ("password=secret", "my.ini:1: expected each"),
    ],
)
def test_refusals(text: str, message: str) -> None:
    with pytest.raises(ConnectionBrokenError, match=message) as raised:
        protection(text)
    assert "secret" not in "".join(traceback.format_exception(raised.value))


def test_a_context_that_is_weaker_than_the_mode_is_refused() -> None:
    context = ssl.create_default_context()
    context.check_hostname = False
    assert protection("[client]\nssl-mode=VERIFY_CA", ssl=context) == "VERIFY_CA"
    with pytest.raises(ConnectionBrokenError, match="does not enforce"):
        protection("[client]\nssl-mode=VERIFY_IDENTITY", ssl=context)


def test_an_unreadable_file_in_an_included_directory_is_skipped() -> None:
    Path("a.cnf").symlink_to("missing")
    assert protection("[client]\n!includedir .") == "VERIFY_CA"
