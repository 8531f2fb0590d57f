"""What a forked child does with the connections and threads of its parent: it leaves them alone and opens its own.

The child has none of the parent's threads. Its copies of the parent's sockets lead to the same connections, so whatever
the child wrote there would arrive in the middle of the parent's data. gunicorn (``--preload``), uwsgi, Celery and
``multiprocessing`` fork programs that have already made their clients, and expect these clients to work in the
children.

An object that holds threads, sockets or locks registers with ``register``. Each child then calls the object's
method ``forked`` before any other code runs. That method gives up what belongs to the parent (``leave_to_parent``), and
the object opens its own when it is used.
"""

import os
import weakref
from typing import Protocol


class Inherited(Protocol):
    def forked(self) -> None:
        """Called in the child, which has one thread and no event loop that runs. Must not wait, nor start anything."""


_registered: "weakref.WeakSet[Inherited]" = weakref.WeakSet()
_left: list[object] = []
"""The parent's objects. They stay, for what they do when they are thrown away would reach the parent's servers and event loops."""


def register(holder: Inherited) -> None:
    _registered.add(holder)


def leave_to_parent(owner: object, descriptor: int = -1) -> None:
    """Put /dev/null in the place of the child's copy of a socket, so that the connection ends when the parent ends it, and what ``owner`` may still write goes nowhere."""
    _left.append(owner)
    if descriptor >= 0:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def _in_the_child() -> None:
    for holder in list(_registered):
        holder.forked()


os.register_at_fork(after_in_child=_in_the_child)
