"""Imports asyncio and uvloop without OpenSSL, which saves about 4 MiB in a process that does not use TLS.

Both import ``ssl`` only for their own TLS transports. The runtime does not use those (``runtime.net.tls_stream``), so
its TLS still works: ``ssl`` is loaded by the first module that imports it afterwards.
"""

import importlib
import sys
from types import ModuleType
from typing import Any, Final

_CLASSES: Final = (
    "CertificateError", "MemoryBIO", "SSLContext", "SSLError", "SSLSyscallError", "SSLWantReadError",
    "SSLZeroReturnError", "create_default_context",
)  # fmt: skip
_NUMBERS: Final = ("SSL_ERROR_SYSCALL", "SSL_ERROR_WANT_READ", "SSL_ERROR_WANT_WRITE")


class _UnavailableError(Exception):
    """Replaces the classes and functions of ``ssl`` in uvloop. It cannot be instantiated."""

    def __init__(self, *arguments: object, **options: object) -> None:
        raise RuntimeError("the event loop was imported without TLS support, expected AsyncioEnvironment.secured")


class _Placeholder(ModuleType):
    """The names that uvloop copies from ``ssl`` on import. Any other name loads the real module."""

    def __getattr__(self, name: str) -> Any:
        if name in _CLASSES:
            return _UnavailableError
        if name in _NUMBERS:
            return 0
        if name.startswith("__"):
            raise AttributeError(name)
        if sys.modules.get("ssl") is self:
            del sys.modules["ssl"]
        return getattr(importlib.import_module("ssl"), name)


def import_without_tls() -> None:
    """Import asyncio and uvloop. Call this before anything else imports them, and before any thread starts.

    Afterwards, the event loop's methods raise an error if they get an ``ssl`` argument. If ``ssl`` is already loaded,
    this does nothing.
    """
    if "ssl" in sys.modules:
        return
    modules: dict[str, Any] = sys.modules
    placeholder = _Placeholder("ssl")
    try:
        # None makes the import fail. asyncio supports a Python without ssl, but uvloop does not.
        modules["ssl"] = None
        importlib.import_module("asyncio")
        modules["ssl"] = placeholder
        importlib.import_module("uvloop")
    finally:
        if modules.get("ssl") in (None, placeholder):
            modules.pop("ssl", None)
