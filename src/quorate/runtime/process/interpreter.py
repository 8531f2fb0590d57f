"""The command line of every Python child. A test checks that no other module builds one."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_SAFE_PATH = "PYTHONSAFEPATH"


def command(*arguments: str) -> list[str]:
    """Return the command that runs this interpreter. With -P, no file in the working directory can replace a module."""
    return [sys.executable, "-P", *arguments]


@contextmanager
def safe_path() -> Iterator[None]:
    """Apply the effect of -P to the children that ``multiprocessing`` starts inside the block.

    This sets an environment variable, because ``multiprocessing`` builds its own command line.
    """
    was_set = _SAFE_PATH in os.environ
    os.environ.setdefault(_SAFE_PATH, "1")
    try:
        yield
    finally:
        if not was_set:
            os.environ.pop(_SAFE_PATH, None)
