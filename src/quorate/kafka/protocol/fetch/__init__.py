"""Fetch, by hand: how consumers and followers read records.

Versions 4 to 18. From version 12 on it is flexible; from 13 on it names topics by their ids. An answer's records are usually sent from a file: then the frame has gaps,
and :func:`write_fetched` gives the parts around them.
"""

from quorate.kafka.protocol.fetch.request import FetchPartition, FetchRequest, read_fetch, write_fetch
from quorate.kafka.protocol.fetch.response import Fetched, FetchResponse, read_fetched, write_fetched

__all__ = [
    "FetchPartition",
    "FetchRequest",
    "FetchResponse",
    "Fetched",
    "read_fetch",
    "read_fetched",
    "write_fetch",
    "write_fetched",
]
