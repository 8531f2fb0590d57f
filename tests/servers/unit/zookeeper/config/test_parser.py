"""Parsing of zoo.cfg, which follows Apache ZooKeeper 3.8 (QuorumPeerConfig.java, java.util.Properties)."""

import os
import re
from dataclasses import fields
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from scripts import settings_reference
from tests.servers.unit.zookeeper.config_text import read

from quorate.common import properties
from quorate.common.security.tls_settings import StoreFile, TlsSettings
from quorate.errors import ConfigError
from quorate.node.zookeeper.process import open_ports
from quorate.servers.consensus.zab.configuration import Address, PeerType, ServerSpec
from quorate.servers.zookeeper.config import environment, parser, sasl, tls
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.config.unsupported_keys import (
    CLIENT_TLS_UNSUPPORTED,
    MEMBER_TLS_UNSUPPORTED,
    REFUSE,
    UNSUPPORTED,
    UNSUPPORTED_PREFIXES,
    Unsupported,
)
from quorate.servers.zookeeper.protocol.constants import FOUR_LETTER_WORDS

pytestmark = pytest.mark.slow

THREE = """
server.1=a:2888:3888
server.2=b:2888:3888:participant
server.3=c:2888:3888
initLimit=10
syncLimit=5
"""


def config_error(text: str, myid: str | None = None, **files: str) -> str:
    with pytest.raises(ConfigError) as caught:
        read(text, myid, **files)
    return str(caught.value)


def warnings_of(text: str, myid: str | None = None) -> list[str]:
    return read(text, myid).warnings


def pairs(text: str) -> list[tuple[str, str]]:
    return [(key, value) for key, value, _ in properties.parse(text, "f")]


# Syntax


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=b", [("a", "b")]),
        ("a:b", [("a", "b")]),
        ("a b", [("a", "b")]),
        ("a\t\f b", [("a", "b")]),
        ("  a  =  b  ", [("a", "b")]),
        ("a = = b", [("a", "= b")]),
        ("a : = b", [("a", "= b")]),
        ("a", [("a", "")]),
        ("a=", [("a", "")]),
        ("# a=b\n ! c=d\n\n\t\ne=f", [("e", "f")]),
        ("a=b # no comment", [("a", "b # no comment")]),
        ("a=b\\\n   c", [("a", "bc")]),
        ("a=b\\\\\nc=d", [("a", "b\\"), ("c", "d")]),
        ("a=b\\\n# still the value", [("a", "b# still the value")]),
        ("a=b\\", [("a", "b")]),
        ("a\\=b=c", [("a=b", "c")]),
        ("a\\:b\\ c d", [("a:b c", "d")]),
        ("a=\\u0041\\t\\x", [("a", "A\tx")]),
        ("a=\\ud83d\\ude00", [("a", "\U0001f600")]),
        ("a=1\r\nb=2\rc=3", [("a", "1"), ("b", "2"), ("c", "3")]),
        ("server.1=[::1]:2888:3888", [("server.1", "[::1]:2888:3888")]),
    ],
)
def test_properties_syntax(text: str, expected: list[tuple[str, str]]) -> None:
    assert pairs(text) == expected


def test_lines_are_counted_over_comments_and_continuations() -> None:
    found = properties.parse("# one\n\na=1\\\n  2\n\nb=3", "f")
    assert [(key, line) for key, _, line in found] == [("a", 3), ("b", 6)]


@pytest.mark.parametrize("text", ["a=\\u12", "a=\\u12g4", "a=\\u"])
def test_malformed_unicode_escape_is_an_error(text: str) -> None:
    with pytest.raises(ConfigError, match=r"^f:1: \\u is followed by"):
        properties.parse(text, "f")


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=40))
@example("C:\\new folder\\")
@example("ключ \U0001f600")
def test_escaped_values_are_read_back(value: str) -> None:
    assert properties.parse("key=x" + properties.escape(value) + "x", "f")[0].value == f"x{value}x"


def outcome(data: bytes) -> str:
    try:
        return parser.parse(data, "zoo.cfg", lambda path: b"1", lambda path: True).file
    except ConfigError as error:
        return str(error)


@given(st.binary(max_size=300))
@example(b"dataDir=/d\nserver.1=[")
def test_arbitrary_bytes_parse_or_raise_config_error(data: bytes) -> None:
    assert outcome(data).startswith("zoo.cfg")


def test_utf8_and_latin1_files() -> None:
    assert properties.decode("é".encode(), "f") == "é"
    assert properties.decode("é".encode("latin-1"), "f") == "é"


