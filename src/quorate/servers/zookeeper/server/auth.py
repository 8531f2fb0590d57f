"""The authentication schemes: the identities of a client, and the validation of ACLs.

- ``world``: every client.
- ``auth``: the client that sets the ACL. It is replaced by that client's identities.
- ``digest``: a user and password.
- ``ip``: the address, which every connection has.
- ``x509``: the subject of the client's certificate.
- ``sasl``: a user that has logged in with SASL.
- ``super``: a client with the super password, or an x509 or sasl superuser. It bypasses all ACLs.

An ACL with any other scheme is rejected, as in Apache when no provider for it is configured. ``tree.permissions``
checks identities against ACLs.

Sources: PrepRequestProcessor.fixupACL, ProviderRegistry, DigestAuthenticationProvider, IPAuthenticationProvider,
X509AuthenticationProvider, SASLAuthenticationProvider, FinalRequestProcessor (masking), AuthUtil.
"""

import re
from base64 import b64encode
from hashlib import sha1
from ipaddress import AddressValueError, IPv6Address
from typing import Final

from quorate.common.security.x509 import is_name, subject
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.config.sasl import BUILT_IN
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, AclEntry, Id
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.protocol.requests import RequestError
from quorate.servers.zookeeper.tree.permissions import is_ip_range

SUPER: Final = Id("super", "")
ANYONE: Final = ("world", "anyone")

_PRINCIPAL = re.compile(r"[^/@]*(/[^/@]*)?@[^/@]*\Z")
"""A Kerberos principal, for which the sasl scheme was designed. Other names have no ``@``."""


def fix_acl(acl: Acl, identities: tuple[Id, ...], schemes: frozenset[str] = BUILT_IN) -> Acl:
    """Return the ACL to store: without duplicates, and with ``auth`` replaced by the caller's authenticated identities.

    ``schemes`` are the enabled schemes. Raises RequestError(INVALID_ACL) for an empty ACL, an unknown scheme, a
    malformed id, or ``auth`` from an unauthenticated client.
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
    """Return a lower bound on the encoded size of these ACLs' ``auth`` entries after ``fix_acl`` expands them."""
    count = sum([len({entry for entry in acl if entry.scheme == "auth"}) for acl in acls])
    return count and count * sum([12 + len(scheme) + len(id_) for scheme, id_ in _authenticated(identities, schemes)])


def _authenticated(identities: tuple[Id, ...], schemes: frozenset[str]) -> list[Id]:
    """Return the authenticated identities. The ip scheme does not authenticate, and super is only a privilege."""
    return [identity for identity in identities if identity.scheme != "ip" and identity.scheme in schemes]


def mask_acl(acl: Acl) -> Acl:
    """Return the ACL as getACL shows it to a client without ADMIN permission: without password hashes."""
    if acl is OPEN_ACL:
        return acl
    return tuple([_masked(entry) if entry.scheme == "digest" else entry for entry in acl])


def _masked(entry: AclEntry) -> AclEntry:
    user, colon, _ = entry.id.partition(":")
    return AclEntry(entry.perms, "digest", user + ":x") if colon else entry


def digest_id(user_password: str) -> str:
    """Return the digest id ``user:base64(sha1("user:password"))``."""
    digest = b64encode(sha1(user_password.encode()).digest()).decode()
    return user_password.partition(":")[0] + ":" + digest


def certificate_identities(certificate: bytes, settings: RequestSettings) -> tuple[Id, ...]:
    """Return the identities from a client's verified certificate (DER). Raises ValueError or IndexError."""
    owner = subject(certificate)
    if owner == settings.x509_super_user:
        return (Id("super", owner), Id("x509", owner))
    return (Id("x509", owner),)


def authenticate(
    scheme: str, data: bytes | None, settings: RequestSettings, identities: tuple[Id, ...] = ()
) -> tuple[Id, ...] | None:
    """Return the identities that an auth packet adds (two for the superuser), or None if it is rejected.

    ``identities`` are those that the client already has. The schemes ``ip`` and ``x509`` add nothing to them.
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
    """Return a connection's ip identity, formatted as in Java: IPv6 in full, and IPv4-mapped addresses as IPv4."""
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
    """Return the name that whoAmI reports: the user without the hash for digest, and empty for super."""
    if identity.scheme == "digest":
        return identity.id.partition(":")[0]
    return "" if identity.scheme == "super" else identity.id


def _is_digest(id_: str) -> bool:
    # Java's split drops trailing empty parts, so "user:hash:" is valid and "user:" is not.
    return id_.rstrip(":").count(":") == 1
