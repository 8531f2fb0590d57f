"""Apache ZooKeeper's parser and Quorate's accept or reject the same zoo.cfg files, and read the same values.

The files are realistic: the output of images, charts, operators, roles and distributions, the additions that guides
recommend, and each value in every spelling that Java accepts. REFUSED lists the only files that Apache accepts and
Quorate rejects.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import nullcontext
from ipaddress import ip_address
from pathlib import Path

import pytest
from tests.support.processes import APACHE_LIBRARY, APACHE_VERSION, QUICK_JAVA, classpath, why_no_apache
from tests.support.recordings import Original, Recording

from quorate.errors import ConfigError
from quorate.servers.zookeeper.config import environment
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.store import SNAP_SIZE

PROBE = Path(__file__).parents[3] / "support" / "ApacheConfig.java"

THREE = "initLimit=10\nsyncLimit=5\nserver.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888\n"
PORT = "clientPort=2181\n"
PROVIDERS = "org.apache.zookeeper.server.auth"

FILES = {
    # Files that other projects generate
    "sample": PORT + "tickTime=2000\ninitLimit=10\nsyncLimit=5\n",
    "Debian": PORT + "tickTime=2000\ninitLimit=10\nsyncLimit=5\n#server.1=zookeeper1:2888:3888\n\n#leaderServes=yes\n",
    "container": "dataLogDir={folder}/log\ntickTime=2000\ninitLimit=5\nsyncLimit=2\nautopurge.snapRetainCount=3\n"
    "autopurge.purgeInterval=0\nmaxClientCnxns=60\nstandaloneEnabled=true\nadmin.enableServer=true\n"
    "server.1=localhost:2888:3888;2181\n",
    "Bitnami": PORT + THREE + "tickTime=2000\nmaxClientCnxns=60\nmaxCnxns=0\n4lw.commands.whitelist=srvr, mntr, ruok\n"
    "preAllocSize=65536\nsnapCount=100000\nadmin.serverPort=8080\nadmin.enableServer=true\nreconfigEnabled=false\n"
    "quorumListenOnAllIPs=true\nmaxSessionTimeout=40000\nlistenOnAllIPs=true\n",
    "Pravega's operator": "standaloneEnabled=false\nreconfigEnabled=true\nskipACL=yes\ninitLimit=10\n"
    "tickTime=2000\nsyncLimit=2\n"
    "metricsProvider.className=org.apache.zookeeper.metrics.impl.DefaultMetricsProvider\n"
    "metricsProvider.httpPort=7000\n"
    "metricsProvider.exportJvmInfo=true\nglobalOutstandingLimit=1000\ncommitLogCount=500\nsnapSizeLimitInKb=4194304\n"
    "maxCnxns=0\nminSessionTimeout=4000\nmaxSessionTimeout=40000\nquorumListenOnAllIPs=false\nadmin.serverPort=8080\n"
    "4lw.commands.whitelist=cons, envi, conf, crst, srvr, stat, mntr, ruok\ndynamicConfigFile={folder}/dynamic\n",
    "Kafka": PORT + "maxClientCnxns=0\nadmin.enableServer=false\n# admin.serverPort=8080\n",
    "Cloudera": PORT
    + THREE
    + "tickTime=2000\nleaderServes=yes\nquorum.auth.enableSasl=false\nquorum.cnxn.threads.size=20\n"
    "admin.enableServer=false\nadmin.serverPort=5181\nmaxClientCnxns=60\nminSessionTimeout=4000\n"
    "maxSessionTimeout=60000\n",
    "ClickHouse": PORT
    + THREE
    + "tickTime=2000\ninitLimit=30000\nsyncLimit=10\nmaxClientCnxns=2000\nmaxSessionTimeout=60000000\n"
    "autopurge.snapRetainCount=10\nautopurge.purgeInterval=1\npreAllocSize=131072\nsnapCount=3000000\n"
    "leaderServes=yes\n",
    "Windows line ends": "tickTime=2000\r\nclientPort=2181\r\n\r\ninitLimit=5\r\n",
    # Additions that guides recommend
    "guide to SASL, without it": PORT
    + f"authProvider.0={PROVIDERS}.DigestAuthenticationProvider\njaasLoginRenew=3600000\n"
    "requireClientAuthScheme=sasl\nkerberos.removeHostFromPrincipal=true\nkerberos.removeRealmFromPrincipal=true\n",
    "built-in providers": PORT + f"authProvider.1={PROVIDERS}.IPAuthenticationProvider\n"
    f"authProvider.digest={PROVIDERS}.DigestAuthenticationProvider\n",
    "a client's settings": PORT + "clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\nclient.secure=true\n"
    "zookeeper.sasl.client=true\n",
    "obsolete settings": PORT + "traceFile=tracelog\nrandomExtra=value\nticktime=5\nmaxClientCnxn=5\n",
    "security that is off": PORT + "secureClientPort=0\nsslQuorum=false\nportUnification=FALSE\nssl.clientAuth=none\n"
    "ssl.quorum.hostnameVerification=false\nquorum.auth.enableSasl=false\nquorum.auth.learnerRequireSasl=false\n"
    "quorum.auth.serverRequireSasl=false\nenforce.auth.enabled=no\nenforce.auth.schemes=sasl\naudit.enable=0\n"
    "sessionRequireClientSASLAuth=false\nclient.portUnification=false\n",
    "keys for TLS without TLS": PORT
    + "ssl.keyStore.location=/k.jks\nssl.trustStore.location=/t.jks\nssl.keyStore.password=x\n"
    "ssl.quorum.keyStore.location=/q.jks\nserverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n",
    "TLS for clients": PORT + "secureClientPort=2281\nsecureClientPortAddress=127.0.0.1\nssl.keyStore.location=/k.jks\n"
    "ssl.keyStore.password=x\n"
    "ssl.trustStore.location=/t.jks\nssl.clientAuth=want\nssl.enabledProtocols=TLSv1.2,TLSv1.3\n"
    f"authProvider.x509={PROVIDERS}.X509AuthenticationProvider\n",
    "TLS for members": PORT + THREE + "sslQuorum=true\nssl.quorum.keyStore.location=/k.jks\n"
    "ssl.quorum.trustStore.location=/t.jks\nsslQuorumReloadCertFiles=true\n",
    "TLS only": "secureClientPort=2281\nssl.keyStore.location=/k.pem\nssl.trustStore.location=/t.pem\n",
    "a TLS port's address without a port": PORT + "secureClientPortAddress=127.0.0.1\n",
    # Properties syntax
    "separators": "clientPort : 2181\ntickTime 1234\n  initLimit\t=\t7  \nmaxClientCnxns=\\\n    7\\\n    0\n"
    "syncLimit=\\u0037\n",
    "escapes": PORT
    + THREE.replace("server.1=a:2888:3888", "server.1=a\\:2888\\:3888")
    + "snapCount\\=5\nquorum\\ x=y\n",
    "a line without a key": PORT + "=5\n",
    "a key twice": PORT + "tickTime=1000\ntickTime=3500\n",
    "comments of both kinds": PORT + "! tickTime=1\n  # tickTime=2\n",
    "a comment after a property": PORT + "snapCount=5000 # often\npreAllocSize=100 # KiB\n",
    "a comment after a number": PORT + "tickTime=2000 # ms\n",
    # Numbers
    "hexadecimal properties": PORT + "snapCount=0x10\nglobalOutstandingLimit=#ff\nsnapSizeLimitInKb=0X100\n"
    "fsync.warningthresholdms=0x64\nadmin.enableServer=true\nadmin.serverPort=0x1f90\nadmin.idleTimeout=0x3E8\n",
    "octal properties": PORT + "snapCount=010\nglobalOutstandingLimit=+0777\n",
    "hexadecimal where Java reads decimals": PORT + "preAllocSize=0x10\ncommitLogCount=0x400\n",
    "hexadecimal tickTime": PORT + "tickTime=0x7d0\n",
    "signs and zeros": "clientPort=+02181\ntickTime=+2000\ninitLimit=0010\nmaxClientCnxns=-7\n"
    "clientPortListenBacklog=-9\n",
    "blanks inside a number": PORT + "snapCount=100 000\n",
    "blanks inside a tickTime": PORT + "tickTime=2 000\n",
    "blanks around numbers": "clientPort= 2181 \ntickTime =\t2000\t\nsnapCount =  5000  \n",
    "too large for a property": PORT + "snapCount=9999999999\nglobalOutstandingLimit=0x80000000\n",
    "too large for tickTime": PORT + "tickTime=9999999999\n",
    "no number at all": PORT + "snapCount=many\nglobalOutstandingLimit=\ncommitLogCount=some\npreAllocSize=64M\n",
    "raised": PORT + "snapCount=0\ncommitLogCount=7\nautopurge.snapRetainCount=-1\n",
    "no limits": PORT + "snapSizeLimitInKb=-1\nminSessionTimeout=0\nmaxClientCnxns=0\nautopurge.purgeInterval=-1\n",
    "sessions of any length": PORT + "minSessionTimeout=-1\nmaxSessionTimeout=-1\n",
    "session bounds that cross": PORT + "minSessionTimeout=9000\nmaxSessionTimeout=8000\n",
    "tickTime 0": PORT + "tickTime=0\n",
    "port 65536": "clientPort=65536\n",
    "empty values, as templates leave them": PORT + "clientPortAddress=\nadmin.serverPort=\nsnapCount=\n"
    "admin.enableServer=true\n"
    "admin.commandURL=\nmetricsProvider.httpPort=\nleaderServes=\nforceSync=\nautopurge.snapRetainCount=3\n",
    "no idle limit": PORT + "admin.enableServer=true\nadmin.idleTimeout=0\n",
    # Booleans and lists
    "booleans of properties": PORT
    + "enforceQuota=TRUE\ndigest.enabled=yes\nextendedTypesEnabled=1\nadmin.enableServer=no\n",
    "yes and no": PORT + "skipACL=YES\nforceSync=false\nleaderServes=false\n",
    "strict booleans": PORT + "standaloneEnabled=True\nquorumListenOnAllIPs=TRUE\n",
    "an invalid strict boolean": PORT + "quorumListenOnAllIPs=yes\n",
    "four-letter words": PORT + "4lw.commands.whitelist= stat ,ruok, nosuch,*x\n",
    "every four-letter word": PORT + "4lw.commands.whitelist=*\n",
    "no four-letter word": PORT + "4lw.commands.whitelist=\n",
    # Members
    "numbers above 255": PORT + THREE + "server.256=d:1:2\nserver.9223372036854775806=e:1:2\n",
    "a member's number above 255": PORT + THREE + "server.1012=d:1:2\n",
    "a number with TTL nodes": PORT + THREE + "server.1012=d:1:2\nextendedTypesEnabled=false\n",
    "numbers with zeros": PORT + THREE.replace("server.3", "server.003"),
    "no number": PORT + THREE + "server.x=d:1:2\n",
    "not listed in hexadecimal": PORT + THREE + "server.0x4=d:1:2\n",
    "roles": PORT + THREE + "server.4=d:1:2:Observer\nserver.5=e:1:2:PARTICIPANT\npeerType=participant\n",
    "unknown keys": PORT + "ticktime=5\njmx.port=9101\n",
    "a misspelled protection": PORT + THREE + "sslquorum=true\n",
    "an unknown role": PORT + THREE + "server.4=d:1:2:voter\n",
    "client addresses": THREE.replace("a:2888:3888", "a:2888:3888;2181").replace(
        "b:2888:3888", "b:2888:3888;0.0.0.0:2181"
    ),
    "client port 0 and an address": "clientPort=0\n"
    + THREE.replace("a:2888:3888", "a:2888:3888:participant;127.0.0.1:2181"),
    "empty parts": PORT + THREE.replace("a:2888:3888", "a:2888:3888:;;"),
    "IPv6": "clientPortAddress=::1\n" + PORT + THREE.replace("=a:", "=[2001:db8::1]:").replace("=b:", "=[::1]:"),
    "an open bracket": PORT + THREE.replace("=a:", "=[::1:"),
    "equal ports": PORT + THREE.replace("a:2888:3888", "a:2888:2888"),
    "one port": PORT + THREE.replace("a:2888:3888", "a:2888"),
    "several addresses without the switch": PORT + THREE.replace("a:2888:3888", "a:2888:3888|d:2888:3888"),
    "several addresses with the switch": PORT
    + THREE.replace("a:2888:3888", "a:2888:3888|d:2888:3888")
    + "multiAddress.enabled=true\n",
    "the switch for several addresses": PORT + THREE + "multiAddress.enabled=true\n",
    "members in both files": PORT + THREE + "dynamicConfigFile={folder}/dynamic\n",
    "a dynamic file": PORT + "initLimit=10\nsyncLimit=5\ndynamicConfigFile={folder}/zoo.cfg.dynamic.1f\n",
    "observers without voters": PORT + "server.1=a:1:2:observer\n",
    "without limits": PORT + THREE.replace("initLimit=10", ""),
    "electionAlg": PORT + "electionAlg=3\n",
    "an obsolete election algorithm": PORT + "electionAlg=0\n",
    "an address without a port": "clientPortAddress=127.0.0.1\n",
    "a version": PORT + THREE + "version=1a\n",
    # Settings that would be unsafe to ignore
    "TLS without a key": PORT + "secureClientPort=2281\n",
    "TLS for members without a key": PORT + THREE + "sslQuorum=true\n",
    "SASL for clients": PORT + f"authProvider.1={PROVIDERS}.SASLAuthenticationProvider\n",
    "authentication enforced": PORT + "enforce.auth.enabled=true\nenforce.auth.schemes=digest\n",
    "an audit log": PORT + "audit.enable=true\n",
    "weights": PORT + THREE + "group.1=1:2:3\nweight.1=2\nweight.2=1\nweight.3=1\n",
}

REFUSED = {
    "TLS without a key": "a port with TLS needs ssl.keyStore.location",
    "TLS for members without a key": "a port with TLS needs ssl.quorum.keyStore.location",
    "SASL for clients": "authProvider.1 needs java.security.auth.login.config",
    "an audit log": "audit.enable is refused: there is no audit log yet",
    "a misspelled protection": "did you mean sslQuorum?",
}
"""The files that Apache accepts, with the reason why Quorate rejects each."""

ACCEPTED = {
    "client port 0 and an address": "is different from client address",  # 3.8 accepts it
    "several addresses with the switch": "Multiple address feature is disabled",  # Apache needs a Java property
}
"""The files that only Quorate accepts, with Apache's error."""

