"""The executors that run flows: ``aio`` on an event loop, and ``blocking`` in the calling thread.

The simulator has its own executor.
"""
