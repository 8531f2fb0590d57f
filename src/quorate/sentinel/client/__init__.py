"""Confirmed writes with redis-py: a pipeline's commands and ``WAIT``, sent once on one connection.

Example::

    from quorate.sentinel.client import execute_confirmed

    execute_confirmed(master.pipeline().set("apples", 10))

``aio.execute_confirmed`` takes the pipelines of ``redis.asyncio``.
"""

from quorate.sentinel.client.batch import OutcomeUnknownError
from quorate.sentinel.client.sync import execute_confirmed

__all__ = ["OutcomeUnknownError", "execute_confirmed"]
