"""Each setting whose name suggests a path or a program is marked in its table, or is listed here as harmless."""

import re
from collections.abc import Iterable

import pytest

from quorate.cluster.services import postgres
from quorate.servers.consul.config import keys
from quorate.servers.kafka.config import providers, supported
from quorate.servers.sentinel.config import directives, sentinel_directives
from quorate.servers.zookeeper.config import parser
from quorate.servers.zookeeper.config.unsupported_keys import UNSUPPORTED

pytestmark = pytest.mark.slow

SUSPECT = re.compile(r"(file|filename|dir|dirname|path|location|url|command|socket|provider)s?$|script|module", re.I)


def unmarked(names: Iterable[str], *marks: Iterable[str]) -> set[str]:
    return set(filter(SUSPECT.search, names)).difference(*marks)


def test_kafka() -> None:
    marks = supported.FOLDER_SETTINGS, supported.FILE_SETTINGS, supported.URL_SETTINGS, [providers.PROVIDERS]
    assert not unmarked(supported.SUPPORTED_SETTINGS, *marks)


def test_zookeeper() -> None:
    harmless = {"admin.commandURL", "ssl.authProvider", "ssl.sslProvider", "sslQuorumReloadCertFiles"}
    files = filter(parser.FILE_KEYS.fullmatch, parser.KEYS)
    assert unmarked(parser.KEYS, UNSUPPORTED, parser.FOLDER_KEYS, files) == harmless


def test_consul() -> None:
    harmless = {"disable_keyring_file", "log_rotate_max_files", "zookeeper.curator_path"}
    assert unmarked(keys._CARRIED_OUT, keys.FILES, keys.OUTPUTS, keys.PROGRAM_SWITCHES) == harmless


def test_redis_and_sentinel() -> None:
    own = [f"sentinel {name}" for name in (*sentinel_directives._GLOBAL, *sentinel_directives._PER_MASTER)]
    marks = directives.FILES, directives.OUTPUTS, directives.PROGRAMS, directives.PROGRAM_SWITCHES
    assert unmarked([*directives.KNOWN, *own], *marks) == {"lua-replicate-commands", "rdb-del-sync-files"}


@pytest.mark.parametrize("name", [*postgres.PROGRAM_SETTINGS, "log_directory", "log_filename", "include", "unknown"])
def test_postgres(name: str) -> None:
    assert not postgres.is_safe(name, "other")
