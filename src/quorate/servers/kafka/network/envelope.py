"""Envelope (KIP-590), in which a broker forwards a request together with its client's identity.

The controller then checks the rights of that client. The broker itself needs only CLUSTER_ACTION.
"""

from ipaddress import ip_address

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.metadata.interfaces import ClientIdentity
from quorate.servers.kafka.network.request import ForwardedRequest, Request
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    KafkaError,
    Message,
    decode_response,
    encode_request,
    read_header,
)
from quorate.servers.kafka.protocol.messages import pack, unpack

_PRINCIPAL = "DefaultPrincipalData"


def wrap(api: Api, version: int, message: Message, client: ClientIdentity) -> Message:
    """Return the Envelope request that sends ``message`` in the name of ``client``."""
    kind, _, name = client.principal.partition(":")
    frame = encode_request(api, version, 0, None, message)
    return {
        "request_data": frame[4:],  # without the length
        "request_principal": pack(_PRINCIPAL, 0, {"type": kind, "name": name}),
        "client_host_address": ip_address(client.host).packed,
    }


def unwrap(envelope: Request) -> ForwardedRequest:
    """Return the request in an envelope, with its body not yet decoded. Raises KafkaError."""
    message = envelope.message
    try:
        _, _, principal = unpack([_PRINCIPAL], message["request_principal"] or b"")
    except RemoteProtocolError as error:
        raise KafkaError(ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE, str(error)) from error
    frame = bytes(message["request_data"])
    try:
        host = ip_address(bytes(message["client_host_address"]))
        header, body = read_header(frame)
    except (ValueError, RemoteProtocolError) as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from error
    return ForwardedRequest(envelope, header, frame, body, f"{principal['type']}:{principal['name']}", str(host))


def unwrap_response(api: Api, version: int, response: Message) -> Message | KafkaError:
    """Return the response in an Envelope response, or the envelope's own error. Raises RemoteProtocolError."""
    code = response["error_code"]
    if code == ErrorCode.NOT_CONTROLLER:
        return KafkaError(ErrorCode.NOT_CONTROLLER)
    if code:
        # The client is not at fault, so it does not get the envelope's error code.
        reason = f"The controller refused the broker's Envelope request with error {code}."
        return KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, reason)
    return decode_response(api, version, bytes(response["response_data"] or b""))[1]
