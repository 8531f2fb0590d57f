"""Malformed Kafka messages and record batches raise an error and use memory in proportion to their size."""

import tracemalloc
from contextlib import suppress
from random import Random

import pytest
from tests.servers.unit.kafka.protocol.random_messages import message

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol import Api, KafkaError, decode_request, encode_request, read_header
from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.batches import Record, batches, build, check_crc, read_batch, records
from quorate.servers.kafka.protocol.fetch.request import read_fetch_request
from quorate.servers.kafka.protocol.header import RequestHeader
from quorate.servers.kafka.protocol.produce import read_produce_request
from quorate.servers.kafka.protocol.schema import schema

MIB = 1 << 20
OVERHEAD = 160 * MIB
"""The memory that one request may use in addition to its own bytes."""


def known_apis() -> list[Api]:
    found = []
    for api in VERSIONS:
        try:
            schema(api.name.title().replace("_", "") + "Request")
        except KeyError:
            continue
        found.append(api)
    return found


def read(header: RequestHeader, frame: bytes, at: int) -> None:
    if header.api == Api.PRODUCE:
        read_produce_request(header, frame, at)
    elif header.api == Api.FETCH:
        read_fetch_request(header, frame, at)
    decode_request(header, frame, at)


@pytest.mark.parametrize("api", known_apis(), ids=lambda api: api.name)
def test_damaged_requests(api: Api) -> None:
    random = Random(api)
    oldest, newest, _ = VERSIONS[api]
    name = api.name.title().replace("_", "") + "Request"
    for _ in range(300):
        version = random.randint(oldest, newest)
        frame = bytearray(encode_request(api, version, 1, "fuzz", message(random, name, version))[4:])
        for _ in range(random.randint(1, 5)):
            at = random.randrange(8, len(frame))
            if random.random() < 0.2:
                del frame[at:]
                break
            frame[at] = random.choice((0, 1, 127, 128, 255, random.randrange(256)))
        try:
            header, body = read_header(bytes(frame))
            read(header, bytes(frame), body)
        except RemoteProtocolError:
            pass


@pytest.mark.parametrize("filling", [b"\0", b"\1", b"\2", b"\x7f", b"\0\0\0\1", b"\0\1\0\0", b"\xff\xff\xff\xff\7"])
def test_request_decoding_memory_is_bounded(filling: bytes) -> None:
    size = 2 * MIB
    body = (filling * (size // len(filling) + 1))[:size]
    tracemalloc.start()
    try:
        for api in Random(filling).sample(known_apis(), 8):
            tracemalloc.reset_peak()
            before = tracemalloc.get_traced_memory()[0]
            with suppress(RemoteProtocolError):
                read(RequestHeader(api, VERSIONS[api][1], 1, None), body, 0)
            assert tracemalloc.get_traced_memory()[1] - before < size + OVERHEAD, api
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("codec", range(5))
def test_damaged_batches(codec: int) -> None:
    random = Random(codec)
    for _ in range(1000):
        contents = [Record(random.randbytes(3), random.randbytes(random.randrange(200)), 5) for _ in range(3)]
        data = bytearray(build(contents, attributes=codec))
        for _ in range(random.randint(1, 3)):
            data[random.randrange(len(data))] = random.choice((0, 1, 127, 128, 255, random.randrange(256)))
        whole = bytes(data)
        try:
            batch = read_batch(whole)
            list(batches(whole))
            # Decode before checking the CRC, because a malicious sender can supply a valid one.
            list(records(whole, 0, batch, MIB))
            check_crc(whole, 0, batch)
        except KafkaError:
            pass


@pytest.mark.parametrize("codec", range(1, 5))
def test_decompression_bomb_stays_within_the_limit(codec: int) -> None:
    data = build([Record(None, bytes(64 * MIB), 5)], attributes=codec)
    batch = read_batch(data)
    tracemalloc.start()
    try:
        with pytest.raises(KafkaError):
            list(records(data, 0, batch, MIB))
        assert tracemalloc.get_traced_memory()[1] < 8 * MIB
    finally:
        tracemalloc.stop()
