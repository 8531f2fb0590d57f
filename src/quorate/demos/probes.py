"""Access to the status APIs of running members."""

import asyncio
import json
from http.client import HTTPConnection
from typing import Any

from quorate.cluster.inspection.errors import UnreachableError
from quorate.cluster.inspection.zookeeper import four_letter_word
from quorate.common.address import split_host_port
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT
from quorate.testing import Member


def get(member: Member, path: str) -> Any:
    """Return the JSON from a member's HTTP port, or None if the status is not 200."""
    connection = HTTPConnection("127.0.0.1", member.ports["http"], timeout=TIMEOUT / SECOND)
    connection.request("GET", path, headers={"Accept": "application/json", "Connection": "close"})
    with connection.getresponse() as response:
        return json.load(response) if response.status == 200 else None


def send(member: Member, method: str, path: str, body: object) -> int:
    """Send JSON to a member's HTTP port, and return the status."""
    connection = HTTPConnection("127.0.0.1", member.ports["http"], timeout=TIMEOUT / SECOND)
    connection.request(method, path, json.dumps(body), {"Content-Type": "application/json", "Connection": "close"})
    with connection.getresponse() as response:
        return response.status


def send_word(address: str, word: bytes) -> str:
    """Return ZooKeeper's response to a four-letter word, or "" if the member is down."""
    try:
        return asyncio.run(four_letter_word(*split_host_port(address), word, None, TIMEOUT / SECOND))
    except UnreachableError:
        return ""
