"""ACL validation and permission checks, compared with the responses of Apache ZooKeeper 3.8.0."""

import pytest
from cryptography.x509.oid import NameOID
from tests.servers.unit.common.security.test_x509 import certificate

from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, READ_ACL, Acl, AclEntry, Id, intern_acl
from quorate.servers.zookeeper.protocol.constants import ADMIN, ALL, CREATE, DELETE, READ, WRITE, Code
from quorate.servers.zookeeper.protocol.requests import RequestError
from quorate.servers.zookeeper.server.auth import (
    SUPER,
    authenticate,
    certificate_identities,
    digest_id,
    expansion,
    fix_acl,
    ip_identity,
    mask_acl,
    user_name,
)
from quorate.servers.zookeeper.tree.permissions import permitted

LOCAL = Id("ip", "127.0.0.1")
ALICE = Id("digest", digest_id("alice:secret"))


def acl(*entries: tuple[int, str, str]) -> Acl:
    return tuple(AclEntry(*entry) for entry in entries)


def error_code(given: Acl, identities: tuple[Id, ...] = (LOCAL,)) -> int:
    with pytest.raises(RequestError) as caught:
        fix_acl(given, identities)
    return caught.value.code


def test_digest_matches_apache() -> None:
    # Recorded from getACL on Apache ZooKeeper 3.8.0 after "addauth digest u:p".
    assert digest_id("u:p") == "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ="


def test_world_and_open() -> None:
    assert permitted(OPEN_ACL, ADMIN, ())
    assert permitted((), ADMIN, ())
    assert permitted(READ_ACL, READ, ())
    assert not permitted(READ_ACL, WRITE, (LOCAL, ALICE))
    assert permitted(READ_ACL, READ | ADMIN, ()), "any of the bits is enough"
    assert not permitted(acl((0, "world", "anyone")), READ, ())
    assert not permitted(acl((ALL, "world", "everyone")), READ, ())


def test_digest_requires_exact_identity() -> None:
    mine = acl((READ | WRITE, "digest", ALICE.id))
    assert permitted(mine, WRITE, (LOCAL, ALICE))
    assert not permitted(mine, WRITE, (LOCAL,))
    assert not permitted(mine, WRITE, (Id("digest", digest_id("alice:guess")),))
    assert not permitted(mine, WRITE, (Id("ip", ALICE.id),))
    assert not permitted(mine, DELETE, (ALICE,))


def test_super_user_has_all_permissions() -> None:
    assert permitted(acl((READ, "digest", ALICE.id)), ADMIN, (LOCAL, SUPER))


@pytest.mark.parametrize(
    ("expression", "address", "matches"),
    [
        ("127.0.0.1", "127.0.0.1", True),
        ("127.0.0.1", "127.0.0.2", False),
        ("10.0.0.0/8", "10.255.3.4", True),
        ("10.0.0.0/8", "11.0.0.1", False),
        ("10.1.2.77/24", "10.1.2.3", True),
        ("10.1.2.128/25", "10.1.2.3", False),
        ("0.0.0.0/0", "9.9.9.9", True),
        ("0.0.0.0/0", "::1", False),
        ("::1", "0:0:0:0:0:0:0:1", True),
        ("fe80::/10", "fe80:0:0:0:1:2:3:4", True),
        ("fe80::/10", "10.0.0.1", False),
        ("10.0.0.0/33", "10.0.0.0", False),
        ("nonsense", "10.0.0.0", False),
        ("10.0.0.1", "nonsense", False),
        ("10.0.0.1/" + "0" * 100, "10.0.0.1", False),
    ],
)
def test_address_ranges(expression: str, address: str, matches: bool) -> None:
    assert permitted(acl((CREATE, "ip", expression)), CREATE, (Id("ip", address),)) is matches


def test_acl_is_deduplicated_in_order() -> None:
    given = acl((31, "world", "anyone"), (31, "world", "anyone"), (1, "world", "anyone"))
    assert fix_acl(given, ()) == acl((31, "world", "anyone"), (1, "world", "anyone"))
    assert fix_acl(acl((31, "world", "anyone"), (31, "world", "anyone")), ()) is OPEN_ACL
    assert fix_acl(OPEN_ACL, ()) is OPEN_ACL


