"""CRC-32C agrees with an independent implementation, on every kind of buffer that the broker passes."""

from random import Random

from crc32c import crc32c as reference

from quorate.servers.kafka.protocol.checksum import crc32c


def test_checksums_agree_with_the_reference() -> None:
    random = Random(1)
    for size in (*range(300), 1023, 1 << 14, (1 << 20) + 1):
        data, split = random.randbytes(size), random.randint(0, size)
        for buffer in (data, bytearray(data), memoryview(data), memoryview(bytearray(data))):
            assert crc32c(buffer) == crc32c(buffer[split:], crc32c(buffer[:split], 0)) == reference(data)
