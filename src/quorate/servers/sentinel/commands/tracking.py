"""The handlers of CLIENT TRACKING and its related subcommands.

Clients with a client-side cache enable tracking on every connection, even to a sentinel, which has no keys. The options
are therefore only validated as in Redis, and stored for CLIENT TRACKINGINFO, CACHING and GETREDIR.
"""

from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, RespSet, Value, parse_integer, to_text
from quorate.servers.sentinel.server.connection import Client, Tracking
from quorate.servers.sentinel.server.responses import NOT_AN_INTEGER, SYNTAX_ERROR, CommandResult


def track(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle CLIENT TRACKING."""
    tracking = Tracking()
    words = iter(arguments[1:])
    for word in words:
        option = word.decode("utf-8", "replace").lower()
        if option in ("bcast", "optin", "optout", "noloop"):
            tracking.modes.add(option)
            continue
        value = next(words, None) if option in ("redirect", "prefix") else None
        if value is None:
            return SYNTAX_ERROR
        if option == "prefix":
            tracking.prefixes.append(value)
        elif tracking.redirect:
            return ReplyError("ERR A client can only redirect to a single other client")
        else:
            number = parse_integer(value)
            if number is None:
                return NOT_AN_INTEGER
            if number not in client.server.connected:
                return ReplyError("ERR The client ID you want redirect to does not exist")
            tracking.redirect = number
    switch = arguments[0].lower()
    if switch == b"off":
        client.tracking = None
        return "OK"
    if switch != b"on":
        return SYNTAX_ERROR
    _check_conflicts(tracking, client.tracking)
    if client.tracking is not None:
        tracking.prefixes = client.tracking.prefixes + tracking.prefixes
    client.tracking = tracking
    return "OK"


def _check_conflicts(tracking: Tracking, before: Tracking | None) -> None:
    """Raise CommandError if the options conflict."""
    modes = tracking.modes
    if tracking.prefixes and "bcast" not in modes:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if before is not None and ("bcast" in modes) != ("bcast" in before.modes):
        raise CommandError(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it "
            "with a different mode."
        )
    if "bcast" in modes and modes & {"optin", "optout"}:
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if {"optin", "optout"} <= modes:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if before is not None and {"optin", "optout"} <= modes | before.modes:
        raise CommandError(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it "
            "with a different mode."
        )
    for number, prefix in enumerate(tracking.prefixes):
        for others, kind in (
            (before.prefixes if before else [], "an existing"),
            (tracking.prefixes[number + 1 :], "another provided"),
        ):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    raise CommandError(
                        f"ERR Prefix '{to_text(prefix)}' overlaps with {kind} prefix '{to_text(other)}'. Prefixes for "
                        "a single client must not overlap."
                    )


def caching(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle CLIENT CACHING."""
    tracking = client.tracking
    if tracking is None:
        return ReplyError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    choice = arguments[0].lower()
    if choice not in (b"yes", b"no"):
        return SYNTAX_ERROR
    mode = "optin" if choice == b"yes" else "optout"
    if mode not in tracking.modes:
        return ReplyError(
            f"ERR CLIENT CACHING {choice.decode().upper()} is only valid when tracking is enabled in {mode.upper()} "
            "mode."
        )
    tracking.caching = "caching-" + choice.decode()
    return "OK"


def redirection(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle CLIENT GETREDIR."""
    return -1 if client.tracking is None else client.tracking.redirect


def describe(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle CLIENT TRACKINGINFO."""
    tracking = client.tracking
    flags = ["off"]
    prefixes: list[Value] = []
    if tracking is not None:
        flags = ["on", *(mode for mode in ("bcast", "optin", "optout") if mode in tracking.modes)]
        if tracking.caching:
            flags.append(tracking.caching)
        if "noloop" in tracking.modes:
            flags.append("noloop")
        prefixes = list(tracking.prefixes)
    return {
        b"flags": RespSet(flag.encode() for flag in flags),
        b"redirect": redirection(client, arguments),  # type: ignore[dict-item]
        b"prefixes": prefixes,
    }
