"""The executors that run flows: ``aio`` on an event loop, and ``blocking`` in the calling thread.

A *flow* is a generator that leaves its waiting to the executor's ``Task`` (``protocol.flow``). The executor ``virtual``
waits in virtual time.
"""
