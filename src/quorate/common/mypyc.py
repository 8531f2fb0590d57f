"""The ``mypyc_attr`` decorator, for classes that are compiled with mypyc (see ``scripts/compile.py``).

Methods of compiled classes cannot be patched, and most of their objects cannot be pickled. Interpreted code can
subclass only the classes that are marked for it.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

_Class = TypeVar("_Class")

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr as mypyc_attr
else:

    def mypyc_attr(**_attributes: bool) -> Callable[[_Class], _Class]:
        return lambda marked: marked
