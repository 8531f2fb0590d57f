"""Gives the same configurations to Apache's ``KafkaConfig`` and to Quorate's parser, and compares the results."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support import kafka
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording

from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import ConfigError
from quorate.servers.kafka.config import definitions, parser, security
from quorate.servers.kafka.config.server import ServerConfig

HOST = "this-host"
COMMON = "node.id=1\ncontroller.listener.names=CONTROLLER\n"
COMBINED = f"""{COMMON}process.roles=broker,controller
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
"""
BROKER = f"{COMMON}process.roles=broker\ncontroller.quorum.voters=2@localhost:9093\n"
CONTROLLER = (
    f"{COMMON}process.roles=controller\ncontroller.quorum.voters=1@localhost:9093\nlisteners=CONTROLLER://:9093\n"
)
MAP = "listener.security.protocol.map"
PROVIDER = "org.apache.kafka.common.config.provider"
LOGIN = (
    'sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b"\\u003b'
)

CHANGES = f"""
process.roles=broker,broker
process.roles=controller, broker
process.roles=Broker
process.roles=broker,
-process.roles
-process.roles; zookeeper.connect=localhost:2181
zookeeper.connect=localhost:2181; inter.broker.protocol.version=3.9; log.message.format.version=2.8
jmx.port=9101; max.request.size=5; security.protocol=SSL; retention.ms=1; confluent.license=x
-node.id
-node.id; broker.id=1
-node.id; broker.id=-1
broker.id=1
broker.id=2
node.id=+1
node.id=01
node.id=1_0
node.id=2
node.id=100000
-controller.listener.names
controller.listener.names=controller
controller.listener.names=controller; {MAP}=controller:PLAINTEXT,PLAINTEXT:PLAINTEXT
controller.listener.names=CONTROLLER,OTHER
controller.listener.names=CONTROLLER,OTHER; listeners=PLAINTEXT://:1,OTHER://:2,CONTROLLER://:3
controller.listener.names=CONTROLLER, OTHER; listeners=OTHER://:2,CONTROLLER://:3
controller.listener.names=PLAINTEXT
controller.listener.names=SSL
controller.listener.names=SSL,CONTROLLER
-controller.quorum.voters
-controller.quorum.voters; controller.quorum.auto.join.enable=true
-controller.quorum.voters; controller.quorum.bootstrap.servers=a:1
-controller.quorum.voters; controller.quorum.bootstrap.servers=a:1, [::1]:2
-controller.quorum.voters; controller.quorum.bootstrap.servers=CONTROLLER://a:1
-controller.quorum.voters; controller.quorum.bootstrap.servers=1@a:1
-controller.quorum.voters; controller.quorum.bootstrap.servers=a
-controller.quorum.voters; controller.quorum.bootstrap.servers=a:1; controller.quorum.auto.join.enable=true
controller.quorum.bootstrap.servers=a:1
controller.quorum.bootstrap.servers=a
controller.quorum.bootstrap.servers=a:1,
controller.quorum.bootstrap.servers=a:70000
controller.quorum.voters=1@a:1, 2@b_c:2 ,3@[::1]:3
controller.quorum.voters=2@a:1,3@b:2
controller.quorum.voters=1@a:1,
controller.quorum.voters=1@a:1,1@b:2
controller.quorum.voters=1@CONTROLLER://a:1
controller.quorum.voters=1@::1:1
controller.quorum.voters=1@:1
controller.quorum.voters=1@0.0.0.0:1
controller.quorum.voters=1@a
controller.quorum.voters=1@a:70000
controller.quorum.voters=1@a:1:directory
controller.quorum.voters=a:1
controller.quorum.voters=x@a:1
-listeners
inter.broker.listener.name=plaintext
inter.broker.listener.name=CONTROLLER
inter.broker.listener.name=OTHER
inter.broker.listener.name=SSL
inter.broker.listener.name=OTHER; {MAP}=OTHER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=PLAINTEXT; security.inter.broker.protocol=PLAINTEXT
security.inter.broker.protocol=SSL
security.inter.broker.protocol=plaintext
advertised.listeners=PLAINTEXT://a:1
advertised.listeners=plaintext://[::1]:1
advertised.listeners=PLAINTEXT://:1
advertised.listeners=PLAINTEXT://a:0
advertised.listeners=PLAINTEXT://0.0.0.0:1
advertised.listeners=PLAINTEXT://a:1,CONTROLLER://a:1
advertised.listeners=PLAINTEXT://a:1,CONTROLLER://0.0.0.0:2
advertised.listeners=PLAINTEXT://a:1,PLAINTEXT://b:2
advertised.listeners=PLAINTEXT://a:1,SSL://a:2
advertised.listeners=PLAINTEXT://a:1,OTHER://a:2
advertised.listeners=PLAINTEXT://a:1,
advertised.listeners=CONTROLLER://a:1
advertised.listeners=a:1
{MAP}=CONTROLLER:PLAINTEXT
{MAP}=PLAINTEXT:PLAINTEXT
{MAP}=controller:plaintext , plaintext : plaintext
{MAP}=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,
{MAP}=CONTROLLER:PLAINTEXT,,PLAINTEXT:PLAINTEXT
{MAP}=CONTROLLER:SSL,PLAINTEXT:SSL
{MAP}=CONTROLLER:SSL,CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
{MAP}=CONTROLLER:TLS,PLAINTEXT:PLAINTEXT
{MAP}=CONTROLLER,PLAINTEXT
early.start.listeners=CONTROLLER
early.start.listeners=PLAINTEXT,CONTROLLER
early.start.listeners=OTHER
"""
"""Changes for each kind of node. ``-KEY`` removes a setting."""

LISTENERS = f"""
PLAINTEXT://0.0.0.0:1
PLAINTEXT://0.0.0.0:1; advertised.listeners=PLAINTEXT://a:1
plaintext://a:1
PLAINTEXT://[::1]:1
PLAINTEXT://[::]:1
PLAINTEXT://::1:1
PLAINTEXT://[fe80::1%eth0]:1
PLAINTEXT://a_b.c-d:1
PLAINTEXT://a b:1
PLAINTEXT://a/b:1
PLAINTEXT://a
PLAINTEXT://:0
PLAINTEXT://:9093
PLAINTEXT://:1,PLAINTEXT://:2
PLAINTEXT://:1,PLAINTEXT://:1
PLAINTEXT://:1,,SSL://:2
PLAINTEXT://:1,OTHER://:2
PLAINTEXT://:1,SSL://:2
PLAINTEXT://:1,ssl://:2
PLAINTEXT://:1,SASL_SSL://:2
PLAINTEXT://:1,SASL_PLAINTEXT://:2
SSL://:1; security.inter.broker.protocol=SSL
SSL://:1; {MAP}=SSL:SSL,CONTROLLER:SSL
SSL://:1; {MAP}=SSL:SSL,CONTROLLER:SSL; security.inter.broker.protocol=SSL
A://:1; {MAP}=A:SSL,CONTROLLER:SSL; security.inter.broker.protocol=SSL
A://:1; {MAP}=A:PLAINTEXT,CONTROLLER:SSL
PLAIN-9092://:1; {MAP}=PLAIN-9092:PLAINTEXT,CONTROLLER:PLAINTEXT; inter.broker.listener.name=plain-9092
a.b_c://:1; {MAP}=A.B_C:PLAINTEXT,CONTROLLER:PLAINTEXT; inter.broker.listener.name=A.B_C
"""
"""Values for ``listeners``, to which the controller's listener is added."""