def test_binary_and_oversized_files_are_rejected() -> None:
    with pytest.raises(ConfigError, match="binary data"):
        properties.decode(b"\x7fELF\0", "f")
    with pytest.raises(ConfigError, match="larger than"):
        properties.decode(b"#" * (properties.MAX_FILE_BYTES + 1), "f")


# Defaults and values


def test_defaults_match_apache() -> None:
    config = read("")
    assert config.standalone
    assert config.tick_time == 3000
    assert (config.min_session_timeout, config.max_session_timeout) == (6000, 60000)
    assert config.data_log_dir == "/data"
    assert config.client_address == Address("0.0.0.0", 2181)
    assert config.max_client_connections == 60
    assert config.max_buffer == 1048575
    assert (config.snap_count, config.snap_size_limit, config.preallocate) == (100_000, None, 64 << 20)
    assert (config.purge_snapshots_kept, config.purge_interval) == (3, 0)
    assert config.four_letter_words == {"srvr"}
    assert (config.admin_enabled, config.admin_address, config.admin_command_url) == (
        False,
        Address("0.0.0.0", 8080),
        "/commands",
    )
    assert config.force_sync
    assert config.leader_serves
    assert config.digest_enabled
    assert not config.skip_acl
    assert not config.extended_types_enabled
    assert not config.enforce_quota
    assert config.metrics_address is None
    assert config.warnings == []


def test_values_and_units() -> None:
    config = read(
        """
tickTime=500
dataLogDir=/log
clientPortAddress=127.0.0.1
maxClientCnxns=0
minSessionTimeout=1000
maxSessionTimeout=40000
snapCount=1000
snapSizeLimitInKb=-1
preAllocSize=100
autopurge.snapRetainCount=5
autopurge.purgeInterval=24
jute.maxbuffer=4194304
leaderServes=no
globalOutstandingLimit=10
extendedTypesEnabled=true
enforceQuota=true
skipACL=yes
digest.enabled=false
DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=
commitLogCount=700
forceSync=no
znode.container.checkIntervalMs=100
fsync.warningthresholdms=20
clientPortListenBacklog=50
quorumListenOnAllIPs=true
admin.enableServer=true
admin.serverPort=9000
admin.serverAddress=127.0.0.1
admin.commandURL=/do/
admin.idleTimeout=5
metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
metricsProvider.httpPort=7070
metricsProvider.httpHost=::1
connectToLearnerMasterLimit=4
electionAlg=3
"""
    )
    assert config.warnings == []
    assert config.data_log_dir == "/log"
    assert config.client_address == Address("127.0.0.1", 2181)
    assert (config.max_client_connections, config.client_port_listen_backlog) == (0, 50)
    assert (config.tick_time, config.min_session_timeout, config.max_session_timeout) == (500, 1000, 40000)
    assert (config.snap_count, config.preallocate) == (1000, 102400)
    assert config.snap_size_limit == -1024
    assert (config.purge_snapshots_kept, config.purge_interval) == (5, 24 * 3600 * 1000)
    assert (config.max_buffer, config.global_outstanding_limit, config.commit_log_count) == (4194304, 10, 700)
    assert not config.leader_serves
    assert config.extended_types_enabled
    assert config.enforce_quota
    assert config.skip_acl
    assert not config.digest_enabled
    assert not config.force_sync
    assert config.super_digest == "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
    assert (config.container_check_interval, config.fsync_warning_threshold) == (100, 20)
    assert config.quorum_listen_on_all_ips
    assert config.admin_address == Address("127.0.0.1", 9000)
    assert (config.admin_command_url, config.admin_idle_timeout) == ("/do", 5)
    assert config.metrics_address == Address("::1", 7070)
    assert config.connect_to_leader_limit_ticks == 4


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [("1", 3600000), ("90m", 5400000), ("5s", 5000), ("70ms", 70), ("2D", 172800000), ("-1", 0)],
)
def test_purge_interval(text: str, milliseconds: int) -> None:
    assert read(f"autopurge.purgeInterval={text}").purge_interval == milliseconds


def test_zookeeper_prefix_is_optional() -> None:
    assert read("zookeeper.snapCount=7").snap_count == 7
    assert read("zookeeper.jute.maxbuffer=2000").max_buffer == 2000


def test_empty_address_means_loopback_as_in_java() -> None:
    config = read("admin.serverAddress=\nclientPortAddress=")
    assert (config.admin_address.host, config.client_address) == ("127.0.0.1", Address("127.0.0.1", 2181))
    assert "which Java takes as 127.0.0.1" in config.warnings[0]


