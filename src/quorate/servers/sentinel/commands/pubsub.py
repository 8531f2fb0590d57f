"""The handlers of (P)SUBSCRIBE, (P)UNSUBSCRIBE and PUBLISH. Other sentinels send their hellos with PUBLISH."""

from quorate.servers.sentinel.protocol.resp import Push, ReplyError
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import CommandResult, MultipleReplies

HELLO_CHANNEL = b"__sentinel__:hello"


def subscribe(client: Client, channels: list[bytes]) -> CommandResult:
    replies = MultipleReplies()
    for channel in channels:
        client.channels[channel] = None
        client.server.channels.subscribe(client, channel)
        replies.append(Push([b"subscribe", channel, _count(client)]))
    return replies


def unsubscribe(client: Client, channels: list[bytes]) -> CommandResult:
    replies = MultipleReplies()
    for channel in channels or list(client.channels):
        client.channels.pop(channel, None)
        client.server.channels.unsubscribe(client, channel)
        replies.append(Push([b"unsubscribe", channel, _count(client)]))
    return replies or MultipleReplies([Push([b"unsubscribe", None, _count(client)])])


def psubscribe(client: Client, patterns: list[bytes]) -> CommandResult:
    replies = MultipleReplies()
    for pattern in patterns:
        client.patterns[pattern] = None
        client.server.channels.subscribe_pattern(client, pattern)
        replies.append(Push([b"psubscribe", pattern, _count(client)]))
    return replies


def punsubscribe(client: Client, patterns: list[bytes]) -> CommandResult:
    replies = MultipleReplies()
    for pattern in patterns or list(client.patterns):
        client.patterns.pop(pattern, None)
        client.server.channels.unsubscribe_pattern(client, pattern)
        replies.append(Push([b"punsubscribe", pattern, _count(client)]))
    return replies or MultipleReplies([Push([b"punsubscribe", None, _count(client)])])


def _count(client: Client) -> int:
    return len(client.channels) + len(client.patterns)


def publish(client: Client, arguments: list[bytes]) -> CommandResult:
    channel, message = arguments
    if channel != HELLO_CHANNEL:
        return ReplyError("ERR Only HELLO messages are accepted by Sentinel instances.")
    client.server.monitor.hello(message)
    return 1


HANDLERS = {
    "subscribe": subscribe,
    "unsubscribe": unsubscribe,
    "psubscribe": psubscribe,
    "punsubscribe": punsubscribe,
    "publish": publish,
}
