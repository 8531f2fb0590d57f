"""Lists of server addresses, as users write them."""

from quorate.common.address import is_host_port
from quorate.errors import UsageError


def split_addresses(text: str) -> list[str]:
    """Return the items of ``HOST:PORT,...``. Raises UsageError."""
    addresses = [address.strip() for address in text.split(",")]
    for address in addresses:
        if not is_host_port(address):
            raise UsageError(f"{address!r} is not an address, expected HOST:PORT")
    return addresses
