"""A fake member for the supervisor, which misbehaves on request.

Usage: member.py BEHAVIOUR. It reports the role ``leader`` (or ``electing``) like a real member, and logs ``serving``.
"""

import sys

from quorate.runtime import loop
from quorate.runtime.loop import Stopper
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.sd_notify import ELECTING


def main() -> int:
    behaviour = sys.argv[1]
    if behaviour == "mistaken":
        sys.stderr.write("member: the configuration is wrong\n")
        return 2
    if behaviour == "crashing":
        sys.stderr.write("member: it broke\n\n")
        return 1

    def start(env: AsyncioEnvironment) -> Stopper:
        sys.stderr.write("serving\n")
        env.report_role(ELECTING if behaviour == "electing" else "leader")
        return lambda stopped: None if behaviour == "stubborn" else stopped()

    return loop.run(start)


sys.exit(main())
