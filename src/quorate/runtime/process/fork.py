"""Fork safety: a child process leaves its parent's connections alone and opens its own.

The child has none of the parent's threads. Its copies of the parent's sockets refer to the same connections, so
anything that it wrote would corrupt the parent's stream. gunicorn (``--preload``), uwsgi, Celery and
``multiprocessing`` fork programs that have already created their clients, and expect those clients to work in the
children.

An object that holds threads, sockets or locks calls ``register``. In each child, its ``forked`` method then runs before
any other code. That method abandons the parent's resources (``leave_to_parent``), and the object opens new ones when it
is next used.
"""

import os
import weakref
from typing import Protocol


class Inherited(Protocol):
    """An object that must reset itself in a forked child."""

    def forked(self) -> None:
        """Reset the object in the child, which has one thread and no running event loop.

        Must not block or start work.
        """


_registered: weakref.WeakSet[Inherited] = weakref.WeakSet()
_left: list[object] = []
"""The parent's objects. They are kept alive, because their finalizers would affect the parent's connections and
loops.
"""


def register(holder: Inherited) -> None:
    """Call ``holder.forked`` in every child that is forked while ``holder`` is alive."""
    _registered.add(holder)


def leave_to_parent(owner: object, descriptor: int = -1) -> None:
    """Keep ``owner`` alive, and replace the child's copy of a socket with /dev/null.

    The connection then ends when the parent closes it, and anything that ``owner`` still writes is discarded.
    """
    _left.append(owner)
    if descriptor >= 0:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def _in_the_child() -> None:
    for holder in list(_registered):
        holder.forked()


os.register_at_fork(after_in_child=_in_the_child)
