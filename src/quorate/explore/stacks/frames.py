"""The stacks that a process reports, and the places in the user's code that they lead to."""

from enum import Enum
from typing import NamedTuple


class RawFrame(NamedTuple):
    """A frame as its process has reported it."""

    module: str
    """The Python module, the Java class with its package, or for Node.js the file's path below ``node_modules``."""
    file: str
    """A path for Python and Node.js, and only the file's name for the JVM."""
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


class Statement(NamedTuple):
    """The facts by which a Node.js process recognizes the call that has sent a statement."""

    service: str
    port: int | None
    """The client's port."""
    operation: str
    subject: str
    """The first key, topic or path, if there is one."""
    values: list[str] | None
    """The arguments of a Redis command. They tell the commands of a pipeline apart."""


class Framework(Enum):
    """A library for which the search has specific advice. The value is the start of its modules' names."""

    CACHEOPS = "cacheops."
    DJANGO = "django."
    SQLALCHEMY = "sqlalchemy."
    JPA = "org.hibernate."
    MYBATIS_PLUS = "com.baomidou.mybatisplus."
    SPRING = "org.springframework."


class Frame(NamedTuple):
    """A line of the user's code, or of an installed package."""

    path: str
    """The file's path, relative to the top of the project or to the folder of the packages."""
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
    package_frames: tuple[Frame, ...] = ()
    """If there are no ``frames``: the innermost ones of installed packages other than drivers. They are only shown."""
    may_lack_callers: bool = False
    """Whether the user's code may have caused the statement even if there are no ``frames``."""

    @property
    def is_of_library(self) -> bool:
        """Whether the stack shows that a library has sent the statement by itself."""
        return not self.frames and not self.may_lack_callers
