"""Java key stores and trust stores, of type JKS, PKCS12 or PEM. PEM may also be given as text.

Like Java, this module reads JKS and PKCS12 under either type name, because ``keytool`` writes PKCS12 into files named
``.jks``. PKCS12 needs the package ``cryptography``.

Sources: sun.security.provider.JavaKeyStore and KeyProtector (the JKS format), and Apache ZooKeeper's KeyStoreFileType
and PemReader.
"""

import errno
import hmac
import re
import ssl
from base64 import b64decode, b64encode
from hashlib import sha1
from typing import NamedTuple

from quorate.common.extras import importing
from quorate.common.security.der import elements
from quorate.common.security.tls_settings import PEM, StoreFile
from quorate.errors import UsageError
from quorate.runtime.process import syscalls
from quorate.runtime.tls.context import load_error

_JKS_MAGIC = b"\xfe\xed\xfe\xed"
_MAX_BYTES = 16 << 20
_SHA1_BYTES = 20
_PEM_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_PEM_SEPARATOR = re.compile(rb"\\[nr]|[\s\\]")
"""The forms of a line break in a properties file or an environment variable."""
_SUBJECT = re.compile(rb"[A-Z0-9.]+=")
"""Matches the start of a subject name as Java writes it, such as ``CN=``.

This distinguishes a subject name from the alias of a trusted entry, which Java writes in lower case.
"""


class _Content(NamedTuple):
    key: bytes
    """The private key and its certificate chain in PEM, or empty if there is no key."""
    trusted: bytes
    """The trusted certificates in DER, concatenated."""
    own: bytes = b""
    """The certificates of the private keys, in the same form."""


class KeyStoreSource:
    """A :class:`quorate.runtime.tls.context.Source` that reads a key store and a trust store."""

    def __init__(self, keys: StoreFile | None, trusted: StoreFile | None) -> None:
        self._keys = keys
        self._trusted = trusted
        files = [file for file in (keys, trusted) if file is not None and not file.text]
        self.paths = [path for file in files for path in (file.path, file.password_file) if path]

    def load(self, context: ssl.SSLContext) -> None:
        if self._keys is not None:
            password = _password(self._keys)
            key_password = self._keys.key_password or password
            key = _read(self._keys, password, key_password).key
            if not key:
                raise UsageError(f"{self._keys.path}: holds no private key")
            _load_key(context, key, key_password, self._keys.path)
        if self._trusted is not None:
            content = _read(self._trusted, _password(self._trusted), None)
            trusted = content.trusted + content.own * self._trusted.trusts_own
            if not trusted:
                raise UsageError(f"{self._trusted.path}: holds no trusted certificate")
            try:
                context.load_verify_locations(cadata=trusted)
            except ssl.SSLError as error:
                raise load_error(error, self._trusted.path) from None


def _load_key(context: ssl.SSLContext, pem: bytes, password: str, path: str) -> None:
    """Load a key through an anonymous in-memory file, because OpenSSL reads keys only from files."""
    try:
        with syscalls.memory_file(pem) as chain, syscalls.memory_file(pem) as key:
            context.load_cert_chain(chain, key, lambda: password)
    except OSError as error:
        # If the file is a pipe, OpenSSL may fail to rewind it for another attempt, and that error hides the first.
        has_no_reason = not error.reason if isinstance(error, ssl.SSLError) else error.errno == errno.ESPIPE
        if has_no_reason and b"ENCRYPTED" in pem:
            raise UsageError(f"{path}: the password of the key is missing or wrong") from None
        raise load_error(error, path) from None
    except ValueError:
        raise UsageError(f"{path}: the password is too long for OpenSSL") from None


