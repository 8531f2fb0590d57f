"""The stacks that a process reports, and the places in the user's code that they lead to."""

from enum import Enum
from typing import NamedTuple


class RawFrame(NamedTuple):
    """A frame as its process has reported it."""

    module: str
    """The Python module, or the Java class with its package."""
    file: str
    """A path for Python, and only the file's name for the JVM."""
    line: int
    """0 for code that has no line in the file, such as Spring's proxy of a method, or an inherited view."""
    function: str


class Thread(NamedTuple):
    """A thread or an asyncio task."""

    pid: int
    id: int
    """The kernel's id of the thread if that is known, or else an address in the process."""


class Stack(NamedTuple):
    """The frames of a thread or of an asyncio task, innermost first."""

    thread: Thread
    frames: tuple[RawFrame, ...]
    descriptor: int | None = None
    """The socket for which a task is waiting, if its driver shows that."""


class Framework(Enum):
    """A library for which the search has specific advice. The value is the start of its modules' names."""

    CACHEOPS = "cacheops."
    DJANGO = "django."
    SQLALCHEMY = "sqlalchemy."
    JPA = "org.hibernate."
    MYBATIS_PLUS = "com.baomidou.mybatisplus."
    SPRING = "org.springframework."


class Frame(NamedTuple):
    """A line of the user's code."""

    path: str
    """The file's path, relative to the top of the project."""
    line: int
    function: str
    excerpt: tuple[tuple[int, str], ...] = ()
    """The lines around it, with their numbers."""

    @property
    def code(self) -> str:
        return dict(self.excerpt).get(self.line, "").strip()


class CallSite(NamedTuple):
    """The origin of a statement."""

    frames: tuple[Frame, ...]
    """The innermost frames of the user's code. There are none if a library has sent the statement by itself."""
    frameworks: frozenset[Framework] = frozenset()
