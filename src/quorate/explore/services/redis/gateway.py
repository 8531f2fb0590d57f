"""Accepts any login to Redis."""

from typing import Final

from quorate.explore.network.gateway import Gateway, Handover, ServerLink

_LENGTH_DIGITS_MAX: Final = 16


class RedisGateway(Gateway):
    """Replaces the login in a connection's first command, which is where clients send it."""

    async def log_in(self, client: Handover, server: ServerLink) -> None:
        await server.connect()
        if (first := await client.read(1)) != b"*":
            await server.write(first)
            return
        count = int(await _read_line(client))
        words = [await _read_word(client)] if count > 0 else []
        if words and words[0].upper() in (b"AUTH", b"HELLO"):
            words += [await _read_word(client) for _ in range(count - 1)]
            # The user "default" of a server without a password accepts any password.
            login = [(self.user or "default").encode(), (self.password or "any").encode()]
            if words[0].upper() == b"AUTH":
                words[1:] = login
            elif b"AUTH" in (names := [word.upper() for word in words]):
                words[names.index(b"AUTH") + 1 : names.index(b"AUTH") + 3] = login
            count = len(words)
        await server.write(b"*%d\r\n" % count + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))


async def _read_line(client: Handover) -> bytes:
    line = b""
    while not line.endswith(b"\n") and len(line) < _LENGTH_DIGITS_MAX:
        line += await client.read(1)
    return line


async def _read_word(client: Handover) -> bytes:
    size = int((await _read_line(client)).removeprefix(b"$"))
    return (await client.read(size + 2))[:size]
