"""Chooses whether a process imports Quorate's compiled modules or their Python sources.

``scripts/compile.py`` puts compiled modules into ``_compiled``, where Python itself never looks. A build's manifest
lists these modules, and the hash of every source file that they depend on. A process uses the fastest build whose
hashes all match. It compares them once, when it first imports a module that has compiled code.

The compiled code is not beside the sources, because Python would load it there even after a source file was edited. A
build depends on every module that it imports, because mypyc copies their ``Final`` constants and relies on their types.
A process that has already imported one of its modules from source does not load it, because the compiled code would
reject that module's objects.

Importing this module installs an import hook. Each package that has the entry point of a server process imports it
first, in its ``__init__``. The libraries never import it, so an application gets no hook and runs the sources.
"""

import marshal
import os
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import find_spec, source_hash, spec_from_file_location

BUILDS = ("full", "default", "interpreted")
"""The builds, fastest first.

``full`` compiles all performance-critical modules. ``default`` compiles only Kafka's record loops.
"""
VARIABLE = "QUORATE_BUILD"
"""The environment variable that names the fastest build that a process may use."""
PACKAGE = os.path.dirname(__file__)
FOLDER = os.path.join("_compiled", EXTENSION_SUFFIXES[0].split(".")[1])
"""The package's subfolder that contains the compiled code for this Python and platform."""
_NEEDED_PACKAGES = ("fastcrc", "librt", "mypy_extensions", "xxhash")
"""The packages that compiled code imports. An installation without extras has the code, but not these packages."""

Manifest = tuple[dict[str, str], dict[str, bytes]]
"""The path in ``FOLDER`` of each compiled module, and the hash of each source file by its path in the package."""


def hash_source(path: str) -> bytes:
    """Return the hash of a file in the package, or empty bytes if it cannot be read."""
    try:
        with open(os.path.join(PACKAGE, path), "rb", buffering=0) as file:
            return source_hash(file.read())
    except OSError:
        return b""


def read_manifest(folder: str, build: str) -> Manifest | None:
    """Return the manifest of a build, or None if the folder does not have that build."""
    try:
        with open(os.path.join(folder, f"{build}.manifest"), "rb") as file:
            manifest: Manifest = marshal.loads(file.read())
    except OSError, EOFError, ValueError:
        return None
    return manifest


def _warn(message: str) -> None:
    if sys.stderr:
        sys.stderr.write(f"quorate: {message}\n")


class _Finder:
    """A meta path finder for the compiled modules of the chosen build."""

    def __init__(self, fastest: str) -> None:
        if fastest not in BUILDS:
            _warn(f"ignoring {VARIABLE}={fastest}, expected one of {', '.join(BUILDS)}")
            fastest = BUILDS[0]
        self._folder = os.path.join(PACKAGE, FOLDER)
        allowed = BUILDS[BUILDS.index(fastest) : -1]
        self._manifests: dict[str, Manifest] = {}
        for build in allowed:
            manifest = read_manifest(self._folder, build)
            # Skip a build if a library has already imported one of its modules from source, because compiled code would
            # reject that module's objects.
            if manifest and sys.modules.keys().isdisjoint(manifest[0]):
                self._manifests[build] = manifest
        self._build = ""
        self.interpreted_prefixes: tuple[str, ...] = ()

    def build(self) -> str:
        if not self._build:
            self._build = self._choose()
        return self._build

    def _choose(self) -> str:
        if not all(map(find_spec, _NEEDED_PACKAGES)):
            return BUILDS[-1]
        chosen, stale = BUILDS[-1], ""
        for build, (_, sources) in self._manifests.items():
            changed = next((path for path, expected in sources.items() if hash_source(path) != expected), None)
            if changed is None:
                chosen = build
                break
            stale = stale or f"{changed} has changed since the {build} build was compiled"
        if stale:
            _warn(f"{stale}, so the {chosen} build runs; `make compile` compiles it again")
        return chosen

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if not any(name in modules for modules, _ in self._manifests.values()):
            return None
        modules, _ = self._manifests.get(self.build(), ({}, {}))
        if name not in modules or name.startswith(self.interpreted_prefixes):
            return None
        return spec_from_file_location(name, os.path.join(self._folder, modules[name]))


_finder = _Finder(os.environ.get(VARIABLE) or BUILDS[0])
sys.meta_path.insert(0, _finder)


def running() -> str:
    """Return the build that this process runs, which is one of ``BUILDS``."""
    return _finder.build()


def prefer_sources(prefix: str) -> None:
    """Import modules whose names start with ``prefix`` from source from now on, even if they are also compiled.

    A compiled module with exactly that name is imported again. Modules that imported it earlier keep the compiled one.
    """
    _finder.interpreted_prefixes += (prefix,)
    if isinstance(getattr(sys.modules.get(prefix), "__loader__", None), ExtensionFileLoader):
        del sys.modules[prefix]
        import_module(prefix)
