"""SUBSCRIBE and its kin, and PUBLISH, by which other sentinels say hello."""

from quorate.sentinel.protocol.resp import Push, ReplyError
from quorate.sentinel.server.connection import Client
from quorate.sentinel.server.responses import Answer, Several

HELLO_CHANNEL = b"__sentinel__:hello"


def subscribe(client: Client, channels: list[bytes]) -> Answer:
    answers = Several()
    for channel in channels:
        client.channels[channel] = None
        client.clients.channels.subscribe(client, channel)
        answers.append(Push([b"subscribe", channel, _count(client)]))
    return answers


def unsubscribe(client: Client, channels: list[bytes]) -> Answer:
    answers = Several()
    for channel in channels or list(client.channels):
        client.channels.pop(channel, None)
        client.clients.channels.unsubscribe(client, channel)
        answers.append(Push([b"unsubscribe", channel, _count(client)]))
    return answers or Several([Push([b"unsubscribe", None, _count(client)])])


def psubscribe(client: Client, patterns: list[bytes]) -> Answer:
    answers = Several()
    for pattern in patterns:
        client.patterns[pattern] = None
        client.clients.channels.subscribe_pattern(client, pattern)
        answers.append(Push([b"psubscribe", pattern, _count(client)]))
    return answers


def punsubscribe(client: Client, patterns: list[bytes]) -> Answer:
    answers = Several()
    for pattern in patterns or list(client.patterns):
        client.patterns.pop(pattern, None)
        client.clients.channels.unsubscribe_pattern(client, pattern)
        answers.append(Push([b"punsubscribe", pattern, _count(client)]))
    return answers or Several([Push([b"punsubscribe", None, _count(client)])])


def _count(client: Client) -> int:
    return len(client.channels) + len(client.patterns)


def publish(client: Client, arguments: list[bytes]) -> Answer:
    channel, message = arguments
    if channel != HELLO_CHANNEL:
        return ReplyError("ERR Only HELLO messages are accepted by Sentinel instances.")
    client.clients.monitor.hello(message)
    return 1


HANDLERS = {
    "subscribe": subscribe,
    "unsubscribe": unsubscribe,
    "psubscribe": psubscribe,
    "punsubscribe": punsubscribe,
    "publish": publish,
}
