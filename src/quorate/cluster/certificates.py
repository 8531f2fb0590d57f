"""Generates the certificates of a local cluster that uses TLS. This module needs the package cryptography."""

import datetime
import ipaddress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from quorate.cluster.services.table import ADMIN, AUTHORITY, CERTIFICATE, HOST, KEY_STORE, PRIVATE_KEY

_VALID = datetime.timedelta(days=3650)
_CLOCK_ERROR = datetime.timedelta(days=1)
_PEM = serialization.Encoding.PEM


def generate(host: str, host_ip: str) -> dict[str, str]:
    """Create a certificate authority (CA), a key and a signed certificate. Return the PEM files by name.

    Servers and clients share the signed certificate. It is valid for the loopback interface, ``host`` and ``host_ip``,
    and its subject is ``CN=admin``. The CA's key is discarded, so it can never sign another certificate.
    """
    signer, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    issuer = _name("Quorate local CA")
    usage = x509.KeyUsage(True, False, False, False, False, True, True, False, False)  # signs certificates and CRLs
    authority = (
        _builder(issuer, key=signer, issuer=issuer, signer=signer)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    hosts: list[x509.GeneralName] = [x509.DNSName(name) for name in {"localhost", host} - {host_ip}]
    hosts += [x509.IPAddress(ipaddress.ip_address(address)) for address in {HOST, host_ip}]
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    leaf = (
        _builder(_name(ADMIN), key=key, issuer=issuer, signer=signer)
        .add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    )
    trusted, own = (one.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode() for one in (authority, leaf))
    # Java reads only PKCS #8.
    secret = key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
    return {AUTHORITY: trusted, CERTIFICATE: own, PRIVATE_KEY: secret, KEY_STORE: secret + own}


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _builder(
    subject: x509.Name, *, key: ec.EllipticCurvePrivateKey, issuer: x509.Name, signer: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - _CLOCK_ERROR, now + _VALID
        )
        # Python requires both identifiers.
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