def test_four_letter_words() -> None:
    assert read("4lw.commands.whitelist=*").four_letter_words == {word.decode() for word in FOUR_LETTER_WORDS}
    assert read("4lw.commands.whitelist=stat, ruok").four_letter_words == {"stat", "ruok", "srvr"}
    assert warnings_of("4lw.commands.whitelist=stat, nope") == [
        "zoo.cfg:3: 4lw.commands.whitelist: 'nope' is not a four-letter command and is left out"
    ]


# The ensemble


def test_read_only_mode_and_upgrading_need_local_sessions() -> None:
    text = "readonlymode.enabled=true\nlocalSessionsUpgradingEnabled=true" + THREE
    assert warnings_of(text, "1") == [
        "zoo.cfg:3: read-only mode serves no client without localSessionsEnabled=true, as in Apache",
        "zoo.cfg:4: localSessionsUpgradingEnabled: has no effect: it applies only with localSessionsEnabled=true",
    ]
    config = read(text + "localSessionsEnabled=true", "1")
    assert config.warnings == []
    assert config.four_letter_words == {"srvr", "isro"}
    assert config.local_sessions
    assert config.upgrade_local_sessions
    assert config.read_only_mode_enabled


def test_three_members() -> None:
    config = read(THREE, "2\n")
    assert not config.standalone
    assert config.my_id == 2
    assert config.myself == ServerSpec(2, Address("b", 2888), Address("b", 3888))
    assert [server.id for server in config.ensemble.servers] == [1, 2, 3]
    assert (config.init_limit_ticks, config.sync_limit_ticks) == (10, 5)
    assert config.warnings == []
    assert config.ensemble.with_version(0x10).text.decode().splitlines() == [
        "server.1=a:2888:3888:participant",
        "server.2=b:2888:3888:participant",
        "server.3=c:2888:3888:participant",
        "version=10",
    ]


def test_server_forms() -> None:
    config = read(
        THREE.replace("server.1=a:2888:3888", "server.1=[2001:db8::1]:2888:3888:participant;[::1]:2181")
        + "server.10=d:1:2:Observer;2182\n",
        "1",
    )
    assert config.ensemble.servers[0] == ServerSpec(
        1,
        Address("2001:db8::1", 2888),
        Address("2001:db8::1", 3888),
        PeerType.PARTICIPANT,
        Address("::1", 2181),
    )
    assert config.client_address == Address("::1", 2181)
    assert config.ensemble.servers[-1].peer_type is PeerType.OBSERVER
    assert config.ensemble.servers[-1].client == Address("0.0.0.0", 2182)
    assert str(config.ensemble.servers[-1]) == "d:1:2:observer;0.0.0.0:2182"
    assert str(config.ensemble.servers[0]) == "[2001:db8:0:0:0:0:0:1]:2888:3888:participant;[0:0:0:0:0:0:0:1]:2181"
    assert len(config.ensemble.participants) == 3


def test_client_address_of_the_server_line() -> None:
    text = THREE.replace("server.1=a:2888:3888", "server.1=a:2888:3888;127.0.0.1:2181")
    assert read(text, "1").client_address == Address("127.0.0.1", 2181)
    assert read(text, "2").client_address == Address("0.0.0.0", 2181)
    assert "names the client address 127.0.0.1:2181, but clientPort names 10.0.0.1:2181" in config_error(
        text + "clientPortAddress=10.0.0.1", "1"
    )
    assert config_error(text + "clientPort=2182", "1").startswith("zoo.cfg:4: server.1 names the client address")


@pytest.mark.parametrize(("value", "retries", "warnings"), [("0", 0, 0), ("0x10", 16, 0), ("-1", 3, 1), ("x", 3, 1)])
def test_election_port_bind_retry(value: str, retries: int, warnings: int) -> None:
    config = read(f"electionPortBindRetry={value}")
    assert (config.election_port_bind_retries, len(config.warnings)) == (retries, warnings)


def test_one_server_or_none_is_standalone() -> None:
    assert read("").standalone
    assert read("").my_id == 1
    config = read("server.5=a:1:2;2181")
    assert config.standalone
    assert config.my_id == 5
    assert config.warnings == ["zoo.cfg: only one server is listed, so this member runs standalone"]
    alone = read("standaloneEnabled=false\nserver.5=a:1:2\ninitLimit=1\nsyncLimit=1", "5")
    assert not alone.standalone


def test_server_line_role_overrides_peer_type() -> None:
    config = read(THREE + "server.4=d:1:2:observer\npeerType=participant", "4")
    assert config.ensemble.observes(config.my_id)
    assert "peerType is participant, but server.4 says observer" in config.warnings[-1]
    assert read(THREE + "server.4=d:1:2:observer\npeerType=observer", "4").warnings == []


