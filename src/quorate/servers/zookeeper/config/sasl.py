"""The authentication keys of zoo.cfg: SASL for clients and members, and the schemes that clients must use.

Users and passwords are in the JAAS file that ``java.security.auth.login.config`` names, which for Apache is a JVM
property. Names, values and defaults are those of Apache ZooKeeper 3.8 (QuorumPeerConfig,
ServerCnxnFactory.configureSaslLogin, AuthenticationHelper, SaslServerCallbackHandler, QuorumAuth).
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from quorate.common.security import jaas
from quorate.servers.consensus.zab.quorum_auth import QuorumSasl
from quorate.servers.zookeeper.config.tls import Fail

BUILT_IN: Final = frozenset(("ip", "digest"))
"""The schemes that are always enabled."""
SASL_PROVIDER: Final = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"

_KAFKA_MODULES: Final = ("security.plain.PlainLoginModule", "security.scram.ScramLoginModule")
FILE: Final = "java.security.auth.login.config"
"""The JAAS file, which only the member should be able to read."""
ENABLED: Final = "quorum.auth.enableSasl"
"""Whether the member accepts SASL authentication from other members. Default: ``false``."""
_SERVER_REQUIRES: Final = "quorum.auth.serverRequireSasl"
"""Whether incoming connections from members must authenticate. Default: ``false``."""
_LEARNER_REQUIRES: Final = "quorum.auth.learnerRequireSasl"
"""Whether the member authenticates on its outgoing connections. Default: ``false``."""
_SECTION: Final = "sasl.serverconfig"
"""The section of the JAAS file that lists the user names and passwords for clients. Default: ``Server``."""
_SUPER_PASSWORD: Final = "SASLAuthenticationProvider.superPassword"
"""The password of the user ``super``, instead of the JAAS file's."""
_SUPER_USER: Final = "superUser"
"""A user that bypasses all ACLs. ``superUser.N`` names further ones."""
_KEEP_FAILED: Final = "allowSaslFailedClients"
"""Whether a client that fails authentication stays connected, without an identity. Default: ``false``."""
_REQUIRE_SASL: Final = "sessionRequireClientSASLAuth"
"""Whether clients must log in by SASL before anything else. Default: ``false``."""
_REQUIRE: Final = "enforce.auth.enabled"
"""Whether clients need an identity of one of ``enforce.auth.schemes`` before anything else. Default: ``false``."""
_REQUIRED_SCHEMES: Final = "enforce.auth.schemes"
"""The schemes for ``enforce.auth.enabled``, such as ``sasl,digest,x509``."""
MEMBER_KEYS: Final = (
    _SERVER_REQUIRES,
    _LEARNER_REQUIRES,
    #: The section of the JAAS file with the users that other members log in as. Default: `QuorumServer`.
    "quorum.auth.server.saslLoginContext",
    #: The section of the JAAS file with which this member logs in. Default: `QuorumLearner`.
    "quorum.auth.learner.saslLoginContext",
)
CLIENT_KEYS: Final = (_SECTION, _SUPER_PASSWORD, _KEEP_FAILED)
KEYS: Final = frozenset(
    (FILE, ENABLED, *MEMBER_KEYS, *CLIENT_KEYS, _SUPER_USER, _REQUIRE_SASL, _REQUIRE, _REQUIRED_SCHEMES)
)


class ClientSasl(NamedTuple):
    """The SASL settings for clients.

    ``users`` maps names to passwords. ``super_users`` bypass all ACLs. With ``keep_failed``, a client whose login fails
    stays connected without a SASL identity.
    """

    users: Mapping[str, str]
    super_users: frozenset[str] = frozenset()
    keep_failed: bool = False


class Logins(NamedTuple):
    """The authentication settings of a member.

    Attributes:
        schemes: The schemes that ACLs may use.
        required: A client must authenticate with at least one of these schemes. If empty, no login is required.
        clients: The SASL settings for clients, or None.
        members: The SASL settings for members, or None.
        file: The JAAS file, or empty.
    """

    schemes: frozenset[str] = BUILT_IN
    required: frozenset[str] = frozenset()
    clients: ClientSasl | None = None
    members: QuorumSasl | None = None
    file: str = ""


NO_LOGINS: Final = Logins()


def is_known(key: str) -> bool:
    return key in KEYS or key.startswith(f"{_SUPER_USER}.")


def read(
    values: Mapping[str, str],
    switched_on: Mapping[str, str],
    standalone: bool,
    read_file: Callable[[str], bytes],
    fail: Fail,
    warn: Callable[[str, str], None],
) -> Logins:
    """Parse the authentication keys.

    ``switched_on`` maps each scheme beyond BUILT_IN to the key that enables it. ``standalone`` is true if there are no
    other members.
    """
    reading = _LoginParser(values, read_file, fail, warn)
    schemes = BUILT_IN.union(switched_on)
    clients = reading.clients(switched_on.get("sasl", ""))
    return Logins(
        schemes, reading.required(schemes), clients, None if standalone else reading.members(), values.get(FILE, "")
    )


