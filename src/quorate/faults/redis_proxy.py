"""The process that holds the port of a test cluster's Redis server, and applies the fault rules to its clients.

The server listens only on a unix socket, and announces this port. So clients, sentinels and replicas all know it by
one address, and no reply needs to be rewritten. The supervisor starts, pauses and kills both processes together.
"""

import logging
import os
import sys
from functools import partial
from typing import Final

from quorate.common.environment import Handler
from quorate.common.security.tls_settings import NONE, OPTIONAL, REQUIRED, PemFiles
from quorate.faults.forwarder import Forwarder
from quorate.faults.injector import Injector
from quorate.faults.protocols.redis import PROTOCOL
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.context import PemSource, accepting

_CLIENT_CERTIFICATES: Final = {"yes": REQUIRED, "optional": OPTIONAL, "no": NONE}


def main(port: str, host: str, folder: str, path: str, *tls: str) -> int:
    """Run until a stop signal, and return the exit status. The arguments are values from redis.conf."""
    # This process shares the server's log. It logs only errors, so that the last line shows why a start has failed.
    logging.basicConfig(level=logging.ERROR)
    os.chdir(folder)

    def start(env: AsyncioEnvironment) -> loop.Stopper:
        injector = None if env.interception is None else Injector(env.interception)
        adapter = PROTOCOL.adapters()

        def accept() -> Handler:
            forwarder = Forwarder([partial(env.connect_locally, path)])
            return forwarder if injector is None else injector.wrap(adapter(), forwarder)

        context = None
        if tls:
            certificate, key, authority, clients, *plain_ports = tls
            for plain_port in filter(None, map(int, plain_ports)):
                env.listen(host, plain_port, accept)
            context = accepting(_CLIENT_CERTIFICATES[clients.lower()])
            PemSource(PemFiles(certificate, key, authority)).load(context)
        env.secured(context, None).listen(host, int(port), accept)
        return lambda stopped: stopped()

    return loop.run(start)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
