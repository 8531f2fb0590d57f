"""Edge cases that clients, tools and their test suites depend on, run against both Apache ZooKeeper and Quorate."""

from base64 import b64encode
from collections.abc import Iterator
from hashlib import sha1

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from tests.support.ensembles import THEIRS_IN_SOAK, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word
from tests.support.zookeeper_wire import RawClient, create_body, multi_body, path_version_body

from quorate.common.jute import Reader
from quorate.servers.zookeeper.protocol.constants import Op

_DIGEST = "admin:" + b64encode(sha1(b"admin:secret").digest()).decode()
_SETTINGS = {
    "DigestAuthenticationProvider.superDigest": _DIGEST,
    "readonlymode.enabled": "true",
    "4lw.commands.whitelist": "srvr",
}


@pytest.fixture(scope="module", params=THEIRS_IN_SOAK)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    properties = {
        "zookeeper.DigestAuthenticationProvider.superDigest": _DIGEST,
        "readonlymode.enabled": "true",
    }
    with Ensemble([request.param], tmp_path_factory.mktemp("server"), _SETTINGS, properties=properties) as ensemble:
        yield ensemble.members[0]


def test_the_superuser_may_have_any_name(server: Member) -> None:
    with RawClient(server.host, server.client_port) as client:
        client.call(Op.CREATE, create_body("/locked", b"", [(31, "digest", "somebody:else")], 0))
    admin = KazooClient(server.address, auth_data=[("digest", "admin:secret")])
    admin.start(TIMEOUT_S)
    try:
        admin.set_acls("/locked", [make_digest_acl("user", "password", all=True)])
    finally:
        admin.stop()
        admin.close()


def test_four_letter_words_outside_the_whitelist(server: Member) -> None:
    assert four_letter_word(server.host, server.client_port, "isro") == "rw"
    # stmk takes an argument, but the server must reject it without waiting for one.
    for word in ("stmk", "mntr"):
        text = four_letter_word(server.host, server.client_port, word)
        assert text == f"{word} is not executed because it is not in the whitelist.\n"


def read_stat(reader: Reader) -> list[int]:
    longs, ints = reader.int64, reader.int32
    return [field() for field in (longs, longs, longs, longs, ints, ints, ints, longs, ints, ints, longs)]


def test_create2_in_a_multi(server: Member) -> None:
    """Since 3.8.2 the result has the node's Stat. Later operations of the multi do not change the returned Stat."""
    parts: list[tuple[int, bytes]] = [
        (Op.CREATE2, create_body("/two", b"abc", None, 0)),
        (Op.CREATE, create_body("/two/child", b"", None, 0)),
        (Op.CREATE2, create_body("/two/other", b"", None, 2)),
        (Op.DELETE, path_version_body("/two/child", -1)),
    ]
    with RawClient(server.host, server.client_port) as client:
        reader = Reader(client.call(Op.MULTI, multi_body(parts))[-1].body)
    found: list[tuple[int, str, list[int]]] = []
    while True:
        op, done, _ = reader.int32(), reader.boolean(), reader.int32()
        if done:
            break
        path = reader.text() if op in (Op.CREATE, Op.CREATE2) else ""
        found.append((op, path, read_stat(reader) if op == Op.CREATE2 else []))
    assert [path for _, path, _ in found] == ["/two", "/two/child", "/two/other0000000001", ""]
    assert [op for op, _, _ in found] == [Op.CREATE2, Op.CREATE, Op.CREATE2, Op.DELETE]
    assert found[0][2][8:10] == [3, 0]  # dataLength and numChildren