def _bytes(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(_MAX_BYTES)
    except OSError as error:
        raise UsageError(f"{path}: {(error.strerror or str(error)).lower()}") from None


def _password(file: StoreFile) -> str:
    """Return the store's password. As in Apache ZooKeeper's SecretUtils, one trailing newline is ignored."""
    if not file.password_file:
        return file.password
    return _bytes(file.password_file).decode("utf-8", "replace").removesuffix("\n")


def _read(file: StoreFile, password: str, key_password: str | None) -> _Content:
    """Read a store of any type. ``key_password`` is None if only the certificates are needed. Raises UsageError."""
    data = file.text.encode() or _bytes(file.path)
    if file.kind == PEM:
        return _read_pem(data, file.path)
    if not data.startswith(_JKS_MAGIC):
        return _read_pkcs12(data, password, file.path)
    try:
        return _read_jks(data, password, key_password)
    except (ValueError, IndexError) as error:
        raise UsageError(f"{file.path}: {error}") from None


def _read_pem(data: bytes, path: str) -> _Content:
    """Read PEM blocks whose line breaks may be missing or replaced. Other text between them is skipped."""
    key, certificates = b"", []
    for block in _PEM_BLOCK.finditer(data):
        label = block[1].decode()
        if label != "CERTIFICATE" and not label.endswith("PRIVATE KEY"):
            continue
        if label != "CERTIFICATE" and b"Proc-Type:" in block[2]:
            key += block[0] + b"\n"  # OpenSSL's traditional encryption has header lines
            continue
        try:
            der = b64decode(_PEM_SEPARATOR.sub(b"", block[2]), validate=True)
        except ValueError:
            raise UsageError(f"{path}: holds a {label.lower()} that is not valid PEM") from None
        if label == "CERTIFICATE":
            certificates.append(der)
        else:
            key += _pem(label, der)
    chain = b"".join([_pem("CERTIFICATE", certificate) for certificate in certificates])
    return _Content(key and key + chain, b"".join(certificates))


def _pem(label: str, der: bytes) -> bytes:
    text = b64encode(der)
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return b"\n".join([f"-----BEGIN {label}-----".encode(), *lines, f"-----END {label}-----\n".encode()])


# ---- PKCS12


def _read_pkcs12(data: bytes, password: str, path: str) -> _Content:
    with importing("tls", f"{path}: unlike PEM and JKS, a PKCS12 store"):
        from cryptography.hazmat.primitives import serialization
        from cryptography.hazmat.primitives.serialization import pkcs12
    try:
        store = pkcs12.load_pkcs12(data, password.encode())
    except ValueError:
        raise UsageError(f"{path}: the password is wrong, or the file is neither PKCS12 nor JKS") from None
    der, pem = serialization.Encoding.DER, serialization.Encoding.PEM
    others = store.additional_certs
    if store.key is None or store.cert is None:
        return _Content(b"", b"".join([other.certificate.public_bytes(der) for other in others]))
    key = store.key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    chain, issuers = [store.cert.certificate], {other.certificate.subject: other.certificate for other in others}
    while chain[-1].issuer != chain[-1].subject and chain[-1].issuer in issuers:
        chain.append(issuers.pop(chain[-1].issuer))
    # Do not trust certificates that are only part of the chain. Their alias is missing, or is their subject name.
    named = [other.certificate for other in others if other.friendly_name and not _SUBJECT.match(other.friendly_name)]
    return _Content(
        key + b"".join([each.public_bytes(pem) for each in chain]),
        b"".join([each.public_bytes(der) for each in named]),
        chain[0].public_bytes(der),
    )


# ---- JKS


class _JksReader:
    """Reads the fields written by Java's DataOutputStream."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, size: int) -> bytes:
        start, self._at = self._at, self._at + size
        if self._at > len(self._data):
            raise ValueError(f"unexpected end of file at byte {len(self._data)}")
        return self._data[start : self._at]

    def number(self) -> int:
        return int.from_bytes(self.take(4))

    def text(self) -> bytes:
        return self.take(int.from_bytes(self.take(2)))

    def certificate(self, version: int) -> bytes:
        if version > 1 and self.text() != b"X.509":
            raise ValueError("holds a certificate that is not X.509")
        return self.take(self.number())


def _read_jks(data: bytes, password: str, key_password: str | None) -> _Content:
    """Parse a JKS file. As in Java, a trust store without a password is read unchecked. Raises ValueError."""
    secret = password.encode("utf-16-be")
    content, digest = data[:-_SHA1_BYTES], data[-_SHA1_BYTES:]
    checked = password or key_password is not None
    if checked and not hmac.compare_digest(sha1(secret + b"Mighty Aphrodite" + content).digest(), digest):
        raise ValueError("the password is wrong, or the file is damaged")
    reader = _JksReader(content)
    reader.take(len(_JKS_MAGIC))
    version = reader.number()
    key = trusted = own = b""
    for _ in range(reader.number()):
        is_key = reader.number() == 1
        reader.text()  # the alias
        reader.take(8)  # the creation time
        if not is_key:
            trusted += reader.certificate(version)
            continue
        protected = reader.take(reader.number())
        chain = [reader.certificate(version) for _ in range(reader.number())]
        own += b"".join(chain[:1])
        if not key and key_password is not None:
            key = _pem("PRIVATE KEY", _unprotected(protected, key_password.encode("utf-16-be")))
            key += b"".join([_pem("CERTIFICATE", certificate) for certificate in chain])
    return _Content(key, trusted, own)


def _unprotected(protected: bytes, secret: bytes) -> bytes:
    """Decrypt a JKS key, which is XORed with a chain of SHA-1 digests that starts from a salt."""
    data = elements(elements(protected)[0].content)[1].content
    salt, hidden, check = data[:_SHA1_BYTES], data[_SHA1_BYTES:-_SHA1_BYTES], data[-_SHA1_BYTES:]
    stream, digest = b"", salt
    while len(stream) < len(hidden):
        digest = sha1(secret + digest).digest()
        stream += digest
    size = len(hidden)
    key = (int.from_bytes(hidden) ^ int.from_bytes(stream[:size])).to_bytes(size)
    if not hmac.compare_digest(sha1(secret + key).digest(), check):
        raise ValueError("the password of the key is wrong; it may differ from the store's")
    return key
