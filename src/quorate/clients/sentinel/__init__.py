"""Confirmed writes with redis-py: a pipeline's commands and ``WAIT``, sent once on one connection.

Example::

    from quorate.clients.sentinel import execute_confirmed

    execute_confirmed(master.pipeline().set("apples", 10))

``aio.execute_confirmed`` takes the pipelines of ``redis.asyncio``.
"""

from quorate.clients.sentinel.batch import OutcomeUnknownError
from quorate.clients.sentinel.sync import execute_confirmed

__all__ = ["OutcomeUnknownError", "execute_confirmed"]
