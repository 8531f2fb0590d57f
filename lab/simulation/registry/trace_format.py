"""Formats the store's client protocol, in which servers forward requests to the leader, for the trace."""

from typing import Final

from lab.simulation.engine.trace_format import Formatters, StreamFormatter
from quorate.servers.kv.protocol import wire

_OPS: Final = {
    getattr(wire, name): name for name in ("HELLO", "WRITE", "GET", "LIST", "WATCH", "CANCEL", "KEEP_ALIVE", "TURN")
}


def store_formatters() -> Formatters:
    requests, responses = wire.Frames(), wire.Frames()
    return (
        StreamFormatter(lambda data: [f"{_OPS.get(op, f'op {op}')} #{id_}" for id_, op, _ in requests.feed(data)]),
        StreamFormatter(lambda data: [f"response #{id_}, status {code}" for id_, code, _ in responses.feed(data)]),
    )
