"""Tells which task or thread has made each buffered write, so that a savepoint never discards that of another."""

import asyncio
import threading


def running() -> object:
    """Return the running task, or else the running thread."""
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()
