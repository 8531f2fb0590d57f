"""Sorts the keys, variables and mounts that are not carried out. All but those listed as harmless refuse the file."""

import re
from collections.abc import Iterable

from quorate.cli.compose.file import Container

_KEYS = (
    r"image|profiles|environment|env_file|entrypoint|command|ports|volumes|configs|secrets|scale|deploy"
    r"|x-.*|container_name|hostname|domainname|labels|restart|depends_on|healthcheck|logging|platform|pull_policy"
    r"|networks|network_mode|links|expose|extra_hosts|dns.*|user|working_dir|init|tty|stdin_open|stop_.*|tmpfs|attach"
    r"|read_only|privileged|cap_.*|security_opt|sysctls|ulimits|cpu.*|mem.*|shm_size|oom_.*|pids_limit|external_links"
)
"""The keys that are read, or that concern only the container. The same holds for the next two."""
_VARIABLES = (
    r"TZ|LANG|LC_\w+|PATH|(?i:(https?|no)_proxy)|BITNAMI_DEBUG|ALLOW_(EMPTY_PASSWORD|PLAINTEXT_LISTENER)|REDISCLI_AUTH"
)
_MOUNTS = r".*/docker\.sock|/etc/(localtime|timezone)|.*[/-](data|datalog|logs?)|/kafka|/bitnami(/[\w-]+)?|/var/lib/\w+"


def check(container: Container, names: Iterable[str], harmless: str = "") -> None:
    """Warn about the names that match ``harmless``, and add the others to ``container.unread``."""
    for name in names:
        if re.fullmatch(harmless, name):
            container.warnings.append(f"{name} has no effect here")
        else:
            container.unread[name] = name


def check_others(container: Container, handled: str, variables: str, mounts: str) -> None:
    """Check the keys, the variables that do not match ``handled``, and the mounts that have not been read.

    ``variables`` and ``mounts`` match the harmless ones. ``handled`` may also match ``NAME=value``.
    """
    check(container, [key for key in container.keys if not re.fullmatch(_KEYS, key)])
    known = "|".join([handled, _VARIABLES, *container.used_variables])
    for name, value in container.environment.items():
        if value and not re.fullmatch(known, name) and not re.fullmatch(known, f"{name}={value}"):
            check(container, [name], variables)
    unused = [path for path in container.mounts if path not in container.used_mounts]
    check(container, [path for path in unused if not re.fullmatch(_MOUNTS, path)], mounts)
