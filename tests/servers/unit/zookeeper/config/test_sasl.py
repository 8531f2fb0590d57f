"""SASL settings in zoo.cfg."""

import pytest

from quorate.common.security import jaas
from quorate.errors import ConfigError
from quorate.servers.zookeeper.config import parser
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.config.sasl import BUILT_IN, SASL_PROVIDER, ClientSasl, Logins

pytestmark = pytest.mark.slow

MODULE = jaas.DIGEST


FILES = {
    "/jaas": f"""
Server {{ {MODULE} required user_bob="b" user_super="s"; }};
QuorumServer {{ {MODULE} required user_member="m"; }};
QuorumLearner {{ {MODULE} required username=member password="m"; }};
Nameless {{ {MODULE} required; }};
Kerberos {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true; }};
""",
    "/data/myid": "1",
}
JAAS = "java.security.auth.login.config=/jaas\n"
PROVIDER = f"authProvider.1={SASL_PROVIDER}\n"
PLAIN = "dataDir=/data\nclientPort=1\n"
MEMBERS = f"{PLAIN}initLimit=5\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n"


def read(text: str) -> MemberConfig:
    return parser.parse(text.encode(), "zoo.cfg", lambda path: FILES[path].encode(), FILES.__contains__)


def test_client_sasl_settings() -> None:
    config = read(PLAIN + JAAS + PROVIDER)
    assert config.logins == Logins(BUILT_IN | {"sasl"}, clients=ClientSasl({"bob": "b", "super": "s"}), file="/jaas")
    assert config.warnings == []
    more = (
        "superUser=bob\nzookeeper.superUser.2=eve\nallowSaslFailedClients=true\n"
        "SASLAuthenticationProvider.superPassword=t\n"
    )
    expected = ClientSasl({"bob": "b", "super": "t"}, frozenset(("bob", "eve")), keep_failed=True)
    assert read(PLAIN + JAAS + PROVIDER + more).logins.clients == expected


def test_sasl_acl_scheme_requires_provider() -> None:
    config = read(PLAIN + JAAS)
    assert config.logins.clients is not None
    assert "sasl" not in config.logins.schemes
    assert [str(warning)[:35] for warning in config.warnings] == ["zoo.cfg:3: clients can log in, but "]
    # The JAAS file may be intended only for quorum authentication.
    assert read(PLAIN + JAAS + "sasl.serverconfig=Other").logins.clients is None


@pytest.mark.parametrize(
    ("lines", "required"),
    [
        ("sessionRequireClientSASLAuth=true\nenforce.auth.schemes=digest\n", {"sasl"}),
        ("enforce.auth.enabled=true\nenforce.auth.schemes=digest, sasl\n", {"digest", "sasl"}),
        ("enforce.auth.schemes=sasl\n", set()),
    ],
)
def test_required_auth_schemes(lines: str, required: set[str]) -> None:
    assert read(PLAIN + JAAS + PROVIDER + lines).logins.required == required


def test_quorum_sasl_settings() -> None:
    switched_on = MEMBERS + JAAS + "quorum.auth.enableSasl=true\n"
    assert read(switched_on).logins.members == ({"member": "m"}, False, None)
    switched_on += "quorum.auth.learnerRequireSasl=true\n"
    assert read(switched_on).logins.members == ({"member": "m"}, False, ("member", "m"))
    switched_on += "quorum.auth.serverRequireSasl=true\n"
    assert read(switched_on).logins.members == ({"member": "m"}, True, ("member", "m"))
    assert read(MEMBERS + JAAS).logins.members is None


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (PLAIN + PROVIDER, "zoo.cfg:3: authProvider.1 needs java.security.auth.login.config=FILE"),
        (PLAIN + PROVIDER + JAAS + "sasl.serverconfig=Other", "zoo.cfg:4: /jaas has no section Other"),
        (
            PLAIN + PROVIDER + JAAS + "sasl.serverconfig=Kerberos",
            "zoo.cfg:4: /jaas:6: com.sun.security.auth.module.Krb5",
        ),
        (
            PLAIN + "sessionRequireClientSASLAuth=true",
            "zoo.cfg:3: sessionRequireClientSASLAuth: scheme 'sasl' is not enabled",
        ),
        (PLAIN + "enforce.auth.enabled=true", "zoo.cfg:3: enforce.auth.enabled needs enforce.auth.schemes"),
        (
            PLAIN + "enforce.auth.enabled=true\nenforce.auth.schemes=digest,world",
            "zoo.cfg:4: enforce.auth.schemes: scheme 'world' is not enabled; the enabled schemes are digest, ip",
        ),
        (MEMBERS + "quorum.auth.enableSasl=yes", "zoo.cfg:8: quorum.auth.enableSasl is 'yes', expected true or false"),
        (
            MEMBERS + "quorum.auth.enableSasl=true",
            "zoo.cfg:8: quorum.auth.enableSasl needs java.security.auth.login.config",
        ),
        (
            MEMBERS + "quorum.auth.learnerRequireSasl=true",
            "zoo.cfg:8: quorum.auth.learnerRequireSasl needs quorum.auth.ena",
        ),
        (
            MEMBERS + JAAS + "quorum.auth.enableSasl=true\nquorum.auth.serverRequireSasl=true",
            "zoo.cfg:10: quorum.auth.serverRequireSasl needs quorum.auth.learnerRequireSasl=true",
        ),
        (
            MEMBERS + JAAS + "quorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\n"
            "quorum.auth.learner.saslLoginContext=Nameless",
            "zoo.cfg:8: /jaas: section Nameless needs username and password",
        ),
    ],
)
def test_invalid_settings_are_rejected(text: str, why: str) -> None:
    with pytest.raises(ConfigError) as caught:
        read(text)
    assert str(caught.value).startswith(why)
