"""Java's hash codes, where clients can see them: in the choice of a coordinator, and in the order of lists."""

from collections.abc import Callable, Collection


def java_hash(text: str) -> int:
    """Return Java's ``String.hashCode``: a signed 32-bit hash of the UTF-16 code units."""
    value = 0
    if text.isascii():
        for unit in text.encode():
            value = (31 * value + unit) & 0xFFFFFFFF
    else:
        units = text.encode("utf-16-be", "surrogatepass")
        for at in range(0, len(units), 2):
            value = (31 * value + (units[at] << 8 | units[at + 1])) & 0xFFFFFFFF
    return value - (value >> 31 << 32)


def hash_map_order[Key](
    keys: Collection[Key], hash_code: Callable[[Key], int], *, copied: bool = False, capacity: int = 16
) -> list[Key]:
    """Return the keys in the order of a Java ``HashMap``: by bucket, and then in the order of their insertion.

    Args:
        keys: The keys, in the order of their insertion.
        hash_code: Returns a key's hash code.
        copied: Whether the map was then copied to one with as few buckets as possible.
        capacity: The initial number of buckets.
    """
    buckets = 1
    while 4 * len(keys) > 3 * buckets:
        buckets *= 2

    def position(key: Key) -> tuple[int, int]:
        code = hash_code(key) & 0xFFFFFFFF
        code ^= code >> 16
        return code % buckets if copied else 0, code % max(buckets, capacity)

    return sorted(keys, key=position)
