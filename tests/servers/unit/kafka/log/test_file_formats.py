"""Tests for the names and the small files of a log directory, which may come from Kafka or be damaged."""

import pytest
from crc32c import crc32c
from tests.servers.unit.kafka.log.log_bench import Bench

from quorate.errors import NewerFormatError, UsageError
from quorate.servers.kafka.log.checkpoints import unpack_epochs
from quorate.servers.kafka.log.file_names import (
    CLEAN_SHUTDOWN,
    DELETE,
    base_of,
    is_deleted,
    parse_folder,
    retired_folder,
)
from quorate.servers.kafka.log.manifest import (
    Manifest,
    SegmentSummary,
    pack_evidence,
    pack_manifest,
    unpack_evidence,
    unpack_manifest,
)
from quorate.servers.kafka.log.meta_properties import PROPERTIES, id_text, read_clean_shutdown, read_meta_properties
from quorate.servers.kafka.log.settings import LogConfig

pytestmark = pytest.mark.slow

ID = bytes(range(16))


def test_only_canonical_names_are_partition_directories() -> None:
    assert parse_folder("a-b-10") == ("a-b", 10)
    assert {parse_folder(name) for name in ("7", "-7", "t-", "t-x", "t-07", "t-²", "t-٣")} == {None}


def test_only_twenty_ascii_digits_and_a_dot_are_a_base_offset() -> None:
    assert base_of(f"{42:020}.log") == 42
    assert {base_of(name) for name in ("42", "42.log", f"{42:021}.log", f"{'x' * 20}.log", f"{'٣' * 20}.log")} == {None}


def test_name_of_a_deleted_directory_fits_the_file_system() -> None:
    name = retired_folder(f"{'t' * 249}-0", "a" * 32, DELETE)
    assert (len(name), is_deleted(name), is_deleted("t-delete")) == (255, True, False)


@pytest.mark.parametrize(
    "content", [b"", b"0", b"0\nx\n", b"0\n2\n1 0", b"0\n1\n1 x\n", b"0\n1\nx 1\n", b"0\n1\n1 2 3\n"]
)
def test_malformed_epoch_checkpoint_is_rejected(content: bytes) -> None:
    assert unpack_epochs(content) is None


def test_manifest_needs_its_checksum_and_a_known_version() -> None:
    manifest = Manifest(1, 5, 3, 4, 9, (1, 2), ((0, 1),), (SegmentSummary(0, 99, 5, 7, 4, 1, 1, 0),), 2, True)
    good = pack_manifest(manifest)
    assert unpack_manifest(good) == manifest
    newer = good[9:].replace(b'"version":0', b'"version":1')
    for bad in (b"00000000\n", good.replace(b"99", b"98"), good[:9] + newer):
        assert unpack_manifest(bad) is None
    with pytest.raises(NewerFormatError, match="format version 1"):
        unpack_manifest(b"%08x\n%s" % (crc32c(newer), newer))


@pytest.mark.parametrize(
    ("base", "recovery_point", "synced"), [(0, 5, True), (0, 0, False), (0, 3, False), (5, 5, False)]
)
def test_synced_prefix_is_a_segment_that_ends_at_the_recovery_point(
    base: int, recovery_point: int, synced: bool
) -> None:
    last = SegmentSummary(base, 99, 5, 7, 4, 1, 1, 0)
    assert Manifest(recovery_point=recovery_point, segments=(last,)).synced_prefix == (last if synced else None)


def test_evidence_needs_its_size_and_checksum() -> None:
    good = pack_evidence(1, 2, 3)
    assert [unpack_evidence(each) for each in (good, bytes(4), b"x" + good[1:])] == [(1, 2, 3), None, None]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (f"version=1\nnode.id=3\ndirectory.id={id_text(ID)}", (3, ID, 1)),
        (f"version=1\nnode.id=3\ndirectory.id={id_text((99).to_bytes(16))}", (3, b"", 1)),
        ("version=1\nnode.id=3\nbroker.id=4", (3, b"", 1)),
        ("version=0\nbroker.id=4", (4, b"", 0)),
        ("", (-1, b"", 0)),
    ],
)
def test_meta_properties_of_every_kafka_version_are_read(lines: str, expected: tuple[int, bytes, int]) -> None:
    bench = Bench()
    bench.write(PROPERTIES, f"cluster.id=c\n{lines}\n".encode())
    found = read_meta_properties(bench.disk)
    assert found is not None
    assert (found.cluster_id, found.node_id, found.directory_id, found.version) == ("c", *expected)


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("version=2", "version is 2"),
        ("version=1", "node.id is missing"),
        ("broker.id=x", "invalid literal"),
        ("directory.id=short", "not a valid id"),
    ],
)
def test_malformed_meta_properties_are_an_error(lines: str, message: str) -> None:
    bench = Bench()
    bench.write(PROPERTIES, f"cluster.id=c\n{lines}\n".encode())
    with pytest.raises(UsageError, match=message):
        read_meta_properties(bench.disk)


@pytest.mark.parametrize("content", [b"", b"{}", b"[]"])
def test_shutdown_file_without_an_epoch_still_means_a_clean_shutdown(content: bytes) -> None:
    bench = Bench()
    assert read_clean_shutdown(bench.disk) is None
    bench.write(CLEAN_SHUTDOWN, content)
    assert read_clean_shutdown(bench.disk) == -1


def test_internal_segment_size_takes_precedence() -> None:
    assert LogConfig({"internal.segment.bytes": 100, "segment.bytes": 1 << 20}).segment_bytes == 100
