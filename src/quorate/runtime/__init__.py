"""The production implementation of ``common.environment`` and ``common.disk``: uvloop, TCP, TLS, files and clocks.

All real I/O of a server happens here. The protocol packages do not import this one, so the simulator can replace it.
"""
