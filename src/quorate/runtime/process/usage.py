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
    memory = _host_memory()
    try:
        user = getpass.getuser()
    except (KeyError, OSError):  # a container's user need not be in the password file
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


def _memory() -> tuple[int, int]:
    """Return the resident and virtual memory size in bytes."""
    try:
        with open("/proc/self/statm") as file:
            virtual, resident = file.read().split()[:2]
    except OSError:
        return -1, -1
    page = resource.getpagesize()
    return int(resident) * page, int(virtual) * page


def _disk() -> tuple[int, int]:
    """Return the bytes read from and written to disk."""
    found = {}
    try:
        with open("/proc/self/io") as file:
            for line in file:
                name, _, value = line.partition(":")
                found[name] = int(value)
    except OSError:
        return -1, -1
    return found.get("read_bytes", -1), found.get("write_bytes", -1)


def _started() -> float:
    try:
        with open("/proc/self/stat") as file:
            # The command name, in parentheses, may contain spaces. The start time is the 20th field after it.
            ticks = int(file.read().rpartition(")")[2].split()[19])
        with open("/proc/stat") as file:
            boot = next(int(line.split()[1]) for line in file if line.startswith("btime "))
    except (OSError, StopIteration):
        return -1.0
    return boot + ticks / os.sysconf("SC_CLK_TCK")


def _open_files() -> int:
    try:
        # The listing itself uses one descriptor.
        return len(os.listdir("/proc/self/fd")) - 1
    except OSError:
        return -1


def _host_memory() -> dict[str, int]:
    """Return the values of /proc/meminfo in bytes, or {} if it does not exist."""
    found: dict[str, int] = {}
    try:
        with open("/proc/meminfo") as file:
            for line in file:
                name, _, rest = line.partition(":")
                words = rest.split()
                found[name] = int(words[0]) * (1024 if words[1:] == ["kB"] else 1)
    except OSError:
        return {}
    return found
