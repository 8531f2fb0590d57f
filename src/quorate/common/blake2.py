"""``hashlib.blake2b`` without ``hashlib``, whose import loads OpenSSL (3 MiB). The function is the same object."""

try:
    from _blake2 import blake2b
except ImportError:
    from hashlib import blake2b

__all__ = ["blake2b"]
