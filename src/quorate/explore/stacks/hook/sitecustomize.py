"""Reports the stacks of a Python process to ``quorate explore``, which puts this folder on the apps' PYTHONPATH.

This module runs in the project's own Python, which may be as old as 3.8 and need not have Quorate. It starts a thread
that sleeps on a Unix socket, and it uses only functions of C modules that gevent does not replace.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import _socket
import _thread
import gc
import os
import sys
from select import POLLIN, poll

TYPE_CHECKING = False
if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Iterator
    from types import FrameType

_RUNNERS = (("asyncio.base_events", "run_forever"), ("asyncio.runners", "run"))
_AWAITABLES = (("cr_frame", "cr_await"), ("gi_frame", "gi_yieldfrom"), ("ag_frame", "ag_await"))
_WRAPPERS = ("coroutine_wrapper", "async_generator_asend", "async_generator_athrow")
"""The types that ``__await__`` and ``__anext__`` return. They have no attribute for the code that they run."""
_TRANSPORTS = {
    "asyncio.streams": "_transport",
    "anyio._backends._asyncio": "_transport",
    "aiohttp.client_reqrep": "_protocol.transport",
    "asyncpg.connection": "_transport",
    "asyncpg.cursor": "_connection._transport",
    "asyncpg.prepared_stmt": "_connection._transport",
}
"""The modules in whose methods a task waits for a response, each with the path from ``self`` to the transport."""
_start_thread = _thread.start_new_thread
_first_thread = 0


def _native_id(ident: int) -> int:
    """Return the kernel's id of a thread, or ``ident`` if that is unknown."""
    if ident == _first_thread:  # After a fork, ``threading`` may still have the id of the parent's thread.
        return os.getpid()
    threads = getattr(sys.modules.get("threading"), "_active", {})  # ``enumerate`` takes a lock that gevent patches.
    return getattr(threads.get(ident), "native_id", None) or ident


def _descriptor(frames: list[FrameType]) -> str:
    """Return the number of the socket for which a task is waiting, or "" if that is unknown."""
    for frame in frames:
        module = frame.f_globals.get("__name__")
        try:
            if module == "psycopg.connection_async" and frame.f_code.co_name == "wait":
                return str(frame.f_locals["self"].fileno())
            if module in _TRANSPORTS:
                transport = frame.f_locals["self"]
                for name in _TRANSPORTS[module].split("."):
                    transport = getattr(transport, name)
                return str(transport.get_extra_info("socket").fileno())
        except Exception:
            return ""  # The connection is closed, or the driver has other attributes in this version.
    return ""


def _stacks() -> Iterator[tuple[str, list[FrameType]]]:
    """Yield a header and the frames of each thread and task."""
    loops: set[AbstractEventLoop] = set()
    for thread, innermost in sys._current_frames().items():
        frames = [innermost]
        while caller := frames[-1].f_back:
            frames.append(caller)
        loops.update(_loops(frames))
        yield str(_native_id(thread)), frames
    for task in (task for loop in loops for task in sys.modules["asyncio"].all_tasks(loop)):
        frames = list(_awaiting(task.get_coro()))[::-1]
        yield f"{id(task)} {_descriptor(frames)}", frames


def _awaiting(awaited: object) -> Iterator[FrameType]:
    """Yield the frames of a coroutine and of everything that it awaits, outermost first."""
    while True:
        if type(awaited).__name__ in _WRAPPERS:
            awaited = gc.get_referents(awaited)[0]
        for frame_name, next_name in _AWAITABLES:
            if frame := getattr(awaited, frame_name, None):
                yield frame
                awaited = getattr(awaited, next_name, None)
                break
        else:
            return


def _loops(frames: list[FrameType]) -> Iterator[AbstractEventLoop]:
    """Yield the loop that a thread runs. uvloop has no frames, but those of ``asyncio.run`` hold it or its task."""
    for frame in frames:
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) in _RUNNERS:
            for value in list(frame.f_locals.values()):
                if isinstance(value, sys.modules["asyncio.events"].AbstractEventLoop):
                    yield value
                elif isinstance(value, sys.modules["asyncio.tasks"].Task):
                    yield value.get_loop()


def _described(frames: list[FrameType]) -> Iterator[str]:
    for frame in frames:
        code, module = frame.f_code, frame.f_globals.get("__name__")
        name = getattr(code, "co_qualname", code.co_name)
        yield f"{module}\t{os.path.abspath(code.co_filename)}\t{frame.f_lineno or 0}\t{name}"
        if name.endswith("dispatch") and module in ("django.views.generic.base", "rest_framework.views"):
            view = type(frame.f_locals.get("self"))
            yield f"{view.__module__}\t{getattr(sys.modules.get(view.__module__), '__file__', '')}\t0\t{view.__name__}"


def _dump() -> str:
    stacks = [[header, *_described(frames)] for header, frames in _stacks()]
    return "\n\n".join("\n".join(line.replace("\n", " ") for line in lines) for lines in stacks)


def _serve(server: _socket.socket, path: str) -> None:
    _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())  # Signals must wake the application's threads.
    try:
        # A blocked accept(2) would reserve a descriptor, and make the application's dup2(2) onto it fail.
        readable = poll()
        readable.register(server, POLLIN)
        # A process that becomes a daemon closes all descriptors, and may then reuse this one.
        while readable.poll() and server.getsockname() == path:
            client = _socket.socket(fileno=server._accept()[0])  # type: ignore[attr-defined]
            try:
                client.sendall(_dump().encode(errors="replace"), _socket.MSG_NOSIGNAL)
            except (OSError, RuntimeError):
                pass  # The search has stopped waiting, or the set of tasks has changed meanwhile.
            finally:
                client.close()
    except OSError:
        pass  # The findings will have no source lines.
    finally:
        server.detach()


def _start() -> None:
    """Listen before the thread starts, because a forked worker may send a statement before that thread has run."""
    global _first_thread
    _first_thread = _thread.get_ident()
    path = os.path.join(_FOLDER, str(os.getpid()))
    try:
        server = _socket.socket(_socket.AF_UNIX)
        server.setblocking(True)
        if os.path.exists(path):  # This process has called exec.
            os.unlink(path)
        server.bind(path)
        server.listen()
    except OSError:
        return  # The findings will have no source lines.
    _start_thread(_serve, (server, path))


def _run_hidden_module() -> None:
    """Run the ``sitecustomize`` that this one hides, such as that of a monitoring agent."""
    sys.path[:] = [entry for entry in sys.path if entry != os.path.dirname(__file__)]
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


_FOLDER = os.environ.get("QUORATE_STACKS", "")
if __name__ == "sitecustomize" and _FOLDER:
    _start()
    os.register_at_fork(after_in_child=_start)
    _run_hidden_module()
