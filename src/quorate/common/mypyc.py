"""Support for modules that are compiled with mypyc (see ``setup.py``): class attributes, and bypassing compiled code.

Methods of compiled classes cannot be patched, and most of their objects cannot be pickled. Interpreted code can
subclass only the classes that are marked for it.
"""

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import SOURCE_SUFFIXES, ExtensionFileLoader, FileFinder, ModuleSpec, SourceFileLoader
from types import ModuleType
from typing import TYPE_CHECKING, TypeVar

_Class = TypeVar("_Class")

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr as mypyc_attr
else:

    def mypyc_attr(**_attributes: bool) -> Callable[[_Class], _Class]:
        return lambda marked: marked


class _Sources:
    """A meta path finder that loads source files and ignores compiled extensions."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not path or not name.startswith(self._prefix):
            return None
        return FileFinder(path[0], (SourceFileLoader, SOURCE_SUFFIXES)).find_spec(name, target)


def prefer_sources(prefix: str) -> None:
    """Import modules whose names start with ``prefix`` from source from now on, even if they are also compiled.

    A compiled module with exactly that name is imported again. Modules that imported it earlier keep the compiled one.
    """
    sys.meta_path.insert(0, _Sources(prefix))
    if isinstance(getattr(sys.modules.get(prefix), "__loader__", None), ExtensionFileLoader):
        del sys.modules[prefix]
        import_module(prefix)
