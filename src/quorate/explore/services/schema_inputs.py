"""Lists the files on which the result of ``schema`` may depend."""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

_INSTALLED: Final = ("node_modules", "site-packages")
"""These folders are not searched. Their own times change when a package is installed."""
_OF_TOOLS: Final = re.compile(r"\.git|__pycache__|\.quorate-recordings|\..*_cache")
_OUTPUT: Final = re.compile(r">+\s*\S+")
_WORD: Final = re.compile(r"""[^\s=<|;&()'"]+""")


def paths_in(command: str, folder: Path) -> list[Path]:
    """Return the words of a shell command that may name an input outside its folder, such as ``../schema.sql``."""
    words = _WORD.findall(_OUTPUT.sub("", command))
    return [folder / word for word in words if word.strip("/") and word.startswith(("/", ".."))]


def input_files(roots: Iterable[Path], outputs: Iterable[Path]) -> Iterator[Path]:
    """Yield the files at or below some paths, also behind links, and the folders of the installed packages."""
    seen, own = set(), {os.path.realpath(path) for path in outputs}
    for root in roots:
        if os.path.isfile(root):
            yield root
        for parent, folders, names in os.walk(root, followlinks=True):
            if (real := os.path.realpath(parent)) in seen:
                folders.clear()
                continue
            seen.add(real)
            names += [name for name in folders if name in _INSTALLED]
            folders[:] = sorted(name for name in folders if name not in _INSTALLED and not _OF_TOOLS.fullmatch(name))
            yield from (Path(real, name) for name in names if os.path.join(real, name) not in own)
    for folder in os.get_exec_path():
        yield from Path(folder).parent.glob("lib/python*/site-packages")
