"""The service table entry for ZooKeeper."""

import os
import re
from collections.abc import Mapping, Sequence

from quorate.cluster.services.table import (
    ADMIN,
    AUTHORITY,
    HOST,
    KEY_STORE,
    Address,
    LagMeasure,
    MemberLayout,
    Progress,
    Service,
    StatusProbe,
    build_after,
    jaas_module,
    properties_file,
    until_closed,
)
from quorate.common import properties
from quorate.common.health import MODE, ZOOKEEPER_ARGUMENT, Health

_FILE = "zoo.cfg"
_MEMBERSHIP = re.compile(r"server\..*|(secureC|c)lientPort(Address)?|dynamicConfigFile|unlistedServer|reconfigEnabled")
_INITIAL = "00000000"
_JAAS = "jaas.conf"
DIGEST_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule"
_SESSION_COUNTS = ("zk_global_sessions", "zk_local_sessions")


def _files(layout: MemberLayout) -> dict[str, str]:
    ports, security = layout.ports, layout.security("zookeeper")
    files = {"myid": f"{layout.number}\n", **layout.tls_files("zookeeper")}
    client_port = "secureClientPort" if security.tls else "clientPort"
    settings = {
        "dataDir": layout.folder,
        client_port: ports["client"],
        f"{client_port}Address": layout.options.bind,
        "tickTime": 500,
        "initLimit": 20,
        "syncLimit": 6,
        "maxSessionTimeout": 40000,
        # Allow only the four-letter commands that `quorate status` and the fixtures need. Other limits stay as strict
        # as Apache's defaults.
        "4lw.commands.whitelist": "srvr,mntr,cons",
        "autopurge.purgeInterval": 1,
        "admin.serverAddress": HOST,
        "admin.serverPort": ports["admin"],
    }
    if "admin.enableServer" not in layout.options.settings.get("zookeeper", {}):
        from quorate.servers.zookeeper.config.environment import ADMIN_SERVER

        settings |= ADMIN_SERVER
    if not layout.options.safeguards:
        settings["quorate.safeguards"] = "false"
    if len(layout.members) > 1:
        for number, peer in enumerate(layout.members, 1):
            settings[f"server.{number}"] = f"{HOST}:{peer['quorum']}:{peer['election']}:participant"
    if security.tls:
        settings |= {
            "ssl.keyStore.location": layout.path(KEY_STORE),
            "ssl.trustStore.location": layout.path(AUTHORITY),
            "ssl.clientAuth": "need" if security.mutual else "none",
        }
    if security.users:
        users = {f"user_{user}": password for user, password in security.users.items()}
        files[_JAAS] = f"Server {{ {jaas_module(DIGEST_MODULE, users)} }};\n"
        settings |= {
            "authProvider.sasl": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
            "java.security.auth.login.config": layout.path(_JAAS),
            "sessionRequireClientSASLAuth": "true",
        }
    settings.update(layout.options.settings.get("zookeeper", {}))
    if reconfigured := _reconfigured(layout):
        settings = {key: value for key, value in settings.items() if not _MEMBERSHIP.fullmatch(key)} | reconfigured
    return {**files, _FILE: properties_file(settings)}


def _reconfigured(layout: MemberLayout) -> dict[str, str]:
    """Return the membership settings that a reconfig has written to the member's zoo.cfg, if there are any."""
    path = layout.path(_FILE)
    found = properties.parse(properties.read(path), path) if os.path.exists(path) else []
    kept = {key: value for key, value, _ in found if _MEMBERSHIP.fullmatch(key)}
    # The version of the initial configuration ends with the counter 0. That configuration does not come from a
    # reconfig, so it may be replaced, for example when the ports change.
    return {} if kept.get("dynamicConfigFile", _INITIAL).endswith(_INITIAL) else kept


def _credentials(layout: MemberLayout) -> dict[str, str]:
    password = layout.security("zookeeper").password
    return layout.credentials("zookeeper", mechanism="DIGEST-MD5", user=ADMIN, password=password)


def _page(ports: Mapping[str, int]) -> str:
    return f"http://{HOST}:{ports['admin']}/commands"


def fields(text: str) -> dict[str, str]:
    """Parse the ``name: value`` lines of ``srvr``, or the ``name<tab>value`` lines of ``mntr``."""
    found = {}
    for line in text.splitlines():
        name, separator, value = line.partition("\t") if "\t" in line else line.partition(": ")
        if separator:
            found[name.strip()] = value.strip()
    return found


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    """Parse the status. If the server allows only ``srvr`` (Apache's default), the ``mntr`` columns stay empty."""
    mntr, srvr = (response.decode("utf-8", "replace") for response in responses)
    server = fields(srvr)
    if "Mode" not in server:
        return ("", *["-"] * len(SERVICE.columns)) if srvr.startswith("This ZooKeeper instance") else None
    monitor = fields(mntr)
    try:
        zxid = int(server.get("Zxid", ""), 16)
        epoch, last = str(zxid >> 32), f"0x{zxid:x}"
    except ValueError:
        epoch = last = "-"
    sessions = [int(monitor[name]) for name in _SESSION_COUNTS if monitor.get(name, "").isdigit()]
    return (
        server["Mode"],
        epoch,
        last,
        str(sum(sessions)) if sessions else "-",
        monitor.get("zk_watch_count", "-"),
        server.get("Latency min/avg/max", "-"),
        build_after(rb"-quorate-[^,-]+-", responses[1]),
    )


def _health(responses: Sequence[bytes]) -> Health:
    """Return the member's health report. For an Apache ZooKeeper server, only the mode is known."""
    mode = fields(responses[1].decode(errors="replace")).get("Mode")
    health = Health.find(responses[1]) or Health()
    if mode == "read-only":
        return health if health.problem else Health("it has no quorum. Start the other members, and check the network")
    view = {MODE: "standalone" if mode == "standalone" else "ensemble", **health.view}
    return health._replace(view=view, leads=mode in ("leader", "standalone"))


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    era, counter = divmod(int(fields(responses[1].decode(errors="replace"))["Zxid"], 16), 1 << 32)
    return Progress([era], {"": counter}, era=era)


SERVICE = Service(
    name="zookeeper",
    command=("quorate", "zookeeper"),
    file=_FILE,
    files=_files,
    ports={"client": 0, "quorum": 10, "election": 20, "admin": 30},
    endpoints={"zookeeper": "client"},
    page=_page,
    columns=("epoch", "zxid", "sessions", "watches", "latency ms (min/avg/max)", "build"),
    probes=(StatusProbe(b"mntr", until_closed, 2181), StatusProbe(b"srvr" + ZOOKEEPER_ARGUMENT, until_closed, 2181)),
    status=_status,
    health=_health,
    credentials=_credentials,
    managed=r"data(Log)?Dir|clientPort(Address)?|admin\.server(Address|Port)|server\..*|dynamicConfigFile",
    measure=LagMeasure("transactions", _progress),
)