TWO_LISTENERS = f"{MAP}=A:PLAINTEXT,B:PLAINTEXT,CONTROLLER:PLAINTEXT; inter.broker.listener.name=A"
SASL = f"{MAP}=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT; inter.broker.listener.name=PLAINTEXT; {LOGIN}"
FILE = f"config.providers=f; config.providers.f.class={PROVIDER}.FileConfigProvider"
DIRECTORY = f"config.providers=d; config.providers.d.class={PROVIDER}.DirectoryConfigProvider"
ENVIRONMENT = f"config.providers=e; config.providers.e.class={PROVIDER}.EnvVarConfigProvider"
OTHERS = f"""
{TWO_LISTENERS}; listeners=A://:0,B://:0,CONTROLLER://:9
{TWO_LISTENERS}; listeners=A://127.0.0.1:1,B://[::1]:1,CONTROLLER://:9
{TWO_LISTENERS}; listeners=A://127.0.0.1:1,B://127.0.0.2:1,CONTROLLER://:9
{TWO_LISTENERS}; listeners=A://127.0.0.1:1,B://[::1]:1,CONTROLLER://:1
{TWO_LISTENERS}; listeners=A://a:1,B://[::1]:1,CONTROLLER://:9
{TWO_LISTENERS}; listeners=A://:1,B://0.0.0.0:2,CONTROLLER://0.0.0.0:9; advertised.listeners=A://a:1
{TWO_LISTENERS}; listeners=A://:1,B://:2,CONTROLLER://:9; advertised.listeners=B://a:1
{TWO_LISTENERS}; listeners=A://:1,B://:2,CONTROLLER://:9; advertised.listeners=A://a:1,B://a:1
{SASL}; sasl.mechanism.inter.broker.protocol=PLAIN
{SASL}; sasl.mechanism.inter.broker.protocol=PLAIN; sasl.enabled.mechanisms=PLAIN
{SASL}; sasl.mechanism.inter.broker.protocol=PLAIN; listener.name.plaintext.sasl.enabled.mechanisms=PLAIN
{SASL}; sasl.mechanism.inter.broker.protocol=PLAIN; sasl.enabled.mechanisms=PLAIN; \
listener.name.plaintext.sasl.enabled.mechanisms=SCRAM-SHA-256
log.dir=/a,/b
log.dir=/a; log.dirs=/b , /c
log.dirs=/a,/a
log.dirs=/a,
log.dirs=/a,/b; cordoned.log.dirs=/b
log.dirs=/a,/b; cordoned.log.dirs=*
log.dirs=/a,/b; cordoned.log.dirs=*,/a
log.retention.hours=0; log.retention.ms=5
log.retention.hours=5; log.retention.minutes=0
log.cleanup.policy=compact, delete,compact
log.cleaner.threads=127
log.cleaner.threads=128
log.cleaner.min.cleanable.ratio=.5f
log.cleaner.min.cleanable.ratio=1e-1
log.cleaner.io.max.bytes.per.second=Infinity
log.cleaner.io.max.bytes.per.second=inf
num.partitions=1_000
num.partitions=1.0
num.partitions=0x10
num.partitions=2147483648
auto.create.topics.enable=FALSE
auto.create.topics.enable=yes
group.consumer.migration.policy=Upgrade
group.coordinator.rebalance.protocols=consumer
group.coordinator.rebalance.protocols=classic,share
group.coordinator.rebalance.protocols=CLASSIC
group.share.assignors=simple,range
group.consumer.heartbeat.interval.ms=100; group.consumer.min.heartbeat.interval.ms=100
group.consumer.heartbeat.interval.ms=15000; group.consumer.session.timeout.ms=15000; \
group.consumer.min.session.timeout.ms=1
group.min.session.timeout.ms=10; group.max.session.timeout.ms=5
queued.max.request.bytes=104857600
connections.max.idle.ms=100
connections.max.idle.ms=101
max.connections.per.ip=0; max.connections.per.ip.overrides=a:1, 127.0.0.1:2,::1:3
max.connections.per.ip.overrides=[::1]:3
max.connections.per.ip.overrides=a:x
max.connections.per.ip.overrides=a#b:1
ssl.client.auth=REQUIRED
{FILE}; broker.rack=${{f:FOLDER/values:rack}}
{FILE}; broker.rack=<${{f:FOLDER/values:rack}}-${{f:FOLDER/values:count}}>
{FILE}; num.partitions=${{f:FOLDER/values:count}}
{FILE}; num.partitions=${{f:FOLDER/values:missing}}
{FILE}; broker.rack=${{f:FOLDER/values:missing}}
{FILE}; broker.rack=${{f:FOLDER/missing:rack}}
{FILE}; broker.rack=${{f:rack}}
{FILE}; broker.rack=${{other:FOLDER/values:rack}}
{FILE}; config.providers.f.param.allowed.paths=FOLDER; broker.rack=${{f:FOLDER/values:rack}}
{FILE}; config.providers.f.param.allowed.paths=FOLDER/zone; broker.rack=${{f:FOLDER/values:rack}}
{FILE}; config.providers.f.param.allowed.paths=FOLDER/missing
{FILE}; config.providers.f.param.allowed.paths=relative
{DIRECTORY}; broker.rack=${{d:FOLDER:zone}}
{DIRECTORY}; broker.rack=${{d:FOLDER:missing}}
{DIRECTORY}; broker.rack=${{d:FOLDER/missing:zone}}
{DIRECTORY}; config.providers.d.param.allowed.paths=FOLDER/values; broker.rack=${{d:FOLDER:zone}}
{ENVIRONMENT}; advertised.listeners=PLAINTEXT://${{e:ZONE}}:9092
{ENVIRONMENT}; broker.rack=${{e:MISSING_ZONE}}
{ENVIRONMENT}; broker.rack=${{e:path:ZONE}}
{ENVIRONMENT}; config.providers.e.param.allowlist.pattern=Z.*; broker.rack=${{e:ZONE}}
{ENVIRONMENT}; config.providers.e.param.allowlist.pattern=Z; broker.rack=${{e:ZONE}}
{ENVIRONMENT}; config.providers.e.param.allowlist.pattern=(
config.providers=e; broker.rack=${{e:ZONE}}
"""