MY_ID = {"a member's number above 255": "1012", "a number with TTL nodes": "1012"}


Results = dict[str, dict[str, str]]
"""A parser's result for each file: its values, or ``{"error": reason}``."""


@pytest.fixture(scope="module")
def paths(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    paths: dict[str, Path] = {}
    for index, (name, text) in enumerate(FILES.items()):
        folder = tmp_path_factory.mktemp(f"file{index}")
        members = (
            "server.1=a:2888:3888:participant;2181\nserver.2=b:2888:3888;2181\nserver.3=c:2888:3888:observer;2181\n"
        )
        (folder / "dynamic").write_text(members)
        (folder / "zoo.cfg.dynamic.1f").write_text(members)
        (folder / "myid").write_text(MY_ID.get(name, "1") + "\n")
        paths[name] = folder / "zoo.cfg"
        paths[name].write_bytes(f"dataDir={folder}\n{text.replace('{folder}', str(folder))}".encode())
    return paths


@pytest.fixture(scope="module")
def original(paths: dict[str, Path], recording: Recording) -> Original[Results]:
    return Original(recording, lambda: nullcontext(read_with_apache(paths)))


def read_with_apache(paths: dict[str, Path]) -> Results:
    """Parse all files with one Java process."""
    if reason := why_no_apache() or ("" if shutil.which("javac") else "no Java compiler is installed"):
        pytest.skip(reason)
    jars = [str(APACHE_LIBRARY / f"{name}-{APACHE_VERSION}.jar") for name in ("zookeeper", "zookeeper-jute")]
    libraries = ":".join([jar for jar in classpath().split(":") if jar not in jars])
    options = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=off", *QUICK_JAVA]
    process = subprocess.run(
        ["java", *options, "-cp", libraries, str(PROBE), *jars],
        input="".join([f"{path}\n" for path in paths.values()]),
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr[-2000:]
    blocks = [block.splitlines() for block in process.stdout.split("\n\n") if block]
    assert len(blocks) == len(paths), process.stdout[-2000:]
    return {
        name: {key: portable(value, path) for key, _, value in [line.partition("=") for line in block]}
        for (name, path), block in zip(paths.items(), blocks, strict=True)
    }


def portable(value: str, path: Path) -> str:
    return value.replace(str(path.parent), "{folder}")


def read(path: Path) -> dict[str, str]:
    try:
        config = environment.load(os.fspath(path))
    except ConfigError as error:
        return {"error": str(error)}
    return {key: portable(shown(value), path) for key, value in values(config).items()}


def shown(value: object) -> str:
    if value is None:
        return "null"
    return str(value).lower() if isinstance(value, bool) else str(value)


def values(config: MemberConfig) -> dict[str, object]:
    """Return Quorate's configuration under the names that ApacheConfig.java prints."""
    fields: dict[str, object] = {
        "DataDir": config.data_dir,
        "DataLogDir": config.data_log_dir,
        "TickTime": config.tick_time,
        "InitLimit": config.init_limit_ticks,
        "SyncLimit": config.sync_limit_ticks,
        "ConnectToLearnerMasterLimit": config.connect_to_leader_limit_ticks,
        "MaxClientCnxns": config.max_client_connections,
        "MinSessionTimeout": config.min_session_timeout,
        "MaxSessionTimeout": config.max_session_timeout,
        "ClientPortListenBacklog": config.client_port_listen_backlog,
        "SnapRetainCount": config.purge_snapshots_kept,
        "PeerType": "OBSERVER" if config.ensemble.observes(config.my_id) else "PARTICIPANT",
        "QuorumListenOnAllIPs": config.quorum_listen_on_all_ips,
        "ServerId": config.my_id,
        "ClientPortAddress": config.client_address,
        "SecureClientPortAddress": config.secure_address,
        "Distributed": not config.standalone,
        "SnapCount": config.snap_count,
        "SnapSize": SNAP_SIZE if config.snap_size_limit is None else config.snap_size_limit,
        "GlobalOutstandingLimit": config.global_outstanding_limit,
        "SkipAcl": config.skip_acl,
        "EnforceQuota": config.enforce_quota,
        "DigestEnabled": config.digest_enabled,
        "ExtendedTypes": config.extended_types_enabled,
        "PreAllocSize": config.preallocate,
        "FsyncWarning": config.fsync_warning_threshold,
        "CommitLogCount": config.commit_log_count,
        "Words": " ".join(sorted(config.four_letter_words)),
        "AdminEnabled": config.admin_enabled,
        "QuorumVerifier": " ".join(sorted(config.ensemble.text.decode().splitlines())),
    }
    if config.admin_enabled:
        fields["Admin.address"] = config.admin_address.host
        fields["Admin.port"] = config.admin_address.port
        fields["Admin.idleTimeout"] = config.admin_idle_timeout
        fields["Admin.commandUrl"] = config.admin_command_url
    return fields


def comparable(values: Mapping[str, str]) -> dict[str, str]:
    """Normalize the values: sort the members, use one form of IPv6 address, and drop names that Java resolved."""
    same = {key: value for key, value in values.items() if key not in ("AuthProviders", "PurgeInterval")}
    same["QuorumVerifier"] = " ".join(sorted(re.sub(r"\[(.*?)]", short, same["QuorumVerifier"]).split()))
    for key in ("ClientPortAddress", "SecureClientPortAddress"):
        same[key] = re.sub(r"\[(.*?)]", short, same[key].rpartition("/")[2])
    if same["SecureClientPortAddress"] == "0.0.0.0:0":  # an ephemeral port, which Quorate treats as no port
        same["SecureClientPortAddress"] = "null"
    return same


def short(match: re.Match[str]) -> str:
    return f"[{ip_address(match[1])}]"


@pytest.mark.parametrize("name", FILES)
def test_file_is_parsed_like_apache(name: str, paths: dict[str, Path], original: Original[Results]) -> None:
    apache, ours = original.responses(lambda results: results[name]), read(paths[name])
    if name in REFUSED:
        assert "error" not in apache
        assert REFUSED[name] in ours["error"]
        assert "zoo.cfg:" in ours["error"], "the error names the line"
    elif name in ACCEPTED:
        assert ACCEPTED[name] in apache["error"]
        assert "error" not in ours
    elif "error" in apache:
        assert "error" in ours, f"Apache rejects the file: {apache['error']}"
    else:
        assert "error" not in ours, f"Apache accepts the file, but Quorate reports: {ours['error']}"
        assert comparable(ours) == comparable(apache)


def test_built_in_provider_is_not_added_twice(original: Original[Results]) -> None:
    listed, default = original.responses(
        lambda results: [results[name]["AuthProviders"] for name in ("built-in providers", "sample")]
    )
    assert listed == default
