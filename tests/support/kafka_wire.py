"""Raw Kafka requests that use kafka-python's schemas, so that comparisons do not depend on Quorate's codec.

with Wire("127.0.0.1", 9092) as wire:
    wire.request("Metadata", 9, topics=[{"name": "orders"}])["topics"][0]["error_code"]
"""

import importlib
import pkgutil
import socket
import ssl
import struct
from functools import cache
from types import TracebackType
from typing import Any

import kafka.protocol
from tests.support.limits import TIMEOUT_S

Fields = dict[str, Any]


@cache
def _messages() -> dict[str, Any]:
    """Return every request and response class of kafka-python, by name."""
    found: dict[str, Any] = {}
    for module in pkgutil.walk_packages(kafka.protocol.__path__, "kafka.protocol."):
        part = module.name.split(".")[2]
        if part in ("admin", "consumer", "metadata", "producer", "sasl"):
            names = vars(importlib.import_module(module.name))
            found |= {name: value for name, value in names.items() if name.endswith(("Request", "Response"))}
    return found


def _filled(container: Any, fields: Fields, version: int) -> Any:
    """Return ``container(**fields)``, with nested dicts converted to the container's struct types."""
    values = {}
    for name, value in fields.items():
        field = container._struct.fields.get(name)
        if field is not None and value is not None and field.is_struct_array():
            value = [_filled(field.data_class, item, version) for item in value]
        elif field is not None and value is not None and field.is_struct():
            value = _filled(field.data_class, value, version)
        values[name] = value
    return container(version=version, **values)


class Wire:
    """A connection to a broker. Requests may be pipelined, and responses arrive in request order."""

    def __init__(self, host: str, port: int, timeout: float = TIMEOUT_S, tls: ssl.SSLContext | None = None) -> None:
        self._socket = socket.create_connection((host, port), timeout)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._correlation = 0
        self._stream = self._socket.makefile("rb")

    def __enter__(self) -> Wire:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._stream.close()
        self._socket.close()

    def request(self, api: str, version: int, **fields: Any) -> Fields:
        """Send a request, and return the response's fields under kafka-python's names. Bytes are not decoded.

        Raises:
            ConnectionError: The broker closed the connection instead of responding.
        """
        self.send(api, version, **fields)
        return self.response(api, version)

    def send(self, api: str, version: int, **fields: Any) -> None:
        request = _filled(_messages()[f"{api}Request"], fields, version)
        self._correlation += 1
        request.with_header(correlation_id=self._correlation, client_id="wire")
        self._socket.sendall(request.encode(header=True, framed=True))

    def response(self, api: str, version: int) -> Fields:
        response = _messages()[f"{api}Response"].decode(self.frame(), version=version, header=True)
        fields: Fields = response.to_dict(json=False)
        return fields

    def send_frame(self, frame: bytes) -> None:
        """Send an encoded request. ``frame`` excludes the length prefix."""
        self._socket.sendall(struct.pack(">i", len(frame)) + frame)

    def frame(self) -> bytes:
        """Return the next response without its length prefix. Raises ConnectionError if the connection is closed."""
        head = self._stream.read(4)
        if len(head) < 4:
            raise ConnectionError("closed without a response")
        (size,) = struct.unpack(">i", head)
        body = self._stream.read(size)
        if len(body) < size:
            raise ConnectionError(f"closed in the middle of a response of {size} bytes")
        return body
