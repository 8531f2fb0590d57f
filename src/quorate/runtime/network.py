"""The documented import path of :class:`AsyncioEnvironment`."""

from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

__all__ = ["AsyncioEnvironment"]
