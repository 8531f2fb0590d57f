"""The variables of frameworks and of ``--env``."""

import json

import pytest

from quorate.cli.run_variables import complete
from quorate.errors import UsageError

pytestmark = pytest.mark.slow

KAFKA = {"KAFKA_BOOTSTRAP_SERVERS": "a:1,b:2"}
REDIS = {"REDIS_HOSTS": "b:4,a:3", "REDIS_URL": "redis://a:3"}
SENTINEL = {**REDIS, "REDIS_SENTINEL_HOSTS": "a:5,b:6", "REDIS_SENTINEL_MASTER": "shop"}


def test_frameworks_use_the_sentinels_only_if_they_run() -> None:
    assert complete(REDIS, []) == REDIS | {
        "SPRING_DATA_REDIS_HOST": "a",
        "SPRING_DATA_REDIS_PORT": "3",
        "SPRING_REDIS_HOST": "a",
        "SPRING_REDIS_PORT": "3",
        "QUARKUS_REDIS_HOSTS": "redis://a:3",
    }
    found = complete(SENTINEL | {"REDIS_CA_FILE": "ca.pem"}, [])
    assert (found["QUARKUS_REDIS_CLIENT_TYPE"], found["QUARKUS_REDIS_HOSTS"]) == (
        "sentinel",
        "rediss://a:5,rediss://b:6",
    )
    assert found["SPRING_DATA_REDIS_SENTINEL_MASTER"] == found["QUARKUS_REDIS_MASTER_NAME"] == "shop"


def test_eureka_s_zone_keeps_its_case_unless_the_user_has_json(monkeypatch: pytest.MonkeyPatch) -> None:
    eureka = {"EUREKA_CLIENT_SERVICEURL_DEFAULTZONE": "http://a:1/eureka/"}
    monkeypatch.delenv("SPRING_APPLICATION_JSON", raising=False)
    assert json.loads(complete(eureka, [])["SPRING_APPLICATION_JSON"]) == {
        "eureka.client.service-url.defaultZone": "${EUREKA_CLIENT_SERVICEURL_DEFAULTZONE}"
    }
    monkeypatch.setenv("SPRING_APPLICATION_JSON", "{}")
    assert complete(eureka, []) == eureka


def test_env_fills_in_variables_and_overrides_them() -> None:
    text = '{"brokers": "{SPRING_KAFKA_BOOTSTRAP_SERVERS}"}'
    found = complete(KAFKA, [("SPRING_KAFKA_BOOTSTRAP_SERVERS", "other:1"), ("JSON", text)])
    assert (found["SPRING_KAFKA_BOOTSTRAP_SERVERS"], found["JSON"]) == ("other:1", '{"brokers": "a:1,b:2"}')


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("kafka_bootstrap_server", "did you mean KAFKA_BOOTSTRAP_SERVERS?"),
        ("REDIS_HOSTS", "it has KAFKA_BOOTSTRAP_SERVERS, SPRING_KAFKA_BOOTSTRAP_SERVERS"),
    ],
)
def test_an_unknown_variable(name: str, hint: str) -> None:
    with pytest.raises(UsageError) as raised:
        complete(KAFKA, [("MINE", f"{{{name}}}")])
    assert str(raised.value) == f"--env MINE: this cluster has no variable {name}; {hint}"
