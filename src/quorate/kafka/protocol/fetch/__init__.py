"""Fetch, by hand: how consumers and followers read records.

Versions 4 to 18. From version 12 on it is flexible; from 13 on it names topics by their ids. An answer's records are usually sent from a file: then the frame has gaps,
and :func:`write_fetch_response` gives the parts around them.
"""

from quorate.kafka.protocol.fetch.request import FetchPartition, FetchRequest, read_fetch_request, write_fetch_request
from quorate.kafka.protocol.fetch.response import (
    FetchedPartition,
    FetchResponse,
    read_fetch_response,
    write_fetch_response,
)

__all__ = [
    "FetchPartition",
    "FetchRequest",
    "FetchResponse",
    "FetchedPartition",
    "read_fetch_request",
    "read_fetch_response",
    "write_fetch_request",
    "write_fetch_response",
]
