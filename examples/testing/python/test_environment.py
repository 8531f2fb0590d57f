"""Passes the addresses of the session's clusters to other processes. It needs py-consul."""

import os
import subprocess
import sys

import pytest


@pytest.fixture(scope="session")
def environment(session_kafka, session_zookeeper, session_redis_sentinel, session_registry):
    variables = dict(os.environ)
    for service in session_kafka, session_zookeeper, session_redis_sentinel, session_registry:
        variables |= service.env()
    return variables


def test_the_application_finds_consul(environment):
    application = "import consul; assert consul.Consul().agent.service.register('web')"
    subprocess.run([sys.executable, "-c", application], env=environment, check=True)


def test_the_store_is_ready(session_kv):
    command = [sys.executable, "-m", "quorate", "kv", "set", "ready", "yes", "--address", session_kv.hosts]
    subprocess.run(command, check=True)
