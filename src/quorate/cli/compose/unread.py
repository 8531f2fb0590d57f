"""Reports each key, variable and mount that is not carried out, unless it concerns only the container.

The report is a warning, or a ConfigError if the item may turn on security.
"""

import re
from collections.abc import Mapping

from quorate.cli.compose.file import Container
from quorate.errors import ConfigError

_READ_KEYS = r"image|profiles|environment|env_file|entrypoint|command|ports|volumes|configs|secrets|scale|deploy"
_CONTAINER_KEYS = (
    r"x-.*|container_name|hostname|domainname|labels|restart|depends_on|healthcheck|logging|platform|pull_policy"
    r"|networks|network_mode|links|expose|extra_hosts|dns.*|user|working_dir|init|tty|stdin_open|stop_.*|tmpfs"
    r"|read_only|privileged|cap_.*|security_opt|sysctls|ulimits|cpu.*|mem.*|shm_size"
)
_UNSAFE_KEYS = ("volumes_from", "post_start")
_CONTAINER_VARIABLES = r"TZ|LANG|LC_\w+|PATH|BITNAMI_DEBUG|ALLOW_(EMPTY_PASSWORD|PLAINTEXT_LISTENER)|REDISCLI_AUTH"
_CONTAINER_MOUNTS = (
    r".*/docker\.sock|/etc/(localtime|timezone)|.*[/-](data|datalog|logs?)"
    r"|/kafka|/bitnami(/[\w-]+)?|/var/lib/\w+"
)
_START_SCRIPTS = r".*entrypoint.*|.*/run\.sh"
_SECURITY = re.compile(
    r"(?i)ssl|tls|sasl|jaas|secure|auth|\bacl(?!log)|_acl|^user$|_user|password|_pass$|cert_file|verify_"
    r"|^include$|https$|(flags|overrides|conf)_(file|dir)|zoocfg"
)
_OFF = re.compile(r"(?i)|0|no|false|none|default on nopass .*")


def without(layout: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings whose keys do not match ``layout``. Refuse one of them that turns on security."""
    found = {key: value for key, value in settings.items() if not re.fullmatch(layout, key)}
    for key, value in found.items():
        if (_SECURITY.search(key) or "--requirepass" in value) and not _OFF.fullmatch(value):
            raise ConfigError(f"{key} is not carried out, and ignoring it would be unsafe")
    return found


def check_keys(container: Container) -> None:
    for key in container.keys:
        if key in _UNSAFE_KEYS:
            raise ConfigError(f"{key} is not carried out, and ignoring it would be unsafe")
        if key == "build":
            container.warnings.append("its Dockerfile is not read")
        elif not re.fullmatch(f"{_READ_KEYS}|{_CONTAINER_KEYS}", key):
            container.warnings.append(f"{key} has no effect here")


def check_variables(container: Container, handled: str, *, image_reads_others: bool = True) -> None:
    """Report the variables that do not match ``handled``, and that the command does not use."""
    in_command = re.findall(r"\$\{?(\w+)", " ".join(container.words))
    others = {}
    for name, value in container.environment.items():
        if value and name not in in_command and not re.fullmatch(f"{handled}|{_CONTAINER_VARIABLES}", name):
            others[name] = value
    if image_reads_others:
        without("", others)
    container.warnings += [f"{name} has no effect here" for name in others]


def check_mounts(container: Container, unsafe: str = "") -> None:
    """Report the mounts that were not read. The image takes settings from those that match ``unsafe``."""
    for target in container.mounts:
        if target in container.used_mounts:
            continue
        if re.fullmatch(f"{unsafe}|{_START_SCRIPTS}", target):
            raise ConfigError(f"{target} is not read, and ignoring it would be unsafe")
        if not re.fullmatch(_CONTAINER_MOUNTS, target):
            container.warnings.append(f"{target} is not read")
