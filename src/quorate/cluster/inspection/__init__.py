"""Asyncio clients that look inside running services, for the commands, the console and the fixtures.

There is one module per service. The clients use only public protocols, so they also work with the originals. What they
return was written by others, and must be escaped before it is shown. ``errors`` has their exceptions.
"""
