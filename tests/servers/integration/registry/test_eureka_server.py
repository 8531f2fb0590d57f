"""``quorate eureka`` in real processes, from an application.yml and from a compose file."""

import base64
import contextlib
import json
import os
import shlex
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.eureka import Eureka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from lab.simulation.registry.eureka import registration
from quorate.cli.main import main
from quorate.cluster.certificates import generate
from quorate.cluster.compose.composition import Composition
from quorate.cluster.services.table import AUTHORITY, CERTIFICATE, PRIVATE_KEY

pytestmark = pytest.mark.slow


def send(url: str, method: str = "GET", body: object = None, login: str = "", ca: Path | None = None) -> Any:
    """Return the JSON of the response, or its status if it has no body or is an error."""
    headers = {"Accept": "application/json", "Content-Type": "application/json"}
    headers |= {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers, method=method)
    context = None if ca is None else ssl.create_default_context(cafile=ca)
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context) as response:
            return json.loads(response.read() or b"null") or response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def listed(url: str, name: str = "WEB", **options: Any) -> list[str]:
    apps = send(f"{url}apps", **options)["applications"]["application"]
    return sorted(one["instanceId"] for app in apps if app["name"] == name for one in app["instance"])


def test_last_server_stays_writable_and_a_restarted_one_copies_it(tmp_path: Path) -> None:
    ports = free_ports(2)
    urls = [f"http://127.0.0.1:{port}/eureka/" for port in ports]
    (tmp_path / "application.yml").write_text(f"eureka.client.serviceUrl.defaultZone: {','.join(urls)}\n")

    def server(port: int) -> Eureka:
        return Eureka(tmp_path, port=port, original=False)

    with server(ports[0]) as first:
        with server(ports[1]) as second:
            assert send(f"{urls[1]}apps/WEB", "POST", registration("WEB", "old")) == 204
            wait_until(lambda: listed(urls[0]) == ["old"], TIMEOUT_S, "the registration is replicated")
            assert main(["status", "--wait", str(TIMEOUT_S), first.address, second.address]) == 0
        assert send(f"{urls[0]}apps/WEB", "POST", registration("WEB", "new")) == 204
        assert send(f"{urls[0]}apps/WEB/old", "DELETE") == 200
        wait_until(lambda: main(["status", first.address]) == 1, TIMEOUT_S, "the status shows the missing peer")
        with server(ports[1]):
            assert listed(urls[1]) == ["new"]


def test_servers_list_themselves_until_they_stop(tmp_path: Path) -> None:
    ports = sorted(free_ports(2), key=str)
    urls = [f"http://127.0.0.1:{port}/eureka/" for port in ports]
    ids = [f"127.0.0.1:registry:{port}" for port in ports]
    (tmp_path / "application.yml").write_text(
        f"eureka.client.serviceUrl.defaultZone: {','.join(urls)}\nspring.application.name: registry\n"
        "eureka.instance.lease-renewal-interval-in-seconds: 1\n"
    )

    def wait_for(expected: list[str], what: str) -> None:
        wait_until(lambda: listed(urls[0], "REGISTRY") == expected, TIMEOUT_S, what)

    with Eureka(tmp_path, port=ports[0], original=False, defaults=True, registers=True):
        with Eureka(tmp_path, port=ports[1], original=False, registers=True):
            wait_for(ids, "the second server is replicated")
            assert send(f"{urls[0]}apps/REGISTRY/{ids[0]}", "DELETE") == 200
            wait_for(ids, "a heartbeat has registered the first server again")
        wait_for(ids[:1], "the second server has deregistered")


def test_only_a_browser_needs_a_known_host_name(tmp_path: Path) -> None:
    with Eureka(tmp_path, original=False) as server, httpx.Client(base_url=f"http://{server.address}") as client:
        client.headers["Host"] = "host.docker.internal:8761"
        assert client.post("/eureka/apps/WEB", json=registration("WEB", "a")).status_code == 204
        assert client.get("/eureka/apps").status_code == 200
        assert client.get("/eureka/apps", headers={"Accept-Language": "en"}).status_code == 403


