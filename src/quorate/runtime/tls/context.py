"""SSL contexts whose certificates are reloaded without a restart.

``AsyncioEnvironment.secured`` takes these contexts, and returns an environment that listens and connects with TLS. So
no protocol needs to know about TLS.
"""

import logging
import os
import ssl
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Protocol

from quorate.common.environment import Environment, Timer
from quorate.common.security.tls_settings import NONE, OPTIONAL, REQUIRED, WEAK_CERTIFICATES, PemFiles
from quorate.common.time_units import SECOND
from quorate.errors import UsageError

_log = logging.getLogger(__name__)

_POLL_INTERVAL = 1 * SECOND
_HOSTS = ("DNS", "IP Address")
"""The kinds of subject alternative names that identify a host."""
_CA_MD_TOO_WEAK = 68
"""OpenSSL's X509_V_ERR_CA_MD_TOO_WEAK."""
_MODES = {NONE: ssl.CERT_NONE, OPTIONAL: ssl.CERT_OPTIONAL, REQUIRED: ssl.CERT_REQUIRED}


class Source(Protocol):
    """A set of files with a certificate, its key and the trusted CAs."""

    @property
    def paths(self) -> Sequence[str]: ...

    def load(self, context: ssl.SSLContext) -> None:
        """Load the files into ``context``. Raises UsageError, which names the file."""


class PemSource:
    """A :class:`Source` that reads PEM files."""

    def __init__(self, files: PemFiles) -> None:
        self._files = files
        self.paths = [self._path(path) for path in (files.certificate, files.key, files.authority) if path]

    def _path(self, path: str) -> str:
        return os.path.join(self._files.folder, path)

    def load(self, context: ssl.SSLContext) -> None:
        files = self._files
        path = files.authority or files.authority_dir
        try:
            if path:
                context.load_verify_locations(
                    self._path(files.authority) if files.authority else None,
                    self._path(files.authority_dir) if files.authority_dir else None,
                )
            path = files.certificate
            if path:
                context.load_cert_chain(self._path(path), self._path(files.key), lambda: files.password)
        except OSError as error:
            raise load_error(error, path) from None


class Tls:
    """A group of SSL contexts that share the certificates of one source."""

    def __init__(self, source: Source, refused: Callable[[], None] = lambda: None) -> None:
        """Create an empty group. ``refused`` is called for each incoming connection whose handshake fails."""
        self._source = source
        self._seen = self._fingerprint()
        self._contexts: list[ReloadableContext] = []
        self._timer: Timer | None = None
        self._refused = refused

    def context(self, make: Callable[[], ssl.SSLContext], clients: frozenset[str] = frozenset()) -> ssl.SSLContext:
        """Return the context from ``make``, with the certificates loaded. It is rebuilt when they are reloaded.

        Args:
            make: Creates a context without certificates.
            clients: If not empty, a client's certificate must name one of these hosts.

        Raises:
            UsageError: A file cannot be loaded.
        """

        def filled() -> ssl.SSLContext:
            context = make()
            if os.environ.get(WEAK_CERTIFICATES):
                _load_weak(self._source, context)
            else:
                self._source.load(context)
            if context.protocol == ssl.PROTOCOL_TLS_SERVER:
                bases = (_Accepted, context.sslobject_class)
                context.sslobject_class = type("_Accepted", bases, {"port": self, "clients": clients})
            return context

        context = ReloadableContext(filled)
        self._contexts.append(context)
        return context

    def refused(self, reason: str) -> None:
        _log.warning("a connection is refused during the TLS handshake: %s", reason)
        self._refused()

    def wrong_host(self, names: list[str], hosts: Collection[str], alternative: str = "") -> ssl.SSLError:
        """Report a client whose certificate has ``names`` instead of one of ``hosts``, and return the exception."""
        reason = (
            f"the certificate is for {', '.join(names) or 'no host'}, expected one of "
            f"{', '.join(sorted(hosts))}{alternative}"
        )
        self.refused(reason)
        rejection = ssl.SSLError(reason)
        rejection.reason = reason
        return rejection

    def _fingerprint(self) -> list[tuple[int, int]]:
        """Return a value that changes when a file or its permissions change."""
        found = []
        for path in self._source.paths:
            try:
                status = os.stat(path)
                found.append((status.st_ctime_ns, status.st_ino))
            except OSError:
                found.append((0, 0))
        return found

    def watch(self, env: Environment) -> None:
        """Poll the files, and reload them for new connections when they change."""
        seen = self._fingerprint()
        if seen != self._seen:
            self._seen = seen
            try:
                renewed = [context.make() for context in self._contexts]
            except UsageError as error:
                _log.error("the certificates changed but could not be reloaded: %s", error)
            else:
                for context, current in zip(self._contexts, renewed, strict=True):
                    context.current = current
                _log.info("new certificates are in use")
        self._timer = env.call_at(env.now() + _POLL_INTERVAL, lambda: self.watch(env))

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


class ReloadableContext(ssl.SSLContext):
    """A proxy for the context ``current``, which is replaced on reload.

    The proxy is needed because a listener keeps the context object that it started with.
    """

    make: Callable[[], ssl.SSLContext]
    current: ssl.SSLContext

    def __new__(cls, make: Callable[[], ssl.SSLContext]) -> ReloadableContext:
        context = super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)
        context.make = make
        context.current = make()
        return context

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.current.wrap_bio(*arguments, **options)


