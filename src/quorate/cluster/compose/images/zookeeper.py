"""ZooKeeper's images: the official one, Confluent's, Bitnami's, wurstmeister's and Debezium's."""

import re
from collections.abc import Collection, Sequence
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Mount
from quorate.cluster.compose.server import Home, Server, is_on
from quorate.cluster.compose.shell import Call
from quorate.cluster.member import MemberSpec
from quorate.cluster.services.seats import Seat
from quorate.cluster.services.table import jaas_module
from quorate.common.security import jaas
from quorate.common.settings import JAVA_OPTIONS, IgnoredSettings
from quorate.servers.zookeeper.config import environment, parser, sasl

_PREFIXES: Final = re.compile(rf"^({re.escape(parser.PREFIX)})+")
_JAAS: Final = "/opt/bitnami/zookeeper/conf/zoo_jaas.conf"
_WORDS: Final = "4lw.commands.whitelist"


class ZooKeeper(Server):
    """A server with the settings of its image's variables, or of a mounted zoo.cfg."""

    STARTS = "run|zkServer|zookeeper-server-start|start-zk|start|launch"
    SIGNATURE = r"docker/(run|launch)|/run\.sh|start-foreground|zookeeper-server-start"
    service = "zookeeper"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        variables, files, ignored = _variables(container), container.files, IgnoredSettings()
        image = "" if "quorate" in container.image else container.image
        file, settings, my_id = environment.read_settings(variables, files.read, files.is_file, ignored, image)
        for argument in filter(files.is_file, start.arguments):
            file = files.absolute(argument)
            settings = parser.file_settings(files.read(file), file)
        if not any(each.key.lower().endswith("clientport") or ";" in each.value for each in settings):
            # Add the missing clientPort, because the image of ZooKeeper 3.4 always writes one.
            settings.append(my_id._replace(key="clientPort", value=variables.get("ZOO_PORT") or "2181"))
        self._config = parser.from_settings(settings, file, files.read, files.is_file, ignored, my_id)
        self._settings = {_PREFIXES.sub("", each.key): each.value.strip() for each in settings}
        self.id = self._config.my_id
        container.notices += self._config.warnings
        for server in self._config.ensemble.servers:
            if server != self._config.myself:
                line = next((each for each in settings if server.quorum.host in each.value), my_id)
                container.require_inside(server.quorum.host, line.error(""))

    @property
    def ensemble(self) -> set[str]:
        """The addresses of all members of this server's ensemble."""
        network = self.container.network
        return {network.address} | {network.address_of(each.quorum.host) for each in self._config.ensemble.servers}

    @property
    def is_open(self) -> bool:
        """Whether clients can connect without a login."""
        return not self._config.clients_authenticate

    def contacts(self) -> set[str]:
        return set(filter(self.container.network.contains, self.ensemble))

    def seat(self, skipped: Collection[Seat]) -> Seat:
        voters = {str(voter) for each in self.cluster for voter in each._config.ensemble.voters}
        return Seat(str(self.id), frozenset(voters)) if len(voters) > 1 else Seat(role="a standalone server")

    def member(self, home: Home) -> MemberSpec:
        config, settings = self._config, dict(self._settings)
        for key, value in settings.items():
            if value and parser.FILE_KEYS.fullmatch(key):
                settings[key] = home.copy(value.removeprefix("=").removeprefix("file:"))
        settings |= dict.fromkeys(parser.FOLDER_KEYS, home.folder)
        if "*" not in settings.get(_WORDS, ""):
            # Allow the four-letter commands that `quorate status` needs.
            settings[_WORDS] = f"{settings.get(_WORDS, 'srvr')},srvr,mntr,cons"
        if not home.stage.safeguards:
            settings.setdefault("quorate.safeguards", "false")
        addresses = {
            "client": config.client_address or config.secure_address,
            "secure": config.secure_address,
            "metrics": config.metrics_address,
        }
        if config.admin_address.port not in self.container.network.published.values():
            # Disable the AdminServer, which would otherwise take port 8080 from the application.
            settings["admin.enableServer"] = "false"
        elif config.admin_enabled:
            addresses["admin"] = config.admin_address
        elif "admin.enableServer" not in settings:  # The images run the AdminServer by default.
            settings = environment.ADMIN_SERVER | settings
            addresses["admin"] = config.admin_address
        ports = {name: address[1] for name, address in addresses.items() if address}
        if config.myself and not config.standalone:
            ports |= {"quorum": config.myself.quorum.port, "election": config.myself.election.port}
        home.write("myid", f"{config.my_id}\n")
        file = home.write_properties("zoo.cfg", settings)
        return home.member(launcher.quorate("zookeeper", file), ports, ports["client"])

    @classmethod
    def is_start(cls, call: Call) -> bool:
        return "status" not in call.arguments


def _variables(container: Container) -> dict[str, str]:
    variables = dict(container.environment)
    if "bitnami" in container.image and is_on(variables.get("ZOO_ENABLE_AUTH", "")):
        _add_bitnami_users(container, variables)
    if re.search(r"(wurstmeister|debezium)/", container.image):
        # Keep only the Java options, because these images ignore the variables of the other ZooKeeper images.
        variables = {name: value for name, value in variables.items() if name in JAVA_OPTIONS}
    if re.search(r"wurstmeister/|zookeeper:3\.4", container.image):
        # Allow all four-letter commands, as ZooKeeper 3.4 does by default.
        variables = {"ZOO_4LW_COMMANDS_WHITELIST": "*", **variables}
    return {"ZOO_CONF_DIR": "/conf", **variables}


def _add_bitnami_users(container: Container, variables: dict[str, str]) -> None:
    """Replace the variables for logins by the JAAS file that the image writes. Clients may still be anonymous."""
    names = re.findall(r"[^,;\s]+", variables.pop("ZOO_SERVER_USERS", ""))
    passwords = re.findall(r"[^,;\s]+", variables.pop("ZOO_SERVER_PASSWORDS", ""))
    users = {f"user_{name}": password for name, password in zip(names, passwords, strict=True)}
    if not container.files.is_file(_JAAS):
        text = f"Server {{ {jaas_module(jaas.DIGEST, users)} }};"
        container.files.mount(_JAAS, Mount(text.encode(), container.origin))
    for name in ("ZOO_ENABLE_AUTH", "ZOO_CLIENT_USER", "ZOO_CLIENT_PASSWORD", "ALLOW_ANONYMOUS_LOGIN"):
        variables.pop(name, None)
    variables["ZOO_CFG_authProvider_1"] = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
    variables["JVMFLAGS"] = f"-D{sasl.FILE}={_JAAS} {variables.get('JVMFLAGS', '')}"