def test_even_ensemble_size_warns() -> None:
    two = "server.1=a:1:2\nserver.2=a:1:2\ninitLimit=1\nsyncLimit=1"
    assert "two voting servers tolerate no failure" in warnings_of(two, "1")[0]
    assert "4 voting servers tolerate no more failures than 3" in warnings_of(THREE + "server.4=d:1:2", "1")[0]


def test_dynamic_file() -> None:
    dynamic = "server.1=a:1:2;2181\nserver.2=b:1:2;2181\nserver.3=c:1:2;2181\n"
    text = "dynamicConfigFile=zoo.cfg.dynamic.1f\ninitLimit=10\nsyncLimit=5"
    config = read(text, "3", zoo_cfg_dynamic_1f=dynamic)
    assert config.ensemble.version == 0x1F
    assert len(config.ensemble.servers) == 3
    assert config.ensemble.text.decode().endswith("server.3=c:1:2:participant;0.0.0.0:2181\nversion=1f")
    assert config_error(text, "3", zoo_cfg_dynamic_1f=dynamic + "tickTime=1").startswith(
        "zoo.cfg.dynamic.1f:4: tickTime does not belong in a dynamic file"
    )
    assert "version does not belong" in config_error(text, "3", zoo_cfg_dynamic_1f=dynamic + "version=1")
    assert "a reconfiguration is not finished" in config_error(
        text, "3", zoo_cfg_dynamic_1f=dynamic, zoo_cfg_dynamic_next=dynamic
    )
    assert config_error(text + "\nserver.4=d:1:2", "3", zoo_cfg_dynamic_1f=dynamic).startswith(
        "zoo.cfg:6: server.4 must be in the file that dynamicConfigFile names"
    )


@pytest.mark.parametrize(
    ("settings", "version", "used"),
    [
        ("reconfigEnabled=true", "100000000", True),
        ("reconfigEnabled=false", "100000000", False),
        ("reconfigEnabled=true\nserver.4=d:2888:3888", "100000000", False),
        ("reconfigEnabled=true\nserver.4=d:2888:3888", "100000001", True),
    ],
)
def test_list_in_data_dir_is_used_after_a_reconfig_or_if_it_is_equal(settings: str, version: str, used: bool) -> None:
    stored = "\n".join([*read(THREE, "1").ensemble.lines(), f"version={version}"])
    config = read(THREE + settings, "1", **{"/data/quorate_dynamic": stored})
    assert config.ensemble.version == (int(version, 16) if used else 0)
    assert any("out of date" in warning for warning in config.warnings) == (used and "server.4" in settings)


@pytest.mark.parametrize("file", ["/data/quorate_dynamic", "/data/quorate_dynamic_next"])
def test_edited_address_is_not_overridden_by_the_list_in_data_dir(file: str) -> None:
    """A copy of the data would otherwise dial the members of its original."""

    def start(listed: str, before: str) -> int:
        lines = "server.1=a:1:2\nserver.2={}\nserver.3=c:1:2\n"
        files = {file: lines.format("moved:1:2") + "version=100000001"}
        files["/data/quorate_given"] = lines.format(before)
        text = "dataDir=/data\ninitLimit=1\nsyncLimit=1\nreconfigEnabled=true\n" + lines.format(listed)
        config = read(text, "1", **files)
        return (config.pending or config.ensemble).version

    for listed in ("b:1:2", "moved:1:2", "0.0.0.0:1:2"):
        assert start(listed, "b:1:2") == 0x100000001
    for listed in ("copy:1:2", "b:3:4"):
        with pytest.raises(ConfigError, match=f"server.2 was changed .*`quorate member add 2 .* --peer {listed}`"):
            start(listed, "b:1:2")


