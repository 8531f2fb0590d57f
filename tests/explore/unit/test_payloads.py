"""Payloads are taken apart into fields, without executing them."""

import base64
import json
import pickle
import zlib
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from uuid import UUID

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.explore.support.observations import B

from quorate.explore.common import payloads


@pytest.mark.parametrize(
    "encode",
    [
        json.dumps,
        msgpack.packb,
        pickle.dumps,
        lambda value: zlib.compress(pickle.dumps(value)),
        lambda value: base64.b64encode(json.dumps(value).encode()),
    ],
)
def test_payloads_are_taken_apart(encode: Callable[[object], object]) -> None:
    assert payloads.fields("job", encode({"args": ["a", None]})) == {"job.args.0": "a", "job.args.1": "null"}


def test_a_pickle_is_not_executed(tmp_path: Path) -> None:
    class Job:
        def __reduce__(self) -> tuple[object, ...]:
            return open, (str(tmp_path / "made"), "w")

    found = payloads.fields("job", pickle.dumps([UUID(B), datetime(2027, 1, 1, tzinfo=UTC), Job()]))
    assert (found["job.0"], found["job.1"], found["job.2.open.1"]) == (B, "2027-01-01T00:00:00.000000", "w")
    assert not (tmp_path / "made").exists()


@given(st.sampled_from([b"", b"{", b"\x78\x9c", b"\x81", b"\x92"]), st.binary(max_size=20))
def test_any_bytes_are_a_payload(header: bytes, rest: bytes) -> None:
    assert payloads.fields("value", header + rest)


def test_deeply_nested_values_are_compared() -> None:
    first, second = (payloads.fields("value", "[" * 20 + digit + "]" * 20) for digit in "12")
    assert first != second
