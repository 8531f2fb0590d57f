"""The program that supervises a cluster for another process, such as a test.

Its arguments are a descriptor, and the PIDs for ``ClusterDescription.parent`` and ``owner``. The descriptor is that of
an unnamed file with the pickled description, so that no password is in a command line. Once all members are serving,
the program prints ``ready``. If it fails, the reason is the last line of its standard error.
"""

import os
import pickle
import sys
from contextlib import suppress

from quorate.cluster import start
from quorate.cluster.description import ClusterDescription
from quorate.common.text_table import printable
from quorate.errors import QuorateError


def _ready(*_: object) -> None:
    with suppress(BrokenPipeError):  # The owner has exited, which stops the cluster.
        os.write(sys.stdout.fileno(), b"ready\n")


def main(descriptor: int, parent: int, owner: int) -> int:
    with open(descriptor, "rb") as file:
        description: ClusterDescription = pickle.load(file)
    try:
        return start.run(description._replace(parent=parent, owner=owner), _ready)
    except (QuorateError, OSError) as error:
        sys.stderr.write(printable(" ".join(str(error).split())) + "\n")
        return 1


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