def test_auth_scheme_expands_to_callers_identities() -> None:
    given = acl((31, "auth", ""), (1, "auth", "whatever"), (2, "world", "anyone"))
    bob = Id("digest", digest_id("bob:b"))
    assert fix_acl(given, (LOCAL, ALICE, bob, SUPER)) == acl(
        (31, *ALICE), (31, *bob), (1, *ALICE), (1, *bob), (2, "world", "anyone")
    )
    assert error_code(given) == Code.INVALID_ACL, "an IP address is not an authenticated identity"
    assert error_code(given, (SUPER,)) == Code.INVALID_ACL


@pytest.mark.parametrize(
    ("scheme", "id_", "valid"),
    [
        ("world", "x", False),
        ("world", "", False),
        ("digest", "foo", False),
        ("digest", "a:b", True),
        ("digest", "a:b:c", False),
        ("digest", ":b", True),
        ("digest", "a:", False),
        ("digest", "::", False),
        ("digest", "a:b::", True),
        ("digest", "", False),
        ("ip", "1.2.3", False),
        ("ip", "1.2.3.4", True),
        ("ip", "1.2.3.4.", False),
        ("ip", "1.2.3.256", False),
        ("ip", "1.2.3.-1", False),
        ("ip", "1.2.3.+4", True),
        ("ip", "1.2.3.4/32", True),
        ("ip", "1.2.3.4/33", False),
        ("ip", "1.2.3.4/", False),
        ("ip", "1.2.3.4/-1", False),
        ("ip", "1.2.3.4/1/1", False),
        ("ip", "1.2.3.\u0664", False),
        ("ip", "::1", True),
        ("ip", "::1/128", True),
        ("ip", "::1/129", False),
        ("ip", "::ffff:1.2.3.4", False),
        ("ip", "fe80::1%eth0", False),
        ("ip", "1::2::3", False),
        ("ip", "1:2:3:4:5:6:7:8:9", False),
        ("ip", "localhost", False),
        ("ip", "1.2.3.4.x", False),
        ("ip", "1.2.3.4/x", False),
        ("ip", "1:2:3", False),
        ("other", "a:b", False),
        ("other", "1.2.3.4", False),
        ("ip", "", False),
        ("sasl", "x", False),
        ("x509", "CN=x", False),
        ("super", "", False),
        ("", "", False),
    ],
)
def test_schemes_and_ids(scheme: str, id_: str, valid: bool) -> None:
    given = acl((31, scheme, id_))
    if valid:
        assert fix_acl(given, ()) == given
    else:
        assert error_code(given) == Code.INVALID_ACL


def test_empty_acl_is_rejected() -> None:
    assert error_code(()) == Code.INVALID_ACL


def test_masking() -> None:
    given = acl((31, "digest", "u:hash"), (1, "world", "anyone"), (2, "digest", "plain"), (4, "ip", "1.2.3.4"))
    assert mask_acl(given) == acl(
        (31, "digest", "u:x"), (1, "world", "anyone"), (2, "digest", "plain"), (4, "ip", "1.2.3.4")
    )
    assert mask_acl(OPEN_ACL) is OPEN_ACL


def test_authenticate() -> None:
    settings = RequestSettings(super_digest=digest_id("super:top"))
    assert authenticate("digest", b"alice:secret", settings) == (ALICE,)
    assert authenticate("digest", b"up", settings) == (Id("digest", digest_id("up")),)
    assert authenticate("digest", b"super:top", settings) == (SUPER, Id("digest", digest_id("super:top")))
    assert authenticate("digest", b"super:low", settings) == (Id("digest", digest_id("super:low")),)
    assert authenticate("digest", b"super:top", RequestSettings()) == (Id("digest", digest_id("super:top")),)
    assert authenticate("digest", None, settings) is None
    assert authenticate("ip", b"", settings) == ()
    for scheme in ("world", "sasl", "x509", "super", "auth", ""):
        assert authenticate(scheme, b"x:y", settings) is None


def test_addresses_are_formatted_like_java() -> None:
    assert ip_identity("127.0.0.1") == Id("ip", "127.0.0.1")
    assert ip_identity("::1") == Id("ip", "0:0:0:0:0:0:0:1")
    assert ip_identity("fe80::a0:1%eth0") == Id("ip", "fe80:0:0:0:0:0:a0:1%eth0")
    assert ip_identity("::ffff:10.0.0.7") == Id("ip", "10.0.0.7")