# Invalid configurations


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("tickTime=0", "tickTime is '0', expected a whole number from 1"),
        ("tickTime=two", "tickTime is 'two', expected a whole number"),
        ("tickTime=2000 # ms", "a comment needs a line of its own"),
        ("tickTime=99999999999", "expected a whole number from 1 to 2147483647"),
        ("initLimit=-1", "initLimit is '-1'"),
        ("clientPort=65536", "'65536' is not a port"),
        ("clientPort=", "'' is not a port"),
        ("electionAlg=0", "electionAlg is 0, but 3 (fast leader election) is the only supported algorithm"),
        ("peerType=witness", "'witness' is not a role"),
        ("standaloneEnabled=maybe", "expected true or false"),
        ("dataDir=", "dataDir is empty"),
        (
            "minSessionTimeout=70000",
            "minSessionTimeout (70000 ms) must not be larger than maxSessionTimeout (60000 ms)",
        ),
        ("version=xyz", "expected a hexadecimal number"),
        (
            "metricsProvider.httpPort=x\n"
            "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
            "'x' is not a port",
        ),
        ("metricsProvider.className=com.example.Mine", "com.example.Mine is not a supported metrics provider"),
        ("server.x=a:1:2", "server.x: the server's number must be a whole number"),
        (
            "server.9223372036854775807=a:1:2",
            "the server's number must be a whole number from 0 to 9223372036854775806",
        ),
        ("server.1=a:1", "expected host:quorumPort:electionPort"),
        ("server.1=:1:2", "expected host:quorumPort:electionPort"),
        ("server.1=a:1:2:voter", "'voter' is not a role"),
        ("server.1=a:1:1", "the quorum port and the election port must differ, both are 1"),
        ("server.1=[::1:2:3", "the bracket '[' is not closed"),
        ("server.1=[::1]2:3", "expected ':' after ']'"),
        ("server.1=a:1:2;b:c:3", "expected host:quorumPort:electionPort"),
        ("server.1=a:1:2;;b:c:3", "expected host:quorumPort:electionPort"),
        ("secureClientPortAddress=a", "secureClientPortAddress is set but secureClientPort is not"),
        ("server.1=a:1:2|b:1:2", "requires multiAddress.enabled=true"),
    ],
)
def test_errors_name_file_and_line(line: str, message: str) -> None:
    text = config_error(line)
    assert text.startswith("zoo.cfg:3: ")
    assert message in text


def test_unknown_key_warns_with_suggestion() -> None:
    assert warnings_of("ticktime=5\nautopurge.purgeIntervall=5\nxyzzy=5\n=5") == [
        "zoo.cfg:6: the line has no effect: it has no key",
        "zoo.cfg:3: ticktime: unknown setting, which has no effect; did you mean tickTime?",
        "zoo.cfg:4: autopurge.purgeIntervall: unknown setting, which has no effect; did you mean"
        " autopurge.purgeInterval?",
        "zoo.cfg:5: xyzzy: unknown setting, which has no effect",
    ]


def test_possible_session_id_collision_warns() -> None:
    assert warnings_of(THREE + "server.257=d:1:2\nserver.258=e:1:2", "257")[0].startswith(
        "zoo.cfg: server.1 and server.257 generate the same session ids when they start in the same millisecond"
    )


def test_required_ensemble_settings() -> None:
    assert config_error(THREE).startswith("/data/myid: the file is missing")
    assert config_error(THREE, "x").startswith("/data/myid:1: 'x' is not a server's number")
    assert config_error(THREE, "").startswith("/data/myid:1: '' is not a server's number")
    assert config_error(THREE, "9") == "/data/myid:1: server.9 is not in zoo.cfg, which lists 1, 2, 3"
    assert (
        config_error(THREE.replace("initLimit=10", ""), "1") == "zoo.cfg: initLimit is not set, which an ensemble needs"
    )
    assert "syncLimit is not set" in config_error(THREE.replace("syncLimit=5", ""), "1")
    assert "observers require a participant" in config_error("server.1=a:1:2:observer")
    assert "require more than one participant" in config_error("server.1=a:1:2\nserver.2=a:1:2:observer")
    assert "must be a server.N that votes" in config_error("standaloneEnabled=false")
    assert "must be below 255" in config_error(THREE + "server.255=a:1:2\nextendedTypesEnabled=true", "255")


def test_data_dir_and_client_port() -> None:
    with pytest.raises(ConfigError, match=r"^f: dataDir is not set"):
        parser.parse(b"clientPort=1", "f", lambda path: b"", lambda path: False)
    with pytest.raises(ConfigError, match=r"^f:2: clientPortAddress is set but clientPort is not"):
        parser.parse(b"dataDir=/d\nclientPortAddress=::1", "f", lambda path: b"", lambda path: False)
    config = parser.parse(b"dataDir=d", "f", lambda path: b"", lambda path: False)
    assert config.client_address is None
    assert config.warnings == [
        "f:1: dataDir is relative, so it depends on where the member is started",
        "f: clientPort is not set, so no client can connect",
    ]


# Unsupported Apache settings


def test_harmless_unsupported_keys_warn() -> None:
    assert warnings_of("observerMaster.sizeLimit=1\nnio.numWorkerThreads=4") == [
        "zoo.cfg:3: observerMaster.sizeLimit: has no effect: observers connect to the leader",
        "zoo.cfg:4: nio.numWorkerThreads: has no effect: one event loop serves all connections",
    ]
    assert warnings_of("reconfigEnabled=false\nsslQuorum=false\nquorum.auth.enableSasl=FALSE") == []
    assert warnings_of("metricsProvider.exportJvmInfo=true") == [
        "zoo.cfg:3: metricsProvider.exportJvmInfo: has no effect: metrics are served over HTTP, at httpHost and "
        "httpPort"
    ]