REFUSED_LATER = {"metadata.log.dir="}
"""``KafkaConfig`` accepts these, but Apache Kafka does not start with them."""


def changed(base: str, changes: str) -> str:
    lines = base.splitlines()
    for change in changes.split("; "):
        if change.startswith("-"):
            lines = [line for line in lines if not line.startswith(f"{change[1:]}=")]
        else:
            lines += [change, f"show={change.partition('=')[0]}"]
    return "\n".join(lines)


def single_values() -> Iterator[str]:
    """Yield every setting with an empty value, and every number at and beyond its limits."""
    for name, key in definitions.broker().items():
        yield f"{name}="
        if key.type in (definitions.SHORT, definitions.INT, definitions.LONG):
            limits = [int(limit) for limit in (key.minimum, key.maximum) if abs(limit) < 1 << 40] or [0]
            highest = [] if key.type == definitions.SHORT else [2_000_000_000]
            yield from (f"{name}={number}" for number in {min(limits) - 1, *limits, *highest})


def cases() -> Iterator[tuple[str, str]]:
    """Yield a description and the text of each configuration."""
    for role, base in (("broker", BROKER), ("controller", CONTROLLER), ("combined", COMBINED)):
        for change in CHANGES.strip().split("\n"):
            yield f"{role}: {change}", changed(base, change)
        for line in LISTENERS.strip().split("\n"):
            change = f"listeners={'' if base is BROKER else 'CONTROLLER://:9093,'}{line}"
            yield f"{role}: {change}", changed(base, change)
    for change in (*OTHERS.strip().split("\n"), *single_values()):
        yield change, changed(COMBINED, change)