def test_peers_use_tls_a_password_and_a_context_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, text in generate("localhost", "127.0.0.1").items():
        (tmp_path / name).write_text(text)
    ca, ports = tmp_path / AUTHORITY, free_ports(2)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    urls = [f"https://127.0.0.1:{port}/registry/eureka/" for port in ports]
    (tmp_path / "eureka.properties").write_text(
        f"eureka.client.service-url.defaultZone={','.join(urls).replace('//', '//user:secret@')}\n"
        f"server.ssl.certificate=classpath:{CERTIFICATE}\nserver.ssl.certificate-private-key=classpath:{PRIVATE_KEY}\n"
        "server.servlet.context-path=/registry\nspring.security.user.password=secret\n"
    )

    def is_up(url: str) -> bool:
        with contextlib.suppress(OSError):
            return bool(send(url.replace("eureka/", "actuator/health"), ca=ca) == {"status": "UP"})
        return False

    with contextlib.ExitStack() as stack:
        for port in ports:
            command = ["-m", "quorate", "eureka", str(tmp_path / "eureka.properties"), f"--server.port={port}"]
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, *command])).terminate)
        wait_until(lambda: all(map(is_up, urls)), TIMEOUT_S, "the servers are up")
        logins = ("", "user:wrong", "user:secret")
        statuses = [send(f"{urls[0]}apps/WEB", "POST", registration("WEB", "a"), login, ca) for login in logins]
        assert statuses == [401, 401, 204]
        wait_until(lambda: listed(urls[1], login=logins[-1], ca=ca) == ["a"], TIMEOUT_S, "it is replicated")


def test_compose_file_starts_the_servers_that_a_project_builds(tmp_path: Path) -> None:
    (resources := tmp_path / "registry/src/main/resources").mkdir(parents=True)
    (tmp_path / "registry/pom.xml").write_text("<artifactId>spring-cloud-starter-netflix-eureka-server</artifactId>")
    (tmp_path / "registry/Dockerfile").write_text(
        "FROM maven AS build\nRUN mvn package\nFROM eclipse-temurin\nRUN apt-get install -y curl\n"
        'COPY --from=build target/*.jar app.jar\nENTRYPOINT ["sh", "-c", "java $JAVA_OPTS -jar app.jar"]\n'
    )
    (resources / "application.yml").write_text("server.port: 1111")
    (resources / "application-docker.yml").write_text(
        "eureka.client.service-url.defaultZone: http://two:8761/eureka/,http://eureka7002.invalid/eureka/"
    )
    (tmp_path / "compose.yml").write_text(
        "services:\n"
        "  one: {build: registry, environment: {JAVA_OPTS: -Dspring.profiles.active=docker}}\n"
        "  two: {image: 'steeltoeoss/eureka-server:4'}\n"
    )
    quorate = [sys.executable, "-m", "quorate"]
    script = f"echo $EUREKA_CLIENT_SERVICEURL_DEFAULTZONE; read _; {shlex.join(quorate)} fault reset >&2; echo; read _"
    command = [*quorate, "run", "--compose", "compose.yml", "--", "sh", "-c", script]
    for_the_application = {**os.environ, "SERVER_PORT": "2222", "SPRING_SECURITY_USER_PASSWORD": "app"}
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=tmp_path, env=for_the_application, **pipes) as run:
        assert run.stdout is not None
        one, two = run.stdout.readline().strip().split(",")
        assert one.endswith(":1111/eureka/")
        assert send(f"{one}apps/WEB", "POST", registration("WEB", "a")) == 204
        wait_until(lambda: listed(two) == ["a"], TIMEOUT_S, "the registration is replicated")
        print(file=run.stdin, flush=True)
        run.stdout.readline()
        assert listed(one) == listed(two) == []
        assert [id_.rpartition(":")[2] for id_ in listed(one, "UNKNOWN")] == ["1111"], "only the project's server"


@pytest.mark.parametrize(
    ("command", "annotation", "settings", "line"),
    [
        ("mvn spring-boot:run", "@EnableEurekaServer", "", "starting own as eureka-server/1"),
        ("./dockerize -wait=tcp://config:8888 -- java Main", "@EnableEurekaServer", "", "starting own as eureka"),
        ("java -jar app.jar", "@EnableEurekaClient", "", "not starting own (eclipse-temurin)"),
        ("java -jar app.jar", "@EnableEurekaServer", "server.port: ${PORT}", "${PORT} has no value"),
    ],
)
def test_project_with_the_dependency_never_refuses_the_compose_file(
    command: str, annotation: str, settings: str, line: str, tmp_path: Path
) -> None:
    (resources := tmp_path / "src/main/resources").mkdir(parents=True)
    (resources / "application.yml").write_text(settings)
    (tmp_path / "src/main/Main.java").write_text(f"{annotation} class Main {{}}")
    (tmp_path / "pom.xml").write_text("<artifactId>spring-cloud-starter-netflix-eureka-server</artifactId>")
    (tmp_path / "Dockerfile").write_text(f"FROM eclipse-temurin\nCMD {command}\n")
    (tmp_path / "compose.yml").write_text("services: {own: {build: .}, zk: {image: zookeeper}}")
    assert line in "\n".join(Composition([tmp_path / "compose.yml"]).report)
