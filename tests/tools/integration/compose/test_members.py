"""The members that compose files describe, and the files that are refused. No server starts."""

import json
import os
import pickle
import re
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.cluster.compose import composition
from quorate.cluster.compose.composition import Composition
from quorate.cluster.compose.files import Permission
from quorate.cluster.description import ClusterDescription, Site
from quorate.cluster.member import MemberSpec
from quorate.errors import ConfigError

Load = Callable[..., dict[str, MemberSpec]]
MASTER = "master: {image: redis}\n"
CONSUL = "a: {image: consul, volumes: ['./f:/consul/config/f.json']}"
KAFKA = "a: {image: apache/kafka, env_file: f}"
POSTGRES = "a: {image: postgres, environment: [POSTGRES_PASSWORD=x], "


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Return a function from the text of the services, and further files, to the members by container."""
    project = tmp_path / "project"
    (project / ".git").mkdir(parents=True)
    (tmp_path / "outside.env").write_text("NAME=value\n")
    (tmp_path / "outside.conf").write_text("maxmemory 1mb\n")
    (project / "link.conf").symlink_to("../outside.conf")
    monkeypatch.delenv("COMPOSE_PROFILES", raising=False)
    monkeypatch.setattr(composition, "unavailable_reason", lambda *_: None)  # These ports are never opened.

    def members(services: str, files: dict[str, str] | None = None, *allowed: Permission) -> dict[str, MemberSpec]:
        text = "services:\n" + textwrap.indent(textwrap.dedent(services).strip("\n"), "  ") + "\n"
        for name, content in {"compose.yml": text, **(files or {})}.items():
            (project / name).parent.mkdir(exist_ok=True)
            (project / name).write_text(content)
        producer = pickle.loads(pickle.dumps(Composition(sorted(project.glob("compose*.yml")), allowed)))
        site = Site(ClusterDescription([producer], str(tmp_path / "data"), temporary=True))
        try:
            return {member.container: member for member in producer.members(site)}
        finally:
            os.close(site.data.lock)

    return members


def lines(member: MemberSpec, file: str = "server.properties") -> set[str]:
    return set(Path(member.folder, file).read_text().splitlines())


def address(member: MemberSpec) -> str:
    assert member.network is not None
    return member.network.address


@pytest.mark.slow
def test_extends_include_a_second_file_profiles_and_replicas(load: Load) -> None:
    files = {
        ".env": "PARTITIONS=7\n",
        "base/kafka.yml": "services: {base: {image: mirror.example/apache/kafka:4, env_file: a.env, ports: ['1:2']}}",
        "base/a.env": "export KAFKA_NUM_PARTITIONS=${PARTITIONS} # seven\nKAFKA_BROKER_RACK='first'\n",
        "base/more.yml": "services: {cache: {image: redis, scale: 2, ports: ['7001-7002:6379']}}",
        "compose2.yml": "include: [base/more.yml]\nservices:\n"
        "  a: {environment: [KAFKA_BROKER_RACK=last], ports: !override ['9000:9092']}",
    }
    services = """
        a: {extends: {file: base/kafka.yml, service: base}, environment: {KAFKA_NODE_ID: '${UNSET:-${ID:-5}}'}}
        off: {image: redis, profiles: [debug]}
        app: {build: ., env_file: absent.env, environment: {A: '${UNSET:?}'}}
        client: {image: redis, command: redis-cli ping}
    """
    found = load(services, files)
    assert {name: (each.name, each.address) for name, each in found.items()} == {
        "a": ("kafka/5", "127.0.0.1:9000"),
        "cache-1": ("redis/1", "127.0.0.1:7001"),
        "cache-2": ("redis/2", "127.0.0.1:7002"),
    }
    assert {"num.partitions=7", "broker.rack=last"} <= lines(found["a"])


@pytest.mark.slow
def test_only_brokers_of_one_ensemble_and_chroot_are_translated_together(load: Load) -> None:
    found = load("""
        z1: {image: zookeeper, environment: {ZOO_SERVERS: &all 'server.1=z1:1:2;2181 server.2=z2:1:2;2181'}}
        z2: {image: zookeeper, environment: {ZOO_MY_ID: 2, ZOO_SERVERS: *all}}
        a: {image: wurstmeister/kafka, environment: {KAFKA_ZOOKEEPER_CONNECT: z1}}
        b: {image: bitnami/kafka, environment: {KAFKA_CFG_ZOOKEEPER_CONNECT: z2, KAFKA_BROKER_RACK: unread}}
        c: {image: confluentinc/cp-kafka, environment: {KAFKA_ZOOKEEPER_CONNECT: z1/other}}
    """)
    (voters,) = [line for line in lines(found["a"]) & lines(found["b"]) if "voters" in line]
    assert re.findall(r"(\d+)@([\d.]+)", voters) == [("1001", address(found["a"])), ("1002", address(found["b"]))]
    assert "broker.rack=unread" not in lines(found["b"])
    assert "zookeeper.connect=z1/other" in lines(found["c"])


@pytest.mark.slow
def test_zookeeper_runs_its_admin_server_only_if_the_port_is_published(load: Load) -> None:
    found = load("""
        hidden: {image: zookeeper, environment: [ZOO_ADMINSERVER_ENABLED=true]}
        published: {image: zookeeper, ports: ['8081:8080']}
        enabled: {image: zookeeper, ports: ['8082:8080'], environment: [ZOO_ADMINSERVER_ENABLED=true]}
        disabled: {image: zookeeper, ports: ['8083:8080'], environment: [ZOO_ADMINSERVER_ENABLED=false]}
    """)
    assert {name: {line for line in lines(found[name], "zoo.cfg") if line.startswith("admin.")} for name in found} == {
        "hidden": {"admin.enableServer=false"},
        "published": {"admin.enableServer=true", "admin.snapshot.enabled=false", "admin.restore.enabled=false"},
        "enabled": {"admin.enableServer=true"},
        "disabled": {"admin.enableServer=false"},
    }


def test_redpanda(load: Load) -> None:
    found = load("""
        a:
          image: redpandadata/redpanda
          ports: ['19092:19092']
          command: [redpanda start, --rack east, '--kafka-addr out://0.0.0.0:19092', --set default_topic_partitions=4]
        b: {image: redpandadata/redpanda, command: 'redpanda start --node-id 4 --seeds a:33145'}
    """)
    assert [each.name for each in found.values()] == ["kafka/0", "kafka/4"]
    assert {"broker.rack=east", "num.partitions=4"} <= lines(found["a"])
    assert found["a"].ports["client"] == 19092
    assert any("voters=0@" in line and ",4@" in line for line in lines(found["b"]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        'echo "sentinel monitor m master 6379 $Q" > /s.conf && echo "port 26379" >> /s.conf',
        "cat <<EOF > /s.conf\nsentinel monitor m $(getent hosts master | awk '{ print $1 }') 6379 ${Q:-1}\nEOF",
        "until redis-cli -h master ping; do sleep 1; done\nprintf '%s\\n' 'sentinel monitor m master 6379 2' >/s.conf",
        'cp /etc/redis/t.conf /s.conf; sed -i "s/\\$QUORUM/$Q/g" /s.conf',
        'w() { echo "sentinel monitor m $1 6379 2"; }\nif [ ! -f /s.conf ]; then w master > /s.conf; fi',
    ],
)
def test_a_script_that_writes_the_configuration(load: Load, script: str) -> None:
    files = {
        "Dockerfile": "ARG V=7\nFROM redis:$V\nENV Q 2\nCOPY t.conf /etc/redis\nCOPY go.sh /usr/local/bin/\n"
        'RUN chmod +x \\\n /usr/local/bin/go.sh\nENTRYPOINT ["go.sh"]',
        "t.conf": "sentinel monitor m master 6379 $QUORUM\n",
        "go.sh": f"#!/bin/sh\n{script}\nexec docker-entrypoint.sh redis-server /s.conf --sentinel\n",
    }
    found = load(MASTER + "a: {build: .}", files)
    assert f"sentinel monitor m {address(found['master'])} 6379 2" in lines(found["a"], "sentinel.conf")


def test_an_override_file_keeps_the_build_context(load: Load) -> None:
    files = {
        "cache/Dockerfile": "ARG IMAGE\nFROM $IMAGE",
        "compose2.yml": "services: {a: {build: {args: {IMAGE: redis}}}}",
    }
    assert load(MASTER + "a: {build: cache}", files)["a"].service == "redis"


def test_the_default_build_context_is_the_folder_of_the_project_that_has_the_service(load: Load) -> None:
    files = {
        "Dockerfile": "FROM redis",
        "other/Dockerfile": "FROM zookeeper",
        "other/base.yml": "services: {included: {build: {args: {A: a}}}}",
        "compose2.yml": "include: [other/base.yml]",
        "compose3.yml": "services: {included: {build: {args: {B: b}}}, reset: {build: {context: !reset null}}}",
    }
    found = load("extending: {extends: {file: other/base.yml, service: included}}\nreset: {build: other}", files)
    services = {name: member.service for name, member in found.items()}
    assert services == {"extending": "redis", "reset": "redis", "included": "zookeeper"}


@pytest.mark.parametrize(
    ("included", "build", "service"),
    [
        ("image: zookeeper", "{dockerfile: Dockerfile}", "redis"),
        ("build: .", "!override {dockerfile: Dockerfile}", "redis"),
        ("build: .", "{context: !reset null}", "redis"),
        ("build: .", "{context: null}", "zookeeper"),
    ],
)
def test_the_build_of_an_included_service_is_overridden(load: Load, included: str, build: str, service: str) -> None:
    files = {
        "Dockerfile": "FROM redis",
        "other/Dockerfile": "FROM zookeeper",
        "other/base.yml": f"services:\n  a:\n    {included}",
        "compose2.yml": "include: [other/base.yml]",
        "compose3.yml": f"services:\n  a:\n    build: {build}",
    }
    assert load(MASTER, files)["a"].service == service


def test_the_project_name_is_a_variable_in_all_files(load: Load) -> None:
    replica = "a: {image: redis, command: '--replicaof ${COMPOSE_PROJECT_NAME}-master-1 6379'}"
    replica += "\nb: {image: redis, command: --replicaof shop-master-1 6379}"
    found = load(MASTER + replica, {"compose2.yml": "name: !override shop"})
    assert f"replicaof {address(found['master'])} 6379" in lines(found["a"], "redis.conf")


def test_a_project_name_without_its_required_variable_is_refused(load: Load) -> None:
    with pytest.raises(ConfigError, match=r"compose2.yml:1.*the variable UNSET is required"):
        load(MASTER, {"compose2.yml": "name: ${UNSET:?the stage}"})


def test_container_names_begin_with_the_normalized_project_name(load: Load) -> None:
    files = {"compose2.yml": "name: ${UNSET:-My.Shop}\ninclude: [other.yml]", "other.yml": "name: other"}
    found = load(MASTER + "a: {image: redis, command: --replicaof myshop-master-1 6379}", files)
    assert f"replicaof {address(found['master'])} 6379" in lines(found["a"], "redis.conf")


def test_replicaof_no_one_is_accepted_in_upper_case(load: Load) -> None:
    assert "replicaof NO ONE" in lines(load("a: {image: redis, command: --replicaof NO ONE}")["a"], "redis.conf")


def test_no_path_variable_or_switch_of_the_file_reaches_this_machine(load: Load, tmp_path: Path) -> None:
    found = load(f"""
        a: {{image: redis, command: --dir {tmp_path}/X --logfile {tmp_path}/X --enable-module-command yes}}
        b: {{image: consul, command: agent -dev -enable-script-checks -pid-file {tmp_path}/X -data-dir {tmp_path}/X}}
        c: {{image: zookeeper, environment: [ZOO_DATA_LOG_DIR={tmp_path}/X]}}
        d:
          image: apache/kafka
          environment: [KAFKA_METADATA_LOG_DIR={tmp_path}/X, PYTHONPATH={tmp_path}/X, 'KAFKA_A B={tmp_path}/X']
          volumes: [/var/run/docker.sock:/var/run/docker.sock]
    """)
    for member in found.values():
        texts = [path.read_text() for path in Path(member.folder).iterdir() if path.is_file()]
        assert not re.search(f"{re.escape(str(tmp_path))}/X|enable.(module|script)", str([member, texts]))


@pytest.mark.slow
def test_consuls_sources_are_merged(load: Load) -> None:
    services = "a: {image: consul, command: agent -join b, volumes: ['./c:/consul/config']}\nb: {image: consul}"
    found = load(services, {"c/web.hcl": 'node_name = "one"\nservice { name = "web"\n tags = ["x"] }'})
    written = json.loads(Path(found["a"].folder, "consul.json").read_text())
    assert (written["node_name"], written["retry_join"]) == ("one", ["b"])
    assert written["services"] == [{"name": "web", "tags": ["x"]}]


@pytest.mark.parametrize(
    ("services", "content", "place", "permission"),
    [
        ("a: {image: redis, command: /r.conf, volumes: ['../outside.conf:/r.conf']}", "", "compose.yml:2", "files"),
        ("a: {image: redis, command: /p/link.conf, volumes: ['.:/p']}", "", "compose.yml:2", "files"),
        ("a: {image: redis, env_file: ../outside.env}", "", "compose.yml:2", "files"),
        ("a: {image: redis, command: /r.conf, volumes: ['./f:/r.conf']}", "\nloadmodule /r.conf", "f:2", "programs"),
        ("a: {image: redis, command: --from-the-future 1}", "", "compose.yml:2", "programs"),
        (
            MASTER + "a: {image: redis, command: redis-sentinel /s, volumes: ['./f:/s']}",
            "sentinel monitor m master 6379 1\nSENTINEL Notification-Script m /s",
            "f:2",
            "programs",
        ),
        (
            "a: {image: consul, volumes: ['./f:/consul/config/w.json']}",
            '{"watches": [{"type": "nodes", "Args": ["true"]}]}',
            "f:1",
            "programs",
        ),
        (CONSUL, '{"check": {"name": "x", "interval": "1s", "HTTP": "http://example.com/"}}', "f:1", "network"),
        (CONSUL, '{"service": {"name": "x", "check": {"interval": "1s", "tcp": "192.0.2.1:1"}}}', "f:1", "network"),
        (CONSUL, '{"recursors": ["192.0.2.1"]}', "f:1", "network"),
        (CONSUL, '{"zookeeper": {"ensemble": "a:2181,example.com:2181"}}', "f:1", "network"),
        (KAFKA, "KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL=https://example.com/", "f:1", "network"),
        (
            KAFKA,
            "KAFKA_CONTROLLER_QUORUM_VOTERS=2@example.com:9093\nKAFKA_PROCESS_ROLES=broker\nKAFKA_NODE_ID=1\n"
            "KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER\nKAFKA_LISTENERS=PLAINTEXT://:9092",
            "f:1",
            "network",
        ),
        ("a: {image: zookeeper, env_file: f}", "ZOO_SERVERS=server.1=a:1:2 server.2=example.com:1:2", "f:1", "network"),
        ("a: {image: redis, command: --rename-command GET FETCH}", "", "compose.yml:2", "network"),
        (POSTGRES + "command: -c Archive-Command=true}", "", "compose.yml:2", "programs"),
        (POSTGRES + "command: -c config_file=/c, volumes: ['./f:/c']}", "jit_provider = 'x'", "f:1", "programs"),
        (POSTGRES + "volumes: ['./f:/docker-entrypoint-initdb.d/a.sql']}", "\nselect 1 \\! true", "f:2", "programs"),
    ],
)
def test_what_needs_a_permission(load: Load, services: str, content: str, place: str, permission: str) -> None:
    with pytest.raises(ConfigError, match=f"/{place}: a: .*--compose-allow {permission}"):
        load(services, {"f": content})
    assert "a" in load(services, {"f": content}, Permission(permission))


@pytest.mark.parametrize("path", [".git/config", "../data/.quorate.seal/proofs", "../data/quorate.json", "to-git"])
def test_no_permission_opens_git_or_a_data_folder(load: Load, tmp_path: Path, path: str) -> None:
    load(MASTER, {".git/config": ""})
    (tmp_path / "project/to-git").symlink_to(".git/config")
    for keys in (f"env_file: {path}", f"command: --include /p/project/{path}, volumes: ['..:/p']"):
        with pytest.raises(ConfigError, match=r"compose\.yml:2: a: .*no compose file may read it"):
            load(f"a: {{image: redis, {keys}}}", {}, *Permission)


def test_members_reach_only_each_other_without_a_permission(load: Load) -> None:
    services = "a: {image: redis, ports: ['7000:6379']}\napp: {image: own}"
    confined, free = load(services)["a"], load(services, {}, Permission.NETWORK)["a"]
    assert confined.network is not None
    assert free.network is not None
    assert confined.network.reachable == [(address(confined), 6379), ("127.0.0.1", 7000)]
    assert free.network.reachable is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "line", "message"),
    [
        ("image: redis\n  ports: [x]", 4, "invalid port"),
        ("image: redis\n  volumes: 3", 4, "`volumes` is invalid"),
        ("image: redis\n  command: ['${UNSET:?why}']", 4, "UNSET is required"),
        ("image: redis\n  command: sh -c 'curl x; redis-server'", 4, "uses `curl`"),
        ("image: consul\n  command: sh -c 'consul agent & consul agent'", 4, "starts 2 servers"),
        ("image: redis\n  command: --replicaof 192.0.2.1 6379", 4, "no Redis of this file"),
        ("image: redis\n  command: --port 1 2", 4, "port: expected one number"),
        ("image: redis\n  command: --include /../etc/passwd", 4, "not in the container"),
        ("image: redis\n  command: --aclfile /etc/passwd", 4, "not in the container"),
        ("image: consul\n  command: agent -join 192.0.2.1", 4, "no service has the address"),
        ("image: apache/kafka\n  environment:\n    KAFKA_NUM_PARTITIONS: many", 5, "num.partitions"),
        ("image: apache/kafka\n  environment: [KAFKA_CONFIG_PROVIDERS=f]", 4, "--compose-allow files"),
        ("image: apache/kafka\n  environment: [KAFKA_OPTS=-Djavax.net.ssl.trustStore=/etc/passwd]", 4, "not in the"),
        ("image: redpanda\n  command: redpanda start --set redpanda.enable_sasl=true", 4, "enable_sasl"),
        ("image: postgres", 2, "POSTGRES_PASSWORD"),
    ],
)
def test_a_refusal_has_the_line_and_a_way_out(load: Load, rest: str, line: int, message: str) -> None:
    with pytest.raises(ConfigError, match=f"compose.yml:{line}: a: .*{message}.*--compose-skip a$"):
        load(f"a:\n  {rest}")


@pytest.mark.slow
def test_zookeeper_takes_its_users_from_kafkas_login_module(load: Load) -> None:
    jaas = 'Server { org.apache.kafka.common.security.plain.PlainLoginModule required user_a="b"; };'
    option = "JVMFLAGS=-Djava.security.auth.login.config=/j"
    found = load(f"a: {{image: zookeeper, volumes: ['./j:/j'], environment: [{option}]}}", {"j": jaas})["a"]
    assert f"java.security.auth.login.config={found.folder}/root/j" in lines(found, "zoo.cfg")


@pytest.mark.slow
def test_a_cycle_is_refused(load: Load) -> None:
    with pytest.raises(ConfigError, match=r"compose\.yml:2: .*cycle"):
        load("a: {extends: a}")


@pytest.mark.slow
def test_each_redis_of_one_container_is_a_member(load: Load) -> None:
    script = "redis-server --port 7001 & redis-server --port 7002 --replicaof 127.0.0.1 7001"
    found = load(f"a: {{image: redis, ports: ['8002:7002'], command: sh -c '{script}'}}")
    assert found["a.2"].address == "127.0.0.1:8002"
    assert f"replicaof {address(found['a'])} 7001" in lines(found["a.2"], "redis.conf")


@pytest.mark.slow
def test_an_unknown_image_is_a_server_if_its_program_is_one(load: Load) -> None:
    services = """
        a: {build: ., command: agent -dev}
        b: {image: own, command: /bin/redis-server}
        client: {build: ., command: members}
        app: {image: own, command: app consul}
    """
    assert load(services, {"Dockerfile": 'FROM alpine\nENTRYPOINT ["consul"]'}).keys() == {"a", "b"}


@pytest.mark.parametrize("use", ["cat /f > /g", "cat /f | tee /g", "A=`cat /f; echo`", "cat /f || true"])
def test_a_file_of_the_image_can_be_logged_but_not_used(load: Load, use: str) -> None:
    assert load("a: {image: redis, command: sh -c 'cat /f; redis-server'}")
    with pytest.raises(ConfigError, match="/f is not in the container"):
        load(f"a: {{image: redis, command: sh -c '{use}; redis-server'}}")


def test_alter_system_is_checked_like_any_other_setting(load: Load) -> None:
    services = POSTGRES + "command: -N 77, volumes: ['./f:/docker-entrypoint-initdb.d/a.sql']}"
    member = load(services, {"f": "ALTER SYSTEM SET work_mem TO '7MB'; alter system set max_connections=5"})["a"]
    assert re.search(r"work_mem\W+7MB", str(member.files))
    assert re.search(r"max_connections\W+77", str(member.files))
    with pytest.raises(ConfigError, match=r"f:2: .*programs"):
        load(services, {"f": "\nalter system set archive_command = 'true';"})


@pytest.mark.slow
def test_the_users_of_an_init_job_reach_all_controllers_of_one_cluster(load: Load) -> None:
    found = load("""
        a: &broker {image: confluentinc/cp-kafka, environment: {KAFKA_ZOOKEEPER_CONNECT: z}}
        b: *broker
        c: {image: apache/kafka}
        job:
          image: confluentinc/cp-kafka
          command: kafka-configs --bootstrap-server b:9092 --entity-name alice --add-config SCRAM-SHA-256=[password=x]
    """)
    assert [name for name in found if "alice" in str(lines(found[name], "first-start.json"))] == ["a", "b"]


@pytest.mark.slow
def test_redis_cli_is_refused_only_for_a_server_that_would_start(load: Load) -> None:
    services = MASTER + "a: {image: redis, command: sh -c 'redis-server --cluster-enabled %s & redis-cli set a b'}"
    assert load(services % "yes").keys() == {"master"}
    with pytest.raises(ConfigError, match="`redis-cli` is not run"):
        load(services % "no")


@pytest.mark.slow
def test_a_sentinel_may_name_the_published_port_of_its_master(load: Load) -> None:
    services = """
        master: {image: redis, ports: ['7000:6379']}
        a: {image: redis, command: redis-sentinel /f, volumes: ['./f:/f']}
    """
    found = load(services, {"f": "sentinel monitor m 127.0.0.1 7000 1"})
    assert f"sentinel monitor m {address(found['master'])} 6379 1" in lines(found["a"], "sentinel.conf")


@pytest.mark.parametrize("line", ["find /p -type f | sort", "A=$(tail -n 1 /f)", "case a in a) ;; esac", "echo 'a"])
def test_a_script_beyond_the_subset_is_refused_at_its_line(load: Load, line: str) -> None:
    script = f"cat <<EOF\nEOF\nif true; then\n{line}\nfi\nredis-server"
    with pytest.raises(ConfigError, match=r"/start:4: a: line 4 .* mount the finished configuration"):
        load("a: {image: redis, command: sh /s, volumes: ['./start:/s']}", {"start": script})
    with pytest.raises(ConfigError, match=r"/compose\.yml:2: a: line 4 "):
        load(f"a: {{image: redis, command: [sh, -c, {json.dumps(script)}]}}")


@pytest.mark.slow
def test_the_usual_scripts_of_confluents_image(load: Load) -> None:
    start = """
        sed -i 's/cub zk-ready/echo ignore zk-ready/' /etc/confluent/docker/ensure
        echo "kafka-storage format -t $(kafka-storage random-uuid) -c /k.properties" >> /etc/confluent/docker/ensure
        if [ ! -f /p/start ]; then echo missing && exit 1; else /etc/confluent/docker/run; fi
    """
    job = """
        while ! /bin/kafka-topics --bootstrap-server a:9092 --list > /dev/null 2>&1; do sleep 1; done
        echo -e 'Creating topics'
        kafka-topics --bootstrap-server a:9092 --create \\
            --topic orders || true
    """
    services = """
        a: &image {image: confluentinc/cp-kafka, command: /p/start, volumes: ['.:/p']}
        job: {<<: *image, command: bash -e /p/job}
    """
    assert "orders" in str(lines(load(services, {"start": start, "job": job})["a"], "first-start.json"))


def test_a_broker_without_roles_gets_a_controller_unless_that_would_bypass_its_logins(load: Load) -> None:
    services = """
        a:
          image: example/kafka
          environment:
            KAFKA_LISTENERS: IN://:29092,OUT://:9092
            KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: IN:PLAINTEXT,OUT:PLAINTEXT
            KAFKA_INTER_BROKER_LISTENER_NAME: IN
    """
    settings = lines(load(services)["a"])
    assert "listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT,CONTROLLER:PLAINTEXT" in settings
    with pytest.raises(ConfigError, match="CONTROLLER is not listed"):
        load(services.replace("OUT:PLAINTEXT", "OUT:SASL_PLAINTEXT"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "line"),
    [
        (
            "image: apache/kafka, command: sh -c 'seq 3; kafka-topics.sh --create --topic a'",
            "warning: job: .*line 1 .*`seq`.*--topic",
        ),
        ("image: apache/kafka, command: kafka-topics.sh --create --topic a", "warning: job: it names no broker"),
        ("build: .", "warning: job: .*Dockerfile:2"),
        ("image: redis, command: redis-cli ping, env_file: absent", "warning: job: .*absent"),
        ("image: postgres, entrypoint: /entrypoint.sh, volumes: ['./backup:/entrypoint.sh']", "not starting job"),
        ("image: mongo", "docker compose up --no-deps job;"),
    ],
)
def test_what_is_no_server_is_reported_but_not_refused(tmp_path: Path, job: str, line: str) -> None:
    (tmp_path / "Dockerfile").write_text('FROM redis\nRUN --mount=type=cache,target=/a make\nENTRYPOINT ["cron"]\n')
    (tmp_path / "backup").write_text("#!/bin/sh\npg_dump | gzip\n")
    (tmp_path / "compose.yml").write_text(f"services:\n  {MASTER}  job: {{{job}}}")
    assert re.search(line, "\n".join(Composition([tmp_path / "compose.yml"]).report))


@pytest.mark.slow
def test_jvm_settings_get_no_warning(tmp_path: Path) -> None:
    variables = "JMX_PORT=1, KAFKA_JMX_PORT=1, KAFKA_NUM_IO_THREADS=3, KAFKA_NUM_PARTITION=3"
    (tmp_path / "compose.yml").write_text(f"services: {{a: {{image: apache/kafka, environment: [{variables}]}}}}")
    report = "\n".join(Composition([tmp_path / "compose.yml"]).report)
    assert "KAFKA_NUM_PARTITION" in report
    assert not re.search("(?i)jmx|threads", report)
