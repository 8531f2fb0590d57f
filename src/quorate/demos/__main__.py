"""The process in which ``quorate demo`` runs one demo.

It reads its settings as JSON from standard input, and writes its events to standard output. It exits
with 0 if all checks held.
"""

import json
import logging
import os
import sys
import traceback
from contextlib import ExitStack
from importlib import import_module

from quorate.demos.events import Step, encode, term
from quorate.demos.narration import CheckFailedError, Demo
from quorate.errors import QuorateError
from quorate.testing import Cluster


def main() -> int:
    """Run the demo, and return the exit status."""
    settings = json.load(sys.stdin)
    module, own_postgres = settings.pop("module"), settings.pop("own_postgres")
    demo = Demo(**settings)
    # Disable logging, because the clients would log every connection that a fault breaks.
    logging.disable()
    try:
        with ExitStack() as stack:
            if own_postgres:
                demo.postgres = stack.enter_context(Cluster(postgres=1)).postgres.url
            import_module(module).run(demo)
    except Exception as error:
        if not isinstance(error, QuorateError):
            traceback.print_exc()
        reason = term(" ".join(str(error).split()) or type(error).__name__)
        sys.stdout.write(encode(Step("failure", error.reason if isinstance(error, CheckFailedError) else reason)))
        sys.stdout.flush()
        return 1
    return 0


if __name__ == "__main__":
    # Exit without waiting for threads, because clients may still be retrying after a failure. The parent ends all
    # processes that are left.
    os._exit(main())