class _LoginParser:
    def __init__(
        self,
        values: Mapping[str, str],
        read_file: Callable[[str], bytes],
        fail: Fail,
        warn: Callable[[str, str], None],
    ) -> None:
        self._values = values
        self._fail = fail
        self._warn = warn
        self._file = values.get(FILE, "")
        self._sections = jaas.parse(read_file(self._file), self._file) if self._file else {}

    def _on(self, key: str) -> bool:
        return self._values.get(key, "").lower() == "true"

    def _strict(self, key: str) -> bool:
        value = self._values.get(key, "false")
        if value.lower() not in ("true", "false"):
            self._fail(key, f"{key} is {value!r}, expected true or false")
        return value.lower() == "true"

    def _modules(self, section: str, required_by: str) -> list[jaas.LoginModule]:
        """Return the login modules of a JAAS section. ``required_by`` is the key that needs the section."""
        if not self._file:
            self._fail(
                required_by,
                f"{required_by} needs {FILE}=FILE, the JAAS file with the section {section}",
            )
        modules = self._sections.get(section)
        if not modules:
            self._fail(FILE, f"{self._file} has no section {section}, which {required_by} needs")
        for module in modules:
            # Accept Kafka's login modules too, because a JAAS file that is shared with Kafka often uses them. Apache
            # reads the users from the options of any module whose class it can load, and Kafka's distribution of
            # ZooKeeper has these classes (checked with 3.8.0).
            if module.name != jaas.DIGEST and not module.name.endswith(_KAFKA_MODULES):
                self._fail(
                    FILE,
                    f"{self._file}:{module.line}: {module.name} is refused, because only DIGEST-MD5 is supported, "
                    "not GSSAPI (Kerberos);"
                    f" expected {jaas.DIGEST}",
                )
        return modules

    def _users(self, section: str, required_by: str) -> dict[str, str]:
        return {
            user: password for module in self._modules(section, required_by) for user, password in module.users.items()
        }

    def clients(self, provider: str) -> ClientSasl | None:
        """Return the SASL settings for clients. ``provider`` is the key that enables the sasl scheme, or empty."""
        section = self._values.get(_SECTION) or "Server"
        if not provider and section not in self._sections:
            return None
        users = self._users(section, provider or FILE)
        if not provider:
            self._warn(FILE, f"clients can log in, but ACLs cannot name them without authProvider.sasl={SASL_PROVIDER}")
        password = self._values.get(_SUPER_PASSWORD)
        if password is not None and "super" in users:
            users["super"] = password
        above = [
            value
            for key, value in self._values.items()
            if value and (key == _SUPER_USER or key.startswith(f"{_SUPER_USER}."))
        ]
        return ClientSasl(users, frozenset(above), self._on(_KEEP_FAILED))

    def required(self, schemes: frozenset[str]) -> frozenset[str]:
        if self._on(_REQUIRE_SASL):
            required_by, names = _REQUIRE_SASL, ["sasl"]
        elif self._on(_REQUIRE):
            required_by = _REQUIRED_SCHEMES
            names = [name.strip() for name in self._values.get(required_by, "").split(",") if name.strip()]
            if not names:
                self._fail(_REQUIRE, f"{_REQUIRE} needs {required_by}, some of {', '.join(sorted(schemes))}")
        else:
            return frozenset()
        for name in names:
            if name not in schemes:
                hint = f" (authProvider.sasl={SASL_PROVIDER} adds it)" if name == "sasl" else ""
                self._fail(
                    required_by,
                    f"{required_by}: scheme {name!r} is not enabled{hint}; the enabled schemes are "
                    f"{', '.join(sorted(schemes))}",
                )
        return frozenset(names)

    def members(self) -> QuorumSasl | None:
        server, learner = self._strict(_SERVER_REQUIRES), self._strict(_LEARNER_REQUIRES)
        if not self._strict(ENABLED):
            for key, on in ((_SERVER_REQUIRES, server), (_LEARNER_REQUIRES, learner)):
                if on:
                    self._fail(key, f"{key} needs {ENABLED}=true")
            return None
        if server and not learner:
            self._fail(
                _SERVER_REQUIRES, f"{_SERVER_REQUIRES} needs {_LEARNER_REQUIRES}=true, or this member could not join"
            )
        users = self._users(self._values.get(MEMBER_KEYS[2]) or "QuorumServer", ENABLED)
        section = self._values.get(MEMBER_KEYS[3]) or "QuorumLearner"
        options = self._modules(section, ENABLED)[0].options
        if not learner:
            return QuorumSasl(users, server, None)
        if "username" not in options or "password" not in options:
            self._fail(
                FILE, f"{self._file}: section {section} needs username and password, with which this member logs in"
            )
        return QuorumSasl(users, server, (options["username"], options["password"]))
