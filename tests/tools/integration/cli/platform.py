"""A program that supervises members of ``member.py``: platform.py DIR STOP_SECONDS BEHAVIOUR…"""

import os
import sys
from pathlib import Path

from quorate.cluster.member import MemberSpec
from quorate.cluster.supervisor import Supervisor
from quorate.errors import QuorateError


def main() -> int:
    folder, stop_seconds, *behaviours = sys.argv[1:]
    children = []
    for index, behaviour in enumerate(behaviours, 1):
        command = [sys.executable, str(Path(__file__).with_name("member.py")), behaviour]
        os.makedirs(f"{folder}/{index}", exist_ok=True)
        children.append(MemberSpec("member", index, f"{folder}/{index}", command))
    lock = os.open(folder, os.O_RDONLY)

    def ready() -> None:
        sys.stdout.write("ready\n")
        sys.stdout.flush()

    try:
        return Supervisor("a test", children, lock, ready, float(stop_seconds)).run()
    except QuorateError as error:
        sys.stderr.write(f"error: {error}\n")
        return 1


sys.exit(main())
