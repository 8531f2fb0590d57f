"""``quorate status``: prints one line per member of any service, and the problems that ``cluster.verdict`` finds.

If the members of a service report no problem, ``inspection.client_path`` also sends them a client's requests.

Without addresses, it shows the members of the running ``quorate up``. It also works with Apache ZooKeeper; a
server that allows only ``srvr`` (the default) fills fewer columns.
"""

import argparse
import re
import selectors
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from quorate.cli import output, running_cluster, tls
from quorate.cluster import discovery
from quorate.cluster.messages import MemberStatus
from quorate.cluster.security import secured_probes
from quorate.cluster.services import SERVICES, Service, eureka
from quorate.cluster.status import Prober
from quorate.cluster.verdict import SERVING, UNREACHABLE, Verdict, verdict_of
from quorate.common.address import join_host_port
from quorate.common.health import Health
from quorate.common.text_table import printable, table
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.servers.consensus.zab.configuration import parse_address

if TYPE_CHECKING:
    import ssl

_DEFAULT_PORT = 2181
_PAUSE = 100 * MILLISECOND
"""The interval between probes of members that are not serving yet."""
_FIRST_TIMEOUT = 300 * MILLISECOND
"""The timeout for the first probes, which are those for the service that the member most likely runs.

The other probes are sent only if these return no status, because servers log the requests that they cannot parse.
"""
_NAME_COLUMNS = ("masters", "in-sync")
"""The columns that list names, or show a count if there are many names. In JSON, they are always text."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The exit status is 1 if a member does not serve: it does not respond, lacks the committed state, is copying "
        "partitions that it lost, is fenced, has no quorum, or has had three internal errors within five minutes. It "
        "is also 1 if the given members have different cluster ids, leaders or member lists. Without --members-only, "
        "the command also fails if partitions are offline or out of sync, if Redis cannot fail over, or if a new "
        "client's requests fail, for example because an advertised address is wrong. Pass the client port of a Kafka "
        "broker, and the controller port of a dedicated controller. The command only warns if a check needs psql, "
        "$REDISCLI_AUTH or $CONSUL_HTTP_TOKEN and lacks it, or if there are too few brokers for "
        "transaction.state.log.replication.factor. It gets less information from Apache's servers, and does not "
        "recognize HashiCorp's Consul."
    )
    parser.add_argument(
        "members",
        metavar="HOST:PORT",
        nargs="*",
        help="member addresses, separated by spaces or commas (default: all members of the running cluster)",
    )
    running_cluster.add_argument(parser)
    parser.add_argument(
        "--timeout", metavar="SECONDS", type=float, default=3.0, help="timeout for a response (default: 3)"
    )
    parser.add_argument(
        "--wait",
        metavar="SECONDS",
        type=float,
        default=0.0,
        help="retry for up to this long, until there is no problem",
    )
    parser.add_argument(
        "--members-only",
        action="store_true",
        help="for readiness probes: send no test requests, and ignore unhealthy Kafka partitions and Redis servers",
    )
    output.add_argument(parser)
    tls.add_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    """Return 0 if every service is healthy, and otherwise 1."""
    if not 0 < arguments.timeout <= 3600:
        raise UsageError("the timeout must be a positive number of seconds")
    until = time.monotonic() + arguments.wait
    notified = False
    explicit_members = _parse_members(arguments.members)
    # The TLS options apply only to explicit addresses. The probes for ``quorate up`` have their own TLS contexts.
    context = tls.context(arguments) if explicit_members else None
    while True:
        try:
            members = explicit_members or _discovered(arguments.data_dir)
        except discovery.NotRunningError:
            # ``quorate up`` may be about to start.
            if time.monotonic() >= until:
                raise
            time.sleep(_PAUSE / SECOND)
            continue
        _probe_all([member for member in members if member.port], arguments.timeout, context)
        verdicts = _verdicts(members, arguments.members_only, discovered=not explicit_members)
        is_last = time.monotonic() >= until
        if not arguments.members_only and (is_last or all(verdict.green for verdict in verdicts.values())):
            _try_clients(members, verdicts, arguments.timeout, context)
        red = [verdict for verdict in verdicts.values() if not verdict.green]
        if not red or is_last:
            break
        if not notified and sys.stderr.isatty():
            notified = True
            pending = dict.fromkeys(name for verdict in red for names in verdict.problems.values() for name in names)
            sys.stderr.write(f"quorate: waiting up to {arguments.wait:g} s for {', '.join(pending)}\n")
        time.sleep(_PAUSE / SECOND)
    if arguments.json:
        for member in members:
            output.print_json(member.fields(verdicts[member.service.name]))
    else:
        sys.stdout.write("\n".join(_table(members, SERVICES[name], verdict) for name, verdict in verdicts.items()))
    for warning in dict.fromkeys(member.warning for member in members if member.warning):
        sys.stderr.write(f"quorate: warning: {printable(warning)}\n")
    return 1 if red else 0


def _try_clients(
    members: list[_Member], verdicts: dict[str, Verdict], timeout: float, context: ssl.SSLContext | None
) -> None:
    """Act as a client of each member whose service reports no problem, and add the failures to ``verdicts``."""
    tried = [member for member in members if member.port and verdicts[member.service.name].green]
    if not tried:
        return
    from quorate.cluster.inspection.client_path import ClientTarget, try_clients
    from quorate.cluster.inspection.errors import AccessDeniedError, UnavailableFeatureError

    targets = []
    master_password = next((one.credentials.get("password", "") for one in members if one.service.name == "redis"), "")
    for member in tried:
        service = member.service
        address = service.advertised(member.responses[service.name]) or member.shown
        secured = service.probes[0].tls or context
        password = member.credentials.get("password", "") if service.name == "redis" else master_password
        targets.append(ClientTarget(service.name, member.role, address, secured, member.credentials, timeout, password))
    for member, error in zip(tried, try_clients(targets), strict=True):
        if isinstance(error, AccessDeniedError):
            member.warning = f"some test requests were skipped: {error}"
        elif isinstance(error, UnavailableFeatureError):
            member.warning = str(error)
        elif error is not None:
            name = member.service.name
            verdicts[name] = verdicts[name].with_problem(member.shown, f"a test request failed: {error}")


def _verdicts(members: list[_Member], members_only: bool, *, discovered: bool) -> dict[str, Verdict]:
    """Return the verdict on each service that has members."""
    # A cluster that was started with one Redis server is not meant to fail over.
    no_failover = discovered and sum(member.service.name == "redis" for member in members) < 2
    verdicts = {}
    for name in SERVICES:
        own = [member for member in members if member.service.name == name]
        if evidence := {member.shown: member.evidence() for member in own}:
            verdicts[name] = verdict_of(evidence, members_only=members_only or (no_failover and name == "sentinel"))
    return verdicts


def _table(members: list[_Member], service: Service, verdict: Verdict) -> str:
    rows = [(member.shown, *member.row(verdict)) for member in members if member.service.name == service.name]
    problems = "".join(f"{printable(problem)}\n" for problem in verdict.problems)
    return table([("member", "role", *service.columns), *rows]) + problems


def _parse_members(addresses: list[str]) -> list[_Member]:
    kinds = tuple(service for service in SERVICES.values() if not service.optional or service is eureka.SERVICE)
    return [_Member(*_address(part), kinds) for text in addresses for part in text.split(",") if part]


def _discovered(data_dir: str | None) -> list[_Member]:
    cluster = discovery.find(data_dir)
    members = []
    for service in SERVICES.values():
        for address in cluster.endpoints.get(next(iter(service.endpoints)), ()):
            credentials = cluster.credentials.get(address, {})
            members.append(_Member(*_address(address), (secured_probes(service, credentials),), credentials))
    return [*members, *map(_MemberWithoutClients, cluster.without_clients)]


class _Member:
    """The status of one address.

    ``kinds`` are the candidate services; the one that can parse the response is chosen.
    """

    def __init__(self, host: str, port: int, kinds: tuple[Service, ...], credentials: Mapping[str, str] = {}) -> None:
        self.credentials = credentials
        self.host = host
        self.port = port
        self.shown = join_host_port(host, port)
        self.kinds = kinds
        self.probes = [(service, index) for service in kinds for index in range(len(service.probes))]
        usual = [kind.probes[index].default_port for kind, index in self.probes]
        expected = port if port in usual else usual[0]
        self.likely = [pair for pair, at in zip(self.probes, usual, strict=True) if at == expected]
        """The probes to try first: initially those whose default port matches, later those that got a response."""
        self.forget()

    def forget(self) -> None:
        """Clear the results before probing again."""
        self.service = self.likely[0][0]
        self.responses = {service.name: [b""] * len(service.probes) for service in self.kinds}
        self.reason = ""
        self.warning = ""
        """A note from the client probe that does not count as a problem, such as a request that it could not test."""
        self.found: tuple[str, ...] = ()
        self.awaited: set[tuple[str, int]] = set()
        """The service name and the index of each probe that has not ended."""

    def on_response(self, service: Service, index: int, response: bytes, reason: str | None) -> None:
        self.responses[service.name][index] = response
        self.awaited.discard((service.name, index))
        if service is self.likely[0][0]:
            self.reason = reason or self.reason
        found = service.status(self.responses[service.name])
        if found is not None:
            self.service, self.found = service, found

    def learn(self) -> None:
        """From now on, prefer the probes that got a response."""
        if self.found:
            responses = self.responses[self.service.name]
            self.likely = [(self.service, index) for index, response in enumerate(responses) if response]

    @property
    def complete(self) -> bool:
        """True once the member's service is known and the probes for that service have ended.

        The probes for other services do not count, because the server may never answer them.
        """
        return bool(self.found) and all(name != self.service.name for name, _ in self.awaited)

    @property
    def role(self) -> str:
        return self.found[0] if self.found else ""

    def evidence(self) -> Health | None:
        return self.service.evidence(self.responses[self.service.name])

    def fields(self, verdict: Verdict) -> dict[str, object]:
        """Return the JSON form. ``details`` has the table's other columns."""
        problems = [problem for problem, names in verdict.problems.items() if self.shown in names]
        return {
            "address": self.shown,
            "service": self.service.name if self.found or len(self.kinds) == 1 else None,
            "serving": verdict.states[self.shown] == SERVING,
            "role": self.role or None,
            "problem": ("; ".join(problems) or None) if self.found else self.row(verdict)[0],
            "details": _details(self.service.columns, self.found[1:]) if self.found else {},
        }

    def row(self, verdict: Verdict) -> tuple[str, ...]:
        if self.found:
            return verdict.label(self.shown, self.role), *self.found[1:]
        state = verdict.states[self.shown]
        return f"{state} ({self.reason})" if state == UNREACHABLE else state, *["-"] * len(self.service.columns)


