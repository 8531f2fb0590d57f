"""Compiled modules: what their compiler (mypyc, ``setup.py``) is told about a class, and how to do without them.

Calls of compiled objects cannot be replaced, most of them cannot be pickled, and only marked classes can be extended by classes that are not compiled.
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
    """An importer."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not path or not name.startswith(self._prefix):
            return None
        return FileFinder(path[0], (SourceFileLoader, SOURCE_SUFFIXES)).find_spec(name, target)


def prefer_sources(prefix: str) -> None:
    """From now on, import modules whose names begin so from their sources, even if they are compiled, too.

    A compiled module of exactly that name is imported anew. Modules that have imported it before keep the compiled one.
    """
    sys.meta_path.insert(0, _Sources(prefix))
    if isinstance(getattr(sys.modules.get(prefix), "__loader__", None), ExtensionFileLoader):
        del sys.modules[prefix]
        import_module(prefix)
