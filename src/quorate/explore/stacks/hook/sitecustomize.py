"""Reports the stacks of a Python process to ``quorate explore``, which puts this folder on the apps' PYTHONPATH.

This module runs in the project's own Python, which may be as old as 3.8 and need not have Quorate. It starts a thread
that sleeps on a Unix socket, and it imports only built-in modules, which gevent does not patch.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import _socket
import _thread
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Iterator
    from types import FrameType

_RUNNERS = (("asyncio.base_events", "run_forever"), ("asyncio.runners", "run"))
_start_thread = _thread.start_new_thread


def _stacks() -> Iterator[tuple[int, list[FrameType]]]:
    loops: set[AbstractEventLoop] = set()
    for thread, innermost in sys._current_frames().items():
        frames = [innermost]
        while caller := frames[-1].f_back:
            frames.append(caller)
        loops.update(_loops(frames))
        yield thread, frames
    for task in (task for loop in loops for task in sys.modules["asyncio"].all_tasks(loop)):
        frames, awaited = [], task.get_coro()
        while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None):
            frames.append(frame)
            awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
        yield id(task), frames[::-1]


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
    return "\n\n".join("\n".join([str(thread), *_described(frames)]) for thread, frames in _stacks())


def _serve(path: str) -> None:
    _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())  # Signals must wake the application's threads.
    server = _socket.socket(_socket.AF_UNIX)
    try:
        server.setblocking(True)
        if os.path.exists(path):  # This process has called exec.
            os.unlink(path)
        server.bind(path)
        server.listen()
        # A process that becomes a daemon closes all descriptors, and may then reuse this one.
        while server.getsockname() == path:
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
    _start_thread(_serve, (os.path.join(_FOLDER, str(os.getpid())),))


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
