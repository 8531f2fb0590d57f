"""The executors that run flows: ``aio`` on an event loop, and ``blocking`` in the calling thread.

A *flow* is a generator that yields each step that it must wait for (``protocol.flow``). An executor performs the step,
and resumes the generator with the result. The executor ``virtual`` does that in virtual time.
"""