class _MemberWithoutClients(_Member):
    """A member that has no port for probes. It is shown by name, with the role that it reports to the supervisor."""

    def __init__(self, status: MemberStatus) -> None:
        super().__init__(status.host, 0, (SERVICES[status.service],))
        self._status = status
        self.shown = status.name
        # A Kafka node reports "controller" only while it is the active one.
        role = "controller" if status.service == "kafka" else status.role
        self.found = (role if status.serves else "", *["-"] * len(self.service.columns))

    def evidence(self) -> Health:
        status = self._status
        return Health("" if status.serves else f"it is {status.role}. Start it, or read its log {status.log}")


def _details(columns: Sequence[str], cells: Sequence[str]) -> dict[str, object]:
    """Return a row's cells as JSON fields, with numbers for numbers, and None for an unknown value."""
    found: dict[str, object] = {}
    for column, cell in zip(columns, cells, strict=True):
        numeric = column not in _NAME_COLUMNS and re.fullmatch(r"0|-?[1-9][0-9]{0,19}|0x[0-9a-f]{1,16}", cell)
        found["_".join(re.findall(r"\w+", column))] = int(cell, 0) if numeric else None if cell == "-" else cell
    return found


def _address(text: str) -> tuple[str, int]:
    try:
        host, *rest = parse_address(text)
        if not host or len(rest) > 1:
            raise ValueError
        port = int(rest[0]) if rest else _DEFAULT_PORT
        if not 1 <= port <= 65535:
            raise ValueError
    except ValueError:
        raise UsageError(f"{text!r} is not an address, expected HOST:PORT") from None
    return host, port


