"""Spring Boot's own binder finds the addresses of ``quorate run``."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import QUICK_JAVA, ROOT

JARS = ROOT / ".deps/eureka/lib"
PROPERTIES = (
    "spring.kafka.bootstrap-servers",
    "spring.data.redis.host",
    "spring.data.redis.sentinel.nodes",
    "spring.cloud.zookeeper.connect-string",
    "spring.cloud.consul.host",
)


@pytest.mark.soak
def test_spring_finds_each_service() -> None:
    if shutil.which("java") is None or not JARS.exists():
        pytest.skip("there is no java, or no Spring Cloud for it")
    run = [sys.executable, "-m", "quorate", "run", "--services=kafka,registry,sentinel", "--nodes=1", "--"]
    java = ["java", *QUICK_JAVA, "-cp", f"{JARS}/*", str(Path(__file__).with_name("SpringVariables.java"))]
    lines = subprocess.check_output([*run, *java, *PROPERTIES], text=True, timeout=240).splitlines()
    assert ["127.0.0.1" in line for line in lines] == [True] * (1 + len(PROPERTIES)), lines