def differences(config: ServerConfig, text: str, apache: str) -> Iterator[str]:
    node_id, bound, advertised, inter_broker, log_dirs, voters, value = apache.split("\t")
    own = sorted((*config.listeners, *config.controller_listeners), key=lambda each: each.name)
    pairs = [
        (node_id, str(config.node_id)),
        (bound, ",".join(f"{each.name} {each.protocol} {each.host} {each.port}" for each in own)),
        (inter_broker, config.inter_broker_listener),
        (log_dirs, ",".join(config.log_dirs)),
    ]
    if voters:
        pairs.append((voters, ",".join(map(str, sorted(config.voters)))))
    addresses = {each.name: each.advertised for each in config.listeners}
    for name, _, host, port in (entry.split(" ") for entry in advertised.split(",") if config.broker):
        pairs.append((str((host or HOST, int(port))), str(addresses[name])))
    name = text.rpartition("show=")[2]
    if name in definitions.broker() and not name.startswith(security.PREFIXES) and value != "[hidden]":
        pairs.append((str(definitions.broker()[name].parse(value)), str(config.get(name))))
    yield from (f"Apache has {theirs!r}, Quorate has {ours!r}" for theirs, ours in pairs if theirs != ours)


def read_by_apache(texts: dict[str, str], folder: Path, environ: dict[str, str]) -> dict[str, str]:
    """Return the line that Configs.java prints for each configuration, with FOLDER in place of ``folder``."""
    if reason := kafka.why_no_apache():
        pytest.skip(reason)
    for number, text in enumerate(texts.values()):
        (folder / f"{number}.properties").write_text(text)
    command = kafka.java("Configs", str(folder), str(len(texts)))
    output = subprocess.run(command, env=environ, capture_output=True, text=True, check=True, timeout=TIMEOUT_S)
    return dict(zip(texts, output.stdout.replace(str(folder), "FOLDER").splitlines(), strict=True))


def test_quorate_accepts_refuses_and_reads_configurations_as_apache_does(tmp_path: Path, recording: Recording) -> None:
    (tmp_path / "values").write_text("rack = north\ncount: 3\n")
    (tmp_path / "zone").write_text("south\n")
    environ = {**os.environ, "ZONE": "west"}
    named = {name: text.replace("FOLDER", str(tmp_path)) for name, text in cases()}
    theirs = recording.responses(lambda: read_by_apache(named, tmp_path, environ))
    assert theirs.keys() == named.keys(), "the cases have changed: run `make record`"
    found, refused = [], 0
    for name, text in named.items():
        apache = theirs[name].replace("FOLDER", str(tmp_path))
        accepted = not apache.startswith("refused") and name not in REFUSED_LATER
        refused += not accepted
        try:
            config = parser.build(from_properties(text, "file"), "file", HOST, environ, IgnoredSettings())
        except ConfigError as error:
            if accepted:
                found.append(f"{name}: only Quorate refuses it: {error}")
        else:
            problems = differences(config, text, apache) if accepted else [f"only Apache {apache}"]
            found += [f"{name}: {problem}" for problem in problems]
    assert not found, "\n".join(found)
    assert min(refused, len(named) - refused) > 500