def _probe_all(members: list[_Member], timeout: float, context: ssl.SSLContext | None) -> None:
    """Probe until every member has returned a valid status, or all probes have ended."""
    for member in members:
        member.forget()
    _send_probes([(member, member.likely) for member in members], min(timeout, _FIRST_TIMEOUT / SECOND), context)
    _send_probes([(member, member.probes) for member in members if not member.found], timeout, context)
    for member in members:
        member.learn()


def _send_probes(
    pair: list[tuple[_Member, list[tuple[Service, int]]]], timeout: float, context: ssl.SSLContext | None
) -> None:
    """Send the given probes to the given members concurrently."""
    with selectors.DefaultSelector() as selector:
        secured = any(service.probes[index].tls for _, probes in pair for service, index in probes)
        prober = _prober(selector, context, secured)
        for member, probes in pair:
            for service, index in probes:
                member.awaited.add((service.name, index))
                on_response = partial(member.on_response, service, index)
                prober.probe(member.host, member.port, service.probes[index], timeout, on_response)
        while prober.pending and not all(member.complete for member, _ in pair):
            prober.turn()
        prober.close()


def _prober(selector: selectors.BaseSelector, context: ssl.SSLContext | None, secured: bool) -> Prober:
    if context is None and not secured:
        return Prober(selector)
    from quorate.cluster.status_tls import TlsProber

    return TlsProber(selector, context)
