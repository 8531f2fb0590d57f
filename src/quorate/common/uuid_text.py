"""The text form of a UUID. The module uuid would cost a Consul agent 0.3 MiB."""


def format_uuid(data: bytes) -> str:
    """Return 16 bytes as a UUID in lower case. Raises ValueError for another length."""
    if len(data) != 16:
        raise ValueError(f"expected 16 bytes, found {len(data)}")
    return "-".join(part.hex() for part in (data[:4], data[4:6], data[6:8], data[8:10], data[10:]))