def test_duplicate_key_warns_and_last_value_wins() -> None:
    config = read("tickTime=1\ntickTime=2")
    assert config.tick_time == 2
    assert config.warnings[0] == "zoo.cfg:4: tickTime was already set in line 3; this line overrides it"


def test_values_that_apache_reinterprets_warn() -> None:
    assert read("forceSync=false").force_sync
    assert "which Apache takes as yes" in warnings_of("forceSync=false")[0]
    assert not read("enforceQuota=yes").enforce_quota
    assert "which Apache takes as false" in warnings_of("enforceQuota=yes")[0]
    assert read("autopurge.snapRetainCount=1").purge_snapshots_kept == 3
    assert read("commitLogCount=10").commit_log_count == 500
    assert warnings_of("commitLogCount=10\nautopurge.snapRetainCount=1\nsnapCount=1") == [
        "zoo.cfg:3: commitLogCount is raised from 10 to 500",
        "zoo.cfg:4: autopurge.snapRetainCount is raised from 1 to 3",
        "zoo.cfg:5: snapCount is raised from 1 to 2",
    ]
    assert warnings_of("snapCount=5000 # often") == [
        "zoo.cfg:3: snapCount is '5000 # often', expected a whole number up to 2147483647; the default is used"
    ]
    assert not read("admin.enableServer=no").admin_enabled


@pytest.mark.parametrize(
    "line",
    [
        "audit.enable=true",
        "zookeeper.audit.enable=true",
        "authProvider.1=org.example.Provider",
        "DigestAuthenticationProvider.enabled=false",
        "DigestAuthenticationProvider.digestAlg=SHA3-256",
        "metricsProvider.httpsPort=7001",
        "oraclePath=/o",
    ],
)
def test_unsafe_unsupported_keys_are_rejected(line: str) -> None:
    assert config_error(line).startswith(f"zoo.cfg:3: {line.partition('=')[0].removeprefix('zookeeper.')} is refused: ")


def test_unsupported_keys_warn_or_fail_unless_value_is_harmless() -> None:
    for key, instead in [
        *UNSUPPORTED.items(),
        *((prefix + "x", family) for prefix, family in UNSUPPORTED_PREFIXES.items()),
    ]:
        if instead.action == REFUSE:
            assert config_error(f"{key}=on").startswith(f"zoo.cfg:3: {key} is refused: ")
        else:
            assert warnings_of(f"{key}=on")[0].startswith(f"zoo.cfg:3: {key}: has no effect: ")
        for value in instead.harmless:
            assert read(f"{key}={value}").warnings == []


def test_supported_and_unsupported_keys_are_disjoint() -> None:
    assert set(parser._SUPPORTED).isdisjoint(UNSUPPORTED)
    assert tls.CLIENT_KEYS.isdisjoint(CLIENT_TLS_UNSUPPORTED)
    assert tls.MEMBER_KEYS.isdisjoint(MEMBER_TLS_UNSUPPORTED)


# The secure port

SECURE = "secureClientPort=2281\nssl.keyStore.location=/k.jks\nssl.trustStore.location=/t.p12"


def test_the_secure_port_and_its_stores() -> None:
    config = read(
        f"{SECURE}\nsecureClientPortAddress=[::1]\nssl.keyStore.password=x\nssl.trustStore.passwordPath=/p\n"
        "ssl.trustStore.type=pkcs12\nssl.clientAuth=WANT\nssl.enabledProtocols=TLSv1.1,TLSv1.2\n"
        "ssl.ciphersuites=TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,TLS_AES_256_GCM_SHA384\n"
        "X509AuthenticationProvider.superUser=CN=root"
    )
    assert config.secure_address == Address("::1", 2281)
    assert config.secure == TlsSettings(
        StoreFile("/k.jks", "JKS", "x"),
        StoreFile("/t.p12", "PKCS12", "", "/p"),
        "optional",
        ("TLSv1.2",),
        ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
    )
    assert ("x509" in config.logins.schemes, config.x509_super_user) == (True, "CN=root")
    assert config.warnings == []


def test_client_certificate_is_required_by_default() -> None:
    config = read(SECURE)
    assert config.secure == TlsSettings(StoreFile("/k.jks", "JKS"), StoreFile("/t.p12", "PKCS12"))
    assert config.secure.client_certificates == "required"
    config = read("secureClientPort=2281\nssl.keyStore.location=/k.pem\nssl.clientAuth=none")
    assert config.secure == TlsSettings(StoreFile("/k.pem", "PEM"), None, "none")


def test_port_unification_enables_tls_on_client_port() -> None:
    config = read(SECURE.replace("secureClientPort=2281", "client.portUnification=true"))
    assert (config.secure_address, config.port_unification) == (None, True)
    assert config.secure is not None


