"""The hash code of a quota entity, which decides the order of quotas."""

from collections.abc import Iterable

from quorate.common.java_hashes import java_hash


def entity_hash(entity: Iterable[tuple[str, str | None]]) -> int:
    """Return the hash code of a ``ClientQuotaEntity`` with these types and names, modulo 2^32."""
    return 31 + sum(java_hash(type_) ^ java_hash(name or "") for type_, name in entity)
