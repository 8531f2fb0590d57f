"""The TLS settings of a MariaDB or MySQL connection, from its arguments and its option file.

PyMySQL has no ``ssl_mode``. When it reads an option file, it silently skips that option, other groups and included
files. Also, its argument ``ssl_ca`` does not turn verification on by itself. So the settings are collected here.

Sources: "Command Options for Encrypted Connections" and "Using Option Files" in the manual of MySQL 8.4, and "Securing
Connections for Client and Server" in that of MariaDB.
"""

import os
import re
import ssl
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from quorate.sql.session import ConnectionBrokenError

_MODES = ("DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY")
_GROUPS = ("client", "client-server", "client-mariadb", "mariadb-client")
_KEYS = {f"ssl-{key}": key for key in ("ca", "capath", "cert", "key", "password", "cipher")}
"""The options of a file, with their keys in PyMySQL's argument ``ssl``."""
_ARGUMENTS = {"ssl_ca": "ca", "ssl_cert": "cert", "ssl_key": "key", "ssl_key_password": "password"}
_SWITCHES = {"ssl": "REQUIRED", "ssl-verify-server-cert": "VERIFY_IDENTITY"}
"""MariaDB's options, with the modes that they stand for."""
_OPTION = re.compile(r"(?:loose-)?(?:enable-)?((?:ssl|tls)[\w-]*)")
_VALUE = re.compile(r"""\s*(?:"([^"]*)"|'([^']*)'|([^#]*))""")
_INCLUDE_DEPTH = 10


def resolve(parameters: Mapping[str, Any]) -> tuple[dict[str, Any], str]:
    """Return PyMySQL's arguments, and the TLS mode or "". Pass the SSL context that PyMySQL builds to ``enforce``.

    Arguments override the same options of the file. If several modes are set, the strictest applies, unless an argument
    disables TLS.

    Raises:
        ConnectionBrokenError: The option file cannot be read, or a TLS setting cannot be applied.
    """
    chosen = dict(parameters)
    mode = _mode(chosen.pop("ssl_mode", None), "ssl_mode")
    if mode == "DISABLED" or chosen.get("ssl_disabled"):
        return {**chosen, "ssl_disabled": True}, "DISABLED"
    ssl_options, modes = _read(chosen.get("read_default_file"), chosen.get("read_default_group"))
    own = chosen.pop("ssl", None)
    single = {key: value for name, key in _ARGUMENTS.items() if (value := chosen.pop(name, None))}
    verifies = chosen.pop("ssl_verify_cert", None)
    modes += [mode, "VERIFY_IDENTITY" if chosen.pop("ssl_verify_identity", None) else ""]
    if verifies and str(verifies).lower() not in ("none", "0", "false", "no"):
        modes.append("VERIFY_CA")
    mode = max(filter(None, modes), key=_MODES.index, default="")
    if isinstance(own, ssl.SSLContext):
        if single or _is_weaker(own, mode):
            raise ConnectionBrokenError("ssl is an SSLContext, which does not enforce the other TLS settings")
        return {**chosen, "ssl": own}, mode
    if mode == "DISABLED" and not own and not single:
        return {**chosen, "ssl_disabled": True}, mode
    if single or own is True or mode not in ("", "DISABLED", "PREFERRED"):
        # This requires TLS, and verifies the certificate if there is a CA.
        ssl_options["check_hostname"] = False
    if single and verifies is False:
        ssl_options["verify_mode"] = False
    if isinstance(own, Mapping):
        # PyMySQL checks the host name if ``ssl`` names a CA. An argument may turn that off, but the option file may
        # not.
        if own and not single and not parameters.get("ssl_mode"):
            ssl_options.pop("check_hostname", None)
        ssl_options |= own
    return {**chosen, "ssl": ssl_options | single}, mode


def enforce(context: ssl.SSLContext, mode: str) -> None:
    """Make the context verify what the mode asks for.

    This is needed because without a CA, the context that PyMySQL creates does not check the host name.
    """
    if _is_weaker(context, mode):
        context.verify_mode = ssl.CERT_REQUIRED
        context.check_hostname |= mode == "VERIFY_IDENTITY"


def _is_weaker(context: ssl.SSLContext, mode: str) -> bool:
    if mode == "VERIFY_IDENTITY":
        return not context.check_hostname
    return mode == "VERIFY_CA" and context.verify_mode == ssl.CERT_NONE


def _mode(value: object, where: str) -> str:
    if value is None:
        return ""
    if str(value).upper() not in _MODES:
        raise ConnectionBrokenError(f"{where} is {value!r}, expected one of {', '.join(_MODES)}")
    return str(value).upper()


def _read(file: str | None, group: str | None) -> tuple[dict[str, Any], list[str]]:
    """Return the items for PyMySQL's ``ssl`` that an option file sets, and the modes that it asks for."""
    if not file and group and os.path.exists("/etc/my.cnf"):
        # This is PyMySQL's default.
        file = "/etc/my.cnf"
    items: dict[str, Any] = {}
    modes: dict[str, str] = {}
    groups = (*_GROUPS, group.lower()) if group else _GROUPS
    for where, name, value in _options(Path(file).expanduser(), groups) if file else ():
        if name in _KEYS:
            items[_KEYS[name]] = value
        elif name == "ssl-mode":
            modes[name] = _mode(value, f"{where}: ssl-mode")
        elif name in _SWITCHES:
            modes[name] = "" if value.lower() in ("0", "off", "false") else _SWITCHES[name]
        else:
            known = ", ".join(["ssl-mode", *_KEYS, *_SWITCHES])
            raise ConnectionBrokenError(f"{where}: the TLS option {name} is not supported, expected one of {known}")
    return {key: value for key, value in items.items() if value}, list(modes.values())


def _options(file: Path, groups: tuple[str, ...], depth: int = 0) -> Iterator[tuple[str, str, str]]:
    """Yield the location, name and value of each TLS option in ``groups``. Included files are read too."""
    if depth > _INCLUDE_DEPTH:
        raise ConnectionBrokenError(f"{file}: includes are nested more than {_INCLUDE_DEPTH} deep")
    try:
        lines = file.read_text(errors="replace").splitlines()
    except OSError as error:
        raise ConnectionBrokenError(f"the option file {file} cannot be read: {error.strerror}") from error
    group = ""
    for number, line in enumerate(map(str.strip, lines), 1):
        name, _, value = line.partition("=")
        if include := re.fullmatch(r"!include(dir)?\s+(.+)", line):
            for other in sorted(Path(include[2]).glob("*.cnf")) if include[1] else [Path(include[2])]:
                # The directory may hold files that only the server can read. MariaDB's client skips them too.
                if not include[1] or os.access(other, os.R_OK, effective_ids=True):
                    yield from _options(other, groups, depth + 1)
        elif line.startswith("["):
            group = line[1:].partition("]")[0].strip().lower()
        elif group in groups and (option := _OPTION.match(name.lower().replace("_", "-"))):
            yield f"{file}:{number}", option[1], "".join(_VALUE.findall(value)[0]).strip()
