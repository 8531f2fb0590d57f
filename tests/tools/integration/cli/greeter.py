"""A minimal service, and a ``quorate`` program that includes it. It needs only a service table entry and a process.

``GREETER_TLS`` names the certificate, key and CA files. ``greeter_simulation`` contains its simulation.
"""

import os
import sys
from pathlib import Path

from quorate.cluster.services import HOST, SERVICES, Service
from quorate.cluster.services.table import MemberLayout, StatusProbe, until_closed
from quorate.common.environment import Connection
from quorate.common.security.tls_settings import PemFiles
from quorate.runtime import loop
from quorate.runtime.loop import Stopper
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.context import PemSource, Tls, accepting


class Greeting:
    def connected(self, connection: Connection) -> None:
        self.connection = connection

    def received(self, data: bytes) -> None:
        self.connection.write(b"hello")
        self.connection.close()

    def writing_paused(self) -> None: ...
    def writing_resumed(self) -> None: ...
    def closed(self, reason: str) -> None: ...


def member(file: str) -> int:
    def start(env: AsyncioEnvironment) -> Stopper:
        pems = os.environ.get("GREETER_TLS")
        ports = env.secured(Tls(PemSource(PemFiles(*pems.split(os.pathsep)))).context(accepting), None) if pems else env
        listener = ports.listen(HOST, int(Path(file).read_text()), Greeting)
        env.report_role("greeting")

        def stop(stopped: loop.Stopped) -> None:
            listener.close()
            stopped()

        return stop

    return loop.run(start)


def files(layout: MemberLayout) -> dict[str, str]:
    return {"port": str(layout.ports["hello"])}


GREETER = Service(
    name="greeter",
    command=("tests.tools.integration.cli.greeter", "member"),
    file="port",
    files=files,
    ports={"hello": 70},
    endpoints={"hello": "hello"},
    page=lambda ports: "-",
    columns=("says",),
    probes=(StatusProbe(b"?", until_closed, 1),),
    status=lambda responses: ("greeting", "hello") if responses[0] == b"hello" else None,
)

if __name__ == "__main__":
    # Tests that only import this module must not see an additional service.
    SERVICES["greeter"] = GREETER
    if sys.argv[1] == "member":
        sys.exit(member(sys.argv[2]))
    from quorate.cli.main import main

    sys.exit(main())