def test_the_secure_port_in_a_server_line() -> None:
    stores = SECURE.replace("secureClientPort=2281\n", "")
    lines = f"{THREE}\n{stores}\nserver.4=d:1:2;2181;2281\nserver.5=e:1:2:observer;;[::1]:2281"
    assert read(lines, "4").secure_address == Address("0.0.0.0", 2281)
    config = read(lines, "5")
    assert config.secure_address == Address("::1", 2281)
    assert "server.4=d:1:2:participant;0.0.0.0:2181;0.0.0.0:2281\n" in config.ensemble.text.decode()
    assert "server.5=e:1:2:observer;;[0:0:0:0:0:0:0:1]:2281\n" in config.ensemble.text.decode()


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("secureClientPort=2281", "3: a port with TLS needs ssl.keyStore.location"),
        ("client.portUnification=true", "3: a port with TLS needs ssl.keyStore.location"),
        ("secureClientPort=2281\nssl.keyStore.location=/k.jks", "3: a port with TLS needs ssl.trustStore.location"),
        ("secureClientPort=x", "3: secureClientPort: 'x' is not a port"),
        (f"{SECURE}\nssl.clientAuth=yes", "6: ssl.clientAuth is 'yes', expected none, want or need"),
        (f"{SECURE}\nssl.keyStore.type=BCFKS", "6: BCFKS is refused, because only Java reads it"),
        (f"{SECURE}\nssl.keyStore.type=JCEKS", "6: ssl.keyStore.type is 'JCEKS'; expected JKS, PKCS12 or PEM"),
        (SECURE.replace("/t.p12", "/t.pfx"), "5: /t.pfx ends in none of .jks, .p12 and .pem"),
        (f"{SECURE}\nssl.enabledProtocols=TLSv1,TLSv1.1", "6: ssl.enabledProtocols names none of TLSv1.2 and TLSv1.3"),
        (f"{SECURE}\nssl.protocol=TLSv2", "6: ssl.protocol: 'TLSv2' is not a protocol"),
        (f"{SECURE}\nssl.ciphersuites=ALL", "6: ssl.ciphersuites: 'ALL' is not a cipher suite name"),
        (f"{SECURE}\nssl.keyStore.locatoin=/k", ""),
    ],
)
def test_invalid_tls_settings(lines: str, message: str) -> None:
    if message:
        assert config_error(lines).startswith(f"zoo.cfg:{message}")
    else:
        assert "did you mean ssl.keyStore.location?" in warnings_of(lines)[0]


MEMBERS = f"{THREE}sslQuorum=true\nssl.quorum.keyStore.location=/k.jks\nssl.quorum.trustStore.location=/t.pem"


@pytest.mark.parametrize("client_auth", ["need", "want", "none"])
def test_tls_port_is_reported_open_unless_certificate_is_required(client_auth: str) -> None:
    config = read(f"{MEMBERS}\n{SECURE}\nssl.quorum.clientAuth={client_auth}\nssl.clientAuth={client_auth}", "1")
    found = {each.port for each in open_ports(config)} - {2181, 8080}
    assert found == (set() if client_auth == "need" else {2281, 2888, 3888})


def test_tls_between_members() -> None:
    config = read(MEMBERS, "1")
    stores = StoreFile("/k.jks", "JKS"), StoreFile("/t.pem", "PEM")
    assert config.members_tls == TlsSettings(*stores, server_names=True, client_names=True)
    assert (config.ssl_quorum, config.quorum_port_unification, config.secure) == (True, False, None)
    config = read(f"{MEMBERS}\nssl.quorum.hostnameVerification=false\nssl.quorum.clientAuth=none", "1")
    assert config.members_tls == TlsSettings(*stores, "none")
    config = read(f"{MEMBERS}\nssl.quorum.clientHostnameVerification=false", "1")
    assert config.members_tls == TlsSettings(*stores, server_names=True)
    config = read(MEMBERS.replace("sslQuorum", "portUnification"), "1")
    assert (config.ssl_quorum, config.quorum_port_unification) == (False, True)
    assert config.members_tls is not None
    config = read(MEMBERS.removeprefix(THREE).replace("sslQuorum", "admin.enableServer=true\nadmin.forceHttps"))
    assert (config.admin_https, config.members_tls) == (
        True,
        TlsSettings(*stores, server_names=True, client_names=True),
    )
    assert config_error(f"{THREE}sslQuorum=true", "1").startswith(
        "zoo.cfg:9: a port with TLS needs ssl.quorum.keyStore"
    )


