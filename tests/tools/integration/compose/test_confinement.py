"""What a data folder and a project's certificates can make a container's member do."""

import os
import ssl
import subprocess
from pathlib import Path

import pytest

from quorate.cluster.compose.composition import Composition
from quorate.cluster.description import ClusterDescription, Site
from quorate.common.security.tls_settings import WEAK_CERTIFICATES, PemFiles
from quorate.errors import UsageError
from quorate.runtime.tls.context import PemSource, Tls
from quorate.servers.kafka.config import java_options


def test_a_jaas_file_is_found_in_a_data_folder_with_a_space(tmp_path: Path) -> None:
    (tmp_path / "jaas.conf").write_text("KafkaServer { a.Module required; };")
    variables = "[KAFKA_OPTS=-Djava.security.auth.login.config=/s/jaas.conf]"
    service = f"{{image: apache/kafka, volumes: ['.:/s'], environment: {variables}}}"
    (tmp_path / "compose.yml").write_text(f"services: {{a: {service}}}")
    site = Site(ClusterDescription([], str(tmp_path / "my data")))
    (member,) = Composition([tmp_path / "compose.yml"]).members(site)
    os.close(site.data.lock)
    assert "KafkaServer" in java_options.read_jaas(java_options.system_properties(member.environment))


def security_level(folder: Path, bits: int, digest: str) -> int:
    """Return OpenSSL's security level for a server with such a certificate."""
    for arguments in (
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.pem",
        f"req -newkey rsa:{bits} -nodes -subj /CN=broker -keyout key.pem -out request.pem",
        f"x509 -req -{digest} -in request.pem -CA ca.pem -CAkey ca.key -set_serial 1 -out own.pem",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)
    files = PemFiles(certificate=str(folder / "own.pem"), key=str(folder / "key.pem"), authority=str(folder / "ca.pem"))
    made: list[ssl.SSLContext] = []

    def make() -> ssl.SSLContext:
        made.append(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        return made[-1]

    Tls(PemSource(files)).context(make)
    return made[-1].security_level


@pytest.mark.slow
def test_a_broker_lowers_the_security_level_only_as_needed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(UsageError, match="too small"):
        security_level(tmp_path, 1024, "sha256")
    monkeypatch.setenv(WEAK_CERTIFICATES, "1")
    assert security_level(tmp_path, 1024, "sha256") == 1
    assert security_level(tmp_path, 1024, "sha1") == 0
    with pytest.raises(UsageError, match="too small"):
        security_level(tmp_path, 768, "sha1")