def test_user_names() -> None:
    assert user_name(ALICE) == "alice"
    assert user_name(LOCAL) == "127.0.0.1"
    assert user_name(SUPER) == ""


@pytest.mark.parametrize(
    ("scheme", "id_", "valid"),
    [
        ("x509", "CN=x", True),
        ("x509", "x", False),
        ("sasl", "alice", True),
        ("sasl", "alice/host@REALM", True),
        ("sasl", "alice@a@b", False),
        ("digest", "CN=x", False),
    ],
)
def test_ids_of_the_schemes_that_must_be_enabled(scheme: str, id_: str, valid: bool) -> None:
    entries, schemes = acl((ALL, scheme, id_)), frozenset(("digest", "sasl", "x509"))
    if valid:
        assert fix_acl(entries, (), schemes) == entries
    else:
        with pytest.raises(RequestError):
            fix_acl(entries, (), schemes)


def test_auth_without_an_identity_invalidates_the_whole_acl() -> None:
    assert error_code(acl((ALL, "auth", ""), (READ, "world", "anyone"))) == Code.INVALID_ACL
    assert error_code(acl((ALL, "other", ""), (READ, "world", "anyone"))) == Code.INVALID_ACL


@pytest.mark.parametrize(
    ("entry", "identity", "granted"),
    [
        (("x509", "CN=a"), ("x509", "CN=a"), True),
        (("x509", "CN=a"), ("x509", "CN=b"), False),
        (("sasl", "alice"), ("sasl", "alice"), True),
        (("sasl", "alice"), ("sasl", "super"), True),
        (("sasl", "alice"), ("sasl", "bob"), False),
        (("digest", ALICE.id), ("sasl", "super"), False),
        (("ip", "127.0.0.1"), ("sasl", "127.0.0.1"), False),
        (("other", "127.0.0.1"), LOCAL, False),
        (("other", "anyone"), ("other", "anyone"), False),
    ],
)
def test_an_entry_matches_only_identities_of_its_scheme(
    entry: tuple[str, str], identity: tuple[str, str], granted: bool
) -> None:
    assert permitted(acl((READ, *entry)), READ, (Id(*identity),)) is granted


def test_only_the_configured_certificate_is_a_super_user() -> None:
    der, owner = certificate([(NameOID.COMMON_NAME, "a")]), Id("x509", "CN=a")
    assert certificate_identities(der, RequestSettings(x509_super_user="CN=a")) == (Id("super", "CN=a"), owner)
    assert certificate_identities(der, RequestSettings(x509_super_user="CN=b")) == (owner,)
    assert user_name(Id("super", "CN=a")) == ""


def test_an_x509_packet_is_accepted_only_with_a_certificate() -> None:
    owner = Id("x509", "CN=a")
    assert authenticate("x509", b"", RequestSettings(), (LOCAL, owner)) == ()
    assert authenticate("x509", b"", RequestSettings(), (LOCAL,)) is None
    assert authenticate("digest", b"alice:secret", RequestSettings(), (owner,)) == (ALICE,)


def test_only_auth_entries_expand() -> None:
    entries, schemes = acl((READ, "auth", ""), (WRITE, "auth", ""), (ALL, "world", "anyone")), frozenset(("digest",))
    assert expansion([entries], (LOCAL, ALICE), schemes) == 2 * (12 + len("digest") + len(ALICE.id))


def test_addresses_of_other_schemes_are_neither_masked_nor_shortened() -> None:
    entries = acl((READ, "ip", "::1"))
    assert mask_acl(entries) == entries
    assert user_name(Id("ip", "::1")) == "::1"
    assert ip_identity("not:an:address") == Id("ip", "not:an:address")


def test_equal_acls_share_their_memory() -> None:
    first = intern_acl(acl((READ, "digest", "shared:x")))
    # The table is cleared when it is full, which can happen at most once here.
    again = [intern_acl(acl((READ, "digest", name))) for name in ("shared:x", "other:x") * 3]
    assert (again[2] is again[4], again[4]) == (True, first)