@pytest.mark.parametrize(
    ("unsupported", "needed", "port", "line"),
    [
        (CLIENT_TLS_UNSUPPORTED, "secureClientPort", SECURE, 6),
        (MEMBER_TLS_UNSUPPORTED, "sslQuorum or admin.forceHttps", MEMBERS, 12),
    ],
)
def test_tls_keys_apply_only_when_tls_is_enabled(
    unsupported: dict[str, Unsupported], needed: str, port: str, line: int
) -> None:
    for key, instead in unsupported.items():
        assert warnings_of(f"{key}=on") == [f"zoo.cfg:3: {key}: has no effect: it applies only with {needed}"]
        for value in instead.harmless:
            assert read(f"{port}\n{key}={value}", "1").warnings == []
        if instead.action == REFUSE:
            assert config_error(f"{port}\n{key}=on", "1") == f"zoo.cfg:{line}: {key} is refused: {instead.instead}"
        else:
            assert warnings_of(f"{port}\n{key}=on", "1") == [f"zoo.cfg:{line}: {key}: has no effect: {instead.instead}"]


# Real files


def test_load_reads_the_files(tmp_path: Path) -> None:
    data = tmp_path / "dätä"
    data.mkdir()
    (data / "myid").write_text("2\n")
    path = tmp_path / "zoo.cfg"
    path.write_text(f"dataDir={properties.escape(str(data))}\nclientPort=2181\n{THREE}")
    config = environment.load(str(path))
    assert config.my_id == 2
    assert config.data_dir == str(data)
    with pytest.raises(ConfigError, match=r"cannot be read: no such file or directory"):
        environment.load(str(tmp_path / "absent"))
    with pytest.raises(ConfigError, match=r"cannot be read: is a directory"):
        environment.load(os.fspath(tmp_path))


def test_apache_sample_config(tmp_path: Path) -> None:
    """The settings in the sample files of Apache and Debian."""
    config = read("tickTime=2000\ninitLimit=10\nsyncLimit=5\nautopurge.snapRetainCount=3\nautopurge.purgeInterval=1\n")
    assert config.standalone
    assert config.warnings == []


# Documentation


def test_every_field_is_used_by_the_server() -> None:
    """A supported key whose field is never read would be silently ignored."""
    root = Path(parser.__file__).parents[2]
    own = {root / "zookeeper" / name for name in ("config/member_config.py", "config/parser.py", "server/status.py")}
    sources = [*root.rglob("*.py"), *root.with_name("node").rglob("*.py")]
    text = "\n".join(path.read_text(encoding="utf-8") for path in sources if path not in own)
    # standalone_enabled is read by MemberConfig.standalone, and unlisted by MemberConfig.myself.
    unread = {field.name for field in fields(MemberConfig)} - {"standalone_enabled", "unlisted"}
    assert sorted(name for name in unread if not re.search(rf"(config|_file|settings)\.{name}\b", text)) == []


def test_documentation_lists_every_key() -> None:
    page = settings_reference.PAGE.read_text(encoding="utf-8")
    text = page.partition("### Supported ZooKeeper settings")[2].partition("\n#")[0]
    supported = [*parser._SUPPORTED, *sasl.KEYS, *tls.CLIENT_KEYS, "ssl.quorum."]
    assert [key for key in supported if f"`{key}`" not in text] == []


@pytest.mark.parametrize(
    "line", ["xyzzy=5", "nio.numWorkerThreads=4", "ssl.clientAuth=need", "allowSaslFailedClients=true"]
)
def test_strict_config_refuses_a_setting_without_effect(line: str) -> None:
    data = f"dataDir=/data\nclientPort=2181\n{line}".encode()
    assert len(parser.parse(data, "zoo.cfg", parser.read_file, lambda path: False).warnings) == 1
    with pytest.raises(ConfigError, match=rf"^zoo.cfg:3: {line.partition('=')[0]}: .*--strict-config"):
        parser.parse(data, "zoo.cfg", parser.read_file, lambda path: False, strict=True)


@pytest.mark.parametrize(
    ("key", "meant"),
    [
        ("sslquorum", "sslQuorum"),
        ("enforce.auth.enable", "enforce.auth.enabled"),
        ("quorum.auth.serverRequiresSasl", "quorum.auth.serverRequireSasl"),
    ],
)
def test_a_misspelled_protection_is_refused_unless_it_is_off_or_also_spelled_correctly(key: str, meant: str) -> None:
    with pytest.raises(ConfigError, match=rf"^zoo.cfg:3: {key}: .*protection off; did you mean {meant}\?"):
        read(f"{key}=true")
    assert len(warnings_of(f"{key}=false")) == 1
    assert len(warnings_of(f"{key}=true\n{meant}=false")) == 1
