"""Resource usage of this process and facts about its host, from procfs(5) and getrusage(2).

Linux provides all values; elsewhere an unavailable one is -1. They are read when metrics are requested, never on a hot
path.
"""

import getpass
import os
import platform
import resource
import socket

from quorate.common.process_usage import ProcessUsage
from quorate.runtime.process import syscalls

_MIB = 1 << 20


def usage() -> ProcessUsage:
    """Return the current resource usage of this process."""
    spent = resource.getrusage(resource.RUSAGE_SELF)
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    resident, virtual = _memory()
    read, written = _disk()
    return ProcessUsage(
        resident_bytes=resident,
        virtual_bytes=virtual,
        cpu_seconds=spent.ru_utime + spent.ru_stime,
        started=_started(),
        open_files=_open_files(),
        max_files=-1 if limit == resource.RLIM_INFINITY else limit,
        read_bytes=read,
        written_bytes=written,
    )


def host_environment() -> list[tuple[str, str]]:
    """Return facts about the host and the user, under the names of Java's system properties."""
    system = platform.uname()
    resident, _ = _memory()
    memory = _table("meminfo")
    try:
        user = getpass.getuser()
    except KeyError, OSError:  # a container's user need not be in the password file
        user = str(os.getuid())
    return [
        ("host.name", socket.gethostname()),
        ("os.name", system.system),
        ("os.arch", system.machine),
        ("os.version", system.release),
        ("user.name", user),
        ("user.home", os.path.expanduser("~")),
        ("user.dir", os.getcwd()),
        ("os.memory.free", f"{memory.get('MemAvailable', -_MIB) // _MIB}MB"),
        ("os.memory.max", f"{memory.get('MemTotal', -_MIB) // _MIB}MB"),
        ("os.memory.total", f"{resident // _MIB}MB"),
        ("python.version", platform.python_version()),
        ("python.implementation", platform.python_implementation()),
    ]


def host_memory() -> tuple[int, int]:
    """Return the host's total and available memory in bytes. A value that the system does not provide is -1."""
    memory = _table("meminfo")
    return memory.get("MemTotal", -1), memory.get("MemAvailable", -1)


def _memory() -> tuple[int, int]:
    """Return the resident and virtual memory size in bytes."""
    pages = syscalls.read_procfs("self/statm").split()
    size = resource.getpagesize()
    return (int(pages[1]) * size, int(pages[0]) * size) if pages else (-1, -1)


def _disk() -> tuple[int, int]:
    """Return the bytes read from and written to disk."""
    found = _table("self/io")
    return found.get("read_bytes", -1), found.get("write_bytes", -1)


def _started() -> float:
    # The command name, in parentheses, may contain spaces. The start time is the 20th field after it.
    fields = syscalls.read_procfs("self/stat").rpartition(")")[2].split()
    boot = syscalls.read_procfs("stat").partition("\nbtime ")[2].split()
    return int(boot[0]) + int(fields[19]) / os.sysconf("SC_CLK_TCK") if fields and boot else -1.0


def _open_files() -> int:
    try:
        # The listing itself uses one descriptor.
        return len(os.listdir(syscalls.DESCRIPTORS)) - 1
    except OSError:
        return -1


def _table(file: str) -> dict[str, int]:
    """Return the values of a procfs file with lines like ``MemTotal: 16 kB``. Sizes are in bytes."""
    found: dict[str, int] = {}
    for line in syscalls.read_procfs(file).splitlines():
        name, _, rest = line.partition(":")
        words = rest.split()
        found[name] = int(words[0]) * (1024 if words[1:] == ["kB"] else 1)
    return found
