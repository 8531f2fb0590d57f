"""Certificate subject names. The expected values come from Java 17's X500Principal for the same input."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from quorate.common.security.x509 import is_name, subject

pytestmark = pytest.mark.slow

KEY = ec.generate_private_key(ec.SECP256R1())
NOW = datetime(2026, 1, 1, tzinfo=UTC)


def certificate(*parts: list[tuple[x509.ObjectIdentifier, str]]) -> bytes:
    name = x509.Name(
        [x509.RelativeDistinguishedName([x509.NameAttribute(kind, value) for kind, value in part]) for part in parts]
    )
    builder = x509.CertificateBuilder(name, name, KEY.public_key(), 1, NOW, NOW + timedelta(1))
    return builder.sign(KEY, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ([[(NameOID.COUNTRY_NAME, "DE")], [(NameOID.COMMON_NAME, "me")]], "CN=me,C=DE"),
        ([[(NameOID.ORGANIZATION_NAME, "Müller, Söhne + Co")]], "O=Müller\\, Söhne \\+ Co"),
        ([[(NameOID.COMMON_NAME, ' x #1 = <a>;"q"\\ ')]], 'CN=\\ x \\#1 \\= \\<a\\>\\;\\"q\\"\\\\\\ '),
        ([[(NameOID.COMMON_NAME, "   ")]], "CN=\\ \\ \\ "),
        ([[(NameOID.COMMON_NAME, "a"), (NameOID.USER_ID, "7")]], "CN=a+UID=7"),
        ([[(NameOID.EMAIL_ADDRESS, "a@b.example")]], "1.2.840.113549.1.9.1=#160b6140622e6578616d706c65"),
        ([[(NameOID.SURNAME, "sn")]], "2.5.4.4=#0c02736e"),
        (
            [
                [(NameOID.DOMAIN_COMPONENT, "example")],
                [(NameOID.LOCALITY_NAME, "l"), (NameOID.STATE_OR_PROVINCE_NAME, "s")],
                [(NameOID.STREET_ADDRESS, "1")],
                [(NameOID.ORGANIZATIONAL_UNIT_NAME, "中文")],
            ],
            "OU=中文,STREET=1,L=l+ST=s,DC=example",
        ),
    ],
)
def test_names_match_java(parts: list[list[tuple[x509.ObjectIdentifier, str]]], expected: str) -> None:
    assert subject(certificate(*parts)) == expected
    assert is_name(expected)


def test_truncated_certificate_is_an_error() -> None:
    whole = certificate([(NameOID.COMMON_NAME, "me")])
    for end in range(len(whole)):
        with pytest.raises((ValueError, IndexError)):
            subject(whole[:end])


NAMES = (
    "", "CN=x", "cn=x,o=y", "C=DE;O=a", "CN=a+OU=b", "1.2.3=#040141", "1.2.3=x", "OID.1.2.3=x", "emailAddress=a@b",
    "CN = a , O = b", "CN=", 'CN="a,b"', "CN=a\\,b", "UID=1,DC=x", "CN=a=b", "CN=a\nO=b", "CN=\\41", "CN=a#b",
    'CN="a" ', "CN=a\\ ", "SURNAME=1,GENERATION=2,INITIALS=3,DNQUALIFIER=4,S=5",
)  # fmt: skip
OTHERS = (
    "foo", "foo=bar", "CN=x,", "CN=a,,O=b", "=x", "SN=1", "CN=a<b", "CN=a>b", "CN=\\zz", "CN=a\\nb", "CN=a\\", "CN=#x",
    'CN=a"b', 'CN="a"b', "CN=a;", "+", "CN:a", ",CN=a", "3.4=x", "E=x", "postalCode=1", "CN=a,O",
)  # fmt: skip


def test_name_validation_matches_java() -> None:
    assert [name for name in NAMES if not is_name(name)] == []
    assert [other for other in OTHERS if is_name(other)] == []


@pytest.mark.timeout(20)
def test_validation_takes_linear_time() -> None:
    for text in ("CN=" + " " * 500_000 + "<", "CN=a," * 100_000 + "<", " " * 500_000 + "x", 'CN="' + "\\41" * 200_000):
        assert not is_name(text)