class _Accepted(ssl.SSLObject):
    """The server side of a TLS connection. It reports failed handshakes and verifies the client's host name."""

    port: Tls
    clients: frozenset[str]

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise
        except ssl.SSLError as error:
            self.port.refused(describe_ssl_error(error))
            raise
        certificate = self.getpeercert()
        if not self.clients or not certificate:
            return
        names = hosts_of(certificate)
        if not names_any(names, self.clients):
            raise self.port.wrong_host(names, self.clients)


def names_any(names: list[str], hosts: Collection[str]) -> bool:
    """Return whether one of a certificate's ``names`` matches one of ``hosts``."""
    return any(_same_host(host.lower(), name) for host in hosts for name in names)


def hosts_of(certificate: dict[str, Any]) -> list[str]:
    """Return the certificate's host names. The common name counts only if no alternative name identifies a host."""
    names = [name for kind, name in certificate.get("subjectAltName", ()) if kind in _HOSTS]
    common = [name for part in certificate.get("subject", ()) for kind, name in part if kind == "commonName"]
    return [name.lower() for name in names or common[-1:]]


def _same_host(host: str, name: str) -> bool:
    """Return whether a certificate's ``name`` matches ``host``. A leading ``*`` matches one label, never an address."""
    address = _address(host)
    if address:
        return address == _address(name)
    domain = host.partition(".")[2]
    return name == host or (bool(domain) and name == f"*.{domain}")


def _address(text: str) -> bytes:
    """Return the packed IP address, or ``b""`` if ``text`` is not one."""
    try:
        return ip_address(text).packed
    except ValueError:
        return b""


def accepting(client_certificates: str = NONE) -> ssl.SSLContext:
    """Return a server context without certificates. ``client_certificates`` is NONE, OPTIONAL or REQUIRED."""
    context = _plain_context(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = _MODES[client_certificates]
    return context


def connecting() -> ssl.SSLContext:
    """Return a context without certificates for connecting to other members. It does not trust the system's CAs."""
    return _plain_context(ssl.PROTOCOL_TLS_CLIENT)


def _plain_context(protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # A certificate in the trusted files is trusted even if its issuer is not.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def client_context(authority: str = "", certificate: str = "", key: str = "", password: str = "") -> ssl.SSLContext:
    """Return a context for a client program.

    Args:
        authority: The file of trusted CAs. If it is empty, the system's CAs are trusted.
        certificate: The client's own certificate, if any.
        key: The certificate's key, if it is in a separate file.
        password: The password of the key, if it is encrypted.

    Raises:
        UsageError: A file cannot be loaded.
    """
    path = authority
    try:
        context = ssl.create_default_context(cafile=authority or None)
        # Python's strict checks reject CAs that the originals and Quorate's servers accept.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if certificate:
            path = certificate
            # Pass the password as a function, so that OpenSSL does not prompt on the terminal.
            context.load_cert_chain(certificate, key or None, lambda: password)
    except OSError as error:
        raise load_error(error, path) from None
    return context


class _WeakDigestError(UsageError):
    """A certificate's signature is too weak for OpenSSL's security level."""


def _load_weak(source: Source, context: ssl.SSLContext) -> None:
    """Load certificates at security level 1, which accepts 1024-bit keys as Java does. Raises UsageError.

    Java also accepts SHA-1, which OpenSSL 3 accepts only at level 0. That level checks nothing, so it is used only if
    the server's own certificate needs it.
    """
    _set_security_level(context, 0 if _has_weak_digest(source) else 1)
    source.load(context)


def _has_weak_digest(source: Source) -> bool:
    """Return whether OpenSSL refuses the digest of a source's own certificate at level 1. Raises UsageError.

    OpenSSL 3.0 refuses it when it is loaded, and 3.6 only when a peer verifies it. So this makes a handshake in memory.
    """
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    requests, responses = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        for context in server, client:
            _set_security_level(context, 1)
            source.load(context)
        connecting = client.wrap_bio(responses, requests)
        for end in connecting, server.wrap_bio(requests, responses, server_side=True), connecting:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except _WeakDigestError:
        return True
    except ssl.SSLError as error:
        return getattr(error, "verify_code", 0) == _CA_MD_TOO_WEAK
    return False


def _set_security_level(context: ssl.SSLContext, level: int) -> None:
    ciphers = [each["name"] for each in context.get_ciphers()]
    with suppress(ssl.SSLError):  # This fails if the context has only TLS 1.3 ciphers.
        context.set_ciphers(":".join([*ciphers, f"@SECLEVEL={level}"]))


def load_error(error: OSError, path: str) -> UsageError:
    """Return the exception for a certificate file that cannot be loaded."""
    if not isinstance(error, ssl.SSLError):
        return UsageError(f"{path} or its key: {(error.strerror or str(error)).lower()}")
    kind = _WeakDigestError if error.reason == "CA_MD_TOO_WEAK" else UsageError
    return kind(f"{path}: {describe_ssl_error(error) or 'holds no PEM that OpenSSL can read'}")


def describe_ssl_error(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason as a short phrase."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate is not accepted: {error.verify_message.lower()}"
    if error.reason == "KEY_VALUES_MISMATCH":
        return "the key does not match the certificate"
    return (error.reason or "").replace("_", " ").lower()
