"""The bodies of the replies to writes (FinalRequestProcessor.java, MultiResponse.java).

A reply has a body only if its header has no error. The header of a failed multi has code 0, and its results carry the
errors.
"""

from struct import Struct
from typing import Final

from quorate.common.jute import INT, pack_buffer, pack_string
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.requests import read_multi, read_path
from quorate.servers.zookeeper.protocol.txns import Check, Create, Delete, Multi, Record, SetData
from quorate.servers.zookeeper.tree.data_tree import TxnResult

# Plain ints, because looking up an enum member costs more than the comparison.
_CREATE: Final = int(Op.CREATE)
_CREATE2: Final = int(Op.CREATE2)
_CREATE_CONTAINER: Final = int(Op.CREATE_CONTAINER)
_CREATE_TTL: Final = int(Op.CREATE_TTL)
_MULTI: Final = int(Op.MULTI)
_SET_ACL: Final = int(Op.SET_ACL)
_SET_DATA: Final = int(Op.SET_DATA)

_RESULT: Final = Struct(">i?i")
"""The MultiHeader: type, done, error."""
_ERROR_RESULT: Final = Struct(">i?ii")
"""A MultiHeader followed by an ErrorResponse."""
_END = _RESULT.pack(-1, True, -1)
_OF_DELETE = _RESULT.pack(Op.DELETE, False, 0)
_OF_CHECK = _RESULT.pack(Op.CHECK, False, 0)
_OF_SET_DATA = _RESULT.pack(Op.SET_DATA, False, 0)
_OF_CREATE = _RESULT.pack(Op.CREATE, False, 0)
_OF_CREATE2 = _RESULT.pack(Op.CREATE2, False, 0)
_CREATE2_PART = INT.pack(Op.CREATE2) + b"\0"
"""The first bytes of the MultiHeader of a create2. A request without these bytes has no create2."""


def reply_body(op: int, result: TxnResult, record: Record, request: bytes) -> bytes:
    """Return the reply body for a request of type ``op`` whose transaction ``record`` was applied successfully."""
    if op == _SET_DATA or op == _SET_ACL:
        assert result.stat is not None, "the result must include the Stat of the changed node"
        return result.stat
    if op == _CREATE:
        return pack_string(result.path)
    if op == _CREATE2 or op == _CREATE_CONTAINER or op == _CREATE_TTL:
        return pack_string(result.path) + _stat(result)
    if op == _MULTI:
        assert isinstance(record, Multi), "a successful multi request must have a multi transaction"
        return _results(result, record, request)
    if op == Op.RECONFIG:
        assert isinstance(record, SetData), "a successful reconfig must set the configuration node"
        return pack_buffer(record.data) + _stat(result)
    return b""


def sync_body(body: bytes) -> bytes:
    """Return the reply body of a sync, which echoes its path. Raises RequestError(MARSHALLING_ERROR)."""
    if body[:4] == b"\xff\xff\xff\xff":
        return body[:4]
    return pack_string(read_path(body, 0)[0])


def _stat(result: TxnResult) -> bytes:
    stat = result.stat
    assert stat is not None, "the result must include the Stat of the changed node"
    return stat


def _results(result: TxnResult, multi: Multi, request: bytes) -> bytes:
    parts = result.parts
    assert parts is not None, "the result of a multi has parts"
    if any(part.code for part in parts):
        results = [_ERROR_RESULT.pack(Op.ERROR, False, part.code, part.code) for part in parts]
        results.append(_END)
        return b"".join(results)
    results = []
    # Since 3.8.2, the result of create2 has the Stat. Look for create2 in the request, because the transaction records
    # it as a plain create, which older members require.
    operations = read_multi(request) if _CREATE2_PART in request else None
    for index, (part, record) in enumerate(zip(parts, multi.parts, strict=True)):
        if isinstance(record, SetData):
            results += (_OF_SET_DATA, _stat(part))
        elif isinstance(record, Create):
            if record.op == _CREATE and (operations is None or not operations[index].returns_stat):
                results += (_OF_CREATE, pack_string(part.path))
            else:
                results += (_OF_CREATE2, pack_string(part.path), _stat(part))
        elif isinstance(record, Delete):
            results.append(_OF_DELETE)
        else:
            assert isinstance(record, Check), f"a multi cannot contain {type(record).__name__}"
            results.append(_OF_CHECK)
    results.append(_END)
    return b"".join(results)
