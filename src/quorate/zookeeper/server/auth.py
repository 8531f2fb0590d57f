"""The identities of a client, and what an access control list permits them.

Schemes: ``world`` (anyone), ``auth`` (the client that sets the list; expanded when it is set), ``digest`` (user and
password), ``ip`` (given to every connection), ``x509`` (the owner of the certificate that a client shows), ``sasl`` (a user
who logged in) and ``super`` (a client that knows the super password, or is a superuser by x509 or sasl; no list binds it). A list
that names any other scheme is refused, as Apache does when no provider for it is configured.

Sources: ZooKeeperServer.checkACL, PrepRequestProcessor.fixupACL, ProviderRegistry, DigestAuthenticationProvider,
IPAuthenticationProvider, X509AuthenticationProvider, SASLAuthenticationProvider, FinalRequestProcessor (masking), AuthUtil.
"""

import re
from base64 import b64encode
from hashlib import sha1
from ipaddress import AddressValueError, IPv6Address
from typing import Final

from quorate.security.x509 import is_name, subject
from quorate.zookeeper.config.request_settings import RequestSettings
from quorate.zookeeper.config.sasl import BUILT_IN
from quorate.zookeeper.protocol.acl import OPEN_ACL, Acl, AclEntry, Id
from quorate.zookeeper.protocol.constants import Code
from quorate.zookeeper.protocol.requests import RequestError
from quorate.zookeeper.tree.permissions import is_ip_range

SUPER: Final = Id("super", "")
ANYONE: Final = ("world", "anyone")

_PRINCIPAL = re.compile(r"[^/@]*(/[^/@]*)?@[^/@]*\Z")
"""A user of Kerberos's, whose names the scheme sasl was made for; other names have no ``@``."""


def fix_acl(acl: Acl, identities: tuple[Id, ...], schemes: frozenset[str] = BUILT_IN) -> Acl:
    """The list as it is stored: without repeated entries, ``auth`` replaced by the caller's authenticated identities.

    ``schemes``: those in use. Raises RequestError(INVALID_ACL) for an empty list, an entry of an unknown scheme or with a malformed id, or
    ``auth`` from a client that is not authenticated.
    """
    if acl is OPEN_ACL:
        return acl
    fixed: list[AclEntry] = []
    for entry in dict.fromkeys(acl):
        perms, scheme, id_ = entry
        if scheme == "auth":
            own = [AclEntry(perms, *identity) for identity in _authenticated(identities, schemes)]
            if not own:
                raise RequestError(Code.INVALID_ACL)
            fixed += own
        elif (
            (scheme, id_) == ANYONE
            or (scheme == "digest" and _is_digest(id_))
            or (scheme == "ip" and is_ip_range(id_))
            or (scheme == "x509" and scheme in schemes and is_name(id_))
            or (scheme == "sasl" and scheme in schemes and ("@" not in id_ or _PRINCIPAL.match(id_)))
        ):
            fixed.append(entry)
        else:
            raise RequestError(Code.INVALID_ACL)
    if not fixed:
        raise RequestError(Code.INVALID_ACL)
    result = tuple(fixed)
    return OPEN_ACL if result == OPEN_ACL else result


def expansion(acls: list[Acl], identities: tuple[Id, ...], schemes: frozenset[str]) -> int:
    """The packed bytes, at least, that ``fix_acl`` would put in the place of ``auth`` in these lists."""
    count = sum([len({entry for entry in acl if entry.scheme == "auth"}) for acl in acls])
    return count and count * sum([12 + len(scheme) + len(id_) for scheme, id_ in _authenticated(identities, schemes)])


def _authenticated(identities: tuple[Id, ...], schemes: frozenset[str]) -> list[Id]:
    """The ip scheme identifies but does not authenticate, and super is a privilege, not an identity."""
    return [identity for identity in identities if identity.scheme != "ip" and identity.scheme in schemes]


def mask_acl(acl: Acl) -> Acl:
    """The list as getACL shows it to a client without ADMIN: digests without the hash of the password."""
    if acl is OPEN_ACL:
        return acl
    return tuple([_masked(entry) if entry.scheme == "digest" else entry for entry in acl])


def _masked(entry: AclEntry) -> AclEntry:
    user, colon, _ = entry.id.partition(":")
    return AclEntry(entry.perms, "digest", user + ":x") if colon else entry


def digest_id(user_password: str) -> str:
    """``user:base64(sha1("user:password"))`` of ``user:password``."""
    digest = b64encode(sha1(user_password.encode()).digest()).decode()
    return user_password.partition(":")[0] + ":" + digest


def certificate_identities(certificate: bytes, settings: RequestSettings) -> tuple[Id, ...]:
    """The identities that a client has by its certificate (DER), which TLS has checked. Raises ValueError or IndexError."""
    owner = subject(certificate)
    if owner == settings.x509_super_user:
        return (Id("super", owner), Id("x509", owner))
    return (Id("x509", owner),)


def authenticate(
    scheme: str, data: bytes | None, settings: RequestSettings, identities: tuple[Id, ...] = ()
) -> tuple[Id, ...] | None:
    """The identities an auth packet earns (two for the super user), or None if it is refused.

    ``identities``: those that the client has already. By ``ip`` and ``x509`` it cannot earn more than the connection gave it.
    """
    if scheme == "ip" or (scheme == "x509" and any(identity.scheme == "x509" for identity in identities)):
        return ()
    if scheme != "digest" or data is None:
        return None
    own = digest_id(data.decode("utf-8", "replace"))
    if settings.super_digest is not None and own == settings.super_digest:
        return (SUPER, Id("digest", own))
    return (Id("digest", own),)


def ip_identity(address: str) -> Id:
    """The identity every connection has, with the address as Java writes it (IPv6 in full, mapped IPv4 as IPv4)."""
    if ":" not in address:
        return Id("ip", address)
    plain, percent, zone = address.partition("%")
    try:
        parsed = IPv6Address(plain)
    except AddressValueError:
        return Id("ip", address)
    if parsed.ipv4_mapped is not None:
        return Id("ip", str(parsed.ipv4_mapped))
    groups = ":".join([f"{int(group, 16):x}" for group in parsed.exploded.split(":")])
    return Id("ip", groups + percent + zone)


def user_name(identity: Id) -> str:
    """What whoAmI tells of an identity: a digest's user without the hash, nothing for super."""
    if identity.scheme == "digest":
        return identity.id.partition(":")[0]
    return "" if identity.scheme == "super" else identity.id


def _is_digest(id_: str) -> bool:
    # Java's split drops empty parts at the end, so "user:hash:" passes and "user:" does not
    return id_.rstrip(":").count(":") == 1
